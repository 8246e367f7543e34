//! Tracks the checkpoint sets of a gang that this node's partner must keep: the safe one, and the one that the starter
//! offers as the next. The offer reaches the gang's other nodes only when all its files are copied. No I/O.

use super::backlog::CopyItem;
use dc_model::wire::MpiFence;
use dc_model::{Restart, SubtaskId};
use dc_starter::checkpoint::safe_sets::SafeSetContribution;
use std::collections::BTreeMap;

#[derive(Default, Debug)]
pub(super) struct HeldCheckpointSets {
    offer: Option<SafeSetContribution>,
    /// The MPI fence part that carries the offer to the gang's other nodes, while it waits for the copies.
    waiting: Option<MpiFence>,
    /// The node that holds each file.
    holders: BTreeMap<(SubtaskId, Restart), String>,
    /// Whether checkpoint files that no other node has yet are to be sent.
    pub is_due: bool,
}

impl HeldCheckpointSets {
    pub fn on_offer(&mut self, offer: SafeSetContribution, fence: MpiFence) {
        self.holders.retain(|(_, set), _| *set == offer.set || Some(*set) == offer.safe);
        (self.offer, self.waiting, self.is_due) = (Some(offer), Some(fence), true);
    }

    pub fn take_due(&mut self) -> Vec<CopyItem> {
        let is_due = std::mem::take(&mut self.is_due);
        let Some(offer) = self.offer.as_ref().filter(|_| is_due) else { return Vec::new() };
        let sets =
            offer.safe.map(|safe| (safe, Some(offer.set))).into_iter().chain([(offer.set, offer.safe)]);
        let holders = &self.holders;
        sets.flat_map(|(restart, other)| {
            let lacking =
                offer.subtasks.iter().filter(move |subtask| !holders.contains_key(&(**subtask, restart)));
            lacking.map(move |subtask| CopyItem::Held { subtask: *subtask, restart, other })
        })
        .collect()
    }

    pub fn on_copied(&mut self, subtask: SubtaskId, restart: Restart, node: &str) {
        self.holders.insert((subtask, restart), node.to_owned());
    }

    /// Handles a change of the cluster's nodes: copies on a node that has left are due again.
    pub fn on_nodes_changed(&mut self, is_present: impl Fn(&str) -> bool) {
        self.holders.retain(|_, node| is_present(node));
        self.is_due = true;
    }

    /// Takes the MPI fence part that offers a checkpoint set to the gang's other nodes, once all files of the set are
    /// copied.
    pub fn take_copied_offer(&mut self) -> Option<MpiFence> {
        let offer = self.offer.as_ref()?;
        let is_held = |subtask: &SubtaskId| self.holders.contains_key(&(*subtask, offer.set));
        self.waiting.take_if(|_| offer.subtasks.iter().all(is_held))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::Attempt;
    use dc_model::wire::MpiFenceId;

    #[test]
    fn an_offer_waits_for_all_its_copies_and_a_lost_holder_is_replaced() {
        let (set, subtasks) = (Restart { attempt: Attempt(1), step: 5 }, [SubtaskId(0), SubtaskId(1)]);
        let fence =
            MpiFence::unchunked(MpiFenceId { attempt: Attempt(1), group: 1, number: 1 }, 2, Vec::new());
        let mut held = HeldCheckpointSets::default();
        held.on_offer(SafeSetContribution { set, safe: None, subtasks: subtasks.to_vec() }, fence.clone());
        assert_eq!(held.take_due().len(), 2);
        held.on_copied(subtasks[0], set, "b");
        assert_eq!(held.take_copied_offer(), None);
        held.on_copied(subtasks[1], set, "c");
        assert_eq!(held.take_copied_offer(), Some(fence));
        held.on_nodes_changed(|node| node == "b");
        assert_eq!(held.take_due(), [CopyItem::Held { subtask: subtasks[1], restart: set, other: None }]);
    }
}
