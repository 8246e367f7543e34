//! What limits and budgets leave to the job that has its turn. Every kind of placement checks what it would take here,
//! and the pass counts here what it has taken.

use super::eligibility::needed_resources;
use dc_job::node_pool::NodeCorePool;
use dc_model::cluster::JobKind;
use dc_model::{JobId, NodeId};
use dcsched_fit::{HeldAmounts, HeldResource, NodeShape, ResourceAmount, ShapeDemand, ShapeLimits};
use dcsched_policy::{AppliedLimit, Subqueue};
use dcsched_state::{JobEligibility, Tables};
use std::collections::BTreeSet;

/// What a job would take of each of its nodes.
pub(crate) type NodeTakes = [(NodeId, ResourceAmount)];

/// The job that has its turn, if a limit or a budget bounds what it holds.
fn limited_turn(tables: &Tables) -> Option<(&JobEligibility, &Subqueue)> {
    let eligibility = tables.pass.eligibility().filter(|eligibility| eligibility.is_limited)?;
    Some((eligibility, tables.queue_index.subqueue(eligibility.priority_key.subqueue)))
}

pub(crate) fn is_turn_limited(tables: &Tables) -> bool {
    limited_turn(tables).is_some()
}

/// Whether a job counts with all of a node already, so that more of its cores add nothing.
pub(crate) fn has_whole_node(tables: &Tables, id: JobId, node: NodeId) -> bool {
    tables.holds_whole_nodes(id) && tables.cores_on(id, node) > 0
}

/// What counts against limits if a job takes this of a node.
pub(crate) fn amounts_of_take(
    tables: &Tables,
    id: JobId,
    node: NodeId,
    take: &ResourceAmount,
) -> HeldAmounts {
    if has_whole_node(tables, id, node) {
        return HeldAmounts { mem_bytes: take.mem_bytes, ..HeldAmounts::NONE };
    }
    let gpu_types = &tables.queue_index.policy().limited_gpu_types;
    let is_whole = tables.holds_whole_nodes(id);
    HeldAmounts::of_take(take, tables.node_size(node), is_whole, gpu_types)
}

/// What the job may still take, or what the next task may take if it is an array.
pub(crate) fn amounts_left_for_run(tables: &Tables) -> HeldAmounts {
    let Some((eligibility, subqueue)) = limited_turn(tables) else { return HeldAmounts::UNLIMITED };
    let mut left = eligibility.left;
    for (limit, resource) in subqueue.held_limits().filter(|(limit, _)| limit.group.is_none()) {
        left.lower(resource, limit.max);
    }
    left
}

/// How many of these nodes a limit on nodes counts already, and how many others it allows.
fn nodes_under(
    tables: &Tables,
    id: JobId,
    limit: &AppliedLimit,
    nodes: impl Iterator<Item = NodeId>,
) -> (u64, u64) {
    let counters = tables.queue_index.limits();
    let counted = match limit.group {
        Some(group) => &counters.of_group(group).cores_by_node,
        None if tables.job_kind(id) == Some(JobKind::Array) => return (0, limit.max),
        None => counters.nodes_of_job(id),
    };
    let mut promised: BTreeSet<NodeId> = tables.pass.cores_taken_in_turn().keys().copied().collect();
    // Jobs under the same limit that have preempted earlier will get their nodes.
    for claim in tables.pass.claims().iter().take_while(|claim| claim.priority_key.id != id) {
        let of_claim = &tables.queue_index.subqueue(claim.priority_key.subqueue).rules.counters;
        if matches!(limit.group, Some(group) if counters.is_among(group, of_claim)) {
            promised.extend(claim.claimed.keys());
        }
    }
    let used = counted.len() + promised.iter().filter(|node| !counted.contains_key(node)).count();
    let known = nodes.filter(|node| counted.contains_key(node) || promised.contains(node)).count();
    (known as u64, limit.max.saturating_sub(used as u64))
}

fn node_limits(tables: &Tables) -> impl Iterator<Item = &AppliedLimit> {
    let limits = limited_turn(tables).into_iter().flat_map(|(_, subqueue)| subqueue.held_limits());
    limits.filter(|(_, resource)| *resource == HeldResource::Nodes).map(|(limit, _)| limit)
}

