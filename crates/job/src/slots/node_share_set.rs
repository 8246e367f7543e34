//! A job's node shares: which one a launch goes to, and how they join, change and leave.
//!
//! A subtask runs within one node share. Distribution by cost picks the share with the fewest running cells per core,
//! weighted by speed. Block distribution picks the lowest share with capacity. With cyclic distribution, rank r prefers
//! the r-th node, then the following ones. Ranks with a CPU map go to the lowest share where their CPUs are free. No
//! choice examines all shares; a memory request tries a few.

use super::capacity_index::FreeCapacityIndex;
use super::layout::RankLayoutSettings;
use super::node_share::{NodeShareSlots, NodeShareSpec};
use crate::core_pool::{PlacementHint, PlacementShortage, RankDistribution, RankPlacement};
use crate::job::{JobSpec, SubtaskNeed};
use dc_model::CpuSet;
use std::collections::{BTreeMap, BTreeSet};

/// The most node shares tried for one subtask that requests memory.
const SHARE_TRIES_MAX: usize = 16;

/// The most node shares tried for a subtask that needs more memory than any one domain has free.
const SPILL_TRIES_MAX: usize = 4;

/// A node share, or one of its NUMA domains, where a subtask may not be placed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PlacementExclusion {
    pub node_share: u32,
    /// The excluded NUMA domain; `None` excludes the whole share.
    pub domain: Option<u32>,
}

/// A job's rank count and limit on one node.
#[derive(Clone, Default, Debug)]
struct NodeRankCount {
    ranks: u32,
    ranks_max: Option<u32>,
    is_withdrawn: bool,
}

impl NodeRankCount {
    fn is_full(&self) -> bool {
        self.is_withdrawn || self.ranks_max.is_some_and(|most| self.ranks >= most)
    }
}

/// All node shares of a job.
#[derive(Clone, Debug)]
pub(super) struct NodeShareSet {
    settings: RankLayoutSettings,
    /// The user's map of CPUs, by entry.
    cpu_map: Vec<CpuSet>,
    /// The node shares by number. Boxed, because a B-tree leaf reserves space for eleven values, and thousands of jobs
    /// have only a core or two.
    all: BTreeMap<u32, Box<NodeShareSlots>>,
    nodes: BTreeMap<u32, NodeRankCount>,
    shares_by_node: BTreeSet<(u32, u32)>,
    /// Nodes that are closed to new work.
    withdrawn: BTreeSet<u32>,
    /// Node shares up to this number are closed to new work.
    retired_through: Option<u32>,
    /// The nodes in their order, for cyclic distribution.
    node_ring: Vec<u32>,
    capacity_index: FreeCapacityIndex,
    /// Node shares with a core that can take another rank, including those on full nodes.
    available_shares: BTreeSet<u32>,
    available_cores: u64,
    /// Whether preferred domains follow from the rank number, rather than from the count of ranks running in the share.
    is_by_rank_number: bool,
}

