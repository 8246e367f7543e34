//! Compares a job's nodes with nearer ones.

use super::node_map::NodeMap;
use super::search::{NodeNeed, NodeRoom};
use crate::tier::NodeTier;
use dc_model::NodeId;
use std::collections::BTreeMap;

/// A job's nodes are compared with this many other free ones, and with two more for each of its own.
pub const COMPARED_NODES_MIN: usize = 256;
/// How many busy nodes the search may pass for each node that it compares.
pub const PASSED_PER_COMPARED: usize = 8;
/// No node is taken that is slower than this, relative to the job's slowest. Measured speeds of equal nodes differ less.
pub const SPEED_PERCENT_MIN: u64 = 80;

/// What makes free nodes interchangeable for a job.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeClass {
    pub tier: NodeTier,
    pub free_cores: u32,
    pub free_devices: usize,
    pub amounts: [u64; 2],
}

pub struct ComparedNode {
    pub room: NodeRoom,
    pub class: NodeClass,
    pub position: usize,
}

/// The nodes that a job has, and those that it could have instead.
pub struct NodeTrade<'a> {
    pub map: &'a NodeMap,
    pub compared: BTreeMap<NodeId, ComparedNode>,
}

impl NodeTrade<'_> {
    fn by_name(&self) -> Vec<&ComparedNode> {
        let mut all: Vec<_> = self.compared.values().collect();
        all.sort_unstable_by_key(|node| node.position);
        all
    }

    /// How many switches these nodes span, and then how empty they are.
    fn cost(&self, nodes: &[NodeId]) -> impl Ord {
        let free_cores: u64 = nodes.iter().map(|node| u64::from(self.compared[node].class.free_cores)).sum();
        (self.map.span_of(&self.map.switches_of(nodes)), free_cores)
    }

    pub fn on_fewer_switches(
        &self,
        chosen: &[NodeId],
        amounts: [u64; 2],
        select: impl Fn(&[NodeId]) -> Option<Vec<NodeId>>,
    ) -> Option<Vec<NodeId>> {
        let rooms: Vec<_> = self.by_name().into_iter().map(|node| node.room).collect();
        let need = NodeNeed { nodes_min: chosen.len(), nodes_max: chosen.len(), amounts };
        let switches = self.map.fewest_switches(&rooms, &need)?;
        let mut nodes: Vec<_> = rooms.iter().map(|room| room.node).collect();
        nodes.retain(|node| self.map.is_on(*node, &switches));
        select(&nodes).filter(|new| new.len() <= chosen.len() && self.cost(new) <= self.cost(chosen))
    }

    /// Replaces the job's most common class of nodes by those of that class, on the same switches, that leave the
    /// fewest other names between the job's first and last.
    pub fn with_neighbours(&self, chosen: &[NodeId]) -> Option<Vec<NodeId>> {
        let mut counts = BTreeMap::<NodeClass, usize>::new();
        for node in chosen.iter().map(|node| &self.compared[node]).filter(|node| !node.room.is_required) {
            *counts.entry(node.class).or_default() += 1;
        }
        let (class, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        let is_traded = |node: &ComparedNode| node.class == class && !node.room.is_required;
        let mut nodes = chosen.to_vec();
        nodes.retain(|node| !is_traded(&self.compared[node]));
        let (kept_first, kept_last) = self.map.bounds_of(&nodes).unwrap_or((usize::MAX, 0));
        let switches = self.map.switches_of(chosen);
        let mut alike = self.by_name();
        alike.retain(|node| is_traded(node) && self.map.is_on(node.room.node, &switches));
        let nearest = alike.windows(count).min_by_key(|window| {
            let first = window[0].position;
            let last = window[count - 1].position;
            (last.max(kept_last) - first.min(kept_first), last - first)
        })?;
        nodes.extend(nearest.iter().map(|node| node.room.node));
        Some(nodes)
    }
}
