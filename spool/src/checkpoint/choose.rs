//! Chooses what an attempt resumes from: the newest valid checkpoint of earlier attempts, and the one before.

use super::{Checkpoints, list_in};
use dc_model::{Attempt, Restart, SubtaskId};
use dc_sys::files::FileError;
use std::path::PathBuf;

/// A checkpoint that passed verification.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Found {
    pub restart: Restart,
    /// The file's path; absolute if the spool's path is.
    pub path: PathBuf,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Choice {
    pub from: Option<Found>,
    /// The newest valid checkpoint older than `from`.
    pub older: Option<Found>,
    /// One line for each newer checkpoint that cannot be used.
    pub passed_over: Vec<String>,
}

impl Checkpoints {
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
    ) -> Result<Choice, FileError> {
        if below <= Attempt(1) {
            return Ok(Choice::default());
        }
        self.newest_valid_of(subtask, |restart| {
            restart.attempt < below && before.is_none_or(|before| *restart < before)
        })
    }

    /// Finds the two newest valid checkpoints among the eligible ones.
    pub fn newest_valid_of(
        &self,
        subtask: SubtaskId,
        eligible: impl Fn(&Restart) -> bool,
    ) -> Result<Choice, FileError> {
        let mut choice = Choice::default();
        let Some(dir) = self.subtask_dir(subtask)? else { return Ok(choice) };
        for restart in list_in(&dir)?.into_iter().filter(eligible).rev() {
            match self.verify_trying(&dir, subtask, restart) {
                Ok(checkpoint) => {
                    let found = Found { restart, path: checkpoint.path().to_owned() };
                    if choice.from.is_none() {
                        choice.from = Some(found);
                    } else {
                        choice.older = Some(found);
                        break;
                    }
                }
                // Removed meanwhile: not worth a message.
                Err(error) if error.is_not_found() => {}
                Err(error) => choice.passed_over.push(format!("skipped {restart}: {error}")),
            }
        }
        Ok(choice)
    }
}
