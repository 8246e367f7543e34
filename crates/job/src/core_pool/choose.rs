//! Chooses among free cores: by cost, or in the order of NUMA domains that a rank prefers.

use super::units::{CpuUnit, UnitOccupancy};
use super::{CorePool, PlacementHint, PlacementShortage, UnitGroupLoad, UnitsAndMemory, load_per_core};
use crate::job::SubtaskNeed;
use dc_model::CpuBind;
use std::cmp::Ordering;

impl UnitGroupLoad {
    /// Compares two groups of cores by their running cells per core, after adding the load `more` to each.
    fn cmp_load(&self, other: &Self, more: u128) -> Ordering {
        let crossed =
            |a: &Self, b: &Self| a.load.saturating_add(more).saturating_mul(u128::from(b.units.max(1)));
        crossed(self, other).cmp(&crossed(other, self))
    }
}

impl CorePool {
    /// Chooses the cores or hardware threads for a subtask, and the memory that goes with them.
    pub(super) fn choose_units(
        &self,
        need: SubtaskNeed,
        hint: &PlacementHint<'_>,
    ) -> Result<UnitsAndMemory, PlacementShortage> {
        if self.free_capacity < u64::from(need.cores.max(1)) {
            return Err(PlacementShortage::Cores);
        }
        let is_available = |unit: &CpuUnit| {
            self.is_available(unit)
                && hint.excluded_domain.is_none_or(|domain| domain as usize != unit.domain)
        };
        let anywhere = || self.choose_units_among(need, hint, &is_available).ok_or(PlacementShortage::Cores);
        if need.mem_bytes == 0 {
            return Ok((anywhere()?, Vec::new()));
        }
        if self.needs_several_domains(need) {
            let units = anywhere()?;
            let memory = self.memory_for_units(&units, need, true).ok_or(PlacementShortage::Memory)?;
            return Ok((units, memory));
        }
        // Prefer one domain with enough free memory; otherwise use several that each have their share free.
        let units = match self.choose_units_in_one_domain(need, hint, &is_available) {
            Some(units) => units,
            // A single core cannot span domains, so the domains with enough memory have no free core.
            None if need.cores <= 1 => {
                let is_any = self.units.iter().any(is_available);
                return Err(if is_any { PlacementShortage::Memory } else { PlacementShortage::Cores });
            }
            None => anywhere()?,
        };
        let memory = self.memory_for_units(&units, need, false).ok_or(PlacementShortage::Memory)?;
        Ok((units, memory))
    }

    /// Chooses units within one NUMA domain that has enough free memory.
    fn choose_units_in_one_domain(
        &self,
        need: SubtaskNeed,
        hint: &PlacementHint<'_>,
        is_available: &dyn Fn(&CpuUnit) -> bool,
    ) -> Option<Vec<u32>> {
        let wanted = need.cores.max(1);
        let has_enough_memory = |domain: &u32| self.memory.left_bytes(*domain) >= need.mem_bytes;
        let level = |domain: u32| {
            self.occupancy_needed(wanted, &|unit| unit.domain == domain as usize && is_available(unit))
        };
        let domain = if hint.domains.is_empty() {
            let by_load = |a: u32, b: u32| self.cmp_domains(a as usize, b as usize, need.cells);
            let all = (0..self.domains.len() as u32).filter(has_enough_memory);
            let with_room = all.filter_map(|domain| Some((level(domain)?, domain)));
            with_room.min_by(|(la, a), (lb, b)| la.cmp(lb).then_with(|| by_load(*a, *b)))?.1
        } else {
            let with_memory = hint.domains.iter().copied().filter(has_enough_memory);
            with_memory.into_iter().find(|domain| level(*domain).is_some())?
        };
        self.choose_units_among(need, hint, &|unit| unit.domain == domain as usize && is_available(unit))
    }

    /// Chooses a subtask's cores or hardware threads among those that `is_available` accepts.
    fn choose_units_among(
        &self,
        need: SubtaskNeed,
        hint: &PlacementHint<'_>,
        is_available: &dyn Fn(&CpuUnit) -> bool,
    ) -> Option<Vec<u32>> {
        let wanted = need.cores.max(1);
        if !hint.domains.is_empty() {
            let within = |domain: &u32| {
                let domain = *domain as usize;
                self.lowest_numbered_units(wanted, &|unit| unit.domain == domain && is_available(unit))
            };
            return hint
                .domains
                .iter()
                .find_map(within)
                .or_else(|| self.lowest_numbered_units(wanted, is_available));
        }
        if self.bind == CpuBind::Thread {
            // Prefer idle cores to the second threads of busy ones.
            let is_idle = |unit: &CpuUnit| is_available(unit) && self.ranks_of_cores[unit.core as usize] == 0;
            if let Some(level) = self.occupancy_needed(wanted, &is_idle) {
                return Some(self.least_loaded_units(need.cells, wanted, level, &is_idle));
            }
        }
        if wanted == 1 {
            return self.least_loaded_unit(need.cells, is_available).map(|unit| vec![unit]);
        }
        let level = self.occupancy_needed(wanted, is_available)?;
        Some(self.least_loaded_units(need.cells, wanted, level, is_available))
    }

