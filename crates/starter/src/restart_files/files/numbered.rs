//! Finds the restart files that are named by the number of a subtask, before a job starts.

use super::glob::{ANY_RANK, FileGlob, FilePatterns};
use dc_model::job::RestartFileOptions;
use dc_model::syntax::pattern::PatternValues;
use dc_model::{Rank, SubtaskId};
use std::collections::BTreeMap;
use std::path::Path;

/// For each number, an existing file that a subtask or array task with that number would start from. Returns `None` if
/// the program cannot find another job's files by its number.
#[must_use]
pub fn numbered_restart_files(options: &RestartFileOptions, cwd: &Path) -> Option<BTreeMap<u32, String>> {
    if options.names_checkpoint() {
        return None;
    }
    let any = || b"*".to_vec();
    let values = PatternValues { name: any(), user: any(), host: any(), ..PatternValues::default() };
    let mut patterns = Vec::new();
    for typed in &options.patterns {
        let Ok(pattern) = FileGlob::placeholders(typed) else { continue };
        if pattern.is_per_job() || !FileGlob::is_per_subtask(typed) {
            continue;
        }
        // Without `%T` or `%a`, an independent subtask has its number in the place of the rank.
        let rank = if pattern.is_per_subtask() { Rank(0) } else { ANY_RANK };
        if let Ok(expanded) = pattern.expand(&values, rank, SubtaskId(ANY_RANK.0)) {
            patterns.push(String::from_utf8_lossy(&expanded).into_owned());
        }
    }
    if patterns.is_empty() {
        return None;
    }
    let mut files = BTreeMap::new();
    for file in FilePatterns::parse(&patterns, None).ok()?.list(cwd) {
        if let Some(number) = file.rank
            && !file.is_empty_directory
        {
            files.insert(number, file.matched);
        }
    }
    Some(files)
}
