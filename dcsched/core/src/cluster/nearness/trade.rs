//! Trades the nodes that a job was about to get for nearer ones. The job gets no more nodes, none of a higher tier, and
//! none that is much slower. It takes emptier nodes only to span fewer switches. For neighbours by name it takes only
//! nodes with as many free cores, so the cluster stays tightly packed.

use super::node_map::NodeMap;
use super::search::{NodeNeed, NodeRoom};
use crate::cluster::scheduling::free_nodes::NodeTier;
use crate::cluster::{NodeId, Tables};
use std::collections::{BTreeMap, BTreeSet};

/// A job's nodes are compared with this many other free ones, and with two more for each of its own.
const COMPARED_NODES_MIN: usize = 256;
/// How many busy nodes the search may pass for each node that it compares.
const PASSED_PER_COMPARED: usize = 8;
/// No node is taken that is slower than this, relative to the job's slowest. Measured speeds of equal nodes differ less.
const SPEED_PERCENT_MIN: u64 = 80;

/// What makes free nodes interchangeable for a job.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct NodeClass {
    tier: NodeTier,
    free_cores: u32,
    free_devices: usize,
    amounts: [u64; 2],
}

struct ComparedNode {
    room: NodeRoom,
    class: NodeClass,
    position: usize,
}

/// The nodes that a job has, and those that it could have instead.
struct NodeTrade<'a> {
    map: &'a NodeMap,
    compared: BTreeMap<NodeId, ComparedNode>,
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

    fn on_fewer_switches(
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
    fn with_neighbours(&self, chosen: &[NodeId]) -> Option<Vec<NodeId>> {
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

impl Tables {
    /// Nodes that a job should have instead of `chosen`, by name; `None` if there are no nearer ones. The job needs
    /// `amounts` in all. `room_of` tells what it could have of a node, and `select` which of some nodes it would take.
    pub(crate) fn nearer_nodes(
        &self,
        chosen: &[NodeId],
        amounts: [u64; 2],
        room_of: impl Fn(NodeId) -> Option<NodeRoom>,
        select: impl Fn(&[NodeId]) -> Option<Vec<NodeId>>,
    ) -> Option<Vec<NodeId>> {
        if chosen.len() < 2 {
            return None;
        }
        let map = self.node_map();
        if !map.has_switches() && map.are_consecutive(chosen) {
            return None;
        }
        let mut compared = BTreeMap::new();
        for &node in chosen {
            compared.insert(node, self.compared_node(map, room_of(node)?)?);
        }
        // The job keeps its nodes of lower tiers, so that it takes no more of the highest.
        let tier = compared.values().map(|node| node.class.tier).max()?;
        for node in compared.values_mut() {
            node.room.is_required |= node.class.tier < tier;
        }
        for node in self.free_nodes_around(map, chosen, tier) {
            if !compared.contains_key(&node)
                && let Some(room) = room_of(node)
            {
                compared.insert(node, self.compared_node(map, room)?);
            }
        }
        let trade = NodeTrade { map, compared };
        let mut nodes = chosen.to_vec();
        if map.has_switches()
            && let Some(nearer) = trade.on_fewer_switches(chosen, amounts, select)
        {
            nodes = nearer;
        }
        if let Some(nearer) = trade.with_neighbours(&nodes) {
            nodes = nearer;
        }
        nodes.sort_by_key(|node| trade.compared[node].position);
        Some(nodes)
    }

    fn compared_node(&self, map: &NodeMap, room: NodeRoom) -> Option<ComparedNode> {
        let live = self.nodes.live(room.node)?;
        let class = NodeClass {
            tier: live.tier,
            free_cores: live.cores.free_count(),
            free_devices: live.cores.device_pool.free.len(),
            amounts: room.amounts,
        };
        Some(ComparedNode { room, class, position: map.place(room.node)?.position })
    }

    /// A bounded number of free nodes of a tier that might replace `chosen`: all if they are few, else the neighbours.
    fn free_nodes_around(&self, map: &NodeMap, chosen: &[NodeId], tier: NodeTier) -> Vec<NodeId> {
        let nodes = &self.nodes;
        let own = || chosen.iter().filter_map(|node| nodes.live(*node));
        let slowest = own().map(|live| live.effective_speed_permille()).min().unwrap_or(0);
        let free_counts: BTreeSet<u32> = own().map(|live| live.cores.free_count()).collect();
        let may_replace = |node: &NodeId| {
            let Some(live) = nodes.live(*node) else { return false };
            live.free_node_key.is_some()
                && live.tier == tier
                && (map.has_switches() || free_counts.contains(&live.cores.free_count()))
                && u64::from(live.effective_speed_permille()) * 100 >= u64::from(slowest) * SPEED_PERCENT_MIN
        };
        let compared_max = COMPARED_NODES_MIN + 2 * chosen.len();
        let passed_max = compared_max * PASSED_PER_COMPARED;
        let (free_count, _) = nodes.free().count_with(1);
        if free_count <= compared_max {
            return nodes.free().iter().map(|free| free.node).filter(may_replace).collect();
        }
        let mut found = Vec::new();
        let mut last_switch = None;
        for (switch, node) in map.walk_around(chosen, compared_max / 4).take(passed_max) {
            // A switch is read to its end, because with only some of its nodes it would look smaller than it is.
            let finishes_switch = map.has_switches() && last_switch == Some(switch);
            if found.len() >= if finishes_switch { 2 * compared_max } else { compared_max } {
                break;
            }
            last_switch = Some(switch);
            if may_replace(&node) {
                found.push(node);
            }
        }
        found
    }
}
