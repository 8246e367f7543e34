//! Pausing a job, so that the cluster can put it back into its queue. Stopped attempts are not failures.

use crate::job::JobPhase;
use crate::job::event::JobAction;
use crate::job::handlers::SIGTERM;
use crate::job::{Job, RunningAttempt};
use dc_model::{Record, StopReason};

impl Job {
    pub(crate) fn on_paused(&mut self, is_paused: bool, out: &mut Vec<JobAction>) {
        self.is_paused = is_paused;
        if is_paused {
            if self.durable.phase == JobPhase::Stopping(StopReason::TimeLimit) {
                // The job is requeued while it is stopped, so it must not end with its attempt.
                self.commit_record(Record::Epoch { epoch: self.durable.epoch + 1 }, out);
            }
            for RunningAttempt { subtask, attempt, placement, .. } in self.live.all_running() {
                out.push(JobAction::Stop {
                    subtask,
                    attempt,
                    node_share: placement.node_share,
                    signal: SIGTERM,
                });
            }
        }
    }

    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Whether no attempt runs, and none may have run since before the scheduler's restart.
    pub fn is_idle(&self) -> bool {
        self.live.is_idle()
    }
}
