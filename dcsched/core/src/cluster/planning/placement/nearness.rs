//! Trades the nodes that a job was about to get for nearer ones. The job gets no more nodes, none of a higher tier, and
//! none that is much slower. It takes emptier nodes only to span fewer switches. For neighbours by name it takes only
//! nodes with as many free cores, so the cluster stays tightly packed.

use dc_model::NodeId;
use dcsched_fit::{
    COMPARED_NODES_MIN, ComparedNode, NodeClass, NodeMap, NodeRoom, NodeTier, NodeTrade, PASSED_PER_COMPARED,
    SPEED_PERCENT_MIN,
};
use dcsched_state::Tables;
use std::collections::{BTreeMap, BTreeSet};

/// Nodes that a job should have instead of `chosen`, by name; `None` if there are no nearer ones. The job needs
/// `amounts` in all. `room_of` tells what it could have of a node, and `select` which of some nodes it would take.
pub(crate) fn nearer_nodes(
    tables: &Tables,
    chosen: &[NodeId],
    amounts: [u64; 2],
    room_of: impl Fn(NodeId) -> Option<NodeRoom>,
    select: impl Fn(&[NodeId]) -> Option<Vec<NodeId>>,
) -> Option<Vec<NodeId>> {
    if chosen.len() < 2 {
        return None;
    }
    let map = tables.node_map();
    if !map.has_switches() && map.are_consecutive(chosen) {
        return None;
    }
    let mut compared = BTreeMap::new();
    for &node in chosen {
        compared.insert(node, compared_node(tables, map, room_of(node)?)?);
    }
    // The job keeps its nodes of lower tiers, so that it takes no more of the highest.
    let tier = compared.values().map(|node| node.class.tier).max()?;
    for node in compared.values_mut() {
        node.room.is_required |= node.class.tier < tier;
    }
    for node in free_nodes_around(tables, map, chosen, tier) {
        if !compared.contains_key(&node)
            && let Some(room) = room_of(node)
        {
            compared.insert(node, compared_node(tables, map, room)?);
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

fn compared_node(tables: &Tables, map: &NodeMap, room: NodeRoom) -> Option<ComparedNode> {
    let live = tables.nodes.live(room.node)?;
    let class = NodeClass {
        tier: live.tier,
        free_cores: live.cores.free_count(),
        free_devices: live.cores.device_pool.free.len(),
        amounts: room.amounts,
    };
    Some(ComparedNode { room, class, position: map.place(room.node)?.position })
}

/// A bounded number of free nodes of a tier that might replace `chosen`: all if they are few, else the neighbours.
fn free_nodes_around(tables: &Tables, map: &NodeMap, chosen: &[NodeId], tier: NodeTier) -> Vec<NodeId> {
    let nodes = &tables.nodes;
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
