//! The cores and memory of a node or an allocation, and which of them are free.

mod devices;
mod near_devices;

pub use devices::DevicePool;

use crate::cost::mul_div;
use dc_model::cluster::NodeSize;
use dc_model::{CpuSet, GresDevice, Topology};
use std::sync::Arc;

#[derive(Clone, Default, Debug)]
pub struct NodeCorePool {
    topology: Option<Arc<Topology>>,
    is_free: Vec<bool>,
    free_count: u32,
    domain_of_core: Vec<u32>,
    /// Number of free cores in each NUMA domain.
    free_per_domain: Vec<u32>,
    memory_bytes: u64,
    /// May exceed `memory_bytes`, after a node has come back with less.
    memory_used_bytes: u64,
    /// The cores of a pool that was split off another by [`NodeCorePool::carve_with_memory`]; empty for a node's own pool.
    carved_cores: Vec<u32>,
    pub device_pool: DevicePool,
}

impl NodeCorePool {
    /// Sets the topology that the node reports. If the cores have changed, all become free: jobs have lost theirs.
    pub fn set_topology(&mut self, topology: &Topology, memory_max_bytes: u64) {
        let all: u64 = topology.numa.iter().fold(0, |sum, numa| sum.saturating_add(numa.memory_bytes));
        let memory_bytes = if memory_max_bytes > 0 { memory_max_bytes.min(all) } else { all };
        let is_same = self.topology.as_ref().is_some_and(|known| known.cores == topology.cores);
        if !is_same {
            self.is_free = vec![true; topology.cores.len()];
            self.free_count = topology.cores.len() as u32;
            self.domain_of_core = topology.cores.iter().map(|core| core.numa).collect();
            let domains = self.domain_of_core.iter().max().map_or(0, |last| *last as usize + 1);
            self.free_per_domain = vec![0; domains];
            self.domain_of_core.iter().for_each(|domain| self.free_per_domain[*domain as usize] += 1);
            self.memory_used_bytes = 0;
        }
        self.memory_bytes = memory_bytes;
        self.topology = Some(Arc::new(topology.clone()));
    }

    /// Whether the node still has the same cores.
    pub fn has_same_cores(&self, topology: &Topology) -> bool {
        self.topology.as_ref().is_none_or(|known| known.cores == topology.cores)
    }

    pub fn core_count(&self) -> u32 {
        self.is_free.len() as u32
    }

    /// The number of cores of a pool that was split off another by [`NodeCorePool::carve_with_memory`].
    pub fn carved_core_count(&self) -> u32 {
        self.carved_cores.len() as u32
    }

    /// The cores that the pool can give out: its part of the node, if it was split off.
    pub fn own_core_count(&self) -> u32 {
        if self.carved_cores.is_empty() { self.core_count() } else { self.carved_core_count() }
    }

    pub fn carved_cores(&self) -> &[u32] {
        &self.carved_cores
    }

    pub fn free_count(&self) -> u32 {
        self.free_count
    }

    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    pub fn memory_free_bytes(&self) -> u64 {
        self.memory_bytes.saturating_sub(self.memory_used_bytes)
    }

    /// The hardware of a node's own pool.
    pub fn size(&self) -> NodeSize {
        let cores = self.topology.iter().flat_map(|topology| &topology.cores);
        NodeSize {
            cores: self.core_count(),
            threads_per_core: cores.map(|core| core.cpus.len() as u32).min().unwrap_or(1),
            mem_bytes: self.memory_bytes,
            devices: self.device_pool.all.clone(),
        }
    }

    /// An idle pool in which each hardware thread of this one is a core.
    pub fn by_thread(&self) -> Self {
        let mut pool = Self::default();
        if let Some(topology) = self.topology.as_deref() {
            let threads = topology.cores.iter().flat_map(|core| {
                core.cpus
                    .iter()
                    .map(|cpu| dc_model::CpuCore { cpus: CpuSet::from_iter([cpu]), ..core.clone() })
            });
            pool.set_topology(&Topology { cores: threads.collect(), ..topology.clone() }, self.memory_bytes);
        }
        pool
    }

    pub fn topology(&self) -> Option<&Topology> {
        self.topology.as_deref()
    }

    /// The topology reduced to these cores.
    pub fn sub_topology(&self, cores: &[u32]) -> Option<Topology> {
        let topology = self.topology.as_ref()?;
        let of = |core: &u32| topology.cores.get(*core as usize).cloned();
        // The host name is not needed, and only these cores are copied.
        let cores = cores.iter().filter_map(of).collect();
        Some(Topology { host: String::new(), cores, numa: topology.numa.clone() })
    }

    /// The cores that have one of these CPUs.
    pub fn cores_with_cpus(&self, cpus: &CpuSet) -> Vec<u32> {
        let Some(topology) = &self.topology else { return Vec::new() };
        let has = |core: &CpuSet| !core.intersection(cpus).is_empty();
        (0..).zip(&topology.cores).filter(|(_, core)| has(&core.cpus)).map(|(index, _)| index).collect()
    }

    /// The OS's number of a core's NUMA node.
    pub fn numa_node_of(&self, core: u32) -> Option<u32> {
        Some(self.topology.as_ref()?.numa.get(*self.domain_of_core.get(core as usize)? as usize)?.os_index)
    }

    /// A copy of the pool with this much memory, all of it free.
    pub fn with_memory(&self, memory_bytes: u64) -> Self {
        Self { memory_bytes, memory_used_bytes: 0, ..self.clone() }
    }

