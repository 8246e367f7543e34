//! Requeueing single subtasks, the tasks of an array: an attempt is stopped, and its subtask waits again.

use crate::job::event::JobAction;
use crate::job::handlers::SIGTERM;
use crate::job::{Job, JobPhase};
use dc_model::{Attempt, SubtaskId};
use std::collections::BTreeSet;

impl Job {
    pub(crate) fn on_requeue(&mut self, subtasks: &[SubtaskId], out: &mut Vec<JobAction>) {
        for subtask in subtasks.iter().copied() {
            if let Some(running) = self.live.running(subtask).filter(|_| self.can_requeue(subtask)) {
                let (attempt, node_share) = (running.attempt, running.placement.node_share);
                self.requeued.insert(subtask, attempt);
                out.push(JobAction::Stop { subtask, attempt, node_share, signal: SIGTERM });
            }
        }
    }

    /// Keeps a subtask off a node. Returns all nodes that it has declined.
    pub fn decline_node(&mut self, subtask: SubtaskId, node: u32) -> BTreeSet<u32> {
        self.live.declines.add(subtask, node);
        self.live.declines.of(subtask).clone()
    }

    pub fn has_use_for_node(&self, node: u32) -> bool {
        self.live.has_use_for_node(node)
    }

    pub fn can_requeue(&self, subtask: SubtaskId) -> bool {
        let runs = self.live.running(subtask).is_some() && !self.is_cancelled(subtask);
        runs && self.durable.phase == JobPhase::Running && self.gang.is_none()
    }

    /// Whether a user has asked for this attempt to be stopped and run again.
    pub fn is_requeued(&self, subtask: SubtaskId, attempt: Attempt) -> bool {
        self.is_paused || self.requeued.get(&subtask) == Some(&attempt)
    }
}
