//! Chooses what an attempt resumes from: the newest valid checkpoint of earlier attempts, and the one before.

use super::{CheckpointStore, list_checkpoints};
use dc_model::{Attempt, Restart, SubtaskId};
use dc_sys::files::FileError;
use std::path::PathBuf;

/// A checkpoint that passed verification.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ValidCheckpoint {
    pub restart: Restart,
    /// The file's path; absolute if the spool's path is.
    pub path: PathBuf,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct CheckpointChoice {
    pub from: Option<ValidCheckpoint>,
    /// The newest valid checkpoint older than `from`.
    pub older: Option<ValidCheckpoint>,
    /// One line for each newer checkpoint that cannot be used.
    pub skipped: Vec<String>,
}

impl CheckpointStore {
    /// Finds the two newest valid checkpoints written by attempts before `below`. With `before`, only checkpoints older
    /// than that count. Each candidate is read in full. For a first attempt no file is touched.
    ///
    /// # Errors
    /// When the directory cannot be listed. A checkpoint that stays unreadable after retries is skipped.
    pub fn newest_valid(
        &self,
        subtask: SubtaskId,
        before: Option<Restart>,
        below: Attempt,
    ) -> Result<CheckpointChoice, FileError> {
        if below <= Attempt(1) {
            return Ok(CheckpointChoice::default());
        }
        self.newest_valid_matching(subtask, |restart| {
            restart.attempt < below && before.is_none_or(|before| *restart < before)
        })
    }

    /// Finds the subtask's two newest valid checkpoints among those that `eligible` accepts.
    pub fn newest_valid_matching(
        &self,
        subtask: SubtaskId,
        eligible: impl Fn(&Restart) -> bool,
    ) -> Result<CheckpointChoice, FileError> {
        let mut choice = CheckpointChoice::default();
        let Some(dir) = self.subtask_dir(subtask)? else { return Ok(choice) };
        for restart in list_checkpoints(&dir)?.into_iter().filter(eligible).rev() {
            match self.verify_with_retries(&dir, subtask, restart) {
                Ok(checkpoint) => {
                    let found = ValidCheckpoint { restart, path: checkpoint.path().to_owned() };
                    if choice.from.is_none() {
                        choice.from = Some(found);
                    } else {
                        choice.older = Some(found);
                        break;
                    }
                }
                // Removed meanwhile: not worth a message.
                Err(error) if error.is_not_found() => {}
                Err(error) => choice.skipped.push(format!("skipped {restart}: {error}")),
            }
        }
        Ok(choice)
    }
}
