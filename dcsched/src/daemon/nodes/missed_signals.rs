//! Signals of users for nodes that are away, as while their dcd or the scheduler restarts. A node gets them when it has
//! listed its jobs again. They are not journalled.

use dc_model::wire::ToStarter;
use dcsched_core::cluster::{JobId, NodeId};
use std::collections::BTreeMap;

#[derive(Default, Debug)]
pub struct MissedSignals {
    by_job: BTreeMap<JobId, BTreeMap<NodeId, Vec<ToStarter>>>,
}

impl MissedSignals {
    /// Keeps a signal for a node. As in Unix, a signal that is pending already is not kept twice.
    pub fn keep(&mut self, job: JobId, node: NodeId, signal: &ToStarter) {
        let pending = self.by_job.entry(job).or_default().entry(node).or_default();
        if !pending.contains(signal) {
            pending.push(signal.clone());
        }
    }

    /// Removes and returns a node's signals, those of each job in the order in which they were sent.
    pub fn take(&mut self, node: NodeId) -> Vec<(JobId, ToStarter)> {
        let mut taken = Vec::new();
        for (&job, by_node) in &mut self.by_job {
            for signal in by_node.remove(&node).unwrap_or_default() {
                taken.push((job, signal));
            }
        }
        taken
    }

    pub fn on_job_ended(&mut self, job: JobId) {
        self.by_job.remove(&job);
    }
}
