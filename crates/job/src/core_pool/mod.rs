//! Allocates cores and memory to launches within one node share of a job, and tracks what is in use.
//!
//! The least loaded cores are preferred, and among them those least used by other jobs on the host. A request goes into
//! one L3 cache if it fits, else one NUMA domain, else as few domains as possible. Ties go to the domain, then the L3,
//! with the fewest running cells per core (which keeps heavy subtasks apart), then to the lowest logical index. A
//! domain must have enough free memory. `choose.rs` picks cores, `memory.rs` tracks memory, and `adopt_release.rs`
//! handles adoption and release.

mod adopt_release;
mod choose;
mod devices;
mod memory;
mod placement;
mod units;

#[cfg(test)]
#[path = "memory_tests.rs"]
mod memory_tests;
#[cfg(test)]
#[path = "pool_tests.rs"]
mod tests;

pub use dc_model::{CpuBind, RankDistribution};
pub use placement::RankPlacement;
pub use units::{count as count_units, of_cpus as units_of_cpus};

use crate::job::SubtaskNeed;
use dc_model::{CpuSet, Topology};
use memory::PoolMemory;
use std::collections::BTreeMap;
use units::CpuUnit;

/// The resource whose shortage prevents a placement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PlacementShortage {
    Cores,
    /// There are enough cores, but not enough memory.
    Memory,
}

/// The cores or hardware threads chosen for a launch, and the memory taken from each NUMA domain.
type UnitsAndMemory = (Vec<u32>, Vec<(u32, u64)>);

/// Where a launch prefers to be placed.
#[derive(Clone, Copy, Debug, Default)]
pub struct PlacementHint<'a> {
    /// Place the launch on exactly these cores (or hardware threads).
    pub units: Option<&'a [u32]>,
    /// Use the lowest cores of the first of these NUMA domains with capacity. If empty, choose by cost.
    pub domains: &'a [u32],
    pub excluded_domain: Option<u32>,
    /// Take memory from other NUMA domains if those with free cores have too little.
    pub allows_remote_memory: bool,
}

/// The cores and memory of one node share, and their current use.
#[derive(Clone, Debug)]
pub struct CorePool {
    bind: CpuBind,
    /// Ranks that may share a core.
    ranks_per_core: u32,
    /// The allocation units: cores, or hardware threads.
    units: Vec<CpuUnit>,
    /// The number of ranks on each core, indexed like [`Topology::cores`].
    ranks_of_cores: Vec<u32>,
    /// The size and load of each group of units that share an L3 cache and a NUMA domain.
    cache_groups: Vec<UnitGroupLoad>,
    domains: Vec<PoolNumaDomain>,
    /// All CPUs of each package, where ranks are bound to those.
    packages: BTreeMap<u32, CpuSet>,
    memory: PoolMemory,
    devices: Option<Box<devices::PoolDevices>>,
    /// Free capacity for ranks; a unit counts once for each rank that it can still take.
    free_capacity: u64,
    /// The number of units that can take another rank.
    available_units: u32,
    /// The number of units that were not released.
    unit_count: u32,
    /// Total cells of the running attempts.
    running_cells: u128,
    serial: u64,
}

/// The size and load of an L3 group or NUMA domain.
#[derive(Clone, Default, Debug)]
struct UnitGroupLoad {
    units: u32,
    /// Running cells, in units of 2^-20: each rank's are spread evenly over its cores.
    load: u128,
}

#[derive(Clone, Default, Debug)]
struct PoolNumaDomain {
    os_index: u32,
    cpus: CpuSet,
    usage: UnitGroupLoad,
}

