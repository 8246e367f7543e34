//! A hidden file in the job's directory that tells a restart what only the running attempt could see, above all that a
//! save was being written. It lies with the restart files, so it is there whenever they are, also after the loss of a
//! node. docs/formats/spool-format.md has the layout.

use super::glob::MatchedFile;
use dc_model::codec::{ByteFormat, ByteLayout, ByteReader, ByteWriter};
use dc_model::{JobUuid, SubtaskId};
use dc_sys::files::{AtomicFile, FileError};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

pub const NOTE_PREFIX: &str = ".dc-saving-";

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct RestartNote {
    unfinished: Vec<NotedFile>,
    /// Whether the attempt has finished a save that is not stored. Its failure then says nothing about the files that it
    /// started from.
    pub has_saved: bool,
    /// The time of the job's first restart file, or 0. A program that is told its file gets no older one, since that is
    /// another job's.
    pub first_save_ns: u64,
    /// Whether the unfinished files have overwritten an earlier save.
    pub has_overwritten_save: bool,
    /// The files that a request to save may have left.
    pub stop_files: Vec<String>,
    /// The files that a save with its marker has done without.
    pub extra_files: Vec<String>,
    /// Whether a gang's restart was watched to its end. The success of one rank ends the watch, and the others may save.
    pub is_watched_to_end: bool,
    /// Whether the program has run on for long without the files of its last generation. It may have begun other work.
    pub has_removed_save: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct NotedFile {
    path: String,
    /// The file's time after the attempt's end, so that one that the user has replaced since is used; 0 if unknown.
    modified_ns: u64,
}

struct NoteFormat;
impl ByteFormat for NoteFormat {}

dc_model::layouts! { NoteFormat;
    struct NotedFile { path, modified_ns }
    struct RestartNote { unfinished, has_saved, first_save_ns, has_overwritten_save, stop_files, extra_files, is_watched_to_end, has_removed_save }
}

impl RestartNote {
    /// A note that cannot be read says nothing.
    fn read(path: &Path) -> Self {
        let bytes = fs::read(path).unwrap_or_default();
        NoteFormat::get(&mut ByteReader::new(&bytes)).unwrap_or_default()
    }

    /// The notes of all jobs in a directory.
    pub fn all_in(directory: &Path) -> Vec<Self> {
        let mut notes = Vec::new();
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(NOTE_PREFIX) && entry.path().is_file() {
                notes.push(Self::read(&entry.path()));
            }
        }
        notes
    }

    /// With `are_final`, no process writes the files any more.
    pub fn set_unfinished(&mut self, files: &[MatchedFile], are_final: bool) {
        self.unfinished.clear();
        for file in files {
            let modified_ns = if are_final { u64::try_from(file.stamp.modified_ns).unwrap_or(0) } else { 0 };
            self.unfinished.push(NotedFile { path: file.path.clone(), modified_ns });
        }
    }

    /// The paths of the listed files that were being written.
    pub fn unfinished_paths(&self, listing: &[MatchedFile]) -> BTreeSet<String> {
        let noted: BTreeMap<&str, u64> =
            self.unfinished.iter().map(|file| (&*file.path, file.modified_ns)).collect();
        let is_unfinished = |file: &&MatchedFile| match noted.get(&*file.path) {
            Some(0) => true,
            Some(modified_ns) => i128::from(*modified_ns) == file.stamp.modified_ns,
            None => false,
        };
        listing.iter().filter(is_unfinished).map(|file| file.path.clone()).collect()
    }
}

/// The file of a note. It exists only while the note says something.
#[derive(Debug)]
pub struct NoteFile {
    path: PathBuf,
    content: RestartNote,
}

impl NoteFile {
    pub fn open(cwd: &Path, job: JobUuid, subtask: SubtaskId) -> Self {
        let path = cwd.join(format!("{NOTE_PREFIX}{job}-{subtask}"));
        let content = RestartNote::read(&path);
        Self { path, content }
    }

    pub fn content(&self) -> &RestartNote {
        &self.content
    }

    pub fn write(&mut self, note: RestartNote) -> Result<(), FileError> {
        if note == self.content {
            return Ok(());
        }
        self.content = note;
        if self.content == RestartNote::default() {
            let _ = fs::remove_file(&self.path); // Writing it may have failed.
            return Ok(());
        }
        let mut writer = ByteWriter::new();
        NoteFormat::put(&self.content, &mut writer);
        let mut file = AtomicFile::for_target(&self.path)?;
        file.append(&writer.bytes)?;
        file.commit_target()
    }
}
