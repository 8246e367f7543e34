//! Cancelling single subtasks, the tasks of an array. A cancelled subtask has failed from that record on, so that no
//! restart can run it again; its attempt keeps its cores until it has ended.

use super::event::Action;
use super::on::SIGTERM;
use super::{Job, JobPhase, Phase, is_unfinished};
use dc_model::{Outcome, Record, SubtaskId};

impl Job {
    pub(super) fn on_cancel(&mut self, subtasks: &[SubtaskId], out: &mut Vec<Action>) {
        if self.durable.phase != JobPhase::Running || self.gang.is_some() {
            return;
        }
        for subtask in subtasks.iter().copied() {
            let entry = self.durable.entries.get(subtask.index()).filter(|entry| is_unfinished(entry.phase));
            let Some(attempt) = entry.map(|entry| entry.attempt) else { continue };
            let (outcome, checkpoint) = (Outcome::CANCELLED, None);
            self.commit(
                Record::AttemptFailed {
                    subtask,
                    attempt,
                    outcome,
                    checkpoint,
                    advanced: false,
                    retry: false,
                },
                out,
            );
            if let Some(running) = self.live.running(subtask) {
                out.push(Action::Stop { subtask, attempt, part: running.placement.part, signal: SIGTERM });
            } else if self.live.unknown.contains(subtask) {
                // It is killed when its node reports it.
                self.live.on_ended(subtask);
            } else if !self.live.blocked.remove(&subtask) {
                self.live.queue().remove(&self.spec, subtask);
            }
        }
    }

    /// Whether the subtask was cancelled, and the end of its attempt is still to come.
    pub(super) fn is_cancelled(&self, subtask: SubtaskId) -> bool {
        let has_failed =
            self.durable.entries.get(subtask.index()).is_some_and(|entry| entry.phase == Phase::Failed);
        has_failed && self.gang.is_none() && self.live.running(subtask).is_some()
    }
}
