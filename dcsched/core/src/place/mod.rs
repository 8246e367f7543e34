//! Allocates cores and memory to launches within one node share of a job, and tracks what is in use.
//!
//! The least loaded cores are preferred, and among them those least used by other jobs on the host. A request goes into
//! one L3 cache if it fits, else one NUMA domain, else as few domains as possible. Ties go to the domain, then the L3,
//! with the fewest running cells per core (which keeps heavy subtasks apart), then to the lowest logical index. A
//! domain must have enough free memory. `choose.rs` picks cores, `memory.rs` tracks memory, and `adopt_release.rs`
//! handles adoption and release.

mod choose;
mod coming;
mod devices;
mod memory;
mod placement;
mod units;

#[cfg(test)]
#[path = "memory_tests.rs"]
mod memory_tests;
#[cfg(test)]
#[path = "place_tests.rs"]
mod tests;

pub use dc_model::{Bind, Distribution};
pub use placement::Placement;
pub use units::{count as count_units, of_cpus as units_of_cpus};

use crate::job::Need;
use dc_model::{CpuSet, Topology};
use memory::Memory;
use std::collections::BTreeMap;
use units::Unit;

/// The resource whose shortage prevents a placement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lack {
    Cores,
    /// There are enough cores, but not enough memory.
    Memory,
}

/// The chosen units, and the memory taken from each NUMA domain.
type Chosen = (Vec<u32>, Vec<(u32, u64)>);

/// Where a launch prefers to be placed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Wish<'a> {
    /// Exactly these cores (or threads).
    pub units: Option<&'a [u32]>,
    /// Use the lowest cores of the first of these NUMA domains with capacity. If empty, choose by cost.
    pub domains: &'a [u32],
    pub except: Option<u32>,
}

/// The cores and memory of one node share, and their current use.
#[derive(Clone, Debug)]
pub struct CorePool {
    bind: Bind,
    /// Ranks that may share a core.
    ranks_per_core: u32,
    /// The allocation units: cores, or hardware threads.
    units: Vec<Unit>,
    /// Ranks on each core, by [`Topology::cores`].
    ranks_of_cores: Vec<u32>,
    /// Units that share an L3 and a NUMA domain.
    groups: Vec<Share>,
    domains: Vec<Domain>,
    /// All CPUs of each package, where ranks are bound to those.
    packages: BTreeMap<u32, CpuSet>,
    memory: Memory,
    devices: Option<Box<devices::Devices>>,
    /// Free capacity for ranks; a unit counts once for each rank that it can still take.
    free: u64,
    /// The number of units that can take another rank.
    open: u32,
    /// The number of units that were not released.
    present: u32,
    /// Total cells of the running attempts.
    cells: u128,
    ticket: u64,
}

/// The size and load of an L3 group or NUMA domain.
#[derive(Clone, Default, Debug)]
struct Share {
    units: u32,
    /// Running cells, in units of 2^-20: each rank's are spread evenly over its cores.
    load: u128,
}

#[derive(Clone, Default, Debug)]
struct Domain {
    os_index: u32,
    cpus: CpuSet,
    share: Share,
}

impl CorePool {
    /// A pool with everything free. `ranks_per_core` ranks may share a core (0 counts as 1).
    /// `memory_max_bytes` is the most that all ranks together may have, where that is less than the node's
    /// memory.
    #[must_use]
    pub fn new(topology: &Topology, bind: Bind, ranks_per_core: u32, memory_max_bytes: Option<u64>) -> Self {
        let ranks_per_core = ranks_per_core.max(1);
        let numa = topology.numa.iter();
        let mut domains: Vec<Domain> =
            numa.map(|numa| Domain { os_index: numa.os_index, ..Domain::default() }).collect();
        let mut keys: Vec<(u32, u32)> = Vec::new();
        let mut groups: Vec<Share> = Vec::new();
        let mut packages: BTreeMap<u32, CpuSet> = BTreeMap::new();
        let mut units = Vec::with_capacity(topology.cores.len());
        for (core, index) in topology.cores.iter().zip(0..) {
            let domain = core.numa as usize;
            // A topology without its domains still has cores.
            while domains.len() <= domain {
                domains.push(Domain { os_index: domains.len() as u32, ..Domain::default() });
            }
            // There are few groups, and a core is nearly always in the last one.
            let key = (core.numa, core.l3);
            let group = keys.iter().rposition(|known| *known == key).unwrap_or_else(|| {
                keys.push(key);
                groups.push(Share::default());
                groups.len() - 1
            });
            match bind {
                Bind::Socket => {
                    let all = packages.entry(core.package).or_default();
                    *all = all.or(&core.cpus);
                }
                Bind::Numa => domains[domain].cpus = domains[domain].cpus.or(&core.cpus),
                _ => {}
            }
            for cpus in units::of_core(core, &bind) {
                groups[group].units += 1;
                domains[domain].share.units += 1;
                units.push(Unit {
                    cpus,
                    core: index,
                    group,
                    domain,
                    package: core.package,
                    ranks: 0,
                    crowd: 0,
                    is_gone: false,
                });
            }
        }
        groups.shrink_to_fit();
        let memory = Memory::new(topology, domains.len(), memory_max_bytes);
        let free = units.len() as u64 * u64::from(ranks_per_core);
        let present = units.len() as u32;
        let ranks_of_cores = vec![0; topology.cores.len()];
        Self {
            bind,
            ranks_per_core,
            units,
            ranks_of_cores,
            groups,
            domains,
            packages,
            memory,
            free,
            devices: None,
            open: present,
            present,
            cells: 0,
            ticket: 0,
        }
    }