impl NodeShareSet {
    pub fn new(spec: &JobSpec) -> Self {
        let cpu_map = spec.cpu_map().unwrap_or_default().to_vec();
        let entries = cpu_map.len();
        let has_memory = spec.needs.iter().any(|need| need.mem_bytes > 0);
        Self {
            settings: RankLayoutSettings::from_spec(spec),
            cpu_map,
            all: BTreeMap::new(),
            nodes: BTreeMap::new(),
            shares_by_node: BTreeSet::new(),
            withdrawn: BTreeSet::new(),
            retired_through: None,
            node_ring: Vec::new(),
            capacity_index: FreeCapacityIndex::new(spec.options.distribution, has_memory, entries),
            available_shares: BTreeSet::new(),
            available_cores: 0,
            is_by_rank_number: !spec.releases_cores,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn has_capacity(&self) -> bool {
        !self.capacity_index.is_empty()
    }

    /// The number of cores that can take another rank.
    pub fn available_cores(&self) -> u64 {
        self.available_cores
    }

    /// The number of node shares in which the CPUs of a CPU map entry are free.
    pub fn count_with_free_entry(&self, entry: u32) -> u32 {
        self.capacity_index.with_free_map_entry(entry as usize).count() as u32
    }

    pub fn ranks_on_node(&self, node: u32) -> u32 {
        match self.nodes.get(&node) {
            Some(on_node) => on_node.ranks,
            None => 0,
        }
    }

    pub fn get(&self, number: u32) -> Option<&NodeShareSlots> {
        self.all.get(&number).map(|node_share| &**node_share)
    }

    pub fn iter(&self) -> impl Iterator<Item = &NodeShareSlots> {
        self.all.values().map(|node_share| &**node_share)
    }

    /// Adds a node share. A known number is ignored.
    pub fn add(&mut self, spec: &NodeShareSpec, contention: &[u32]) {
        if spec.topology.cores.is_empty() || self.all.contains_key(&spec.node_share) {
            return;
        }
        self.all.insert(
            spec.node_share,
            Box::new(NodeShareSlots::new(spec, &self.settings, &self.cpu_map, contention)),
        );
        self.nodes.entry(spec.node).or_default();
        self.shares_by_node.insert((spec.node, spec.node_share));
        self.refresh_node(spec.node);
    }

    /// Removes a node share and the ranks that ran there.
    pub fn remove(&mut self, number: u32) {
        let Some(node_share) = self.all.remove(&number) else { return };
        self.remove_from_indexes(number, node_share.pool.available_units());
        if let Some(node) = self.nodes.get_mut(&node_share.node) {
            node.ranks -= node_share.ranks;
        }
        self.shares_by_node.remove(&(node_share.node, number));
        self.refresh_node(node_share.node);
    }

    /// Closes a node to new work, or opens it again.
    pub fn set_node_withdrawn(&mut self, node: u32, is_withdrawn: bool) {
        if let Some(there) = self.nodes.get_mut(&node) {
            there.is_withdrawn = is_withdrawn;
            if is_withdrawn {
                self.withdrawn.insert(node);
            } else {
                self.withdrawn.remove(&node);
            }
        }
        self.refresh_node(node);
    }

    pub fn retire_all_shares(&mut self) {
        self.retired_through = self.all.keys().next_back().copied();
        self.all.keys().for_each(|number| self.capacity_index.remove(*number));
    }

    fn is_retired(&self, number: u32) -> bool {
        Some(number) <= self.retired_through
    }

    pub fn is_withdrawn(&self, node: u32) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.is_withdrawn)
    }

    /// Updates the state that depends on all shares of a node, after one has changed.
    fn refresh_node(&mut self, number: u32) {
        let Some(node) = self.nodes.get_mut(&number) else { return };
        let node_shares =
            self.shares_by_node.range((number, 0)..=(number, u32::MAX)).map(|(_, node_share)| *node_share);
        let node_shares: Vec<u32> = node_shares.collect();
        node.ranks_max =
            node_shares.iter().filter_map(|node_share| self.all.get(node_share)?.ranks_max).min();
        if node_shares.is_empty() {
            self.nodes.remove(&number);
            self.withdrawn.remove(&number);
        }
        if self.settings.distribution == RankDistribution::Cyclic {
            self.node_ring = self.nodes.keys().copied().collect();
        }
        node_shares.into_iter().for_each(|node_share| self.add_to_indexes(node_share));
    }

    /// Removes a node share from the indexes. `open` is the number of its cores that were counted as available.
    fn remove_from_indexes(&mut self, number: u32, open: u32) {
        self.capacity_index.remove(number);
        if self.available_shares.remove(&number) {
            self.available_cores -= u64::from(open);
        }
    }

    /// Adds a node share to the indexes, if it can take another rank.
    fn add_to_indexes(&mut self, number: u32) {
        let Some(node_share) = self.all.get(&number) else { return };
        self.capacity_index.remove(number);
        if node_share.pool.available_units() == 0 {
            return;
        }
        if self.available_shares.insert(number) {
            self.available_cores += u64::from(node_share.pool.available_units());
        }
        if node_share.pool.has_free_devices()
            && !self.is_retired(number)
            && self.nodes.get(&node_share.node).is_some_and(|node| !node.is_full())
        {
            self.capacity_index.insert(number, node_share);
        }
    }

