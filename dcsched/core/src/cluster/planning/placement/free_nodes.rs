//! The nodes with free cores that a job is offered, in their order.

use super::node_fit::{available_cores, can_use_node};
use crate::cluster::planning::rules::eligibility::free_cores_for;
use dc_job::job::CoreDemand;
use dc_model::cluster::NodeRequest;
use dc_model::syntax::hostlist::natural_sort_key;
use dc_model::{JobId, NodeId};
use dcsched_fit::NodeTier;
use dcsched_state::{FreeNode, Tables};
use std::cmp::Reverse;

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

/// Returns the nodes whose free cores a job may take, in the order of [`FreeNode`]. `scan_budget` counts down
/// how many more nodes may be examined.
pub(crate) fn offered_nodes(
    tables: &Tables,
    id: JobId,
    request: &NodeRequest,
    demand: CoreDemand,
    offer: NodeOfferMode,
    scan_budget: &mut u32,
) -> Vec<NodeId> {
    if let Some(eligibility) = tables.pass.eligibility()
        && !eligibility.can_start_now
    {
        return Vec::new();
    }
    let piece = demand.piece.max(1);
    let free = tables.nodes.free();
    if offer == NodeOfferMode::BestFit && tables.allocation_of(id).is_none() {
        for node in free.tiers().flat_map(|tier| free.tightest_first(tier, piece)) {
            *scan_budget = scan_budget.saturating_sub(1);
            if has_room_for_piece(tables, id, request, demand, node) {
                return vec![node];
            }
        }
        return Vec::new();
    }
    if let Some(restricted) = restricted_free_nodes(tables, id, request) {
        let large = restricted.iter().filter(|free| free.cores() >= piece);
        return nodes_with_room(tables, id, request, demand, offer, large, scan_budget);
    }
    let large = free.tiers().flat_map(|tier| free.groups_with(tier, piece).flatten());
    nodes_with_room(tables, id, request, demand, offer, large, scan_budget)
}

fn has_room_for_piece(
    tables: &Tables,
    id: JobId,
    request: &NodeRequest,
    demand: CoreDemand,
    node: NodeId,
) -> bool {
    free_cores_for(tables, id, node) >= demand.piece.max(1)
        && can_use_node(tables, id, request, node)
        && available_cores(tables, id, request, node, demand) > 0
}

fn nodes_with_room<'n>(
    tables: &Tables,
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
        if has_room_for_piece(tables, id, request, demand, candidate.node) {
            cores += u64::from(available_cores(tables, id, request, candidate.node, demand));
            nodes.push(candidate.node);
        }
    }
    nodes
}

/// The free nodes among those that the job names or its allocation holds; `None` if the job has no such
/// restriction.
fn restricted_free_nodes(tables: &Tables, id: JobId, request: &NodeRequest) -> Option<Vec<FreeNode>> {
    if let Some(allocation) = tables.allocation_of(id) {
        return Some(free_nodes_of_allocation(tables, id, allocation));
    }
    if request.only.is_empty() {
        return None;
    }
    let ids = request.only.iter().filter_map(|name| tables.durable.node_by_name.get(name));
    let mut free_nodes: Vec<_> = ids.filter_map(|id| tables.nodes.live(*id)?.free_node_key).collect();
    free_nodes.sort_unstable();
    free_nodes.dedup();
    Some(free_nodes)
}

fn free_nodes_of_allocation(tables: &Tables, id: JobId, allocation: JobId) -> Vec<FreeNode> {
    let Some(pools) = tables.allocation_pools(id, allocation) else {
        return Vec::new();
    };
    let mut free_nodes = Vec::with_capacity(pools.len());
    for (&node, pool) in pools {
        let free = pool.free_count();
        if free > 0 && tables.is_node_usable_for(id, node) {
            let speed = Reverse(tables.nodes[node].effective_speed_permille());
            free_nodes.push(FreeNode {
                tier: NodeTier::default(),
                free: Reverse(free),
                speed,
                position: 0,
                name: tables.nodes[node].name_key,
                node,
            });
        }
    }
    if id == allocation {
        // A script runs on the first node of its list.
        free_nodes.sort_by_key(|free| natural_sort_key(tables.node_name(free.node)));
    } else {
        free_nodes.sort_unstable();
    }
    free_nodes
}
