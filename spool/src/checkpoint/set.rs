//! Checkpoint sets: one checkpoint per subtask of a gang, all of the same attempt and step. A set counts only if all
//! its files exist and are valid; the ranks of a gang never resume from different sets.

use super::{CheckpointStore, ValidCheckpoint, list_checkpoints};
use crate::layout;
use dc_model::{Attempt, Restart, SubtaskId};
use dc_sys::files::{FileError, OpenDir};
use std::collections::BTreeMap;

/// The maximum number of checkpoint sets that a node keeps while a gang runs.
pub const CHECKPOINT_SETS_MAX: usize = 8;
/// How many of a gang's newest checkpoint sets are verified before an older set is removed.
const SETS_VERIFIED_BEFORE_PRUNING: usize = 2;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct CheckpointSetChoice {
    /// The complete checkpoint sets, newest first, each with its files in the order of the subtasks asked for.
    pub sets: Vec<(Restart, Vec<ValidCheckpoint>)>,
    /// One message for each file that exists but cannot be used.
    pub skipped: Vec<String>,
}

impl CheckpointStore {
    /// Finds a gang's complete checkpoint sets written by attempts before `below`. With `before`, only sets older than
    /// that one count. Every file of a candidate is read whole.
    ///
    /// # Errors
    /// When a directory cannot be listed. An unreadable file is skipped.
    pub fn newest_checkpoint_sets(
        &self,
        subtasks: &[SubtaskId],
        before: Option<Restart>,
        below: Attempt,
    ) -> Result<CheckpointSetChoice, FileError> {
        let mut choice = CheckpointSetChoice::default();
        let Some(dirs) = self.subtask_dirs(subtasks)? else { return Ok(choice) };
        let eligible =
            |restart: &Restart| restart.attempt < below && before.is_none_or(|before| *restart < before);
        for restart in common_checkpoints(&dirs)?.into_iter().filter(eligible).rev() {
            let mut files = Vec::with_capacity(dirs.len());
            for (subtask, dir) in &dirs {
                match self.verify_with_retries(dir, *subtask, restart) {
                    Ok(checkpoint) => {
                        files.push(ValidCheckpoint { restart, path: checkpoint.path().to_owned() })
                    }
                    // An older set that was pruned meanwhile.
                    Err(error) if error.is_not_found() && !choice.sets.is_empty() => break,
                    Err(error) => {
                        choice.skipped.push(format!("subtask {subtask}: skipped {restart}: {error}"));
                        break;
                    }
                }
            }
            if files.len() == dirs.len() {
                choice.sets.push((restart, files));
            }
        }
        Ok(choice)
    }

    /// Lists a gang's complete checkpoint sets, oldest first, judging by file names only.
    pub fn list_checkpoint_sets(&self, subtasks: &[SubtaskId]) -> Result<Vec<Restart>, FileError> {
        self.subtask_dirs(subtasks)?.map_or(Ok(Vec::new()), |dirs| common_checkpoints(&dirs))
    }

    /// Whether every subtask has a valid checkpoint of this set.
    pub fn is_valid_set(&self, subtasks: &[SubtaskId], set: Restart) -> Result<bool, FileError> {
        let is_valid =
            |(subtask, dir): &(SubtaskId, OpenDir)| self.verify_with_retries(dir, *subtask, set).is_ok();
        Ok(self.subtask_dirs(subtasks)?.is_some_and(|dirs| dirs.iter().all(is_valid)))
    }

    /// Removes the unfinished files of subtasks whose ranks have ended.
    pub fn remove_temp_files(&self, subtasks: &[SubtaskId]) -> Result<(), FileError> {
        for subtask in subtasks {
            if let Some(dir) = self.subtask_dir(*subtask)? {
                dir.remove_temp_files()?;
            }
        }
        Ok(())
    }

    /// Keeps the sets in `held`, the newest `keep` (at least one) complete sets, and every file newer than the last of
    /// those, in a set or not; removes older files. Nothing is removed before two of the newest sets (or the only one)
    /// were verified. Returns how many files were removed.
    ///
    /// # Errors
    /// When a directory cannot be listed, or a file not removed.
    pub fn prune_checkpoint_sets(
        &self,
        subtasks: &[SubtaskId],
        keep: usize,
        held: &[Restart],
    ) -> Result<usize, FileError> {
        let Some(dirs) = self.subtask_dirs(subtasks)? else { return Ok(0) };
        let (keep, mut kept, mut removed) = (keep.max(1), 0, 0);
        let all = common_checkpoints(&dirs)?;
        if all.iter().rev().skip(keep).all(|set| held.contains(set)) {
            return Ok(0);
        }
        for restart in all.into_iter().rev() {
            let is_whole = kept >= SETS_VERIFIED_BEFORE_PRUNING
                || dirs.iter().all(|(subtask, dir)| self.verify_with_retries(dir, *subtask, restart).is_ok());
            kept += usize::from(is_whole);
            if kept < keep {
                continue;
            }
            for (_, dir) in &dirs {
                for old in
                    list_checkpoints(dir)?.into_iter().filter(|old| *old < restart && !held.contains(old))
                {
                    removed += usize::from(dir.remove(layout::checkpoint(old))?);
                }
            }
            break;
        }
        Ok(removed)
    }

    /// The directories of all the subtasks; `None` if one of them has none yet.
    fn subtask_dirs(&self, subtasks: &[SubtaskId]) -> Result<Option<Vec<(SubtaskId, OpenDir)>>, FileError> {
        let mut dirs = Vec::with_capacity(subtasks.len());
        for subtask in subtasks {
            match self.subtask_dir(*subtask)? {
                Some(dir) => dirs.push((*subtask, dir)),
                None => return Ok(None),
            }
        }
        Ok((!dirs.is_empty()).then_some(dirs))
    }
}

/// The checkpoints that all the subtasks have, by name, oldest first.
fn common_checkpoints(dirs: &[(SubtaskId, OpenDir)]) -> Result<Vec<Restart>, FileError> {
    let mut counts: BTreeMap<Restart, usize> = BTreeMap::new();
    for (_, dir) in dirs {
        for restart in list_checkpoints(dir)? {
            *counts.entry(restart).or_default() += 1;
        }
    }
    Ok(counts.into_iter().filter(|(_, count)| *count == dirs.len()).map(|(restart, _)| restart).collect())
}

#[cfg(test)]
#[path = "set_tests.rs"]
mod tests;
