//! Finds the shape of a waiting script on the free nodes, and picks its cores and devices there.

use super::nearness::nearer_nodes;
use super::node_fit::can_use_node;
use crate::cluster::planning::demand::queue_nodes::queue_size;
use crate::cluster::planning::demand::shape::mark_required_offers;
use crate::cluster::planning::rules::eligibility::{
    backfill_spare_resources, free_cores_for, resources_left_by_others,
};
use crate::cluster::planning::rules::turn_limits::{
    amounts_left_for_run, exceeded_by_shape, is_turn_limited, limits_allow_node, new_nodes_left, shape_limits,
};
use dc_job::cost::mul_div;
use dc_model::cluster::{HoldingShare, MemoryRequest, NodeHolding, NodeRequest, ShapeRequest};
use dc_model::syntax::hostlist::natural_sort_key;
use dc_model::{GresCounts, JobId, NodeId};
use dcsched_fit::{
    HeldAmounts, HeldResource, NodeOffer, NodeRoom, NodeShape, ResourceAmount, ShapeDemand, ShapeLimits,
    choose_shape, or_unlimited,
};
use dcsched_state::Tables;
use std::collections::{BTreeMap, BTreeSet};

/// A job with GPUs gets the tightest of this many nodes that each have room for it.
const GPU_NODES_COMPARED_MAX: usize = 16;

/// After how many nodes that each have room for an equal part of a job the search for offers ends. Most jobs need only
/// the first few nodes that suit them.
fn ample_nodes_wanted(request: &NodeRequest, asked: &ShapeRequest) -> usize {
    let names_nodes = !request.only.is_empty() || !asked.required_nodes.is_empty();
    if names_nodes {
        usize::MAX
    } else if asked.prefers_most_nodes {
        or_unlimited(asked.nodes_max) as usize
    } else if asked.has_gres() {
        GPU_NODES_COMPARED_MAX.max(asked.nodes_min as usize)
    } else {
        asked.nodes_min as usize
    }
}

/// What the job being scheduled may take of a node now, if that is of use to it.
fn free_offer(
    tables: &Tables,
    id: JobId,
    demand: &ShapeDemand,
    request: &NodeRequest,
    node: NodeId,
) -> Option<NodeOffer> {
    let live = &tables.nodes[node];
    let pool = &live.cores;
    // The cheap tests first: on a busy cluster most nodes fail them.
    if !demand.may_fit(pool.free_count(), pool.memory_free_bytes(), pool)
        || demand.request.has_gres() && pool.device_pool.free.is_empty()
        || backfill_spare_resources(tables, node)
            .any(|spare| !demand.may_fit(spare.cores, spare.mem_bytes, pool))
    {
        return None;
    }
    let size = tables.node_size(node)?;
    let whole = NodeOffer { tier: live.tier, ..demand.offer_without_devices(node, size) };
    let fit_count = |asked: &GresCounts| asked.times_fitting_in(&pool.device_pool.free);
    let mut offer = demand.reduced_offer(whole, (pool.free_count(), pool.memory_free_bytes()), fit_count);
    demand.capacity(&offer)?;
    for left in resources_left_by_others(tables, id, node) {
        let fit_count = |asked: &GresCounts| ResourceAmount::new(0, 0, asked).guaranteed_fit_count(&left);
        offer = demand.reduced_offer(offer, (left.cores, left.mem_bytes), fit_count);
    }
    if is_turn_limited(tables) {
        offer = shape_limits(tables).reduce_offer(demand, offer)?;
    }
    offer.cores = offer.cores.min(free_cores_for(tables, id, node));
    demand.bind_offer(&mut offer, pool);
    demand.capacity(&offer)?;
    let is_allowed =
        can_use_node(tables, id, request, node) && limits_allow_node(tables, id, node, Some(demand));
    if is_allowed { Some(offer) } else { None }
}

