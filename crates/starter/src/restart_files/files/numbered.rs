//! Finds the restart files of a job's subtasks, before the job starts.

use super::glob::{ANY_RANK, FileGlob, FilePatterns};
use crate::restart_files::rules::matched_file::FileStamp;
use dc_model::job::RestartFileOptions;
use dc_model::syntax::pattern::PatternValues;
use dc_model::{Rank, SubtaskId};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// For each number, an existing file that a new subtask or array task with that number would find by itself. `None` stands
/// for all.
#[must_use]
pub fn found_restart_files(options: &RestartFileOptions, cwd: &Path) -> BTreeMap<Option<u32>, String> {
    let patterns = patterns_of(options.patterns.iter()).filter(|_| !options.names_checkpoint());
    let files = patterns.iter().flat_map(|patterns| patterns.list(cwd));
    files.filter(|file| !file.is_empty_directory).map(|file| (file.rank, file.matched)).collect()
}

/// The names of the restart files of all subtasks.
pub struct RestartFileNames(Option<FilePatterns>);

impl RestartFileNames {
    #[must_use]
    pub fn new(options: Option<&RestartFileOptions>) -> Self {
        Self(options.and_then(|options| patterns_of(options.patterns.iter())))
    }

    #[must_use]
    pub fn contains(&self, name: &Path) -> bool {
        let name = name.to_string_lossy();
        self.0.iter().any(|patterns| patterns.match_path(&name, FileStamp::default()).is_some())
    }

    /// The numbers of the subtasks that have a restart file. `None` stands for a file without a number.
    #[must_use]
    pub fn owners(&self, cwd: &Path) -> BTreeSet<Option<u32>> {
        let files = self.0.iter().flat_map(|patterns| patterns.list(cwd));
        files.filter(|file| !file.is_empty_directory).map(|file| file.rank).collect()
    }
}

/// Returns `None` if no pattern is known before the job has a number.
fn patterns_of<'a>(typed: impl Iterator<Item = &'a String>) -> Option<FilePatterns> {
    let any = || b"*".to_vec();
    let values = PatternValues { name: any(), user: any(), host: any(), ..PatternValues::default() };
    let mut patterns = Vec::new();
    for pattern in typed.flat_map(|typed| FileGlob::placeholders(typed)).filter(|it| !it.is_per_job()) {
        // Without `%T` or `%a`, an independent subtask has its number in the place of the rank.
        let rank = if pattern.is_per_subtask() { Rank(0) } else { ANY_RANK };
        if let Ok(expanded) = pattern.expand(&values, rank, SubtaskId(ANY_RANK.0)) {
            patterns.push(String::from_utf8_lossy(&expanded).into_owned());
        }
    }
    if patterns.is_empty() {
        return None;
    }
    FilePatterns::parse(&patterns, None).ok()
}
