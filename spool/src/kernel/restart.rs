//! Chooses the checkpoint that this attempt resumes from: under dcrun the one that the starter chose; for a standalone
//! kernel the newest valid one of a run without a result.

use super::{Kernel, KernelError, standalone};
use crate::checkpoint::CheckpointReader;
use dc_model::Restart;
use dc_sys::files::escaped;
use std::path::Path;

impl Kernel {
    /// The verified checkpoint to resume from; `None`: start from the beginning.
    ///
    /// # Errors
    /// When there is a checkpoint, but neither it nor the previous one can be used.
    pub fn restart_point(&mut self) -> Result<Option<CheckpointReader>, KernelError> {
        let Some(job) = self.env.job else { return self.newest_standalone_checkpoint() };
        if let Some(slot) = &self.slot {
            slot.report_restore();
        }
        let open = |path: &Path| CheckpointReader::open_path(path, job, self.env.subtask);
        let Some(from) = self.env.restart_from.clone() else { return Ok(None) };
        let newest = match open(&from) {
            Ok(checkpoint) => return self.check_earlier_attempt(checkpoint).map(Some),
            Err(error) => Box::new(error),
        };
        let Some(older) = self.env.restart_from_older.clone() else {
            return Err(KernelError::Restart { newest, older: None });
        };
        match open(&older) {
            Ok(checkpoint) => {
                eprintln!("dc: {newest}; resuming from {} instead", checkpoint.restart());
                self.check_earlier_attempt(checkpoint).map(Some)
            }
            Err(error) => Err(KernelError::Restart { newest, older: Some(error.into()) }),
        }
    }

    /// Refuses a checkpoint of this attempt or a later one: the starter cannot have chosen it.
    fn check_earlier_attempt(&self, checkpoint: CheckpointReader) -> Result<CheckpointReader, KernelError> {
        let found = checkpoint.restart();
        match self.env.attempt {
            Some(own) if found.attempt >= own => Err(KernelError::Fenced { found, own }),
            _ => Ok(checkpoint),
        }
    }

    fn newest_standalone_checkpoint(&mut self) -> Result<Option<CheckpointReader>, KernelError> {
        let subtask = self.env.subtask;
        let Some(store) = self.store_if_exists()? else { return Ok(None) };
        // A result ends its run: the next run starts from the beginning, perhaps with a changed program.
        let finished = standalone::newest_attempt_with_result(&store.results, subtask)?;
        let is_unfinished = |restart: &Restart| finished < restart.attempt && restart.attempt < store.attempt;
        let choice = store.checkpoints.newest_valid_matching(subtask, is_unfinished)?;
        let checkpoint = match choice.from {
            Some(found) => Some(
                store
                    .checkpoints
                    .open_verified(subtask, found.restart)
                    .map_err(|newest| KernelError::Restart { newest: newest.into(), older: None })?,
            ),
            None => None,
        };
        match (checkpoint, choice.skipped.first()) {
            (None, Some(first)) => {
                Err(KernelError::NoValidCheckpoint { first: first.clone(), dir: self.env.spool.clone() })
            }
            (checkpoint, _) => {
                choice.skipped.iter().for_each(|line| eprintln!("dc: {}", escaped(line)));
                Ok(checkpoint)
            }
        }
    }
}