/// The resource of which the job that has its turn would hold too much after these takes.
pub(crate) fn exceeded_resource(tables: &Tables, id: JobId, takes: &NodeTakes) -> Option<HeldResource> {
    limited_turn(tables)?;
    let mut amounts = HeldAmounts::NONE;
    for (node, take) in takes {
        amounts.add(&amounts_of_take(tables, id, *node, take));
    }
    if let Some(resource) = amounts.first_above(&amounts_left_for_run(tables)) {
        return Some(resource);
    }
    for limit in node_limits(tables) {
        let (known, others) = nodes_under(tables, id, limit, takes.iter().map(|(node, _)| *node));
        if takes.len() as u64 > known + others {
            return Some(HeldResource::Nodes);
        }
    }
    None
}

/// Whether the limits allow a job the least that it could take of a node. A script has a `shape`.
pub(crate) fn limits_allow_node(
    tables: &Tables,
    id: JobId,
    node: NodeId,
    shape: Option<&ShapeDemand>,
) -> bool {
    if !is_turn_limited(tables) {
        return true;
    }
    let least = match shape {
        Some(demand) => take_of_shape(tables, demand, node, ResourceAmount::new(1, 0, &demand.gres(1, 1))),
        None => needed_resources(tables, id, 0, 1),
    };
    exceeded_resource(tables, id, &[(node, least)]).is_none()
}

/// What a script takes of a node for a request. A whole node comes with all its cores and devices.
fn take_of_shape(
    tables: &Tables,
    demand: &ShapeDemand,
    node: NodeId,
    requested: ResourceAmount,
) -> ResourceAmount {
    let Some(live) = tables.nodes.live(node).filter(|_| demand.request.is_exclusive) else {
        return requested;
    };
    let mut whole = capacity_of(&live.cores);
    whole.mem_bytes = requested.mem_bytes;
    whole
}

pub(crate) fn exceeded_by_shape(
    tables: &Tables,
    id: JobId,
    demand: &ShapeDemand,
    shape: &[NodeShape],
) -> Option<HeldResource> {
    limited_turn(tables)?;
    let mut takes = Vec::with_capacity(shape.len());
    for part in shape {
        let requested = ResourceAmount::new(part.cores, part.mem_bytes.max(1), &part.gres);
        takes.push((part.node, take_of_shape(tables, demand, part.node, requested)));
    }
    exceeded_resource(tables, id, &takes)
}

/// The bounds within which a shape is searched. They count on nodes that other jobs under the same limit have.
pub(crate) fn shape_limits(tables: &Tables) -> ShapeLimits<'_> {
    ShapeLimits::new(tables, amounts_left_for_run(tables))
}

/// How many nodes a job may get that no limit on nodes counts yet.
pub(crate) fn new_nodes_left(tables: &Tables, id: JobId) -> u64 {
    let others = node_limits(tables).map(|limit| nodes_under(tables, id, limit, std::iter::empty()).1);
    others.min().unwrap_or(u64::MAX)
}

/// How many times the limits allow a job this memory, and the devices for this many ranks, on a node.
pub(crate) fn fit_count_in_limits(
    tables: &Tables,
    id: JobId,
    node: NodeId,
    mem_bytes: u64,
    ranks: u32,
) -> u32 {
    let Some((eligibility, _)) = limited_turn(tables) else { return u32::MAX };
    let each = if tables.holds_whole_nodes(id) {
        HeldAmounts { mem_bytes, ..HeldAmounts::NONE }
    } else {
        amounts_of_take(tables, id, node, &needed_resources(tables, id, mem_bytes, ranks))
    };
    each.fit_count(&eligibility.left)
}

/// What ranks take of nodes. Each slot has a node with its numbers of ranks and cores.
pub(crate) fn takes_of_ranks(
    tables: &Tables,
    id: JobId,
    mem_bytes: u64,
    slots: &[(NodeId, u32, u32)],
) -> Vec<(NodeId, ResourceAmount)> {
    let mut takes = Vec::with_capacity(slots.len());
    for &(node, ranks, cores) in slots {
        let mut take = needed_resources(tables, id, mem_bytes.saturating_mul(ranks.into()), ranks);
        take.cores = cores;
        takes.push((node, take));
    }
    takes
}

pub(crate) fn capacity_of(pool: &NodeCorePool) -> ResourceAmount {
    ResourceAmount::from_devices(pool.core_count(), pool.memory_bytes(), &pool.device_pool.all)
}
