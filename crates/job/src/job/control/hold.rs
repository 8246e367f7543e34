//! Keeps the held tasks of an array out of its queue. The cluster has the holds, and passes them before each step.

use crate::job::{Job, JobAction, SubtaskPhase, is_unfinished};
use dc_model::cluster::Hold;
use dc_model::{GiveUp, SubtaskId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The held tasks of an array. Its state machine shares the map, and so sees by the address whether it has changed.
pub type HeldTasks = Arc<BTreeMap<SubtaskId, Hold>>;

#[derive(Clone, Default, Debug)]
pub(crate) struct HeldSubtasks {
    all: Option<HeldTasks>,
    /// The held subtasks that may not be blocked: they run, or their holds are new.
    unblocked: Vec<SubtaskId>,
}

impl HeldSubtasks {
    /// A subtask that was held while it ran is held when it waits again.
    pub fn on_requeued(&mut self, subtask: SubtaskId) {
        if self.contains(subtask) {
            self.unblocked.push(subtask);
        }
    }

    pub fn contains(&self, subtask: SubtaskId) -> bool {
        self.all.as_ref().is_some_and(|all| all.contains_key(&subtask))
    }
}

impl Job {
    /// A subtask whose hold has ended stays blocked until a [`crate::job::JobEvent::Block`] frees it.
    pub fn set_held_subtasks(&mut self, held: Option<&HeldTasks>) {
        if self.held.all.as_ref().map(Arc::as_ptr) != held.map(Arc::as_ptr) {
            let unblocked = held.into_iter().flat_map(|held| held.keys().copied()).collect();
            self.held = HeldSubtasks { all: held.cloned(), unblocked };
        }
    }

    pub(crate) fn block_held_subtasks(&mut self, out: &mut Vec<JobAction>) {
        for subtask in std::mem::take(&mut self.held.unblocked) {
            let Some(entry) = self.durable.subtasks.get(subtask.index()) else { continue };
            let (phase, attempt) = (entry.phase, entry.attempt);
            if phase == SubtaskPhase::Computing || self.live.unreported.contains(subtask) {
                self.held.unblocked.push(subtask);
            } else if is_unfinished(phase) {
                if phase == SubtaskPhase::Granted {
                    self.live.remove_waiting(&self.spec, subtask);
                    self.return_to_queue(subtask, attempt, GiveUp::RunLost, out);
                }
                self.live.allocator().end_reservation(subtask);
                self.on_block(vec![subtask], true);
            }
        }
    }
}
