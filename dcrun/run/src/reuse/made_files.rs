//! The files that a sweep names and has written. A finished row whose file is gone has lost its work, and only a note tells
//! that from an argument which never was a file.

use super::Sources;
use super::members::Places;
use super::names::{OwnNames, numbered_subtasks, shared_names};
use super::sources::{noted_name, time_ns};
use dc_model::job::JobRecord;
use dc_sys::hash::hash64;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The extension of the note, which lies beside the sweep's file of rows.
pub(crate) const MADE_FILES_EXTENSION: &str = "made";

/// The hashes of the files' names.
#[derive(Default, Debug)]
pub(crate) struct MadeFiles(BTreeSet<u64>);

impl MadeFiles {
    pub(crate) fn read(rows_file: &Path) -> Self {
        let bytes = std::fs::read(rows_file.with_extension(MADE_FILES_EXTENSION)).unwrap_or_default();
        Self(bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect())
    }

    pub(super) fn of_job(record: &JobRecord) -> Self {
        rows_file(record).map(Self::read).unwrap_or_default()
    }

    pub(crate) fn write(&self, rows_file: &Path) -> Result<(), dc_sys::files::FileError> {
        if self.0.is_empty() {
            return Ok(());
        }
        let bytes = Vec::from_iter(self.0.iter().flat_map(|hash| hash.to_le_bytes()));
        crate::rerun_store::write_private(&rows_file.with_extension(MADE_FILES_EXTENSION), &bytes)
    }

    pub(super) fn contains(&self, record: &JobRecord, name: &Path) -> bool {
        self.0.contains(&hash_name(record, name))
    }
}

fn rows_file(record: &JobRecord) -> Option<&Path> {
    let name = &record.options.rows_file;
    (!name.is_empty()).then(|| Path::new(OsStr::from_bytes(name)))
}

fn hash_name(record: &JobRecord, name: &Path) -> u64 {
    hash64(PathBuf::from(noted_name(record, name)).as_os_str().as_bytes())
}

/// Adds the files that a sweep's run has written, at its end.
pub(crate) fn note_made_files(record: &JobRecord) {
    // An operator who attaches must leave no file in the owner's directory.
    let is_own =
        |file: &&Path| matches!(file.metadata(), Ok(found) if found.uid() == nix::unistd::geteuid().as_raw());
    let Some(rows_file) = rows_file(record).filter(is_own) else { return };
    let began_ns = Sources::of_job(record).began_ns;
    let mut made = MadeFiles::read(rows_file);
    let earlier_count = made.0.len();
    let own = OwnNames::of_job(record);
    let running = numbered_subtasks(record).filter(|(_, subtask)| subtask.cells > 0);
    let of_rows = running.flat_map(|(number, subtask)| own.maybe_written(number, subtask));
    for name in shared_names(record).into_iter().chain(of_rows) {
        if let Ok(file) = Places::of_job(record).path_of(&name).symlink_metadata()
            && time_ns(file.ctime(), file.ctime_nsec()) >= began_ns
        {
            made.0.insert(hash_name(record, &name));
        }
    }
    if made.0.len() > earlier_count
        && let Err(error) = made.write(rows_file)
    {
        crate::messages::print_message(&format!(
            "a rerun cannot tell which files the rows have made: {error}"
        ));
    }
}
