//! Starters' reports that wait to be acknowledged. A starter keeps a report until the decisions based on it are on disk.

use crate::cluster::tables::{AfterSync, Effects};
use crate::cluster::{ClusterAction, JobId, NodeId};
use dc_model::JobUuid;
use std::collections::BTreeMap;

/// A node, a job, and the node's number for that job's starter.
type StarterKey = (NodeId, JobUuid, u64);

#[derive(Default, Debug)]
pub(crate) struct PendingReportAcks {
    waiting: AfterSync<(StarterKey, u64)>,
    /// The last report of each starter of a gang whose first ranks have ended. The starters keep these ends
    /// for a scheduler that restarts before the last rank's end.
    held_for_gangs: BTreeMap<JobId, BTreeMap<StarterKey, u64>>,
}

impl PendingReportAcks {
    pub fn last_seq(&self) -> u64 {
        self.waiting.last_seq()
    }

    pub fn acknowledge(&mut self, effects: &mut Effects<'_>, starter: StarterKey, number: u64) {
        if effects.journal.is_all_durable() {
            effects.emit(acknowledgement(starter, number));
        } else {
            self.waiting.push(effects.journal.seq(), (starter, number));
        }
    }

    pub fn hold(&mut self, job: JobId, starter: StarterKey, number: u64) {
        self.held_for_gangs.entry(job).or_default().insert(starter, number);
    }

    pub fn is_holding(&self, job: JobId) -> bool {
        self.held_for_gangs.contains_key(&job)
    }

    pub fn release(&mut self, effects: &mut Effects<'_>, job: JobId) {
        for (starter, number) in self.held_for_gangs.remove(&job).unwrap_or_default() {
            self.acknowledge(effects, starter, number);
        }
    }

    /// Acknowledges the newest report of each starter whose decisions have become durable.
    pub fn on_durable(&mut self, effects: &mut Effects<'_>) {
        let mut newest = BTreeMap::new();
        while let Some((starter, number)) = self.waiting.pop_durable(&effects.journal) {
            newest.insert(starter, number);
        }
        for (starter, number) in newest {
            effects.emit(acknowledgement(starter, number));
        }
    }
}

fn acknowledgement((node, job, starter): StarterKey, seq: u64) -> ClusterAction {
    ClusterAction::Acknowledge { node, job, starter, seq }
}
