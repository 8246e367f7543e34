//! Attempts that were granted or launched before the scheduler's restart and that no node has reported since. They may
//! or may not be running.

use dc_model::{Rank, SubtaskId};
use std::collections::{BTreeMap, BTreeSet};

/// Attempts not reported since the scheduler's restart, indexed by subtask and by node.
#[derive(Clone, Default, Debug)]
pub(crate) struct UnreportedAttempts {
    /// The node that each attempt was launched on, if known, and the rank reserved for it.
    all: BTreeMap<SubtaskId, (Option<u32>, Option<Rank>)>,
    by_node: BTreeSet<(Option<u32>, SubtaskId)>,
}

impl UnreportedAttempts {
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Adds a subtask's attempt as unreported. `node` is `None` if the attempt was granted and perhaps never launched.
    /// `rank_slot` is reserved for the attempt.
    pub fn insert(&mut self, subtask: SubtaskId, node: Option<u32>, rank_slot: Option<Rank>) {
        self.remove(subtask);
        self.all.insert(subtask, (node, rank_slot));
        self.by_node.insert((node, subtask));
    }

    pub fn launched_count(&self) -> usize {
        self.all.values().filter(|(node, _)| node.is_some()).count()
    }

    pub fn contains(&self, subtask: SubtaskId) -> bool {
        self.all.contains_key(&subtask)
    }

    /// The node that an unreported attempt was launched on, if known.
    pub fn node(&self, subtask: SubtaskId) -> Option<u32> {
        self.all.get(&subtask)?.0
    }

    /// Removes a subtask. Returns the rank that was reserved for it.
    pub fn remove(&mut self, subtask: SubtaskId) -> Option<Option<Rank>> {
        let (node, rank_slot) = self.all.remove(&subtask)?;
        self.by_node.remove(&(node, subtask));
        Some(rank_slot)
    }

    /// Subtasks that were launched on a node; `None`: all.
    pub fn subtasks_on(&self, node: Option<u32>) -> Vec<SubtaskId> {
        match node {
            None => self.all.keys().copied().collect(),
            Some(_) => {
                let (first, last) = ((node, SubtaskId(0)), (node, SubtaskId(u32::MAX)));
                self.by_node.range(first..=last).map(|(_, subtask)| *subtask).collect()
            }
        }
    }
}
