//! Writes generations of restart files into the job's spool, as checkpoints.

use super::WatcherSetup;
use super::attempt_link::{AttemptLink, WatcherEvent};
use crate::restart_files::files::opened::OpenedFiles;
use dc_model::Restart;
use dc_spool::checkpoint::{CheckpointError, CheckpointStore, StoredFiles};
use dc_sys::files::OpenDir;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoreOutcome {
    Stored,
    /// The program has changed a file during the copy.
    Overwritten,
    Failed,
}

#[derive(Debug)]
pub struct GenerationStore<'a> {
    setup: &'a WatcherSetup,
    has_reported_error: bool,
}

impl<'a> GenerationStore<'a> {
    pub fn new(setup: &'a WatcherSetup) -> Self {
        Self { setup, has_reported_error: false }
    }

    /// Stores a checkpoint for each subtask of this node, the first with the files.
    pub fn store(
        &mut self,
        step: u64,
        files: StoredFiles,
        opened: &OpenedFiles,
        link: &AttemptLink,
    ) -> StoreOutcome {
        match self.write_checkpoints(step, files, opened) {
            Ok(true) => {
                // Step 0 has the files of an earlier job, which are no progress.
                if step > 0 {
                    link.send(WatcherEvent::Stored { step });
                }
                StoreOutcome::Stored
            }
            Err(error) if opened.are_unchanged() => {
                if !std::mem::replace(&mut self.has_reported_error, true) {
                    link.notify(format!(
                        "restart files cannot be stored, so a restart has only the program's own: {error}"
                    ));
                }
                StoreOutcome::Failed
            }
            _ => StoreOutcome::Overwritten,
        }
    }

    fn write_checkpoints(
        &self,
        step: u64,
        mut files: StoredFiles,
        opened: &OpenedFiles,
    ) -> Result<bool, CheckpointError> {
        let WatcherSetup { cwd, spool, job, attempt, subtasks, .. } = self.setup;
        let at = Restart { attempt: *attempt, step };
        let store = CheckpointStore::open(&OpenDir::open(spool)?, *job)?;
        for subtask in subtasks {
            let is_unchanged = || files.paths.is_empty() || opened.are_unchanged();
            if !store.write_files(*subtask, at, cwd, &files, &|path| opened.open(path), &is_unchanged)? {
                return Ok(false);
            }
            files.paths.clear();
        }
        Ok(true)
    }
}
