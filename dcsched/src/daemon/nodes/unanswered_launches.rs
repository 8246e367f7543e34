//! The launches that were sent to nodes which have said nothing since. If the dcd of such a node hangs and is then
//! killed, the launch is repeated, and a signal that was sent meanwhile would have reached nobody.

use dc_model::{JobId, NodeId, Tick};
use std::collections::BTreeMap;

/// A node that works answers a launch within this time.
const ANSWER_NS: u64 = 2_000_000_000;

#[derive(Default, Debug)]
pub struct UnansweredLaunches {
    /// The time of each job's first launch since the node's last message.
    by_node: BTreeMap<NodeId, BTreeMap<JobId, Tick>>,
}

impl UnansweredLaunches {
    pub fn on_launch(&mut self, now: Tick, node: NodeId, job: JobId) {
        self.by_node.entry(node).or_default().entry(job).or_insert(now);
    }

    /// Call at each message of a node, and when it is lost.
    pub fn forget_node(&mut self, node: NodeId) {
        self.by_node.remove(&node);
    }

    /// A node whose answer to a launch of this job is overdue. With `only_on`, no other node counts.
    pub fn overdue_node(&self, now: Tick, job: JobId, only_on: Option<NodeId>) -> Option<NodeId> {
        for (&node, launches) in &self.by_node {
            let is_named = only_on.is_none() || only_on == Some(node);
            if is_named && matches!(launches.get(&job), Some(sent) if now.saturating_sub(*sent) > ANSWER_NS) {
                return Some(node);
            }
        }
        None
    }
}
