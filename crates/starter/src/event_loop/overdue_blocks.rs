//! Stops an overdue block of a dynamic split, if its cells can be computed again without repeating anything.

use super::Starter;
use crate::table::AttemptKey;
use crate::table::state_machine::AttemptState;
use dc_model::{Attempt, SubtaskId};
use nix::libc::SIGKILL;
use nix::unistd::Pid;

impl Starter {
    pub(super) fn examine_overdue_block(&mut self, subtask: SubtaskId, attempt: Attempt) {
        let Some(key) = self.table.find_attempt(subtask, attempt) else { return };
        if let Some(roots) = self.processes_if_computing(key)
            && let Some(job) = &self.job
            && let Some(entry) = self.table.get(key)
        {
            self.footprints.examine_running(key, entry, &roots, job);
        }
    }

    pub(super) fn kill_block_if_nothing_written(&mut self, key: AttemptKey) {
        if let Some(roots) = self.processes_if_computing(key)
            && let Some(entry) = self.table.get(key)
            && self.footprints.freeze_if_nothing_written(key, entry, &roots)
        {
            // Nothing of the block is kept, so it gets no time to save.
            self.stop_with_signal(key, SIGKILL as u8);
        }
    }

    fn processes_if_computing(&mut self, key: AttemptKey) -> Option<Vec<Pid>> {
        let job = self.job.as_ref()?;
        let is_done = self.workers.waiting_pid(&self.table, key).is_some();
        if self.table.state(key) != AttemptState::Running || self.table.is_stopped(key) || is_done {
            return None;
        }
        Some(self.leftovers.finder(job, self.gang.as_ref()).processes(&self.table, key))
    }
}
