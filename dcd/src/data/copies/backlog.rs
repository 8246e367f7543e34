//! Tracks what is still to be copied of one job, and where its copies are. No I/O.

use super::held::HeldCheckpointSets;
use dc_model::{Attempt, Restart, SubtaskId};
use std::collections::{BTreeMap, BTreeSet};

/// A result that took less than this to compute, in ns, counts as cheap: copying every such result would slow the job
/// down.
const CHEAP_RESULT_NS: u64 = 200_000_000;
/// How many cheap results of a job are copied in one round; the others wait.
const CHEAP_RESULTS_PER_ROUND: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct FinishedResult {
    /// How long the attempt ran. The first field, so that results are ordered by it.
    pub ran_ns: u64,
    pub subtask: SubtaskId,
    pub attempt: Attempt,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CopyItem {
    Checkpoint(SubtaskId, Restart),
    /// A checkpoint that the partner must not prune, nor `other`, until it receives a new list.
    Held {
        subtask: SubtaskId,
        restart: Restart,
        other: Option<Restart>,
    },
    Result(FinishedResult),
    /// Sends nothing; only checks that a partner answers.
    Probe,
}

#[derive(Default, Debug)]
pub(super) struct JobCopyBacklog {
    /// The subtasks of the job's gang on this node.
    pub gang: Vec<SubtaskId>,
    /// Subtasks that may have a new checkpoint.
    pub changed: BTreeSet<SubtaskId>,
    pub needs_probe: bool,
    pub held: HeldCheckpointSets,
    results: BTreeSet<FinishedResult>,
    /// The last checkpoint of each subtask that was copied, and the node that has it.
    copied_checkpoints: BTreeMap<SubtaskId, (Restart, String)>,
    /// When each subtask's last copy was made, in ns.
    copied_at_ns: BTreeMap<SubtaskId, u64>,
    /// Checkpoints of a closed job whose copies are lost. They are listed here because nothing looks for a closed job's
    /// newest checkpoints.
    lost_copies: BTreeMap<SubtaskId, Restart>,
    is_closed: bool,
    /// Every node that has received a copy, with the results among those copies.
    holders: BTreeMap<String, Vec<FinishedResult>>,
}

impl JobCopyBacklog {
    pub fn add_result(&mut self, result: FinishedResult) {
        self.results.insert(result);
    }

    /// Whether results wait to be copied, or a probe of the partner node is due; probes are sent together with results.
    pub fn has_results(&self) -> bool {
        self.needs_probe || !self.results.is_empty()
    }

    /// Takes the checkpoints that the node `partner` lacks: the newest of each changed subtask. A gang resumes from one
    /// step of all subtasks, so for a gang the newest step that all have reached.
    pub fn take_checkpoints(
        &mut self,
        partner: &str,
        newest: impl Fn(SubtaskId) -> Option<Restart>,
    ) -> Vec<CopyItem> {
        let changed = std::mem::take(&mut self.changed);
        let due: Vec<(SubtaskId, Restart)> = match self.gang.is_empty() || changed.is_empty() {
            _ if self.is_closed => std::mem::take(&mut self.lost_copies).into_iter().collect(),
            true => changed.into_iter().filter_map(|subtask| Some((subtask, newest(subtask)?))).collect(),
            false => {
                let of_all = self.gang.iter().map(|subtask| newest(*subtask)).min().flatten();
                self.gang.iter().filter_map(|subtask| Some((*subtask, of_all?))).collect()
            }
        };
        let is_lacking = |(subtask, restart): &(SubtaskId, Restart)| {
            self.copied_checkpoints.get(subtask).is_none_or(|(copied, at)| copied != restart || at != partner)
        };
        due.into_iter()
            .filter(is_lacking)
            .map(|(subtask, restart)| CopyItem::Checkpoint(subtask, restart))
            .collect()
    }

    /// Sort key for the order in which checkpoints are copied: the subtask that has waited longest comes first. Where
    /// copying is slow, the last ones are pruned before their turn.
    pub fn copy_order_key(&self, item: CopyItem) -> Option<u64> {
        let CopyItem::Checkpoint(subtask, _) = item else { return None };
        self.copied_at_ns.get(&subtask).copied()
    }

    /// Takes the results to copy in one round, those that took longest to compute first.
    pub fn take_results(&mut self) -> Vec<CopyItem> {
        let costly = self.results.iter().rev().take_while(|result| result.ran_ns >= CHEAP_RESULT_NS).count();
        let results = std::iter::from_fn(|| self.results.pop_last()).take(costly + CHEAP_RESULTS_PER_ROUND);
        let probe = std::mem::take(&mut self.needs_probe).then_some(CopyItem::Probe);
        results.map(CopyItem::Result).chain(probe).collect()
    }

    /// Requeues a checkpoint or result for copying, after no partner node has answered.
    pub fn requeue(&mut self, item: CopyItem) {
        match item {
            CopyItem::Checkpoint(subtask, restart) if self.is_closed => {
                self.lost_copies.insert(subtask, restart);
            }
            CopyItem::Checkpoint(subtask, _) => drop(self.changed.insert(subtask)),
            CopyItem::Held { .. } => self.held.is_due = true,
            CopyItem::Result(result) => self.add_result(result),
            CopyItem::Probe => self.needs_probe = true,
        }
    }

    pub fn on_copied(&mut self, item: CopyItem, node: &str, now_ns: u64) {
        match item {
            CopyItem::Checkpoint(subtask, restart) => {
                self.add_holder(node);
                self.copied_checkpoints.insert(subtask, (restart, node.to_owned()));
                self.copied_at_ns.insert(subtask, now_ns);
            }
            CopyItem::Held { subtask, restart, .. } => {
                self.add_holder(node);
                self.held.on_copied(subtask, restart, node);
            }
            CopyItem::Result(result) => self.add_holder(node).push(result),
            CopyItem::Probe => {}
        }
    }

    fn add_holder(&mut self, node: &str) -> &mut Vec<FinishedResult> {
        self.holders.entry(node.to_owned()).or_default()
    }

    /// Handles a change of the cluster's nodes: copies on a node that has left are due again.
    pub fn on_nodes_changed(&mut self, is_present: impl Fn(&str) -> bool) {
        let gone = self.holders.iter_mut().filter(|(node, _)| !is_present(node));
        self.results.extend(gone.flat_map(|(_, results)| std::mem::take(results)));
        let lost = self.copied_checkpoints.iter().filter(|(_, (_, node))| !is_present(node));
        self.lost_copies.extend(lost.map(|(subtask, (restart, _))| (*subtask, *restart)));
        self.copied_checkpoints.retain(|_, (_, node)| is_present(node));
        self.held.on_nodes_changed(is_present);
    }

    /// Marks the job as closed or open on this node. A closed job may be resumed later, so copies that are lost
    /// meanwhile are made again.
    pub fn set_closed(&mut self, is_closed: bool) {
        (self.is_closed, self.needs_probe) = (is_closed, false);
        self.lost_copies.clear();
    }

    pub fn nodes_with_copies(&self) -> impl Iterator<Item = &str> {
        self.holders.keys().map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(step: u64) -> Restart {
        Restart { attempt: Attempt(1), step }
    }

    #[test]
    fn a_gang_is_copied_by_sets_and_other_subtasks_singly() {
        let (first, second) = (SubtaskId(0), SubtaskId(1));
        let newest = |subtask| Some(at(if subtask == first { 20 } else { 10 }));
        let mut backlog = JobCopyBacklog { changed: [first].into(), ..JobCopyBacklog::default() };
        assert_eq!(backlog.take_checkpoints("b", newest), [CopyItem::Checkpoint(first, at(20))]);
        (backlog.gang, backlog.changed) = (vec![first, second], [first].into());
        let set = backlog.take_checkpoints("b", newest);
        assert_eq!(set, [first, second].map(|subtask| CopyItem::Checkpoint(subtask, at(10))));
        set.iter().for_each(|item| backlog.on_copied(*item, "b", 1));
        for (partner, wanted) in [("b", &[][..]), ("c", &set)] {
            backlog.changed.insert(first);
            assert_eq!(backlog.take_checkpoints(partner, newest), wanted);
        }
    }

    #[test]
    fn the_subtask_that_has_waited_longest_is_copied_first() {
        let mut items = [0, 1, 2].map(|subtask| CopyItem::Checkpoint(SubtaskId(subtask), at(1)));
        let (mut backlog, [recent, old, never]) = (JobCopyBacklog::default(), items);
        backlog.on_copied(old, "b", 1);
        backlog.on_copied(recent, "b", 2);
        items.sort_by_key(|item| backlog.copy_order_key(*item));
        assert_eq!(items, [never, old, recent]);
    }

    #[test]
    fn cheap_results_are_throttled_and_lost_copies_repeated() {
        let mut backlog = JobCopyBacklog::default();
        for (index, ran_ns) in (0..).zip([[1; 100], [CHEAP_RESULT_NS; 100]].concat()) {
            backlog.add_result(FinishedResult { ran_ns, subtask: SubtaskId(index), attempt: Attempt(1) });
        }
        let round = backlog.take_results();
        assert_eq!(round.len(), 100 + CHEAP_RESULTS_PER_ROUND);
        round.iter().for_each(|item| backlog.on_copied(*item, "b", 1));
        backlog.on_nodes_changed(|_| true);
        assert_eq!(backlog.take_results().len(), CHEAP_RESULTS_PER_ROUND);
        backlog.on_nodes_changed(|node| node != "b");
        assert_eq!(backlog.take_results(), round);
    }
}