    /// Updates the indexes after a node share has changed. `open` is its previous number of available cores, and
    /// `ranks` the change in its rank count.
    fn on_share_changed(&mut self, number: u32, open: u32, ranks: i32) {
        self.remove_from_indexes(number, open);
        let Some(node_share) = self.all.get_mut(&number) else { return };
        node_share.ranks = node_share.ranks.saturating_add_signed(ranks);
        let number_of_node = node_share.node;
        let has_turned = self.nodes.get_mut(&number_of_node).is_some_and(|node| {
            let was_full = node.is_full();
            node.ranks = node.ranks.saturating_add_signed(ranks);
            was_full != node.is_full()
        });
        if has_turned {
            self.refresh_node(number_of_node);
        } else {
            self.add_to_indexes(number);
        }
    }

    /// Allocates cores and memory for a rank, if any node share has them.
    pub fn allocate(
        &mut self,
        rank: u32,
        entry: Option<usize>,
        need: SubtaskNeed,
        excluded: Option<PlacementExclusion>,
    ) -> Result<RankPlacement, PlacementShortage> {
        let cores = need.cores.max(1);
        let is_excluded = |node_share: u32| {
            excluded.is_some_and(|excluded| excluded.node_share == node_share && excluded.domain.is_none())
        };
        let mut tried: Vec<u32> = Vec::new();
        let mut shortage = PlacementShortage::Cores;
        // The first share nearly always fits, unless its free cores and memory are in different domains.
        for most in [1 + usize::from(excluded.is_some()), SHARE_TRIES_MAX] {
            let found: Vec<u32> = match entry {
                Some(entry) => self.capacity_index.with_free_map_entry(entry).take(most).collect(),
                None => {
                    self.capacity_index.best_shares(cores, need.mem_bytes, self.preferred_node(rank), most)
                }
            };
            for node_share in found {
                if tried.contains(&node_share) || is_excluded(node_share) {
                    continue;
                }
                match self.allocate_in(node_share, rank, entry, need, excluded) {
                    Ok(placement) => return Ok(placement),
                    Err(PlacementShortage::Memory) => shortage = PlacementShortage::Memory,
                    Err(PlacementShortage::Cores) => {}
                }
                tried.push(node_share);
            }
            if tried.is_empty() {
                break;
            }
        }
        if entry.is_some() || need.mem_bytes == 0 || !self.capacity_index.has_cores(cores) {
            return Err(shortage);
        }
        // A request larger than any one domain's free memory may span several domains, in the emptiest shares.
        let emptiest: Vec<u32> =
            self.capacity_index.emptiest_shares(if tried.is_empty() { SPILL_TRIES_MAX } else { 0 }).collect();
        for node_share in emptiest.into_iter().filter(|node_share| !is_excluded(*node_share)) {
            if self
                .all
                .get(&node_share)
                .is_some_and(|node_share| node_share.pool.memory_left_bytes() >= need.mem_bytes)
                && let Ok(placement) = self.allocate_in(node_share, rank, entry, need, excluded)
            {
                return Ok(placement);
            }
        }
        Err(PlacementShortage::Memory)
    }

    /// Allocates cores and memory for a rank in this node share.
    pub fn allocate_in(
        &mut self,
        number: u32,
        rank: u32,
        entry: Option<usize>,
        need: SubtaskNeed,
        excluded: Option<PlacementExclusion>,
    ) -> Result<RankPlacement, PlacementShortage> {
        let is_by_rank_number = self.is_by_rank_number;
        let node_share = self.all.get_mut(&number).ok_or(PlacementShortage::Cores)?;
        if self.nodes.get(&node_share.node).is_some_and(NodeRankCount::is_full) {
            return Err(PlacementShortage::Cores);
        }
        let need = SubtaskNeed { cores: need.cores.max(node_share.rank_cores_min), ..need };
        let excluded_domain =
            excluded.filter(|excluded| excluded.node_share == number).and_then(|excluded| excluded.domain);
        let domains = node_share.preferred_domains(if is_by_rank_number { rank } else { node_share.ranks });
        let units = entry.map(|entry| {
            node_share.cpu_map_units.get(entry).and_then(Clone::clone).ok_or(PlacementShortage::Cores)
        });
        let units = units.transpose()?;
        let (node, open) = (node_share.node, node_share.pool.available_units());
        let hint = PlacementHint {
            units: units.as_deref(),
            domains: &domains,
            excluded_domain,
            allows_remote_memory: self.settings.allows_remote_memory,
        };
        let placement = node_share.pool.allocate(need, &hint)?;
        self.on_share_changed(number, open, 1);
        Ok(RankPlacement { node_share: number, node, ..placement })
    }

