//! What a script or the next task of an array asks for.

use super::predict::eligible_since;
use dc_model::cluster::{ResourceRequest, ShapeRequest};
use dc_model::{JobId, NodeId, Tick};
use dcsched_fit::{NearnessRule, NodeOffer, SECOND_NS, ShapeDemand, ShapeLimits, SwitchLimit, choose_shape};
use dcsched_state::Tables;
use std::collections::BTreeMap;

/// What a waiting script or the next task of an array asks for, in the queue in which it is being scheduled. For a
/// script that has lost nodes, what it lacks: any nodes, since its neighbours may never be free.
pub(crate) fn shape_demand(tables: &Tables, id: JobId) -> Option<ShapeDemand> {
    let mut request = tables.whole_shape_request(id)?;
    let mut nearness = nearness_rule(tables, id);
    if let Some(held) = tables.durable.allocations.get(&id)
        && (!held.cpus_by_node.is_empty() || held.started_at.is_some())
    {
        let nodes = held.missing_node_count() as u32;
        let rest = |all: u32, has: u32| if all == 0 { 0 } else { all.saturating_sub(has).max(nodes) };
        request.nodes_min = nodes;
        request.nodes_max = nodes;
        request.tasks = rest(request.tasks, held.shares.values().map(|share| share.tasks).sum());
        request.gpus = request.gpus.map_counts(|all| rest(all, tables.gpus_held(id) as u32));
        request.required_nodes.clear();
        nearness = None;
    }
    let mut demand = ShapeDemand::new(request, tables.shape_rules_of(id));
    demand.nearness = nearness;
    Some(demand)
}

/// Marks the offers of the nodes that a job requires.
pub(crate) fn mark_required_offers(tables: &Tables, demand: &ShapeDemand, offers: &mut [NodeOffer]) {
    let mut tasks_by_node = BTreeMap::new();
    for required in &demand.request.required_nodes {
        if let Some(node) = tables.node_by_name(&required.name) {
            tasks_by_node.insert(node, required.tasks);
        }
    }
    for offer in offers {
        offer.required_tasks = tasks_by_node.get(&offer.node).copied();
    }
}

/// Whether a waiting script would fit on these nodes if they were idle.
pub(crate) fn fits_on_idle(
    tables: &Tables,
    demand: &ShapeDemand,
    nodes: impl Iterator<Item = NodeId>,
) -> bool {
    let mut offers: Vec<_> =
        nodes.filter_map(|node| Some(demand.idle_offer(node, tables.node_size(node)?))).collect();
    mark_required_offers(tables, demand, &mut offers);
    choose_shape(&demand.as_of(Tick::MAX), &offers, &ShapeLimits::NONE).is_some()
}

/// The rule that holds for a waiting job now, if any.
fn nearness_rule(tables: &Tables, id: JobId) -> Option<NearnessRule> {
    let request = tables.jobs.get(id)?.resource_request.nearness;
    let index = &tables.queue_index;
    let mut switch_limit = None;
    if request.switches_max > 0 && !index.policy().switches.is_empty() {
        let wait_ns = u64::from(index.policy().switch_wait_s(request)) * SECOND_NS;
        let until = eligible_since(tables, id).saturating_add(wait_ns);
        if index.now() < until {
            switch_limit = Some(SwitchLimit { count: request.switches_max as usize, until });
        }
    }
    NearnessRule::new(tables.node_map(), request.is_contiguous, switch_limit)
}

/// What a submitted job with an allocation, or with one for each task, asks for in a queue.
pub(crate) fn submitted_demand(
    tables: &Tables,
    request: &ResourceRequest,
    queue: usize,
) -> Option<ShapeDemand> {
    let shape = match (&request.shape, &request.own_allocation) {
        (Some(shape), holds) if holds.is_some() || shape.has_task_allocations => ShapeRequest::clone(shape),
        (_, holds) => ShapeRequest::from_equal_nodes(holds.as_ref()?, request.scheduling.mem_bytes),
    };
    Some(ShapeDemand::new(shape, tables.queue_index.policy().queues[queue].shape_rules))
}
