//! A hidden file in the job's directory that tells a restart what only the running attempt could see, above all which
//! files were closed. It lies with the restart files, so it is there whenever they are, also after the loss of a
//! node. docs/formats/spool-format.md has the layout.

use crate::restart_files::rules::claim::FileClaim;
use crate::restart_files::rules::evidence::{Evidence, FileVersion};
use crate::restart_files::rules::matched_file::MatchedFile;
use dc_model::codec::{ByteFormat, ByteLayout, ByteReader, ByteWriter};
use dc_model::{JobUuid, SubtaskId};
use dc_sys::files::{AtomicFile, FileError, FileOp, shared};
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
    /// The save that the attempt was restarted on, if the program has then failed without saving.
    pub rejected_save: String,
    /// Which restart files are this job's, if its program is told the name of its file.
    pub claim: FileClaim,
    pub evidence: Evidence,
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
    struct RestartNote {
        unfinished, has_saved, has_overwritten_save, stop_files, extra_files, is_watched_to_end, has_removed_save,
        rejected_save, claim; evidence
    }
    struct Evidence { closed, logs }
    struct FileVersion { path, len, modified_ns }
    struct FileClaim { patterns, is_of_script, since_ns, shared_since_ns, latest_rival_ns, until_ns }
}

impl RestartNote {
    /// A note that cannot be read says nothing.
    fn read(path: &Path) -> Self {
        let bytes = fs::read(path).unwrap_or_default();
        NoteFormat::get(&mut ByteReader::new(&bytes)).unwrap_or_default()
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
    stem: PathBuf,
    path: Option<PathBuf>,
    /// What the names of this job's notes begin with.
    job_prefix: String,
    content: RestartNote,
}

impl NoteFile {
    pub fn open(cwd: &Path, job: JobUuid, subtask: SubtaskId) -> Self {
        let job_prefix = format!("{NOTE_PREFIX}{job}-");
        let stem = cwd.join(format!("{job_prefix}{subtask}"));
        let mut found = shared::find_own(&stem);
        // A node that was cut off may have left one beside its successor's.
        found.sort_by_cached_key(|path| path.metadata().and_then(|found| found.modified()).ok());
        let path = found.pop();
        found.into_iter().for_each(|older| drop(fs::remove_file(older)));
        let content = path.as_deref().map(RestartNote::read).unwrap_or_default();
        Self { stem, path, job_prefix, content }
    }

    pub fn content(&self) -> &RestartNote {
        &self.content
    }

    /// The notes of all other jobs in the directory.
    pub fn others(&self) -> Vec<RestartNote> {
        let directory = self.stem.parent().unwrap_or(Path::new("."));
        let mut notes = Vec::new();
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            let path = entry.path();
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(NOTE_PREFIX)
                && !name.starts_with(&self.job_prefix)
                && path.is_file()
                && !shared::is_planted(&path)
            {
                notes.push(RestartNote::read(&path));
            }
        }
        notes
    }

    /// This note's claim, after a comparison with those of the other jobs.
    pub fn contested_claim(&self) -> FileClaim {
        let mut claim = self.content.claim.clone();
        if claim.since_ns > 0 {
            self.others().iter().for_each(|other| claim.compare_with(&other.claim));
        }
        claim
    }

    pub fn write(&mut self, note: RestartNote) -> Result<(), FileError> {
        if note == self.content {
            return Ok(());
        }
        self.content = note;
        if self.content == RestartNote::default() {
            let _ = self.path.take().map(fs::remove_file); // Writing it may have failed.
            return Ok(());
        }
        let mut writer = ByteWriter::new();
        NoteFormat::put(&self.content, &mut writer);
        let path = match self.path.take() {
            Some(path) => path,
            None => shared::unforeseen_name(&self.stem)
                .map_err(|error| FileError::io(FileOp::Create, &self.stem, error))?,
        };
        let mut file = AtomicFile::for_target(self.path.insert(path))?;
        file.append(&writer.bytes)?;
        file.commit_target()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evidence_follows_the_fields_that_every_note_has() {
        let bytes_of = |note: &RestartNote| {
            let mut writer = ByteWriter::new();
            NoteFormat::put(note, &mut writer);
            assert_eq!(NoteFormat::get(&mut ByteReader::new(&writer.bytes)).ok().as_ref(), Some(note));
            writer.bytes
        };
        let mut note = RestartNote { has_saved: true, ..RestartNote::default() };
        let without = [&[0, 0, 0, 0, 1][..], &[0; 52]].concat();
        assert_eq!(bytes_of(&note), without);
        note.evidence.closed.push(FileVersion { path: "s".to_owned(), len: 2, modified_ns: 3 });
        note.evidence.logs.push("l".to_owned());
        let evidence = b"\x01\0\0\0\x01\0\0\0s\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x01\0\0\0\x01\0\0\0l";
        assert_eq!(bytes_of(&note), [&without[..], evidence].concat());
    }
}
