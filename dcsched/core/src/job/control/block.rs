//! Blocks subtasks that wait for something outside their job. Not durable: after a restart the cluster blocks them
//! again before the job has cores.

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
            } else if !is_blocked && self.live.blocked.remove(&subtask) {
                self.live.enqueue(&self.spec, subtask);
            }
        }
    }

    pub(crate) fn has_blocked_subtasks(&self) -> bool {
        !self.live.blocked.is_empty()
    }
}