    /// The CPUs of these cores.
    pub fn cpus_of(&self, cores: &[u32]) -> CpuSet {
        let all = self.topology.as_ref().map_or(&[][..], |topology| &topology.cores);
        cores
            .iter()
            .filter_map(|core| all.get(*core as usize))
            .fold(CpuSet::new(), |set, core| set.union(&core.cpus))
    }

    /// The share of the memory that goes with this many cores, as far as it is free.
    pub fn memory_share(&self, cores: u32) -> u64 {
        let share = mul_div(self.memory_bytes, cores.into(), self.core_count().into());
        share.min(self.memory_free_bytes())
    }

    /// Splits free cores off into a pool of their own, with their share of the memory.
    pub fn carve_out_pool(&mut self, cores: &[u32]) -> Self {
        self.carve_with_memory(cores, self.memory_share(cores.len() as u32))
    }

    /// Splits free cores and memory off into a pool of their own.
    pub fn carve_with_memory(&mut self, cores: &[u32], memory_bytes: u64) -> Self {
        self.take(cores, memory_bytes);
        let mut carved = Self {
            is_free: vec![false; self.is_free.len()],
            free_count: 0,
            free_per_domain: vec![0; self.free_per_domain.len()],
            memory_bytes,
            memory_used_bytes: memory_bytes,
            carved_cores: cores.to_vec(),
            device_pool: DevicePool::new(self.device_pool.devices_of_cores(cores)),
            ..self.clone()
        };
        carved.release(cores, memory_bytes);
        carved
    }

    /// Returns a new pool with one core, which also stays available in this pool: the last free core, else the last of
    /// all.
    pub fn shared_single_core_pool(&self) -> Option<Self> {
        let free = self.is_free.iter().rposition(|is_free| *is_free).map(|core| core as u32);
        let core = free.or(self.carved_cores.last().copied()).or(self.core_count().checked_sub(1))?;
        let mut all = Self { device_pool: DevicePool::default(), ..self.with_memory(self.memory_bytes) };
        if free.is_none() {
            all.release(&[core], 0);
        }
        Some(all.carve_out_pool(&[core]))
    }

    /// Returns a new pool of the cores with these CPUs, or of all cores if `cpus` is empty. The cores also stay
    /// available in this pool.
    pub fn shared_pool(&self, cpus: &CpuSet, devices: &[GresDevice]) -> Self {
        let mut all = Self::default();
        self.topology.iter().for_each(|topology| all.set_topology(topology, self.memory_bytes));
        let cores =
            if cpus.is_empty() { all.pick_free_cores(all.free_count) } else { all.cores_with_cpus(cpus) };
        Self { device_pool: DevicePool::new(devices.to_vec()), ..all.carve_out_pool(&cores) }
    }

    /// Takes back a pool made by [`NodeCorePool::carve_with_memory`]. All its cores become free: jobs that had some have lost them.
    pub fn merge_carved_pool(&mut self, carved: &Self) {
        self.release(&carved.carved_cores, carved.memory_bytes);
    }

    pub fn are_free(&self, cores: &[u32]) -> bool {
        cores.iter().all(|core| self.is_free.get(*core as usize).copied().unwrap_or(false))
    }

    /// Picks `count` free cores close together: in the NUMA domain with the fewest free cores that has enough, else in
    /// the domains with the most.
    pub fn pick_free_cores(&self, count: u32) -> Vec<u32> {
        let enough = (0..).zip(&self.free_per_domain).filter(|(_, free)| **free >= count);
        let mut picked: Vec<u32> = match enough.min_by_key(|(_, free)| **free) {
            Some((domain, _)) => self.free_cores_in_domain(domain).take(count as usize).collect(),
            None => {
                let mut domains: Vec<u32> = (0..self.free_per_domain.len() as u32).collect();
                domains.sort_by_key(|domain| std::cmp::Reverse(self.free_per_domain[*domain as usize]));
                domains
                    .into_iter()
                    .flat_map(|domain| self.free_cores_in_domain(domain))
                    .take(count as usize)
                    .collect()
            }
        };
        picked.sort_unstable();
        picked
    }

    fn free_cores_in_domain(&self, domain: u32) -> impl Iterator<Item = u32> {
        let cores = (0..).zip(self.domain_of_core.iter().zip(&self.is_free));
        cores.filter(move |(_, (of, is_free))| **is_free && **of == domain).map(|(index, _)| index)
    }

    pub fn take(&mut self, cores: &[u32], memory_bytes: u64) {
        for core in cores {
            let is_free = &mut self.is_free[*core as usize];
            assert!(*is_free, "core {core} is given twice");
            *is_free = false;
            self.free_per_domain[self.domain_of_core[*core as usize] as usize] -= 1;
        }
        self.free_count -= cores.len() as u32;
        self.memory_used_bytes = self.memory_used_bytes.saturating_add(memory_bytes);
    }

    pub fn release(&mut self, cores: &[u32], memory_bytes: u64) {
        for core in cores {
            let is_free = &mut self.is_free[*core as usize];
            assert!(!*is_free, "core {core} is given back twice");
            *is_free = true;
            self.free_per_domain[self.domain_of_core[*core as usize] as usize] += 1;
        }
        self.free_count += cores.len() as u32;
        self.device_pool.on_cores_released(cores);
        self.memory_used_bytes = self.memory_used_bytes.saturating_sub(memory_bytes);
    }
}