    /// [`CorePool::least_loaded_units`] for a single unit, in one pass.
    fn least_loaded_unit(&self, cells: u64, is_available: &dyn Fn(&CpuUnit) -> bool) -> Option<u32> {
        let by_group = |a: &CpuUnit, b: &CpuUnit| {
            if a.group == b.group {
                return Ordering::Equal;
            }
            let groups = || {
                self.cache_groups[a.group]
                    .cmp_load(&self.cache_groups[b.group], 0)
                    .then(a.group.cmp(&b.group))
            };
            self.cmp_domains(a.domain, b.domain, cells).then_with(groups)
        };
        let within = |unit: &CpuUnit| (self.ranks_of_cores[unit.core as usize], unit.core);
        let open = (0u32..).zip(&self.units).filter(|(_, unit)| is_available(unit));
        let best = open.min_by(|(_, a), (_, b)| {
            let level = a.occupancy().cmp(&b.occupancy());
            level.then_with(|| by_group(a, b)).then_with(|| within(a).cmp(&within(b)))
        });
        best.map(|(index, _)| index)
    }

    /// The lowest occupancy level at or below which there are `wanted` available cores or hardware threads.
    fn occupancy_needed(
        &self,
        wanted: u32,
        is_available: &dyn Fn(&CpuUnit) -> bool,
    ) -> Option<UnitOccupancy> {
        let mut levels: Vec<UnitOccupancy> =
            self.units.iter().filter(|unit| is_available(unit)).map(CpuUnit::occupancy).collect();
        let at = (wanted as usize).checked_sub(1).filter(|at| *at < levels.len())?;
        Some(*levels.select_nth_unstable(at).1)
    }

    /// Chooses the `wanted` least occupied of the available cores or hardware threads, preferring the lowest numbers.
    fn lowest_numbered_units(
        &self,
        wanted: u32,
        is_available: &dyn Fn(&CpuUnit) -> bool,
    ) -> Option<Vec<u32>> {
        let open = (0u32..).zip(&self.units).filter(|(_, unit)| is_available(unit));
        let mut open: Vec<(UnitOccupancy, u32)> =
            open.map(|(index, unit)| (unit.occupancy(), index)).collect();
        if open.len() < wanted as usize {
            return None;
        }
        open.sort_unstable();
        let mut units: Vec<u32> = open.into_iter().take(wanted as usize).map(|(_, index)| index).collect();
        units.sort_unstable();
        Some(units)
    }

    /// Chooses `wanted` available cores or hardware threads: all whose occupancy is below `level`, and the rest from
    /// those at that level.
    fn least_loaded_units(
        &self,
        cells: u64,
        wanted: u32,
        level: UnitOccupancy,
        is_available: &dyn Fn(&CpuUnit) -> bool,
    ) -> Vec<u32> {
        let open = || (0u32..).zip(&self.units).filter(|(_, unit)| is_available(unit));
        let mut chosen: Vec<u32> =
            open().filter(|(_, unit)| unit.occupancy() < level).map(|(index, _)| index).collect();
        let more = wanted.saturating_sub(chosen.len() as u32);
        for group in
            self.choose_cache_groups(cells, more, &|unit| unit.occupancy() == level && is_available(unit))
        {
            let left = (wanted as usize).saturating_sub(chosen.len());
            let here = open().filter(|(_, unit)| unit.group == group && unit.occupancy() == level);
            // Keep a core's threads together, and start with the core that has the fewest ranks.
            let key =
                |(index, unit): (u32, &CpuUnit)| (self.ranks_of_cores[unit.core as usize], unit.core, index);
            let mut here: Vec<_> = here.map(key).collect();
            here.sort_unstable();
            chosen.extend(here.into_iter().take(left).map(|(_, _, index)| index));
        }
        chosen.sort_unstable();
        chosen
    }

    /// The cache groups from which to take `wanted` available units, best first.
    fn choose_cache_groups(
        &self,
        cells: u64,
        wanted: u32,
        is_available: &dyn Fn(&CpuUnit) -> bool,
    ) -> Vec<usize> {
        let mut in_group = vec![0u32; self.cache_groups.len()];
        let mut in_domain = vec![0u32; self.domains.len()];
        let mut domain_of = vec![0usize; self.cache_groups.len()];
        for unit in self.units.iter().filter(|unit| is_available(unit)) {
            in_group[unit.group] += 1;
            in_domain[unit.domain] += 1;
            domain_of[unit.group] = unit.domain;
        }
        let by_domain = |a: usize, b: usize| self.cmp_domains(a, b, cells);
        let by_group =
            |a: usize, b: usize| self.cache_groups[a].cmp_load(&self.cache_groups[b], 0).then(a.cmp(&b));

        let one_group = (0..self.cache_groups.len())
            .filter(|g| in_group[*g] >= wanted)
            .min_by(|a, b| by_domain(domain_of[*a], domain_of[*b]).then_with(|| by_group(*a, *b)));
        if let Some(group) = one_group {
            return vec![group];
        }
        // No single L3 has enough: use as few as possible, within one domain if one has enough.
        let one_domain =
            (0..self.domains.len()).filter(|d| in_domain[*d] >= wanted).min_by(|a, b| by_domain(*a, *b));
        let mut groups: Vec<usize> = (0..self.cache_groups.len())
            .filter(|g| in_group[*g] > 0 && one_domain.is_none_or(|domain| domain_of[*g] == domain))
            .collect();
        groups.sort_by(|a, b| {
            let (da, db) = (domain_of[*a], domain_of[*b]);
            (in_domain[db].cmp(&in_domain[da]))
                .then_with(|| by_domain(da, db))
                .then_with(|| in_group[*b].cmp(&in_group[*a]))
                .then_with(|| by_group(*a, *b))
        });
        groups
    }

    /// Compares two NUMA domains by their cells per core after adding `cells`; ties by index.
    fn cmp_domains(&self, a: usize, b: usize, cells: u64) -> Ordering {
        self.domains[a].usage.cmp_load(&self.domains[b].usage, load_per_core(cells, 1)).then(a.cmp(&b))
    }
}
