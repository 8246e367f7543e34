//! One node share of a job: the cores that it may use on a node, what runs there, and its ranks' preferred domains.

use super::layout::{RankDomainLayout, RankLayoutSettings};
use crate::core_pool::{CorePool, units_of_cpus};
use dc_model::{CpuSet, GresDevice, Topology};

/// The cores, memory and devices of one node that a job may use.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeShareSpec {
    /// The node share's number. Numbers of lost or released shares are not reused.
    pub node_share: u32,
    /// The cluster's number of the node; 0 on one machine.
    pub node: u32,
    /// Only the share's cores, numbered as on the node, and all of the node's NUMA domains.
    pub topology: Topology,
    /// The memory limit for the share's ranks together, in bytes, if lower than its domains' memory.
    pub memory_max_bytes: Option<u64>,
    pub devices: Vec<GresDevice>,
    /// The speed of the share's cores; 1000 is the mean.
    pub speed_permille: u32,
    /// The most ranks of the job that may run on the node at once, over all its shares there. The lowest limit applies.
    pub ranks_max: Option<u32>,
    /// The ranks of a gang that belong in this share, whatever their cost.
    pub fixed_ranks: Vec<u32>,
}

impl NodeShareSpec {
    /// The node share of a job on one machine: share 0 of node 0.
    #[must_use]
    pub fn whole_machine(topology: &Topology, memory_max_bytes: Option<u64>) -> Self {
        Self {
            node_share: 0,
            node: 0,
            topology: topology.clone(),
            memory_max_bytes,
            devices: Vec::new(),
            speed_permille: 1000,
            ranks_max: None,
            fixed_ranks: Vec::new(),
        }
    }
}

/// A node share and the ranks that run in it.
#[derive(Clone, Debug)]
pub(super) struct NodeShareSlots {
    pub node: u32,
    pub pool: CorePool,
    pub speed_permille: u32,
    pub ranks_max: Option<u32>,
    pub fixed_ranks: Vec<u32>,
    pub ranks: u32,
    /// The fewest cores that a rank gets: the tasks of a step divide all cores of their share.
    pub rank_cores_min: u32,
    /// Cores (or threads) of each CPU map entry; `None` if the share lacks some of the entry's CPUs.
    pub cpu_map_units: Vec<Option<Vec<u32>>>,
    layout: Option<RankDomainLayout>,
}

impl NodeShareSlots {
    pub fn new(
        spec: &NodeShareSpec,
        settings: &RankLayoutSettings,
        map: &[CpuSet],
        contention: &[u32],
    ) -> Self {
        let topology = &spec.topology;
        let pool =
            CorePool::new(topology, settings.bind.clone(), settings.ranks_per_core, spec.memory_max_bytes);
        let entry =
            |cpus: &CpuSet| Some(units_of_cpus(topology, cpus)).filter(|units| units.len() == cpus.len());
        let cpu_map_units: Vec<_> = map.iter().map(entry).collect();
        let tasks = spec.ranks_max.filter(|_| settings.is_step && map.is_empty());
        let layout = if cpu_map_units.is_empty() { RankDomainLayout::new(settings, topology) } else { None };
        Self {
            node: spec.node,
            pool: pool.with_contention(contention).with_devices(&spec.devices, &settings.resources),
            speed_permille: spec.speed_permille.max(1),
            ranks_max: spec.ranks_max,
            fixed_ranks: spec.fixed_ranks.clone(),
            ranks: 0,
            rank_cores_min: tasks.map_or(0, |tasks| topology.cores.len() as u32 / tasks.max(1)),
            cpu_map_units,
            layout,
        }
    }

    /// The NUMA domains that a rank prefers, best first. Empty if domains are chosen by cost.
    pub fn preferred_domains(&self, rank: u32) -> Vec<u32> {
        self.layout.as_ref().map_or_else(Vec::new, |layout| layout.preferred_domains(rank))
    }

    /// Running cells per core, weighted by speed, in units of 2^-20.
    pub fn load(&self) -> u128 {
        let capacity = u128::from(self.pool.cores().max(1)) * u128::from(self.speed_permille);
        // At most 2^20 ranks of 2^64 cells: below 2^114.
        (self.pool.running_cells() << 20).saturating_mul(1000) / capacity
    }
}
