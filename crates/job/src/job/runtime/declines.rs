//! The nodes that subtasks have declined by their exit status, as when a file is not there. Not durable: after a restart a
//! subtask declines them again.

use dc_model::SubtaskId;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Default, Debug)]
pub struct DeclinedNodes {
    nodes: BTreeMap<SubtaskId, BTreeSet<u32>>,
    /// Granted subtasks that have left the queue, so that they hold up no other while they wait for a node.
    pub(super) set_aside: BTreeSet<SubtaskId>,
}

impl DeclinedNodes {
    pub fn add(&mut self, subtask: SubtaskId, node: u32) {
        self.nodes.entry(subtask).or_default().insert(node);
    }

    #[must_use]
    pub fn of(&self, subtask: SubtaskId) -> &BTreeSet<u32> {
        const NONE: &BTreeSet<u32> = &BTreeSet::new();
        self.nodes.get(&subtask).unwrap_or(NONE)
    }

    /// After the loss of a node, which may have been the only one left to a subtask. That then fails and does not wait.
    pub fn forget_nodes(&mut self) {
        self.nodes.clear();
    }
}