impl CorePool {
    /// A pool with everything free. `ranks_per_core` ranks may share a core (0 counts as 1).
    /// `memory_max_bytes` is the most that all ranks together may have, where that is less than the node's
    /// memory.
    #[must_use]
    pub fn new(
        topology: &Topology,
        bind: CpuBind,
        ranks_per_core: u32,
        memory_max_bytes: Option<u64>,
    ) -> Self {
        let ranks_per_core = ranks_per_core.max(1);
        let numa = topology.numa.iter();
        let mut domains: Vec<PoolNumaDomain> = numa
            .map(|numa| PoolNumaDomain { os_index: numa.os_index, ..PoolNumaDomain::default() })
            .collect();
        let mut keys: Vec<(u32, u32)> = Vec::new();
        let mut cache_groups: Vec<UnitGroupLoad> = Vec::new();
        let mut packages: BTreeMap<u32, CpuSet> = BTreeMap::new();
        let mut units = Vec::with_capacity(topology.cores.len());
        for (core, index) in topology.cores.iter().zip(0..) {
            let domain = core.numa as usize;
            // A topology without its domains still has cores.
            while domains.len() <= domain {
                domains.push(PoolNumaDomain { os_index: domains.len() as u32, ..PoolNumaDomain::default() });
            }
            // There are few groups, and a core is nearly always in the last one.
            let key = (core.numa, core.l3);
            let group = keys.iter().rposition(|known| *known == key).unwrap_or_else(|| {
                keys.push(key);
                cache_groups.push(UnitGroupLoad::default());
                cache_groups.len() - 1
            });
            match bind {
                CpuBind::Socket => {
                    let all = packages.entry(core.package).or_default();
                    *all = all.union(&core.cpus);
                }
                CpuBind::Numa => domains[domain].cpus = domains[domain].cpus.union(&core.cpus),
                _ => {}
            }
            for cpus in units::units_of_core(core, &bind) {
                cache_groups[group].units += 1;
                domains[domain].usage.units += 1;
                units.push(CpuUnit {
                    cpus,
                    core: index,
                    group,
                    domain,
                    package: core.package,
                    ranks: 0,
                    contention: 0,
                    is_released: false,
                });
            }
        }
        cache_groups.shrink_to_fit();
        let memory = PoolMemory::new(topology, domains.len(), memory_max_bytes);
        let free_capacity = units.len() as u64 * u64::from(ranks_per_core);
        let unit_count = units.len() as u32;
        let ranks_of_cores = vec![0; topology.cores.len()];
        Self {
            bind,
            ranks_per_core,
            units,
            ranks_of_cores,
            cache_groups,
            domains,
            packages,
            memory,
            free_capacity,
            devices: None,
            available_units: unit_count,
            unit_count,
            running_cells: 0,
            serial: 0,
        }
    }

    /// Sets how much other jobs use each core, indexed like [`Topology::cores`]; missing entries count as 0. Call
    /// before any allocation.
    #[must_use]
    pub fn with_contention(mut self, contention: &[u32]) -> Self {
        for unit in &mut self.units {
            unit.contention = contention.get(unit.core as usize).copied().unwrap_or(0);
        }
        self
    }

    /// The number of the pool's cores, or of its hardware threads if ranks are bound to those. No launch can have more.
    #[must_use]
    pub fn cores(&self) -> u32 {
        self.unit_count
    }

    /// The number of cores that can take another rank.
    #[must_use]
    pub fn available_units(&self) -> u32 {
        self.available_units
    }

    /// Total cells of the running attempts.
    #[must_use]
    pub fn running_cells(&self) -> u128 {
        self.running_cells
    }

    /// How many ranks that each need these cores and memory can run at once if nothing else runs.
    #[must_use]
    pub fn max_concurrent_ranks(&self, need: SubtaskNeed) -> u32 {
        let (count, wanted) = (self.cores(), need.cores.max(1));
        if wanted > count || need.mem_bytes > self.memory.node_bytes() {
            return 0;
        }
        // Each rank takes the cores with the fewest ranks, so only the remainder of the division is lost.
        let places = u64::from(count) * u64::from(self.ranks_per_core);
        let by_cores = places / u64::from(wanted);
        let by_memory = if self.needs_several_domains(need) {
            self.memory.node_bytes().checked_div(need.mem_bytes).unwrap_or(u64::MAX)
        } else {
            self.memory.fitting_count(need.mem_bytes)
        };
        u32::try_from(by_cores.min(by_memory)).unwrap_or(u32::MAX).min(self.max_ranks_by_devices())
    }

