//! The machine of a plan: its packages, NUMA domains, caches and cores, and the load of each. This file computes the
//! numbers; `draw` renders them as text, and `json` as an event.

mod draw;
mod json;

pub(crate) use draw::draw;
pub(crate) use json::machine_event;

use crate::prepare::plan::JobPlan;
use dc_host::topology::DiscoveredTopology;
use dc_model::{CpuCore, NumaDomain, SubtaskId};

/// The subtasks and cells assigned to a core.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct CoreLoad {
    /// The cells planned on the core. Those of a subtask with several cores are spread evenly over them.
    pub cells: u64,
    /// The subtasks in the order in which they start.
    pub subtasks: Vec<u32>,
}

/// A core with its load.
#[derive(Clone, Debug)]
pub(crate) struct LoadedCore<'a> {
    pub core: &'a CpuCore,
    pub load: CoreLoad,
    /// The rank of the core's first subtask.
    pub rank: Option<u32>,
}

/// A NUMA domain, or the part of it that is in a package.
#[derive(Clone, Debug)]
pub(crate) struct LoadedNumaDomain<'a> {
    /// Index into the topology's NUMA domains.
    pub index: u32,
    pub numa: &'a NumaDomain,
    /// The domain's cores, grouped by cache.
    pub caches: Vec<Vec<LoadedCore<'a>>>,
}

#[derive(Clone, Debug)]
pub(crate) struct LoadedPackage<'a> {
    /// The package's number on the machine.
    pub number: u32,
    pub domains: Vec<LoadedNumaDomain<'a>>,
}

impl<'a> LoadedNumaDomain<'a> {
    pub(crate) fn cores(&self) -> impl Iterator<Item = &LoadedCore<'a>> + Clone {
        self.caches.iter().flatten()
    }
}

impl<'a> LoadedPackage<'a> {
    pub(crate) fn cores(&self) -> impl Iterator<Item = &LoadedCore<'a>> + Clone {
        self.domains.iter().flat_map(LoadedNumaDomain::cores)
    }
}

/// Sums the cells of these cores.
pub(crate) fn total_planned_cells<'a, 'b: 'a>(cores: impl Iterator<Item = &'a LoadedCore<'b>>) -> u64 {
    cores.map(|loaded_core| loaded_core.load.cells).sum()
}

/// Groups a machine's cores, with their loads, by package. `cells_of` returns a subtask's cells.
#[must_use]
pub(crate) fn group_cores_by_package<'a>(
    found: &'a DiscoveredTopology,
    plan: &JobPlan,
    node: u32,
    cells_of: impl Fn(SubtaskId) -> u64,
) -> Vec<LoadedPackage<'a>> {
    let topology = &found.topology;
    let mut loads = vec![CoreLoad::default(); topology.cores.len()];
    for (subtask, _, cores) in plan.starts().filter(|(_, on, _)| *on == node) {
        let cells = cells_of(subtask);
        let count = cores.len().max(1) as u64;
        for (i, core) in (0..).zip(cores) {
            let Some(load) = loads.get_mut(*core as usize) else { continue };
            load.cells += cells / count + u64::from(i < cells % count);
            load.subtasks.push(subtask.0);
        }
    }
    let mut packages: Vec<LoadedPackage<'a>> = Vec::new();
    for (core, load) in topology.cores.iter().zip(loads) {
        let Some(numa) = topology.numa.get(core.numa as usize) else { continue };
        let rank_of =
            |subtask: &u32| plan.assignments.get(*subtask as usize)?.as_ref().map(|(rank, _)| *rank);
        let rank = load.subtasks.first().and_then(rank_of);
        let package = find_or_insert(
            &mut packages,
            |package| package.number == core.package,
            || LoadedPackage { number: core.package, domains: Vec::new() },
        );
        let domain = find_or_insert(
            &mut package.domains,
            |domain| domain.index == core.numa,
            || LoadedNumaDomain { index: core.numa, numa, caches: Vec::new() },
        );
        let shares = |cache: &Vec<LoadedCore<'_>>| {
            cache.first().is_some_and(|loaded_core| loaded_core.core.l3 == core.l3)
        };
        find_or_insert(&mut domain.caches, shares, Vec::new).push(LoadedCore { core, load, rank });
    }
    packages
}

/// Returns the matching entry, inserting one if needed. Searches from the end, because cores come in order.
fn find_or_insert<T>(list: &mut Vec<T>, fits: impl FnMut(&T) -> bool, make: impl FnOnce() -> T) -> &mut T {
    let at = list.iter().rposition(fits).unwrap_or_else(|| {
        list.push(make());
        list.len() - 1
    });
    &mut list[at]
}
