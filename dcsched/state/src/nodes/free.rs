//! Nodes with free cores, in the order in which they are offered. The order is kept as cores change, so that
//! giving one core does not sort a thousand nodes.

use super::live::LiveNode;
use crate::tables::Tables;
use dc_model::NodeId;
use dcsched_fit::{NameKey, NodeTier};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// A node with free cores. The order is that in which subtasks get them: by tier, then the emptiest, then the fastest,
/// then the first of a host file, then by name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FreeNode {
    pub tier: NodeTier,
    pub free: Reverse<u32>,
    pub speed: Reverse<u32>,
    pub position: u32,
    pub name: NameKey,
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
pub struct FreeNodes {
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

    pub fn groups_with(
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

impl Tables {
    /// Updates a node's entry among the free nodes, after its free cores may have changed.
    pub fn update_free_node(&mut self, id: NodeId) {
        let is_usable = self.is_node_usable(id);
        let position = self.nodes.host_order().position(self.node_name(id));
        self.nodes.update_free(id, is_usable, position);
    }

    /// Sets a node's tier from its size and the site's weights, and its place in the tier from its name.
    pub fn update_node_tier(&mut self, id: NodeId) {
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
