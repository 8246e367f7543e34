//! Nodes with free cores, in the order in which they are offered. The order is kept as cores change, so that
//! giving one core does not sort a thousand nodes.

use crate::cluster::Placement;
use crate::cluster::Tables;
use crate::cluster::priority::held_resources::count_gpus;
use crate::cluster::{JobId, NodeId};
use dc_job::job::CoreDemand;
use dc_model::cluster::{NodeRequest, NodeSize};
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
        let memory_class = classes.checked_ilog2().map_or(0, |log| log as u8 + 1);
        Self { weight, has_gpus: count_gpus(&size.devices) > 0, memory_class, awaits_reboot: false }
    }
}

/// A node with free cores. The order is that in which subtasks get them: by tier, then the emptiest, then the fastest,
/// then the first of a host file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct FreeNode {
    pub tier: NodeTier,
    free: Reverse<u32>,
    speed: Reverse<u32>,
    position: u32,
    pub node: NodeId,
}

impl FreeNode {
    pub fn cores(&self) -> u32 {
        self.free.0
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

    fn insert(&mut self, node: FreeNode) {
        self.groups.entry((node.tier, node.free)).or_default().insert(node);
    }

    pub fn remove(&mut self, node: &FreeNode) {
        let key = (node.tier, node.free);
        if self.groups.get_mut(&key).is_some_and(|group| group.remove(node) && group.is_empty()) {
            self.groups.remove(&key);
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = &FreeNode> {
        self.groups.values().flatten()
    }

    pub fn tiers(&self) -> impl Iterator<Item = NodeTier> {
        let next = |tier: &NodeTier| {
            Some(self.groups.range((Bound::Excluded((*tier, Reverse(0))), Bound::Unbounded)).next()?.0.0)
        };
        std::iter::successors(self.groups.keys().next().map(|key| key.0), next)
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
        let large = self.groups.iter().filter(|((_, free), _)| free.0 >= cores);
        large.fold((0, 0), |(nodes, sum), ((_, free), group)| {
            (nodes + group.len(), sum + u64::from(free.0) * group.len() as u64)
        })
    }

    /// The nodes of a tier with at least so many free cores, those with the fewest first.
    pub fn tightest_first(&self, tier: NodeTier, cores: u32) -> impl Iterator<Item = NodeId> {
        self.groups_with(tier, cores).rev().flatten().map(|it| it.node)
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

impl Placement<'_> {
    /// Returns the nodes whose free cores a job may take, in the order of [`FreeNode`]. `scan_budget` counts down
    /// how many more nodes may be examined.
    pub(crate) fn offered_nodes(
        self,
        id: JobId,
        request: &NodeRequest,
        demand: CoreDemand,
        offer: NodeOfferMode,
        scan_budget: &mut u32,
    ) -> Vec<NodeId> {
        if self.tables.pass.eligibility.is_some_and(|eligibility| !eligibility.can_start_now) {
            return Vec::new();
        }
        let piece = demand.piece.max(1);
        let mut fits = |node: NodeId| {
            *scan_budget = scan_budget.saturating_sub(1);
            self.free_cores_for(id, node) >= piece
                && self.can_use_node(id, request, node)
                && self.available_cores(id, request, node, demand) > 0
        };
        let free = &self.tables.nodes.free;
        if offer == NodeOfferMode::BestFit && self.tables.jobs().allocation_of(id).is_none() {
            let mut all = free.tiers().flat_map(|tier| free.tightest_first(tier, piece));
            return all.find(|node| fits(*node)).into_iter().collect();
        }
        let named = self.restricted_free_nodes(id, request);
        let tiers = free.tiers().take_while(|_| named.is_none());
        let all = tiers.flat_map(|tier| free.groups_with(tier, piece).flatten());
        let mut nodes = Vec::new();
        let mut cores: u64 = 0;
        for it in named.iter().flatten().filter(|it| it.cores() >= piece).chain(all) {
            if offer == NodeOfferMode::Enough && cores >= demand.cores {
                break;
            }
            if fits(it.node) {
                cores += u64::from(self.available_cores(id, request, it.node, demand));
                nodes.push(it.node);
            }
        }
        nodes
    }

    /// The free nodes among those that the job names or its allocation holds; `None` if the job has no such
    /// restriction.
    fn restricted_free_nodes(self, id: JobId, request: &NodeRequest) -> Option<Vec<FreeNode>> {
        if let Some(allocation) = self.tables.jobs().allocation_of(id) {
            let cores = self.tables.allocations().allocation_pools(id, allocation);
            let key = |(&node, cores): (&NodeId, &dc_job::node_pool::NodeCorePool)| {
                let speed = Reverse(
                    self.tables.nodes.live.get(&node).map_or(0, |node| node.effective_speed_permille()),
                );
                FreeNode {
                    tier: NodeTier::default(),
                    free: Reverse(cores.free_count()),
                    speed,
                    position: 0,
                    node,
                }
            };
            let mut free_nodes: Vec<_> = cores.into_iter().flatten().map(key).collect();
            free_nodes.retain(|it| it.cores() > 0 && self.tables.nodes().is_node_usable_for(id, it.node));
            if id != allocation {
                free_nodes.sort_unstable();
            } else {
                // A script runs on the first node of its list.
                free_nodes.sort_by_key(|it| {
                    dc_model::syntax::hostlist::natural_sort_key(self.tables.nodes().node_name(it.node))
                });
            }
            return Some(free_nodes);
        }
        if request.only.is_empty() {
            return None;
        }
        let ids = request.only.iter().filter_map(|name| self.tables.durable.node_by_name.get(name));
        let mut free_nodes: Vec<_> =
            ids.filter_map(|id| self.tables.nodes.live.get(id)?.free_node_key).collect();
        free_nodes.sort_unstable();
        free_nodes.dedup();
        Some(free_nodes)
    }
}

impl Tables {
    /// Updates a node's entry among the free nodes, after its free cores may have changed.
    pub(crate) fn update_free_node(&mut self, id: NodeId) {
        let (is_usable, position) =
            (self.nodes().is_node_usable(id), self.nodes.host_order.position(self.nodes().node_name(id)));
        let Some(node) = self.nodes.live.get_mut(&id) else { return };
        let (free, speed) = (Reverse(node.cores.free_count()), Reverse(node.effective_speed_permille()));
        let key = (is_usable && free.0 > 0).then_some(FreeNode {
            tier: node.tier,
            free,
            speed,
            position,
            node: id,
        });
        // A change of the measured speed alone takes effect with the next change of free cores.
        if node.free_node_key.map(|it| (it.tier, it.free)) == key.map(|it| (it.tier, it.free)) {
            return;
        }
        if let Some(old) = std::mem::replace(&mut node.free_node_key, key) {
            self.nodes.free.remove(&old);
        }
        key.into_iter().for_each(|key| self.nodes.free.insert(key));
    }

    /// Sets a node's tier from its size and the site's weights.
    pub(crate) fn update_node_tier(&mut self, id: NodeId) {
        let weight = self.queue_index.policy.node_weights.of(self.nodes().node_name(id));
        let tier = self.nodes().node_size(id).map(|size| NodeTier::new(weight, size)).unwrap_or_default();
        let tier = NodeTier { awaits_reboot: self.durable.control.reboots.contains_key(&id), ..tier };
        self.nodes.live.entry(id).and_modify(|node| node.tier = tier);
        self.update_free_node(id);
    }
}
