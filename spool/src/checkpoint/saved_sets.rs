//! The list of a job's checkpoints by cell. Such a job may gain subtasks at a resume. These get empty checkpoints for
//! the earlier sets, so that those stay complete.

use super::{CheckpointError, CheckpointStore};
use crate::layout;
use dc_model::{Attempt, Restart, SubtaskId};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// The variable in which a resumed job has its latest sets.
pub const SAVED_SETS_VARIABLE: &str = "DC_SAVED_SETS";
/// Nodes keep far fewer sets than these.
const LATEST_SETS_MAX: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SavedSet {
    pub restart: Restart,
    /// How many subtasks the job had then.
    pub subtasks: u32,
}

impl SavedSet {
    /// Each entry is enclosed, so that one that a crash has torn does not parse.
    fn encode(self) -> String {
        format!(" ({},{},{})", self.restart.attempt, self.restart.step, self.subtasks)
    }

    fn parse(entry: &str) -> Option<Self> {
        let (attempt, rest) = entry.strip_prefix('(')?.strip_suffix(')')?.split_once(',')?;
        let (step, subtasks) = rest.split_once(',')?;
        let restart = Restart { attempt: Attempt(attempt.parse().ok()?), step: step.parse().ok()? };
        Some(Self { restart, subtasks: subtasks.parse().ok()? })
    }

    /// The sets in a list of `NAME=value`.
    #[must_use]
    pub fn in_environment(env: &[Vec<u8>]) -> Vec<Self> {
        let found = env
            .iter()
            .find_map(|entry| entry.strip_prefix(SAVED_SETS_VARIABLE.as_bytes())?.strip_prefix(b"="));
        Self::parse_list(found.unwrap_or_default())
    }

    fn parse_list(text: &[u8]) -> Vec<Self> {
        String::from_utf8_lossy(text).split(' ').filter_map(Self::parse).collect()
    }
}

/// The file with the list. It exists only if the kernel has declared its state.
#[derive(Debug)]
pub struct SavedSetList {
    file: File,
    directory: PathBuf,
}

impl SavedSetList {
    pub fn create(directory: &Path) -> io::Result<Self> {
        crate::spool::Spool::make_parents(directory)?;
        dc_sys::files::shared::create_or_reuse_dir(directory)?;
        let file = File::options().append(true).create(true).open(directory.join(layout::SAVED_SETS_FILE))?;
        for made in directory.ancestors().take(2) {
            File::open(made)?.sync_all()?;
        }
        Ok(Self { file, directory: directory.to_owned() })
    }

    /// Adds a set before it is written. A list that would lack a set is removed.
    pub fn append(&mut self, set: SavedSet) {
        if self.file.write_all(set.encode().as_bytes()).and_then(|()| self.file.sync_data()).is_err() {
            let _ = fs::remove_file(self.directory.join(layout::SAVED_SETS_FILE));
        }
    }

    /// Removes the list, and its directory if nothing else is in that.
    pub fn remove(self) {
        drop(self.file);
        let _ = fs::remove_file(self.directory.join(layout::SAVED_SETS_FILE));
        let _ = fs::remove_dir(self.directory);
    }

    /// The value of [`SAVED_SETS_VARIABLE`]; `None` if the job is not known to save by cell.
    #[must_use]
    pub fn read_latest(directory: &Path) -> Option<String> {
        let sets = SavedSet::parse_list(&fs::read(directory.join(layout::SAVED_SETS_FILE)).ok()?);
        Some(sets[sets.len().saturating_sub(LATEST_SETS_MAX)..].iter().map(|set| set.encode()).collect())
    }
}

impl CheckpointStore {
    /// Gives a subtask an empty checkpoint for each set from before it was added.
    pub fn complete_earlier_sets(
        &self,
        subtask: SubtaskId,
        sets: &[SavedSet],
    ) -> Result<(), CheckpointError> {
        for set in sets.iter().filter(|set| subtask.0 >= set.subtasks) {
            self.start_checkpoint(subtask, set.restart, 0)?.finish_unsynced()?;
        }
        Ok(())
    }
}
