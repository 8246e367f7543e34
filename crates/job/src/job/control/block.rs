//! Blocks subtasks that wait for something outside their job, or for its first stage. Not durable: after a restart they
//! are blocked again before the job has cores.

use crate::job::{Job, SubtaskPhase};
use dc_model::SubtaskId;

impl Job {
    pub(crate) fn on_block(&mut self, subtasks: Vec<SubtaskId>, is_blocked: bool) {
        for subtask in subtasks {
            let waits = self
                .durable
                .subtasks
                .get(subtask.index())
                .is_some_and(|it| it.phase == SubtaskPhase::Waiting);
            if is_blocked && waits && self.live.blocked.insert(subtask) {
                self.cutter.iter_mut().for_each(|cutter| cutter.forget(subtask));
                self.live.queue().remove(&self.spec, subtask);
            } else if !is_blocked && !self.held.contains(subtask) && self.live.blocked.remove(&subtask) {
                self.live.enqueue(&self.spec, subtask);
            }
        }
    }

    /// The subtasks of the second stage, and how many of the first have not succeeded. `None` for a job of one stage.
    fn stages(&self) -> Option<(Vec<SubtaskId>, usize)> {
        let second = self.spec.options.second_stage?..self.durable.subtasks.len() as u32;
        let is_open = |id: &u32| {
            let phase = self.durable.subtasks[*id as usize].phase;
            phase == SubtaskPhase::Failed || crate::job::is_unfinished(phase)
        };
        let open = self.unfinished_count + self.failed_count;
        Some((second.clone().map(SubtaskId).collect(), open.saturating_sub(second.filter(is_open).count())))
    }

    pub(crate) fn hold_second_stage(&mut self) {
        if let Some((subtasks, open)) = self.stages() {
            self.on_block(subtasks, open > 0);
        }
    }

    /// Whether only subtasks of the second stage wait, and can never start.
    pub(crate) fn has_first_stage_failed(&self) -> bool {
        self.stages().is_some_and(|(_, open)| open > 0) && self.live.first_queued().is_none()
    }

    pub fn has_blocked_subtasks(&self) -> bool {
        !self.live.blocked.is_empty()
    }
}
