//! The files that a sweep names and has written. A finished row whose file is gone has lost its work, and only a note tells
//! that from an argument which never was a file.

use super::Sources;
use super::members::{Members, Places, has_other_uses};
use super::names::{OwnNames, numbered_subtasks, shared_names};
use super::sources::{noted_name, time_ns};
use dc_model::Subtask;
use dc_model::job::JobRecord;
use dc_sys::files::{FileError, write_private};
use dc_sys::hash::hash64;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The extension of the note, which lies beside the sweep's file of rows.
pub(crate) const MADE_FILES_EXTENSION: &str = "made";

/// For the hash of each name its [`extent`]. `None` if no run has noted any, as after a kill or `--detach`.
#[derive(Default, Debug)]
pub(crate) struct MadeFiles(Option<BTreeMap<u64, u64>>);

impl MadeFiles {
    pub(crate) fn read(rows_file: &Path) -> Self {
        let Ok(bytes) = std::fs::read(rows_file.with_extension(MADE_FILES_EXTENSION)) else {
            return Self(None);
        };
        let entries = bytes.as_chunks::<8>().0.as_chunks().0.iter();
        Self(Some(
            entries.map(|[name, extent]| (u64::from_le_bytes(*name), u64::from_le_bytes(*extent))).collect(),
        ))
    }

    pub(super) fn of_job(record: &JobRecord) -> Self {
        rows_file(record).map(Self::read).unwrap_or_default()
    }

    pub(crate) fn write(&self, rows_file: &Path) -> Result<(), FileError> {
        let Some(made) = &self.0 else { return Ok(()) };
        let bytes = Vec::from_iter(
            made.iter().flat_map(|(name, extent)| [name, extent]).flat_map(|it| it.to_le_bytes()),
        );
        write_private(&rows_file.with_extension(MADE_FILES_EXTENSION), &bytes)
    }

    pub(super) fn is_noted(&self) -> bool {
        self.0.is_some()
    }

    /// Whether a file that the job has written was removed or emptied since `ended_ns`, or such a directory has lost a file.
    pub(super) fn is_lost(&self, record: &JobRecord, name: &Path, ended_ns: u64) -> bool {
        let Some(made) = &self.0 else { return may_be_removed(record, name, ended_ns) };
        made.get(&hash_name(record, name)).is_some_and(|noted| extent(record, name) < *noted)
    }
}

/// 0 for nothing, 1 for an empty file or directory, and more for a file's content or for each file below a directory.
fn extent(record: &JobRecord, name: &Path) -> u64 {
    let places = Places::of_job(record);
    match places.path_of(name).symlink_metadata() {
        Err(_) => 0,
        Ok(found) if found.is_dir() => {
            1 + Members::of(places, name, usize::MAX).map_or(0, |it| it.files.len() as u64)
        }
        Ok(found) => 1 + found.len().min(1),
    }
}

/// Without a note, a name counts as removed if its directory has changed since, and has nothing that begins so.
fn may_be_removed(record: &JobRecord, name: &Path, ended_ns: u64) -> bool {
    let path = Places::of_job(record).path_of(name);
    let Some((directory, start)) =
        path.parent().zip(path.file_name()).filter(|_| name.components().count() > 1)
    else {
        return false;
    };
    let begins_so = |entry: std::fs::DirEntry| entry.file_name().as_bytes().starts_with(start.as_bytes());
    !path.exists()
        && matches!(directory.metadata(), Ok(found) if time_ns(found.ctime(), found.ctime_nsec()) > ended_ns)
        && !has_other_uses(Places::of_job(record), directory)
        && !directory.read_dir().into_iter().flatten().flatten().any(begins_so)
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
    let mut made = MadeFiles::read(rows_file).0.unwrap_or_default();
    let own = OwnNames::of_job(record);
    let running = numbered_subtasks(record).filter(|(_, subtask)| subtask.cells > 0);
    let of_rows = running.flat_map(|(number, subtask)| own.maybe_written(number, subtask));
    let of_row = |row: Option<(u32, &Subtask)>| {
        row.map(|(number, row)| own.maybe_written(number, row)).unwrap_or_default()
    };
    let mut common = of_row(numbered_subtasks(record).next());
    let of_last = of_row(numbered_subtasks(record).skip(1).last());
    common.retain(|name| of_last.contains(name));
    common.extend(shared_names(record));
    let mut own_files = BTreeSet::new();
    let mut common_files = BTreeSet::new();
    for name in shared_names(record).into_iter().chain(of_rows) {
        if let Ok(file) = Places::of_job(record).path_of(&name).symlink_metadata()
            && time_ns(file.ctime(), file.ctime_nsec()) >= began_ns
        {
            if file.is_file() && common.contains(&name) {
                common_files.insert(name)
            } else {
                own_files.insert(name)
            };
        }
    }
    // A file that all rows write is a log, unless their work is nowhere else.
    if own_files.is_empty() && record.options.merges.is_empty() && record.options.streams.stdout.is_none() {
        own_files = common_files;
    }
    made.extend(own_files.iter().map(|name| (hash_name(record, name), extent(record, name))));
    if let Err(error) = MadeFiles(Some(made)).write(rows_file) {
        crate::messages::print_message(&format!(
            "a rerun cannot tell which files the rows have made: {error}"
        ));
    }
}