    /// Sets how much other jobs use each core, indexed like [`Topology::cores`]; missing entries count as 0. Call
    /// before any allocation.
    #[must_use]
    pub fn crowded(mut self, crowd: &[u32]) -> Self {
        for unit in &mut self.units {
            unit.crowd = crowd.get(unit.core as usize).copied().unwrap_or(0);
        }
        self
    }

    /// The pool's cores, or hardware threads if ranks are bound to those. No launch can have more.
    #[must_use]
    pub fn cores(&self) -> u32 {
        self.present
    }

    /// The number of cores that can take another rank.
    #[must_use]
    pub fn open(&self) -> u32 {
        self.open
    }

    /// Total cells of the running attempts.
    #[must_use]
    pub fn running_cells(&self) -> u128 {
        self.cells
    }

    /// How many ranks with such a need can run at once if nothing else runs.
    #[must_use]
    pub fn slots(&self, need: Need) -> u32 {
        let (count, wanted) = (self.cores(), need.cores.max(1));
        if wanted > count || need.mem_bytes > self.memory.node_bytes() {
            return 0;
        }
        // Each rank takes the cores with the fewest ranks, so only the remainder of the division is lost.
        let places = u64::from(count) * u64::from(self.ranks_per_core);
        let by_cores = places / u64::from(wanted);
        let by_memory = if self.spills(need) {
            self.memory.node_bytes().checked_div(need.mem_bytes).unwrap_or(u64::MAX)
        } else {
            self.memory.count(need.mem_bytes)
        };
        u32::try_from(by_cores.min(by_memory)).unwrap_or(u32::MAX).min(self.device_slots())
    }

    /// Free capacity for ranks: a core counts once for each rank that it can still take.
    #[must_use]
    pub fn free(&self) -> u64 {
        self.free
    }

    /// Whether a single-core rank could be placed.
    #[must_use]
    pub fn any_free(&self) -> bool {
        self.free > 0
    }

