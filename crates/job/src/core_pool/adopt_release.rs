//! Adopts the cores of attempts that already run, and releases cores that the job returns to the cluster.

use super::{CorePool, RankPlacement};
use crate::job::SubtaskNeed;
use dc_model::CpuBind;

impl CorePool {
    /// Allocates these units to an attempt that already runs there, as a node reports after a scheduler restart. Memory
    /// beyond what is free is not counted. Returns `None` if a unit does not exist or is not free.
    pub fn adopt(&mut self, units: &[u32], need: SubtaskNeed) -> Option<RankPlacement> {
        let mut units = units.to_vec();
        units.sort_unstable();
        units.dedup();
        let is_open =
            |index: &u32| self.units.get(*index as usize).is_some_and(|unit| self.is_available(unit));
        if units.is_empty() || !units.iter().all(is_open) {
            return None;
        }
        // Each node share counts the domains' memory separately, so take what is missing here from another domain.
        let mem_bytes = need.mem_bytes.min(self.memory.node_left_bytes());
        let memory =
            self.memory.split_over_domains(mem_bytes, &self.domains_of(&units), true).unwrap_or_default();
        Some(self.occupy_units(units, memory, need))
    }

    /// Releases all cores without a rank, and returns their ascending indices into [`Topology::cores`]. If ranks are
    /// bound to more than their own cores, nothing is released while any runs.
    pub fn release_idle_cores(&mut self) -> Vec<u32> {
        let is_shared = !matches!(self.bind, CpuBind::Core | CpuBind::Thread | CpuBind::Fixed(_));
        if is_shared && self.ranks_of_cores.iter().any(|ranks| *ranks > 0) {
            return Vec::new();
        }
        let mut cores = Vec::new();
        for unit in &mut self.units {
            if unit.is_released || self.ranks_of_cores[unit.core as usize] > 0 {
                continue;
            }
            unit.is_released = true;
            self.cache_groups[unit.group].units -= 1;
            self.domains[unit.domain].usage.units -= 1;
            self.free_capacity -= u64::from(self.ranks_per_core);
            self.available_units -= 1;
            self.unit_count -= 1;
            cores.push(unit.core);
        }
        cores.dedup();
        cores
    }
}