/// The offers of the nodes with at least `cores_per_node` free cores, in the order of preference. The search ends
/// after `enough` nodes with room for an equal part of the job.
fn free_offers(
    tables: &Tables,
    id: JobId,
    demand: &ShapeDemand,
    request: &NodeRequest,
    cores_per_node: u32,
    enough: usize,
    scan_budget: &mut u32,
) -> Vec<NodeOffer> {
    let asked = &demand.request;
    let free = tables.nodes.free();
    let tasks_per_node = asked.tasks.div_ceil(asked.nodes_min);
    let gpus_per_node = demand.gpu_total.div_ceil(asked.nodes_min);
    let mut offers = Vec::new();
    'tiers: for tier in free.tiers() {
        let mut ample = 0;
        for node in free.tightest_first(tier, cores_per_node) {
            if !request.only.is_empty() && !request.allows_node(tables.node_name(node)) {
                continue;
            }
            *scan_budget = scan_budget.saturating_sub(1);
            let Some(offer) = free_offer(tables, id, demand, request, node) else { continue };
            if let Some(room) = demand.capacity(&offer)
                && room.tasks >= tasks_per_node
                && room.gpus >= gpus_per_node
            {
                ample += 1;
            }
            offers.push(offer);
            if ample >= enough {
                break 'tiers;
            }
        }
    }
    if asked.has_gres() {
        offers
            .sort_by_cached_key(|offer| (offer.tier, tables.nodes[offer.node].cores.device_pool.free.len()));
    }
    mark_required_offers(tables, demand, &mut offers);
    offers
}

/// The shape that the job being scheduled could get now. `scan_budget` counts down the nodes that are examined.
pub(crate) fn shape_on_free_nodes(
    tables: &Tables,
    id: JobId,
    demand: &ShapeDemand,
    scan_budget: &mut u32,
) -> Option<Vec<NodeShape>> {
    let limits = shape_limits(tables);
    let mut shape = shape_within(tables, id, demand, &limits, scan_budget)?;
    if exceeded_by_shape(tables, id, demand, &shape) == Some(HeldResource::Nodes) {
        let allowed = HeldAmounts { nodes: new_nodes_left(tables, id), ..*limits.allowed() };
        shape = shape_within(tables, id, demand, &ShapeLimits::new(tables, allowed), scan_budget)?;
    }
    if exceeded_by_shape(tables, id, demand, &shape).is_none() { Some(shape) } else { None }
}

fn shape_within(
    tables: &Tables,
    id: JobId,
    demand: &ShapeDemand,
    limits: &ShapeLimits<'_>,
    scan_budget: &mut u32,
) -> Option<Vec<NodeShape>> {
    let request = tables.node_request_of(id)?;
    let asked = &demand.request;
    let mut cores_per_node = demand.cores_per_node_min();
    if let Some(eligibility) = tables.pass.eligibility() {
        if !eligibility.can_start_now {
            return None;
        }
        if asked.is_exclusive {
            let queue_size = queue_size(tables, eligibility.queue);
            cores_per_node = cores_per_node.max(queue_size.smallest_node_cores);
        }
    }
    // On a busy cluster most jobs fail already by the numbers of free cores.
    let (free_nodes, free_cores) = tables.nodes.free().count_with(cores_per_node);
    if free_nodes < asked.nodes_min as usize || free_cores < demand.cores_min() {
        return None;
    }
    let anywhere = demand.without_nearness();
    let mut choose_among = |demand: &ShapeDemand, enough: usize| {
        let mut offers = free_offers(tables, id, demand, request, cores_per_node, enough, scan_budget);
        let mut shape = choose_shape(demand, &offers, limits);
        // The first nodes may have room, and exceed a limit that later ones do not.
        if shape.is_none() && offers.len() >= enough && limits.depend_on_nodes(demand) {
            offers = free_offers(tables, id, demand, request, cores_per_node, usize::MAX, scan_budget);
            shape = choose_shape(demand, &offers, limits);
        }
        Some(OfferedShape { shape: shape?, offers })
    };
    let mut found = choose_among(&anywhere, ample_nodes_wanted(request, asked))?;
    let offer_of = |node| free_offer(tables, id, demand, request, node);
    if let Some(nearer) = nearer_shape(tables, &anywhere, &found, limits, offer_of) {
        found = nearer;
    }
    // All free nodes are searched only if the nearby ones do not satisfy `--contiguous` or `--switches`.
    if let Some(rule) = &demand.nearness
        && !rule.is_met_by(&found.nodes())
    {
        found = choose_among(demand, usize::MAX)?;
    }
    let OfferedShape { shape, mut offers } = found;
    if shape.len() == 1 || !asked.spreads_tasks && asked.tasks_per_node == 0 {
        return Some(shape);
    }
    // As in Slurm, the first nodes of the job's list get the odd tasks.
    let chosen: BTreeSet<_> = shape.iter().map(|part| part.node).collect();
    offers.retain(|offer| chosen.contains(&offer.node));
    offers.sort_by_cached_key(|offer| natural_sort_key(tables.node_name(offer.node)));
    choose_shape(demand, &offers, limits).or(Some(shape))
}