    /// Memory that all ranks together may have, in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.memory.node_bytes()
    }

    /// The largest free memory of any NUMA domain, in bytes.
    #[must_use]
    pub fn domain_left_bytes(&self) -> u64 {
        (0..self.domains.len() as u32).map(|domain| self.memory.left_bytes(domain)).max().unwrap_or(0)
    }

    /// Memory left for all ranks together, in bytes.
    #[must_use]
    pub fn memory_left_bytes(&self) -> u64 {
        self.memory.node_left_bytes()
    }

    /// Whether this need spans several NUMA domains, because no single one has enough memory and cores.
    #[must_use]
    pub fn spills(&self, need: Need) -> bool {
        self.home(need).is_none()
    }

    /// The NUMA domain that could meet the need alone if idle. Among several, the one with the most free memory.
    #[must_use]
    pub fn home(&self, need: Need) -> Option<u32> {
        let can = |domain: &u32| {
            self.domains[*domain as usize].share.units >= need.cores.max(1)
                && self.memory.capacity_bytes(*domain) >= need.mem_bytes
        };
        let best = (0..self.domains.len() as u32).rev().filter(can);
        best.max_by_key(|domain| self.memory.left_bytes(*domain))
    }

    /// Memory and cores that a domain has when nothing runs in it.
    #[must_use]
    pub fn capacity(&self, domain: u32) -> (u64, u32) {
        (self.memory.capacity_bytes(domain), self.domains[domain as usize].share.units)
    }

    /// The domain of a placement's first core.
    #[must_use]
    pub fn domain_of(&self, placement: &Placement) -> u32 {
        placement.cores.first().map_or(0, |index| self.units[*index as usize].domain as u32)
    }

    /// How many of a placement's cores are in a domain.
    #[must_use]
    pub fn cores_in(&self, placement: &Placement, domain: u32) -> u32 {
        let is_in = |index: &&u32| self.units[**index as usize].domain == domain as usize;
        placement.cores.iter().filter(is_in).count() as u32
    }

    /// The cores of a placement, by [`Topology::cores`], whatever ranks are bound to.
    pub fn cores_of(&self, placement: &Placement) -> impl Iterator<Item = u32> {
        placement.cores.iter().map(|index| self.units[*index as usize].core)
    }

    /// Allocates cores and memory for a subtask. 0 cores count as 1.
    pub fn take(&mut self, need: Need, wish: &Wish<'_>) -> Result<Placement, Lack> {
        if !self.has_devices() {
            return Err(Lack::Cores);
        }
        let near = self.domains_by_devices();
        let wish = &Wish { domains: if wish.domains.is_empty() { &near } else { wish.domains }, ..*wish };
        let (units, memory) = match wish.units {
            Some(units) => self.take_these(units, need)?,
            None => self.choose(need, wish)?,
        };
        Ok(self.give(units, memory, need))
    }

    /// Whether each of these units can take another rank.
    #[must_use]
    pub fn are_open(&self, units: &[u32]) -> bool {
        units.iter().all(|index| self.is_open(&self.units[*index as usize]))
    }

    fn is_open(&self, unit: &Unit) -> bool {
        unit.ranks < self.ranks_per_core && !unit.is_gone
    }

    fn give(&mut self, units: Vec<u32>, memory: Vec<(u32, u64)>, need: Need) -> Placement {
        let share = share(need.cells, units.len() as u32);
        for index in &units {
            let unit = &mut self.units[*index as usize];
            unit.ranks += 1;
            self.open -= u32::from(unit.ranks == self.ranks_per_core);
            self.ranks_of_cores[unit.core as usize] += 1;
            self.groups[unit.group].load += share;
            self.domains[unit.domain].share.load += share;
        }
        self.free -= units.len() as u64;
        self.cells += u128::from(need.cells);
        self.memory.take(&memory);
        self.ticket += 1;
        Placement { devices: self.take_devices(&units), ..self.placement(units, need, memory) }
    }

    /// Frees the cores and memory of an ended launch.
    ///
    /// # Panics
    /// If the placement is not from [`CorePool::allocate`], or was already freed.
    pub fn give_back(&mut self, placement: &Placement) {
        let share = share(placement.cells, placement.cores.len() as u32);
        for index in &placement.cores {
            let unit = &mut self.units[*index as usize];
            assert!(unit.ranks > 0, "core {index} was given back without having been taken");
            self.open += u32::from(unit.ranks == self.ranks_per_core);
            unit.ranks -= 1;
            self.ranks_of_cores[unit.core as usize] -= 1;
            self.groups[unit.group].load -= share;
            self.domains[unit.domain].share.load -= share;
            self.free += 1;
        }
        self.cells -= u128::from(placement.cells);
        self.memory.give_back(&placement.memory);
        self.give_back_devices(&placement.devices);
    }

    /// Checks the explicitly requested units, and finds memory for them.
    fn take_these(&self, units: &[u32], need: Need) -> Result<Chosen, Lack> {
        if !self.are_open(units) {
            return Err(Lack::Cores);
        }
        let memory = self.memory_for(units, need, true).ok_or(Lack::Memory)?;
        Ok((units.to_vec(), memory))
    }

    /// The domains of these units, and how many are in each.
    fn domains_of(&self, units: &[u32]) -> Vec<(u32, u32)> {
        let mut counts: BTreeMap<u32, u32> = BTreeMap::new();
        for index in units {
            *counts.entry(self.units[*index as usize].domain as u32).or_insert(0) += 1;
        }
        counts.into_iter().collect()
    }

    /// The memory that a launch on these units takes from each NUMA domain, if enough is free. With `may_spill`, other
    /// domains supply what exceeds the capacity of a single domain or the shares of several.
    fn memory_for(&self, units: &[u32], need: Need, spills: bool) -> Option<Vec<(u32, u64)>> {
        let counts = self.domains_of(units);
        let fits_alone = match counts.as_slice() {
            [(domain, _)] => self.memory.capacity_bytes(*domain) >= need.mem_bytes,
            _ => false,
        };
        self.memory.shares(need.mem_bytes, &counts, spills && !fits_alone)
    }
}

/// The load on each of `cores` cores by this many cells, in units of 2^-20 cells.
fn share(cells: u64, cores: u32) -> u128 {
    (u128::from(cells) << 20) / u128::from(cores.max(1))
}
