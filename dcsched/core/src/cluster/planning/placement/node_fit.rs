//! How many cores of a node a job could have.

use super::gres::{ranks_fitting_free_gres, ranks_per_piece};
use super::shape::memory_share_of_cores;
use super::unequal_nodes::LayoutSearch;
use crate::cluster::planning::demand::node_fit::is_node_eligible;
use crate::cluster::planning::rules::eligibility::{free_cores_for, ranks_fitting_spare};
use crate::cluster::planning::rules::turn_limits::{is_turn_limited, limits_allow_node};
use dc_job::job::CoreDemand;
use dc_model::cluster::NodeRequest;
use dc_model::{JobId, NodeId};
use dcsched_state::Tables;

pub(crate) fn can_use_node(tables: &Tables, id: JobId, request: &NodeRequest, node: NodeId) -> bool {
    if !is_node_eligible(tables, id, request, node) {
        return false;
    }
    // Inside its allocation neither exclusivity nor reservations matter.
    if tables.is_inside_allocation(id) {
        return true;
    }
    // An exclusive job shares its node with no other.
    if let Some(other) = tables.sole_job_on(node)
        && other != id
        && tables.is_exclusive(other)
    {
        return false;
    }
    if is_turn_limited(tables) && !tables.uses_allocations(id) && !limits_allow_node(tables, id, node, None) {
        return false;
    }
    if !request.exclusive {
        return true;
    }
    if tables.jobs_sharing_node(node).any(|other| other != id) || tables.occupancies.has_kept_cores(node) {
        return false;
    }
    let Some(pool) = tables.core_pool_for_job(id, node) else { return false };
    pool.free_count() == free_cores_for(tables, id, node)
}

/// How many cores of a node a job could have now.
pub(crate) fn available_cores(
    tables: &Tables,
    id: JobId,
    request: &NodeRequest,
    node: NodeId,
    demand: CoreDemand,
) -> u32 {
    let live = &tables.jobs[id].live;
    let Some(cores) = tables.core_pool_for_job(id, node) else { return 0 };
    if demand.piece_mem_bytes == 0
        && cores.memory_bytes() > 0
        && tables.is_array_of_subtasks(id)
        && memory_share_of_cores(tables, id, node, 1, 0) == 0
    {
        // A task without a request would use memory that is promised to others.
        return 0;
    }
    let piece = demand.piece.max(1);
    if live.cpu_map().is_some()
        && let Some(placed) =
            LayoutSearch::new(tables).mapped_subtasks_on(id, request, node, demand, u32::MAX)
    {
        return placed.ranks.saturating_mul(piece);
    }
    let mut slots = free_cores_for(tables, id, node) / piece;
    if request.ranks_per_node > 0 {
        slots = slots.min(request.ranks_per_node.saturating_sub(live.node_shares.cores_on(node) / piece));
    }
    if let Some(fitting) = cores.memory_free_bytes().checked_div(demand.piece_mem_bytes) {
        slots = slots.min(u32::try_from(fitting).unwrap_or(u32::MAX));
    }
    let ranks = ranks_per_piece(tables, id, demand);
    slots = slots.min(ranks_fitting_free_gres(tables, id, cores) / ranks);
    slots = slots.min(ranks_fitting_spare(tables, id, node, demand.piece_mem_bytes, ranks));
    slots.saturating_mul(piece)
}
