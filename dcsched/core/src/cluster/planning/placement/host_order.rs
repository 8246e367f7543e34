//! Gangs whose user expects certain ranks on certain nodes. The nodes of a host file or an allocation have an order,
//! and rank 0 belongs on the first. A gang with a layout, as dcmpiexec makes it, names the node of every rank.

use super::free_nodes::{NodeOfferMode, offered_nodes};
use super::gang::ranks_fitting_besides_cores;
use super::node_fit::can_use_node;
use crate::cluster::planning::rules::eligibility::free_cores_for;
use dc_job::job::{CoreDemand, GangShape};
use dc_model::cluster::NodeRequest;
use dc_model::syntax::hostlist::natural_sort_key;
use dc_model::{JobId, NodeId};
use dcsched_state::Tables;
use std::collections::BTreeMap;

/// Whether a job's nodes are those of a host file or of the script that it runs in.
pub(crate) fn has_ordered_nodes(tables: &Tables, id: JobId) -> bool {
    !tables.nodes.host_order().positions.is_empty() || tables.outer_job(id).is_some()
}

/// The sort key of ordered nodes. A script's nodes are listed by name.
pub(crate) fn host_order_key(tables: &Tables, node: NodeId) -> impl Ord {
    let name = tables.node_name(node);
    (tables.nodes.host_order().position(name), natural_sort_key(name))
}

/// The nodes that have room for a rank, in order. Empty if they have no order, or if the first is partly in use:
/// gangs that run side by side should each be on as few nodes as possible.
pub(crate) fn nodes_from_first_host(
    tables: &Tables,
    id: JobId,
    request: &NodeRequest,
    ranks: &GangShape,
    scan_budget: &mut u32,
) -> Vec<NodeId> {
    if !has_ordered_nodes(tables, id) {
        return Vec::new();
    }
    let piece = ranks.min_cores_per_rank();
    let one = CoreDemand { cores: piece.into(), piece, piece_mem_bytes: ranks.mem_bytes };
    let mut nodes = offered_nodes(tables, id, request, one, NodeOfferMode::All, scan_budget);
    nodes.sort_by_cached_key(|node| host_order_key(tables, *node));
    let first = nodes.first().and_then(|node| tables.core_pool_for_job(id, *node));
    match first {
        Some(pool) if pool.free_count() == pool.own_core_count() => nodes,
        _ => Vec::new(),
    }
}

/// The ranks of each node, if a gang has a layout. The layout lapses while one of its nodes is out of service, so
/// that the gang can restart on the others.
pub(crate) fn ranks_by_layout(tables: &Tables, id: JobId, ranks: u32) -> Option<Vec<(NodeId, Vec<u32>)>> {
    let request = &tables.jobs[id].resource_request;
    let runs = &request.step_layout.as_ref()?.task_runs;
    if runs.iter().map(|(_, count)| u64::from(*count)).sum::<u64>() != u64::from(ranks) {
        return None;
    }
    let mut ranks_by_node = BTreeMap::<NodeId, Vec<u32>>::new();
    let mut next = 0;
    for (at, count) in runs.iter().filter(|(_, count)| *count > 0) {
        let node = tables.node_by_name(request.nodes.only.get(*at as usize)?)?;
        ranks_by_node.entry(node).or_default().extend(next..next + count);
        next += count;
    }
    let is_in_service = |node: &NodeId| {
        (tables.is_node_in_service(*node) || tables.is_node_usable_for(id, *node))
            && tables.core_pool_for_job(id, *node).is_some()
            && !tables.has_node_refused(*node, id)
    };
    if !ranks_by_node.keys().all(is_in_service) {
        return None;
    }
    let mut layout: Vec<_> = ranks_by_node.into_iter().collect();
    layout.sort_by_key(|(_, ranks)| ranks[0]);
    Some(layout)
}

/// Each node of a layout with its numbers of ranks and cores; empty unless all have room now.
pub(crate) fn fit_layout(
    tables: &Tables,
    id: JobId,
    request: &NodeRequest,
    shape: &GangShape,
    layout: &[(NodeId, Vec<u32>)],
) -> Vec<(NodeId, u32, u32)> {
    let Some(job) = tables.decoded_job(id) else { return Vec::new() };
    let mut cores_by_rank = Vec::new();
    for (ranks, cores) in &shape.ranks {
        cores_by_rank.extend(std::iter::repeat_n(*cores, *ranks as usize));
    }
    let mut slots = Vec::new();
    for (node, ranks) in layout {
        let Some(pool) = tables.core_pool_for_job(id, *node) else {
            return Vec::new();
        };
        let count = ranks.len() as u32;
        let mut cores = ranks.iter().map(|rank| cores_by_rank[*rank as usize]).fold(0, u32::saturating_add);
        if job.spec().options.oversubscribe {
            cores = cores.min(pool.own_core_count());
        }
        let has_room = tables.is_node_usable_for(id, *node)
            && can_use_node(tables, id, request, *node)
            && free_cores_for(tables, id, *node) >= cores
            && ranks_fitting_besides_cores(tables, id, *node, shape.mem_bytes) >= count;
        if !has_room {
            return Vec::new();
        }
        slots.push((*node, count, cores));
    }
    slots
}
