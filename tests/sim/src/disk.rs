//! A model of the scheduler's journal: a crash keeps all synced records and perhaps some more.

use crate::check::Checker;
use crate::faults::Plant;
use crate::violation::Violation;
use crate::work::Work;
use dc_model::CpuSet;
use dc_model::cluster::{ClusterRecord, Wants};
use dcsched::sim::Random;
use dcsched_core::cluster::{Cluster, Config};
use dcsched_core::job::JobSpec;

#[derive(Default, Debug)]
pub struct Disk {
    /// Records, the first with number 1.
    pub records: Vec<ClusterRecord>,
    /// Number of durable records.
    pub durable: usize,
    /// Records that a planted bug hides.
    pub hidden: Vec<ClusterRecord>,
}

fn spec(_: &Wants, record: &[u8]) -> Option<JobSpec> {
    Work::decode(record).map(|work| work.spec())
}

pub fn replayed(disk: &Disk, config: Config) -> Result<Cluster, Violation> {
    let mut cluster = Cluster::new(config).with_specs(spec);
    for record in disk.records.iter().filter(|record| !disk.hidden.contains(record)) {
        cluster.replay(record, spec).map_err(|error| Violation::NoReplay(error.to_string()))?;
    }
    Ok(cluster)
}

impl Disk {
    /// Simulates a crash: unsynced records are lost, except for those that happened to reach the disk.
    pub fn crash(&mut self, random: &mut Random, plant: Plant, checker: &mut Checker) {
        let unsynced = (self.records.len() - self.durable) as u64;
        let mut left = self.durable + random.below(unsynced + 1) as usize;
        if plant == Plant::LostRecord && random.chance(300) {
            left = left.min(self.durable.saturating_sub(1));
        }
        checker.on_records_lost(&self.records.split_off(left));
        self.make_durable(left, checker);
        self.durable = left;
        checker.on_crash(left);
    }

    /// Makes the first `upto` records durable.
    pub fn make_durable(&mut self, upto: usize, checker: &mut Checker) {
        while self.durable < upto {
            checker.on_durable(&self.records[self.durable]);
            self.durable += 1;
        }
    }

    /// The CPUs that an allocation holds on a node, according to the records.
    pub fn held(&self, allocation: u64, node: u32) -> CpuSet {
        let mut held = CpuSet::new();
        for record in &self.records {
            match record {
                ClusterRecord::AllocationHolds { allocation: of, node: on, cpus, .. }
                    if (*of, *on) == (allocation, node) =>
                {
                    held = cpus.clone();
                }
                ClusterRecord::AllocationEnded { allocation: of } if *of == allocation => {
                    held = CpuSet::new()
                }
                _ => {}
            }
        }
        held
    }

    /// Checks that a replay of all records gives the live state.
    pub fn check_replay(&self, live: &Cluster, config: Config) -> Result<(), Violation> {
        let replayed = replayed(self, config)?;
        if replayed.projection() == live.projection() { Ok(()) } else { Err(Violation::ReplayDiffers) }
    }
}
