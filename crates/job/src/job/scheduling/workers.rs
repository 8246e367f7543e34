//! Persistent workers, which wait in `dc_next`. Each keeps its slot and cores, and either gets the next subtask as a
//! successor or is dismissed. The journal does not distinguish these launches from others.

use crate::job::event::JobAction;
use crate::job::state::durable::JobPhase;
use crate::job::{Job, RunningAttempt};
use dc_model::{Attempt, SubtaskId};

impl Job {
    pub(crate) fn on_next_requested(&mut self, subtask: SubtaskId, attempt: Attempt) {
        if self.is_running(subtask, attempt) {
            self.on_block_computed(subtask, true);
            self.live.waiting_workers.insert(subtask, attempt);
        }
    }

    /// Gives each persistent worker that waits in `dc_next` its next subtask, or dismisses it. The queue keeps its
    /// order: a worker is dismissed if the first subtask needs different cores or memory.
    pub(crate) fn answer_waiting_workers(&mut self, out: &mut Vec<JobAction>) {
        let launches = self.durable.phase == JobPhase::Running
            && !(self.is_paused || self.rules.is_held || self.is_yielding)
            && self.gang.is_none();
        let mut from = SubtaskId(0);
        while let Some((&subtask, &attempt)) = self.live.waiting_workers.range(from..).next() {
            from = SubtaskId(subtask.0 + 1);
            let is_unanswered = |it: &&RunningAttempt| it.attempt == attempt && it.successor.is_none();
            let Some(predecessor) = self.live.placed_attempt(subtask).filter(is_unanswered).cloned() else {
                self.live.waiting_workers.remove(&subtask);
                continue;
            };
            if launches && self.live.is_waiting_for_grant_sync() {
                return;
            }
            // A prelaunched attempt cannot have a successor, so wait for its predecessor to end.
            if launches && predecessor.predecessor.is_some() {
                continue;
            }
            self.live.waiting_workers.remove(&subtask);
            match launches.then(|| self.live.try_dequeue_successor(&self.spec, &predecessor)).flatten() {
                Some((next, rank)) => {
                    self.launch_attempt(next, rank, predecessor.placement, Some((subtask, attempt)), out);
                    self.grant_subtasks(out);
                }
                None => out.push(JobAction::DismissWorker {
                    subtask,
                    attempt,
                    node_share: predecessor.placement.node_share,
                }),
            }
        }
    }
}
