//! Nodes with free cores, in the order in which they are offered. The order is kept as cores change, so that
//! giving one core does not sort a thousand nodes.

use crate::cluster::nearness::NameKey;
use crate::cluster::priority::held_resources::count_gpus;
use crate::cluster::state::live_node::LiveNode;
use crate::cluster::{JobId, NodeId, Tables};
use dc_job::job::CoreDemand;
use dc_model::cluster::{NodeRequest, NodeSize};
use dc_model::syntax::hostlist::natural_sort_key;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Memory for each core from which a node is in the second class; each further class begins at twice as much. Common
/// sizes are powers of two or half as much again, less what the system keeps, and so are far from these limits.
const MEMORY_CLASS_BYTES: u64 = 5 << 28;

/// How long a node is saved for the jobs that need it: a job takes nodes of a higher tier only if the lower ones are
/// not enough.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct NodeTier {
    weight: u32,
    has_gpus: bool,
    memory_class: u8,
    /// A job that starts there would have to move soon, or would delay the reboot.
    awaits_reboot: bool,
}

impl NodeTier {
    pub fn new(weight: u32, size: &NodeSize) -> Self {
        let classes = size.mem_bytes / u64::from(size.cores.max(1)) / MEMORY_CLASS_BYTES;
        let memory_class = match classes.checked_ilog2() {
            Some(log) => log as u8 + 1,
            None => 0,
        };
        Self { weight, has_gpus: count_gpus(&size.devices) > 0, memory_class, awaits_reboot: false }
    }
}

/// A node with free cores. The order is that in which subtasks get them: by tier, then the emptiest, then the fastest,
/// then the first of a host file, then by name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct FreeNode {
    pub tier: NodeTier,
    free: Reverse<u32>,
    speed: Reverse<u32>,
    position: u32,
    name: NameKey,
    pub node: NodeId,
}

impl FreeNode {
    /// The entry of a usable node; `None` if it has no free core.
    #[inline]
    pub fn of(id: NodeId, node: &LiveNode, position: u32) -> Option<Self> {
        let free = node.cores.free_count();
        if free == 0 {
            return None;
        }
        let speed = Reverse(node.effective_speed_permille());
        Some(Self { tier: node.tier, free: Reverse(free), speed, position, name: node.name_key, node: id })
    }

    pub fn cores(&self) -> u32 {
        self.free.0
    }

    /// The key of the node's group in [`FreeNodes`].
    pub fn group(self) -> (NodeTier, Reverse<u32>) {
        (self.tier, self.free)
    }
}

/// The usable nodes with at least one free core.
#[derive(Default, Debug)]
pub(crate) struct FreeNodes {
    /// By tier and number of free cores; no set is empty.
    groups: BTreeMap<(NodeTier, Reverse<u32>), BTreeSet<FreeNode>>,
}

impl FreeNodes {
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    pub fn insert(&mut self, node: FreeNode) {
        self.groups.entry(node.group()).or_default().insert(node);
    }

    pub fn remove(&mut self, node: &FreeNode) {
        let Some(group) = self.groups.get_mut(&node.group()) else { return };
        if group.remove(node) && group.is_empty() {
            self.groups.remove(&node.group());
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = &FreeNode> {
        self.groups.values().flatten()
    }

    pub fn tiers(&self) -> impl Iterator<Item = NodeTier> {
        let first = self.groups.keys().next().map(|(tier, _)| *tier);
        std::iter::successors(first, |tier| {
            let last_group = (*tier, Reverse(0));
            let ((next, _), _) = self.groups.range((Bound::Excluded(last_group), Bound::Unbounded)).next()?;
            Some(*next)
        })
    }

    fn groups_with(
        &self,
        tier: NodeTier,
        cores: u32,
    ) -> impl DoubleEndedIterator<Item = &BTreeSet<FreeNode>> {
        self.groups.range((tier, Reverse(u32::MAX))..=(tier, Reverse(cores))).map(|(_, group)| group)
    }

    /// The number of nodes with at least so many free cores, and the sum of their free cores.
    pub fn count_with(&self, cores: u32) -> (usize, u64) {
        let mut node_count = 0;
        let mut core_count = 0;
        for (&(_, Reverse(free)), group) in &self.groups {
            if free >= cores {
                node_count += group.len();
                core_count += u64::from(free) * group.len() as u64;
            }
        }
        (node_count, core_count)
    }

    /// The nodes of a tier with at least so many free cores, those with the fewest first.
    pub fn tightest_first(&self, tier: NodeTier, cores: u32) -> impl Iterator<Item = NodeId> {
        self.groups_with(tier, cores).rev().flatten().map(|free| free.node)
    }
}

/// Which of the nodes with free cores are offered to a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NodeOfferMode {
    /// Enough nodes for the job's demand.
    Enough,
    /// All nodes that the job may use.
    All,
    /// The node with the fewest free cores that is large enough.
    BestFit,
}

impl Tables {
    /// Returns the nodes whose free cores a job may take, in the order of [`FreeNode`]. `scan_budget` counts down
    /// how many more nodes may be examined.
    pub(crate) fn offered_nodes(
        &self,
        id: JobId,
        request: &NodeRequest,
        demand: CoreDemand,
        offer: NodeOfferMode,
        scan_budget: &mut u32,
    ) -> Vec<NodeId> {
        if let Some(eligibility) = self.pass.eligibility()
            && !eligibility.can_start_now
        {
            return Vec::new();
        }
        let piece = demand.piece.max(1);
        let free = self.nodes.free();
        if offer == NodeOfferMode::BestFit && self.allocation_of(id).is_none() {
            for node in free.tiers().flat_map(|tier| free.tightest_first(tier, piece)) {
                *scan_budget = scan_budget.saturating_sub(1);
                if self.has_room_for_piece(id, request, demand, node) {
                    return vec![node];
                }
            }
            return Vec::new();
        }
        if let Some(restricted) = self.restricted_free_nodes(id, request) {
            let large = restricted.iter().filter(|free| free.cores() >= piece);
            return self.nodes_with_room(id, request, demand, offer, large, scan_budget);
        }
        let large = free.tiers().flat_map(|tier| free.groups_with(tier, piece).flatten());
        self.nodes_with_room(id, request, demand, offer, large, scan_budget)
    }

