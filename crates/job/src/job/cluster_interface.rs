//! The interface of a job to the cluster around it.

use super::{DurableJobState, Job, JobSpec, RunningAttempt};
use dc_model::{Attempt, Outcome, SubtaskId};

impl Job {
    /// Creates a job from a known durable state, ready for recovery.
    #[must_use]
    pub fn from_durable(spec: JobSpec, durable: DurableJobState) -> Self {
        Self::from_state(spec, durable)
    }

    /// Whether this attempt was granted before the scheduler's restart, and no node has reported it since.
    #[must_use]
    pub fn is_unreported(&self, subtask: SubtaskId, attempt: Attempt) -> bool {
        let entry = self.durable.subtasks.get(subtask.index());
        self.live.unreported.contains(subtask) && entry.is_some_and(|entry| entry.attempt == attempt)
    }

    /// How many subtasks have not finished and do not run.
    pub fn waiting_count(&self) -> usize {
        self.unfinished_count.saturating_sub(self.live.all_running_count())
    }

    /// How many subtasks are neither done nor have failed.
    pub fn unfinished_count(&self) -> usize {
        self.unfinished_count
    }

    /// All attempts launched in the selected node shares that have not ended, sorted by subtask. Includes prelaunched
    /// attempts, and the ended ranks of a gang that runs on, unless they were stopped before they started.
    #[must_use]
    pub fn attempts_launched_in(&self, is_selected: impl Fn(u32) -> bool) -> Vec<RunningAttempt> {
        let has_never_started = |subtask| match self.end_in_gang(subtask) {
            Some(end) => end.stopped && matches!(end.outcome, Outcome::NotLaunched { .. }),
            None => false,
        };
        let mut launched = self.live.all_running();
        launched.retain(|running| {
            is_selected(running.placement.node_share) && !has_never_started(running.subtask)
        });
        launched
    }

    /// The number of attempts that run, or were launched before the scheduler's restart and may run.
    pub fn launched_count(&self) -> usize {
        self.live.all_running_count() + self.live.unreported.launched_count()
    }
}