    /// Free capacity for ranks: a core counts once for each rank that it can still take.
    #[must_use]
    pub fn free_capacity(&self) -> u64 {
        self.free_capacity
    }

    /// Memory that all ranks together may have, in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.memory.node_bytes()
    }

    /// The largest free memory of any NUMA domain, in bytes.
    #[must_use]
    pub fn max_domain_free_bytes(&self) -> u64 {
        (0..self.domains.len() as u32).map(|domain| self.memory.left_bytes(domain)).max().unwrap_or(0)
    }

    /// Memory left for all ranks together, in bytes.
    #[must_use]
    pub fn memory_left_bytes(&self) -> u64 {
        self.memory.node_left_bytes()
    }

    /// Whether this need spans several NUMA domains, because no single one has enough memory and cores.
    #[must_use]
    pub fn needs_several_domains(&self, need: SubtaskNeed) -> bool {
        self.best_single_domain(need).is_none()
    }

    /// The NUMA domain that could hold a subtask's cores and memory alone if it were idle. Among several, the one with
    /// the most free memory.
    #[must_use]
    pub fn best_single_domain(&self, need: SubtaskNeed) -> Option<u32> {
        let can = |domain: &u32| {
            self.domains[*domain as usize].usage.units >= need.cores.max(1)
                && self.memory.capacity_bytes(*domain) >= need.mem_bytes
        };
        let best = (0..self.domains.len() as u32).rev().filter(can);
        best.max_by_key(|domain| self.memory.left_bytes(*domain))
    }

    /// Memory and cores that a domain has when nothing runs in it.
    #[must_use]
    pub fn domain_capacity(&self, domain: u32) -> (u64, u32) {
        (self.memory.capacity_bytes(domain), self.domains[domain as usize].usage.units)
    }

    /// The NUMA domain of a placement's first core.
    #[must_use]
    pub fn domain_of_placement(&self, placement: &RankPlacement) -> u32 {
        placement.cores.first().map_or(0, |index| self.units[*index as usize].domain as u32)
    }

    /// How many of a placement's cores are in a NUMA domain.
    #[must_use]
    pub fn core_count_in_domain(&self, placement: &RankPlacement, domain: u32) -> u32 {
        let is_in = |index: &&u32| self.units[**index as usize].domain == domain as usize;
        placement.cores.iter().filter(is_in).count() as u32
    }

    /// The cores of a placement, by [`Topology::cores`], whatever ranks are bound to.
    pub fn cores_of(&self, placement: &RankPlacement) -> impl Iterator<Item = u32> {
        placement.cores.iter().map(|index| self.units[*index as usize].core)
    }

    /// Allocates cores and memory for a subtask. 0 cores count as 1.
    pub fn allocate(
        &mut self,
        need: SubtaskNeed,
        hint: &PlacementHint<'_>,
    ) -> Result<RankPlacement, PlacementShortage> {
        if !self.has_free_devices() {
            return Err(PlacementShortage::Cores);
        }
        let near = self.domains_by_devices();
        let hint =
            &PlacementHint { domains: if hint.domains.is_empty() { &near } else { hint.domains }, ..*hint };
        let choose = |need| match hint.units {
            Some(units) => self.choose_exact_units(units, need),
            None => self.choose_units(need, hint),
        };
        let (units, memory) = match choose(need) {
            Err(PlacementShortage::Memory) if hint.allows_remote_memory => {
                let (units, _) = choose(SubtaskNeed { mem_bytes: 0, ..need })?;
                let memory = self.memory.split_over_domains(need.mem_bytes, &self.domains_of(&units), true);
                (units, memory.ok_or(PlacementShortage::Memory)?)
            }
            chosen => chosen?,
        };
        Ok(self.occupy_units(units, memory, need))
    }

    /// Whether each of these units can take another rank.
    #[must_use]
    pub fn are_available(&self, units: &[u32]) -> bool {
        units.iter().all(|index| self.is_available(&self.units[*index as usize]))
    }

    fn is_available(&self, unit: &CpuUnit) -> bool {
        unit.ranks < self.ranks_per_core && !unit.is_released
    }

    fn occupy_units(&mut self, units: Vec<u32>, memory: Vec<(u32, u64)>, need: SubtaskNeed) -> RankPlacement {
        let share = load_per_core(need.cells, units.len() as u32);
        for index in &units {
            let unit = &mut self.units[*index as usize];
            unit.ranks += 1;
            self.available_units -= u32::from(unit.ranks == self.ranks_per_core);
            self.ranks_of_cores[unit.core as usize] += 1;
            self.cache_groups[unit.group].load += share;
            self.domains[unit.domain].usage.load += share;
        }
        self.free_capacity -= units.len() as u64;
        self.running_cells += u128::from(need.cells);
        self.memory.allocate(&memory);
        self.serial += 1;
        RankPlacement { devices: self.take_devices(&units), ..self.build_placement(units, need, memory) }
    }

    /// Frees the cores and memory of an ended launch.
    ///
    /// # Panics
    /// If the placement is not from [`CorePool::allocate`], or was already freed.
    pub fn free_placement(&mut self, placement: &RankPlacement) {
        let share = load_per_core(placement.cells, placement.cores.len() as u32);
        for index in &placement.cores {
            let unit = &mut self.units[*index as usize];
            assert!(unit.ranks > 0, "core {index} was given back without having been taken");
            self.available_units += u32::from(unit.ranks == self.ranks_per_core);
            unit.ranks -= 1;
            self.ranks_of_cores[unit.core as usize] -= 1;
            self.cache_groups[unit.group].load -= share;
            self.domains[unit.domain].usage.load -= share;
            self.free_capacity += 1;
        }
        self.running_cells -= u128::from(placement.cells);
        self.memory.free(&placement.memory);
        self.free_devices(&placement.devices);
    }

    /// Checks that the cores or hardware threads that a launch names are available, and finds memory for them.
    fn choose_exact_units(
        &self,
        units: &[u32],
        need: SubtaskNeed,
    ) -> Result<UnitsAndMemory, PlacementShortage> {
        if !self.are_available(units) {
            return Err(PlacementShortage::Cores);
        }
        let memory = self.memory_for_units(units, need, true).ok_or(PlacementShortage::Memory)?;
        Ok((units.to_vec(), memory))
    }

    /// The NUMA domains of these cores or hardware threads, each with how many of them it has.
    fn domains_of(&self, units: &[u32]) -> Vec<(u32, u32)> {
        let mut counts: BTreeMap<u32, u32> = BTreeMap::new();
        for index in units {
            *counts.entry(self.units[*index as usize].domain as u32).or_insert(0) += 1;
        }
        counts.into_iter().collect()
    }

    /// The memory that a launch on these units takes from each NUMA domain, if enough is free. With `may_spill`, other
    /// domains supply what exceeds the capacity of a single domain or the shares of several.
    fn memory_for_units(&self, units: &[u32], need: SubtaskNeed, may_spill: bool) -> Option<Vec<(u32, u64)>> {
        let counts = self.domains_of(units);
        let fits_alone = match counts.as_slice() {
            [(domain, _)] => self.memory.capacity_bytes(*domain) >= need.mem_bytes,
            _ => false,
        };
        self.memory.split_over_domains(need.mem_bytes, &counts, may_spill && !fits_alone)
    }
}

/// The load per core when this many cells are spread over `cores` cores, in units of 2^-20 cells.
fn load_per_core(cells: u64, cores: u32) -> u128 {
    (u128::from(cells) << 20) / u128::from(cores.max(1))
}
