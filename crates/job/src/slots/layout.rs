//! The NUMA domains that ranks prefer under block or cyclic distribution.

use crate::core_pool::{RankDistribution, count_units};
use crate::job::JobSpec;
use dc_model::{CpuBind, Topology};
use std::collections::BTreeMap;

/// The job settings that determine the layout of its ranks.
#[derive(Clone, Debug)]
pub(super) struct RankLayoutSettings {
    pub distribution: RankDistribution,
    pub bind: CpuBind,
    pub ranks_per_core: u32,
    pub is_step: bool,
    /// A cluster counts a gang's memory for the whole node, and its ranks cannot wait for each other's.
    pub allows_remote_memory: bool,
    pub resources: dc_model::GresCounts,
    /// The job's number of ranks; `None` on a cluster, where the number per node share is unknown.
    rank_count: Option<u32>,
    /// The fewest cores that a subtask needs: ranks are laid out for these.
    cores_min: u32,
}

impl RankLayoutSettings {
    pub fn from_spec(spec: &JobSpec) -> Self {
        let needs = spec.needs.iter().filter(|need| need.cells > 0);
        Self {
            distribution: spec.options.distribution,
            // The CPU map is stored once for all node shares, in `NodeShareSet`.
            bind: if matches!(spec.bind(), CpuBind::Fixed(_)) {
                CpuBind::Fixed(Vec::new())
            } else {
                spec.bind().clone()
            },
            allows_remote_memory: spec.is_gang() && spec.releases_cores,
            is_step: spec.options.is_step,
            resources: spec.options.resources.clone(),
            ranks_per_core: spec.ranks_per_core.max(1),
            rank_count: (!spec.releases_cores).then_some(spec.options.ranks),
            cores_min: needs.map(|need| need.cores.max(1)).min().unwrap_or(1),
        }
    }
}

/// The preferred NUMA domain of each rank in a node share.
#[derive(Clone, Debug)]
pub(super) struct RankDomainLayout {
    /// Domains in the order in which ranks go through them.
    order: Vec<u32>,
    /// Each rank's first choice, as an index into `order`. Repeats for further ranks.
    first_choice: Vec<u32>,
    /// Ranks per entry of `first_choice`, as a fraction. Above 1 if cores are shared and domains are filled one by one.
    ranks_per_slot: (u64, u64),
}

impl RankDomainLayout {
    pub fn new(settings: &RankLayoutSettings, topology: &Topology) -> Option<Self> {
        let is_cyclic = match settings.distribution {
            RankDistribution::Cost => return None,
            RankDistribution::Block => false,
            RankDistribution::Cyclic => true,
        };
        let order = if is_cyclic {
            domains_interleaved_by_package(topology)
        } else {
            domain_packages(topology).into_keys().collect()
        };
        let threads = |domain: u32| {
            let within = topology.cores.iter().filter(|core| core.numa == domain).cloned().collect();
            count_units(&Topology { cores: within, ..topology.clone() }, &settings.bind)
        };
        let mut left: Vec<u32> = order.iter().map(|domain| threads(*domain) / settings.cores_min).collect();
        if left.iter().all(|slots| *slots == 0) {
            left = vec![1; order.len()];
        }
        let mut first_choice = Vec::new();
        while left.iter().any(|slots| *slots > 0) {
            for (position, slots) in (0..).zip(&mut left) {
                let now = if is_cyclic { (*slots).min(1) } else { *slots };
                first_choice.extend(std::iter::repeat_n(position, now as usize));
                *slots -= now;
            }
        }
        let shared = settings.rank_count.filter(|rank_count| {
            settings.ranks_per_core > 1
                && !is_cyclic
                && *rank_count as usize > first_choice.len()
                && !first_choice.is_empty()
        });
        let ranks_per_slot =
            shared.map_or((1, 1), |rank_count| (u64::from(rank_count), first_choice.len() as u64));
        (!first_choice.is_empty()).then_some(Self { order, first_choice, ranks_per_slot })
    }

    /// The domains that a rank prefers, the best first.
    pub fn preferred_domains(&self, rank: u32) -> Vec<u32> {
        let (ranks, slots) = self.ranks_per_slot;
        let slot = (u64::from(rank) * slots / ranks) as usize % self.first_choice.len();
        let from = self.first_choice[slot] as usize;
        self.order[from..].iter().chain(&self.order[..from]).copied().collect()
    }
}

/// The domains that have cores, each with the package of its first core.
fn domain_packages(topology: &Topology) -> BTreeMap<u32, u32> {
    let mut packages = BTreeMap::new();
    for core in &topology.cores {
        packages.entry(core.numa).or_insert(core.package);
    }
    packages
}

/// The NUMA domains, interleaved by package: the first of every package, then the second of every package.
fn domains_interleaved_by_package(topology: &Topology) -> Vec<u32> {
    let mut nth: BTreeMap<u32, u32> = BTreeMap::new();
    let mut keys: Vec<(u32, u32, u32)> = Vec::new();
    for (domain, package) in domain_packages(topology) {
        let turn = nth.entry(package).or_insert(0);
        keys.push((*turn, package, domain));
        *turn += 1;
    }
    keys.sort_unstable();
    keys.into_iter().map(|(_, _, domain)| domain).collect()
}
