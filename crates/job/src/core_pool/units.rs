//! Allocation units: whole cores, or single hardware threads if the binding mode says so.

use dc_model::{CpuBind, CpuCore, CpuSet, Topology};

/// A core or a hardware thread, and how many ranks are on it.
#[derive(Clone, Debug)]
pub(super) struct CpuUnit {
    pub cpus: CpuSet,
    /// Index into the topology's cores.
    pub core: u32,
    pub group: usize,
    pub domain: usize,
    pub package: u32,
    pub ranks: u32,
    /// How much other jobs use the unit. Among units with equally many ranks, the lowest is taken first.
    pub contention: u32,
    /// The unit was released, and the job may not use it any more.
    pub is_released: bool,
}

/// How occupied a core or hardware thread is: its rank count, then its use by other jobs. The lowest is allocated
/// first.
pub(super) type UnitOccupancy = (u32, u32);

impl CpuUnit {
    pub fn occupancy(&self) -> UnitOccupancy {
        (self.ranks, self.contention)
    }
}

fn is_by_thread(bind: &CpuBind) -> bool {
    matches!(bind, CpuBind::Thread | CpuBind::Fixed(_))
}

/// Splits a core into allocation units, each given by its CPUs: the whole core, or its hardware threads if ranks are
/// bound to those.
pub(super) fn units_of_core(core: &CpuCore, bind: &CpuBind) -> Vec<CpuSet> {
    if is_by_thread(bind) {
        core.cpus.iter().map(|cpu| CpuSet::from_iter([cpu])).collect()
    } else {
        vec![core.cpus.clone()]
    }
}

/// The number of allocation units on a node, which is what `-c` counts.
#[must_use]
pub fn count(topology: &Topology, bind: &CpuBind) -> u32 {
    if is_by_thread(bind) {
        topology.cores.iter().map(|core| core.cpus.len() as u32).sum()
    } else {
        topology.cores.len() as u32
    }
}

/// The hardware threads with these CPUs, numbered through the cores; CPUs that do not exist are skipped.
#[must_use]
pub fn of_cpus(topology: &Topology, cpus: &CpuSet) -> Vec<u32> {
    let threads = topology.cores.iter().flat_map(|core| core.cpus.iter());
    (0..).zip(threads).filter(|(_, cpu)| cpus.contains(*cpu)).map(|(index, _)| index).collect()
}
