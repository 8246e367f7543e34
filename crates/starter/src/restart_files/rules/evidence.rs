//! Decides whether a restart may get a file in the place of a stored save. Only evidence counts, never the file's
//! length. No I/O.

use super::completeness::SaveComparison;
use super::matched_file::MatchedFile;
use super::saves::{Generation, Save, SaveRules, newest_time};
use std::collections::BTreeSet;

/// One version of a file.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FileVersion {
    pub path: String,
    pub len: u64,
    pub modified_ns: u64,
}

impl From<&MatchedFile> for FileVersion {
    fn from(file: &MatchedFile) -> Self {
        let modified_ns = u64::try_from(file.stamp.modified_ns).unwrap_or(0);
        Self { path: file.path.clone(), len: file.stamp.len, modified_ns }
    }
}

/// What an attempt has seen of its files.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Evidence {
    /// The files that were closed while the program lived.
    pub closed: Vec<FileVersion>,
    /// The files that are no part of a save, and need not be closed.
    pub logs: Vec<String>,
}

impl Evidence {
    /// The files of a save that have changed since the stored one, and that nothing shows to be finished.
    pub fn doubtful_files<'a>(
        &self,
        rules: &SaveRules,
        save: &Save<'a>,
        stored: &Generation,
    ) -> Vec<&'a MatchedFile> {
        let comparison = SaveComparison::new(rules, save, Some(stored));
        let closed: BTreeSet<&FileVersion> = self.closed.iter().collect();
        let new_markers = save.all_files().filter(|file| file.is_marker && !comparison.is_unchanged(file));
        let marker_ns = newest_time(new_markers);
        let entry_forms = stored.entry_forms();
        let mut doubtful = Vec::new();
        for &file in &save.files {
            // A directory may get files of other kinds than its saves have, such as a plot.
            let is_of_save = save.step.is_some()
                || file.path == file.matched
                || file.has_entry_of(&entry_forms)
                || comparison.earlier_len(file).is_some();
            let is_log = self.logs.contains(&file.path) || rules.extra_files.contains(&file.path);
            let is_finished = comparison.is_unchanged(file)
                || file.stamp.modified_ns <= marker_ns
                || closed.contains(&FileVersion::from(file));
            if is_of_save && !is_log && !is_finished && !file.is_empty_directory {
                doubtful.push(file);
            }
        }
        doubtful
    }
}
