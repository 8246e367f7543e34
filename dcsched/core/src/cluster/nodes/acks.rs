//! Starters' reports that wait to be acknowledged. A starter keeps a report until the decisions based on it are on disk.

use crate::cluster::tables::{AfterSync, Effects};
use crate::cluster::{ClusterAction, JobId, NodeId};
use dc_model::JobUuid;
use std::collections::BTreeMap;

/// A node, a job, and the node's number for that job's starter.
pub(crate) type StarterKey = (NodeId, JobUuid, u64);

#[derive(Default, Debug)]
pub(crate) struct PendingReportAcks {
    waiting: AfterSync<(StarterKey, u64)>,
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

/// The last report of each starter of a gang whose first ranks have ended. The starters keep these ends for a scheduler
/// that restarts before the last rank's end.
#[derive(Default, Debug)]
pub(crate) struct HeldReports {
    by_job: BTreeMap<JobId, BTreeMap<StarterKey, u64>>,
}

impl HeldReports {
    pub fn hold(&mut self, job: JobId, starter: StarterKey, number: u64) {
        self.by_job.entry(job).or_default().insert(starter, number);
    }

    pub fn has_job(&self, job: JobId) -> bool {
        self.by_job.contains_key(&job)
    }

    pub fn has_node(&self, node: NodeId) -> bool {
        let on_node = (node, JobUuid([0; 16]), 0)..=(node, JobUuid([u8::MAX; 16]), u64::MAX);
        self.by_job.values().any(|starters| starters.range(on_node.clone()).next().is_some())
    }

    pub fn release(&mut self, job: JobId) -> BTreeMap<StarterKey, u64> {
        self.by_job.remove(&job).unwrap_or_default()
    }
}

fn acknowledgement((node, job, starter): StarterKey, seq: u64) -> ClusterAction {
    ClusterAction::Acknowledge { node, job, starter, seq }
}
