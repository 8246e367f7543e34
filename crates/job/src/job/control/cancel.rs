//! Cancels single subtasks, such as array tasks. A waiting subtask fails at once. A running one is stopped, and fails
//! when its attempt is abandoned. An attempt that ends before the signal keeps its own outcome.

use crate::job::event::JobAction;
use crate::job::handlers::SIGTERM;
use crate::job::{Job, JobPhase, SubtaskPhase};
use dc_model::{Outcome, Record, SubtaskId};

impl Job {
    pub(crate) fn on_cancel(&mut self, subtasks: &[SubtaskId], out: &mut Vec<JobAction>) {
        if self.durable.phase != JobPhase::Running || self.gang.is_some() {
            return;
        }
        for subtask in subtasks.iter().copied() {
            match self.durable.subtasks.get(subtask.index()).map(|entry| entry.phase) {
                Some(SubtaskPhase::Computing) => {
                    self.cancelled.insert(subtask);
                    // An attempt from before a restart is stopped when its node reports it.
                    if let Some(running) = self.live.running(subtask) {
                        let (attempt, node_share) = (running.attempt, running.placement.node_share);
                        out.push(JobAction::Stop { subtask, attempt, node_share, signal: SIGTERM });
                    }
                }
                Some(SubtaskPhase::Waiting | SubtaskPhase::Granted) => {
                    self.commit_cancelled(subtask, out);
                    if self.live.unreported.contains(subtask) {
                        // The unreported attempt is killed when its node reports it.
                        self.live.on_ended(subtask);
                    } else {
                        self.live.remove_waiting(&self.spec, subtask);
                    }
                }
                _ => {}
            }
        }
    }

    pub(crate) fn commit_cancelled(&mut self, subtask: SubtaskId, out: &mut Vec<JobAction>) {
        let attempt = self.durable.subtasks[subtask.index()].attempt;
        let (outcome, checkpoint) = (Outcome::CANCELLED, None);
        self.commit_record(
            Record::AttemptFailed { subtask, attempt, outcome, checkpoint, advanced: false, retry: false },
            out,
        );
    }

    /// Whether the subtask was cancelled while it ran.
    pub(crate) fn is_cancelled(&self, subtask: SubtaskId) -> bool {
        self.cancelled.contains(&subtask)
    }
}