    fn has_room_for_piece(&self, id: JobId, request: &NodeRequest, demand: CoreDemand, node: NodeId) -> bool {
        self.free_cores_for(id, node) >= demand.piece.max(1)
            && self.can_use_node(id, request, node)
            && self.available_cores(id, request, node, demand) > 0
    }

    fn nodes_with_room<'n>(
        &self,
        id: JobId,
        request: &NodeRequest,
        demand: CoreDemand,
        offer: NodeOfferMode,
        candidates: impl Iterator<Item = &'n FreeNode>,
        scan_budget: &mut u32,
    ) -> Vec<NodeId> {
        let mut nodes = Vec::new();
        let mut cores: u64 = 0;
        for candidate in candidates {
            if offer == NodeOfferMode::Enough && cores >= demand.cores {
                break;
            }
            *scan_budget = scan_budget.saturating_sub(1);
            if self.has_room_for_piece(id, request, demand, candidate.node) {
                cores += u64::from(self.available_cores(id, request, candidate.node, demand));
                nodes.push(candidate.node);
            }
        }
        nodes
    }

    /// The free nodes among those that the job names or its allocation holds; `None` if the job has no such
    /// restriction.
    fn restricted_free_nodes(&self, id: JobId, request: &NodeRequest) -> Option<Vec<FreeNode>> {
        if let Some(allocation) = self.allocation_of(id) {
            return Some(self.free_nodes_of_allocation(id, allocation));
        }
        if request.only.is_empty() {
            return None;
        }
        let ids = request.only.iter().filter_map(|name| self.durable.node_by_name.get(name));
        let mut free_nodes: Vec<_> = ids.filter_map(|id| self.nodes.live(*id)?.free_node_key).collect();
        free_nodes.sort_unstable();
        free_nodes.dedup();
        Some(free_nodes)
    }

    fn free_nodes_of_allocation(&self, id: JobId, allocation: JobId) -> Vec<FreeNode> {
        let Some(pools) = self.allocation_pools(id, allocation) else {
            return Vec::new();
        };
        let mut free_nodes = Vec::with_capacity(pools.len());
        for (&node, pool) in pools {
            let free = pool.free_count();
            if free > 0 && self.is_node_usable_for(id, node) {
                let speed = Reverse(self.nodes[node].effective_speed_permille());
                free_nodes.push(FreeNode {
                    tier: NodeTier::default(),
                    free: Reverse(free),
                    speed,
                    position: 0,
                    name: self.nodes[node].name_key,
                    node,
                });
            }
        }
        if id == allocation {
            // A script runs on the first node of its list.
            free_nodes.sort_by_key(|free| natural_sort_key(self.node_name(free.node)));
        } else {
            free_nodes.sort_unstable();
        }
        free_nodes
    }

    /// Updates a node's entry among the free nodes, after its free cores may have changed.
    pub(crate) fn update_free_node(&mut self, id: NodeId) {
        let is_usable = self.is_node_usable(id);
        let position = self.nodes.host_order().position(self.node_name(id));
        self.nodes.update_free(id, is_usable, position);
    }

    /// Sets a node's tier from its size and the site's weights, and its place in the tier from its name.
    pub(crate) fn update_node_tier(&mut self, id: NodeId) {
        let weight = self.queue_index.policy().node_weights.of(self.node_name(id));
        let mut tier = match self.node_size(id) {
            Some(size) => NodeTier::new(weight, size),
            None => NodeTier::default(),
        };
        tier.awaits_reboot = self.durable.control.reboots.contains_key(&id);
        let name_key = NameKey::new(self.node_name(id));
        if let Some(node) = self.nodes.live_mut(id) {
            node.tier = tier;
            node.name_key = name_key;
        }
        self.update_free_node(id);
    }
}
