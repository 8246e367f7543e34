//! A model of the scheduler's journal: a crash keeps all synced records and perhaps some more.

use crate::checker::InvariantChecker;
use crate::faults::PlantedClusterBug;
use crate::violation::ClusterViolation;
use crate::work::SimWorkload;
use dc_job::job::JobSpec;
use dc_model::cluster::{ClusterRecord, ResourceRequest};
use dc_model::{CpuSet, JobId, NodeId};
use dcsched::sim::SimRng;
use dcsched_core::cluster::{Cluster, ClusterConfig};

#[derive(Default, Debug)]
pub struct SimJournal {
    /// Records, the first with number 1.
    pub records: Vec<ClusterRecord>,
    /// Number of durable records.
    pub durable_count: usize,
    /// Records that a planted bug hides.
    pub hidden: Vec<ClusterRecord>,
}

fn decode_spec(_: &ResourceRequest, record: &[u8]) -> Option<JobSpec> {
    SimWorkload::decode(record).map(|work| work.spec())
}

pub fn replay_journal(disk: &SimJournal, config: ClusterConfig) -> Result<Cluster, ClusterViolation> {
    let mut cluster = Cluster::new(config).with_spec_decoder(decode_spec);
    for record in disk.records.iter().filter(|record| !disk.hidden.contains(record)) {
        cluster
            .replay(record, decode_spec)
            .map_err(|error| ClusterViolation::ReplayFailed(error.to_string()))?;
    }
    Ok(cluster)
}

impl SimJournal {
    /// Simulates a crash: unsynced records are lost, except for those that happened to reach the disk.
    pub fn crash(
        &mut self,
        random: &mut SimRng,
        planted_bug: PlantedClusterBug,
        checker: &mut InvariantChecker,
    ) {
        let unsynced = (self.records.len() - self.durable_count) as u64;
        let mut left = self.durable_count + random.below(unsynced + 1) as usize;
        if planted_bug == PlantedClusterBug::LostRecord && random.chance(300) {
            left = left.min(self.durable_count.saturating_sub(1));
        }
        checker.on_records_lost(&self.records.split_off(left));
        self.make_durable(left, checker);
        self.durable_count = left;
        checker.on_crash(left);
    }

    /// Makes the first `upto` records durable.
    pub fn make_durable(&mut self, upto: usize, checker: &mut InvariantChecker) {
        while self.durable_count < upto {
            checker.on_durable(&self.records[self.durable_count]);
            self.durable_count += 1;
        }
    }

    /// The CPUs that an allocation holds on a node, according to the records.
    pub fn allocation_cpus(&self, allocation: JobId, node: NodeId) -> CpuSet {
        let mut held = CpuSet::new();
        for record in &self.records {
            match record {
                ClusterRecord::AllocationHolds { allocation: of, node: on, cpus, .. }
                    if (*of, *on) == (allocation, node) =>
                {
                    held = cpus.clone();
                }
                ClusterRecord::AllocationDrops { allocation: of, node: on }
                    if (*of, *on) == (allocation, node) =>
                {
                    held = CpuSet::new()
                }
                ClusterRecord::AllocationEnded { allocation: of } | ClusterRecord::Requeued { job: of }
                    if *of == allocation =>
                {
                    held = CpuSet::new()
                }
                _ => {}
            }
        }
        held
    }

    /// Checks that a replay of all records gives the live state.
    pub fn check_replay(&self, live: &Cluster, config: ClusterConfig) -> Result<(), ClusterViolation> {
        let replayed = replay_journal(self, config)?;
        if replayed.tables().projection() == live.tables().projection() {
            Ok(())
        } else {
            Err(ClusterViolation::ReplayDiffers)
        }
    }
}
