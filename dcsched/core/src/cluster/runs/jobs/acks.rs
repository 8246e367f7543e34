//! Starters' reports that wait to be acknowledged. A starter keeps a report until the decisions based on it are on disk.

use crate::cluster::Cluster;
use crate::cluster::planning::effects::Effects;
use dc_model::JobId;
use dcsched_state::{AfterSync, ClusterAction, StarterKey};
use std::collections::BTreeMap;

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

fn acknowledgement((node, job, starter): StarterKey, seq: u64) -> ClusterAction {
    ClusterAction::Acknowledge { node, job, starter, seq }
}

impl Cluster {
    /// Acknowledges the held-back starter reports of a gang once the gang's end is recorded.
    pub(crate) fn acknowledge_gang_reports(&mut self, id: JobId, out: &mut Vec<ClusterAction>) {
        if self.tables.nodes.held_reports().has_job(id)
            && !self.deferred_ends.has_unrecorded_ends(&self.tables, id)
        {
            for (starter, number) in self.tables.nodes.release_reports(id) {
                self.acks.acknowledge(&mut Effects::new(&mut self.tables, out), starter, number);
            }
        }
    }
}