    /// Takes cores that a rank has already. `None` if they do not exist or are not free.
    pub fn adopt(&mut self, number: u32, units: &[u32], need: SubtaskNeed) -> Option<RankPlacement> {
        let node_share = self.all.get_mut(&number)?;
        let (node, open) = (node_share.node, node_share.pool.available_units());
        let placement = node_share.pool.adopt(units, need)?;
        self.on_share_changed(number, open, 1);
        Some(RankPlacement { node_share: number, node, ..placement })
    }

    /// Frees a placement. Does nothing if its node share is gone.
    pub fn free(&mut self, placement: &RankPlacement) {
        if let Some(node_share) = self.all.get_mut(&placement.node_share) {
            let open = node_share.pool.available_units();
            node_share.pool.free_placement(placement);
            self.on_share_changed(placement.node_share, open, -1);
        }
    }

    /// Releases all free cores, and drops node shares left without cores. Returns each share's number and its released
    /// core indices. `idle` restricts this to shares where nothing runs.
    pub fn release_free_cores(&mut self, idle: bool, retained: &BTreeSet<u32>) -> Vec<(u32, Vec<u32>)> {
        self.release_cores_of_selected_shares(retained, |_, node_share| !idle || node_share.ranks == 0)
    }

    /// Releases the free cores of retired node shares and of nodes that are closed to new work.
    pub fn release_withdrawn_cores(&mut self, retained: &BTreeSet<u32>) -> Vec<(u32, Vec<u32>)> {
        if self.withdrawn.is_empty()
            && self.available_shares.first().is_none_or(|first| !self.is_retired(*first))
        {
            return Vec::new();
        }
        let (withdrawn, retired) = (self.withdrawn.clone(), self.retired_through);
        self.release_cores_of_selected_shares(retained, |number, node_share| {
            Some(number) <= retired || withdrawn.contains(&node_share.node)
        })
    }

    fn release_cores_of_selected_shares(
        &mut self,
        retained: &BTreeSet<u32>,
        is_selected: impl Fn(u32, &NodeShareSlots) -> bool,
    ) -> Vec<(u32, Vec<u32>)> {
        let is_selected = |node_share: &u32| {
            !retained.contains(node_share)
                && self.get(*node_share).is_some_and(|it| is_selected(*node_share, it))
        };
        let open: Vec<u32> = self.available_shares.iter().copied().filter(is_selected).collect();
        let mut released = Vec::new();
        for number in open {
            let Some(node_share) = self.all.get_mut(&number) else { continue };
            let open = node_share.pool.available_units();
            let cores = node_share.pool.release_idle_cores();
            if cores.is_empty() {
                continue;
            }
            let is_left = node_share.pool.cores() > 0;
            self.on_share_changed(number, open, 0);
            if !is_left {
                self.remove(number);
            }
            released.push((number, cores));
        }
        released
    }

    fn preferred_node(&self, rank: u32) -> Option<u32> {
        let is_round = self.settings.distribution == RankDistribution::Cyclic && !self.node_ring.is_empty();
        is_round.then(|| self.node_ring[rank as usize % self.node_ring.len()])
    }

    /// The node shares that may be reserved for a subtask, those with the most free cores first.
    pub fn reservation_candidates(&self, most: usize) -> impl Iterator<Item = u32> {
        self.capacity_index
            .emptiest_shares(most)
            .chain(self.all.keys().copied().filter(|node_share| !self.is_retired(*node_share)))
    }
}
