//! The machine of a plan: its packages, NUMA domains, caches and cores, and the load of each. This file computes the
//! numbers; `draw` renders them as text, and `json` as an event.

mod draw;
mod object;

pub use draw::draw;
pub use object::event;

use crate::run::prepare::plan::Plan;
use dc_host::topology::Found;
use dc_model::{Core, NumaDomain, SubtaskId};

/// The subtasks and cells assigned to a core.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Load {
    /// Cells; those of a subtask with several cores are spread evenly over them.
    pub cells: u64,
    /// The subtasks in the order in which they start.
    pub subtasks: Vec<u32>,
}

/// A core with its load.
#[derive(Clone, Debug)]
pub struct Seat<'a> {
    pub core: &'a Core,
    pub load: Load,
    /// The rank of the core's first subtask.
    pub rank: Option<u32>,
}

/// A NUMA domain, or the part of it that is in a package.
#[derive(Clone, Debug)]
pub struct Domain<'a> {
    /// Index into the topology's NUMA domains.
    pub index: u32,
    pub numa: &'a NumaDomain,
    /// The domain's cores, grouped by cache.
    pub caches: Vec<Vec<Seat<'a>>>,
}

#[derive(Clone, Debug)]
pub struct Package<'a> {
    /// The package's number on the machine.
    pub number: u32,
    pub domains: Vec<Domain<'a>>,
}

impl<'a> Domain<'a> {
    pub fn seats(&self) -> impl Iterator<Item = &Seat<'a>> + Clone {
        self.caches.iter().flatten()
    }
}

impl<'a> Package<'a> {
    pub fn seats(&self) -> impl Iterator<Item = &Seat<'a>> + Clone {
        self.domains.iter().flat_map(Domain::seats)
    }
}

/// Sums the cells of these cores.
pub fn cells<'a, 'b: 'a>(seats: impl Iterator<Item = &'a Seat<'b>>) -> u64 {
    seats.map(|seat| seat.load.cells).sum()
}

/// Groups a machine's cores, with their loads, by package. `cells_of` returns a subtask's cells.
#[must_use]
pub fn packages<'a>(
    found: &'a Found,
    plan: &Plan,
    node: u32,
    cells_of: impl Fn(SubtaskId) -> u64,
) -> Vec<Package<'a>> {
    let topology = &found.topology;
    let mut loads = vec![Load::default(); topology.cores.len()];
    for (subtask, _, cores) in plan.starts().filter(|(_, on, _)| *on == node) {
        let cells = cells_of(subtask);
        let count = cores.len().max(1) as u64;
        for (i, core) in (0..).zip(cores) {
            let Some(load) = loads.get_mut(*core as usize) else { continue };
            load.cells += cells / count + u64::from(i < cells % count);
            load.subtasks.push(subtask.0);
        }
    }
    let mut packages: Vec<Package<'a>> = Vec::new();
    for (core, load) in topology.cores.iter().zip(loads) {
        let Some(numa) = topology.numa.get(core.numa as usize) else { continue };
        let rank_of = |subtask: &u32| plan.seats.get(*subtask as usize)?.as_ref().map(|(rank, _)| *rank);
        let rank = load.subtasks.first().and_then(rank_of);
        let package = entry(
            &mut packages,
            |package| package.number == core.package,
            || Package { number: core.package, domains: Vec::new() },
        );
        let domain = entry(
            &mut package.domains,
            |domain| domain.index == core.numa,
            || Domain { index: core.numa, numa, caches: Vec::new() },
        );
        let shares = |cache: &Vec<Seat<'_>>| cache.first().is_some_and(|seat| seat.core.l3 == core.l3);
        entry(&mut domain.caches, shares, Vec::new).push(Seat { core, load, rank });
    }
    packages
}

/// Returns the matching entry, inserting one if needed. Searches from the end, because cores come in order.
fn entry<T>(list: &mut Vec<T>, fits: impl FnMut(&T) -> bool, make: impl FnOnce() -> T) -> &mut T {
    let at = list.iter().rposition(fits).unwrap_or_else(|| {
        list.push(make());
        list.len() - 1
    });
    &mut list[at]
}
