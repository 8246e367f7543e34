//! The NUMA domains that ranks prefer under block or cyclic distribution.

use crate::job::JobSpec;
use crate::place::{Distribution, count_units};
use dc_model::{Bind, Topology};
use std::collections::BTreeMap;

/// The job settings that determine the layout of its ranks.
#[derive(Clone, Debug)]
pub(super) struct Manner {
    pub distribution: Distribution,
    pub bind: Bind,
    pub ranks_per_core: u32,
    pub resources: dc_model::Counts,
    /// The job's number of ranks; `None` on a cluster, where the number per node share is unknown.
    lanes: Option<u32>,
    /// The fewest cores that a subtask needs: ranks are laid out for these.
    cores_min: u32,
}

impl Manner {
    pub fn of(spec: &JobSpec) -> Self {
        let needs = spec.needs.iter().filter(|need| need.cells > 0);
        Self {
            distribution: spec.options.distribution,
            // The CPU map is stored once for all node shares, in `NodeShareSet`.
            bind: if matches!(spec.bind(), Bind::Fixed(_)) {
                Bind::Fixed(Vec::new())
            } else {
                spec.bind().clone()
            },
            resources: spec.options.resources.clone(),
            ranks_per_core: spec.ranks_per_core.max(1),
            lanes: (!spec.releases).then_some(spec.options.ranks),
            cores_min: needs.map(|need| need.cores.max(1)).min().unwrap_or(1),
        }
    }
}

/// The preferred NUMA domain of each rank in a node share.
#[derive(Clone, Debug)]
pub(super) struct Layout {
    /// Domains in the order in which ranks go through them.
    order: Vec<u32>,
    /// Each rank's first choice, as an index into `order`. Repeats for further ranks.
    first: Vec<u32>,
    /// Ranks per entry of `first_choice`, as a fraction. Above 1 if cores are shared and domains are filled one by one.
    ranks_a_slot: (u64, u64),
}

impl Layout {
    pub fn of(manner: &Manner, topology: &Topology) -> Option<Self> {
        let is_cyclic = match manner.distribution {
            Distribution::Cost => return None,
            Distribution::Block => false,
            Distribution::Cyclic => true,
        };
        let order = if is_cyclic { packages_in_turn(topology) } else { used(topology).into_keys().collect() };
        let threads = |domain: u32| {
            let within = topology.cores.iter().filter(|core| core.numa == domain).cloned().collect();
            count_units(&Topology { cores: within, ..topology.clone() }, &manner.bind)
        };
        let mut left: Vec<u32> = order.iter().map(|domain| threads(*domain) / manner.cores_min).collect();
        if left.iter().all(|slots| *slots == 0) {
            left = vec![1; order.len()];
        }
        let mut first = Vec::new();
        while left.iter().any(|slots| *slots > 0) {
            for (place, slots) in (0..).zip(&mut left) {
                let now = if is_cyclic { (*slots).min(1) } else { *slots };
                first.extend(std::iter::repeat_n(place, now as usize));
                *slots -= now;
            }
        }
        let shared = manner.lanes.filter(|lanes| {
            manner.ranks_per_core > 1 && !is_cyclic && *lanes as usize > first.len() && !first.is_empty()
        });
        let ranks_a_slot = shared.map_or((1, 1), |lanes| (u64::from(lanes), first.len() as u64));
        (!first.is_empty()).then_some(Self { order, first, ranks_a_slot })
    }

    /// The domains that a rank prefers, the best first.
    pub fn domains(&self, rank: u32) -> Vec<u32> {
        let (ranks, slots) = self.ranks_a_slot;
        let slot = (u64::from(rank) * slots / ranks) as usize % self.first.len();
        let from = self.first[slot] as usize;
        self.order[from..].iter().chain(&self.order[..from]).copied().collect()
    }
}

/// The domains that have cores, each with the package of its first core.
fn used(topology: &Topology) -> BTreeMap<u32, u32> {
    let mut packages = BTreeMap::new();
    for core in &topology.cores {
        packages.entry(core.numa).or_insert(core.package);
    }
    packages
}

/// The NUMA domains, interleaved by package: the first of every package, then the second of every package.
fn packages_in_turn(topology: &Topology) -> Vec<u32> {
    let mut nth: BTreeMap<u32, u32> = BTreeMap::new();
    let mut keys: Vec<(u32, u32, u32)> = Vec::new();
    for (domain, package) in used(topology) {
        let turn = nth.entry(package).or_insert(0);
        keys.push((*turn, package, domain));
        *turn += 1;
    }
    keys.sort_unstable();
    keys.into_iter().map(|(_, _, domain)| domain).collect()
}