/// Picks the cores and devices of a shape.
pub(crate) fn pick_holdings(
    tables: &Tables,
    id: JobId,
    demand: &ShapeDemand,
    shape: &[NodeShape],
) -> Vec<NodeHolding> {
    let request = &demand.request;
    let is_memory_limit = request.memory != MemoryRequest::Default;
    let mut holdings = Vec::with_capacity(shape.len());
    for part in shape {
        let live = &tables.nodes[part.node];
        let pool = &live.cores;
        let (cores, devices) = if request.is_exclusive {
            (pool.pick_free_cores(part.cores), pool.device_pool.free.clone())
        } else if request.binds_cores_to_gpus {
            pool.pick_bound_to_devices(part.cores, &part.gres)
        } else if !request.gres_per_task.is_empty() && request.gres_per_node.is_empty() {
            pool.pick_with_devices(part.cores, &request.gres_per_task, part.tasks)
        } else {
            pool.pick_with_devices(part.cores, &part.gres, 1)
        };
        let mem_bytes = if is_memory_limit {
            part.mem_bytes
        } else {
            let allowed = amounts_left_for_run(tables).mem_bytes / shape.len() as u64;
            memory_share_of_cores(tables, id, part.node, part.cores, part.gpus).min(allowed)
        };
        let share =
            HoldingShare { node_count: shape.len() as u32, tasks: part.tasks, mem_bytes, is_memory_limit };
        holdings.push(NodeHolding { node: part.node, cpus: pool.cpus_of(&cores), devices, share });
    }
    holdings
}

/// The memory that a job without a request gets on a node: its cores' share of all, or less, so that the other free
/// cores keep as much each.
pub(crate) fn memory_share_of_cores(tables: &Tables, id: JobId, node: NodeId, cores: u32, gpus: u64) -> u64 {
    let Some(live) = tables.nodes.live(node) else { return 0 };
    let pool = &live.cores;
    let of_free = mul_div(pool.memory_free_bytes(), cores.into(), pool.free_count().into());
    let allowed = tables.queue_memory_max(id, node, cores, gpus).unwrap_or(u64::MAX);
    let allowed = allowed.min(amounts_left_for_run(tables).mem_bytes);
    let left = resources_left_by_others(tables, id, node).into_iter().map(|left| left.mem_bytes);
    left.fold(pool.memory_share(cores).min(of_free).min(allowed), u64::min)
}

/// A shape, and offers among which are those of its nodes.
pub(crate) struct OfferedShape {
    pub shape: Vec<NodeShape>,
    pub offers: Vec<NodeOffer>,
}

impl OfferedShape {
    pub fn nodes(&self) -> Vec<NodeId> {
        self.shape.iter().map(|part| part.node).collect()
    }
}

/// A shape on as many nodes as `first`, which are nearer each other. `offer_of` makes the offer of a free node.
fn nearer_shape(
    tables: &Tables,
    demand: &ShapeDemand,
    first: &OfferedShape,
    limits: &ShapeLimits<'_>,
    offer_of: impl Fn(NodeId) -> Option<NodeOffer>,
) -> Option<OfferedShape> {
    if first.shape.len() <= demand.request.required_nodes.len().max(1) {
        return None;
    }
    let mut exact = demand.clone();
    exact.request.nodes_min = first.shape.len() as u32;
    exact.request.nodes_max = first.shape.len() as u32;
    let required: BTreeMap<NodeId, u32> =
        first.offers.iter().filter_map(|offer| Some((offer.node, offer.required_tasks?))).collect();
    let marked_offer =
        |node| Some(NodeOffer { required_tasks: required.get(&node).copied(), ..offer_of(node)? });
    let room_of = |node| {
        let capacity = exact.capacity(&marked_offer(node)?)?;
        let amounts = [capacity.tasks.into(), capacity.gpus.into()];
        Some(NodeRoom { node, amounts, is_required: required.contains_key(&node) })
    };
    let shape_on = |nodes: &[NodeId]| {
        let mut offers: Vec<_> = nodes.iter().filter_map(|node| marked_offer(*node)).collect();
        offers.sort_by_cached_key(|offer| {
            let pool = &tables.nodes[offer.node].cores;
            let devices = if exact.request.has_gres() { pool.device_pool.free.len() } else { 0 };
            Some((offer.tier, devices, pool.free_count()))
        });
        let shape = choose_shape(&exact, &offers, limits)?;
        Some(OfferedShape { shape, offers })
    };
    let amounts = [exact.request.tasks.into(), exact.gpu_total.into()];
    let nodes =
        nearer_nodes(tables, &first.nodes(), amounts, room_of, |nodes| Some(shape_on(nodes)?.nodes()))?;
    shape_on(&nodes)
}
