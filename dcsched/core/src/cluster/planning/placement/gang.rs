//! Cores for the ranks of an MPI job, all at once: on the node with the fewest free cores that has enough;
//! else, where dc launches the ranks itself, on as few nodes as possible. `host_order.rs` has the exceptions.

use super::backfill::{self, WholeJobRequest};
use super::free_nodes::{NodeOfferMode, offered_nodes};
use super::gres::{self, ranks_fitting_free_gres};
use super::host_order::{
    fit_layout, has_ordered_nodes, host_order_key, nodes_from_first_host, ranks_by_layout,
};
use super::nearness::nearer_nodes;
use super::node_fit::{available_cores, can_use_node};
use super::subtasks::{PlacementResult, assign_cores, take_node_share};
use super::unequal_nodes::{self, LayoutSearch};
use crate::cluster::planning::demand::node_fit::is_node_eligible;
use crate::cluster::planning::demand::queue_nodes::nodes_in_queue;
use crate::cluster::planning::rules::eligibility::{free_cores_for, ranks_fitting_spare};
use crate::cluster::planning::rules::site_rules::on_demand_node_sizes;
use dc_job::auto_cores::max_ranks_on_node;
use dc_job::job::{CoreDemand, GangShape, JobEvent, JobSpec, min_gang_shape};
use dc_model::cluster::NodeRequest;
use dc_model::{JobId, NodeId, Tick};
use dcsched_fit::{NodeRanks, NodeRoom, RankMemory, count, or_unlimited};
use dcsched_state::Tables;
use std::cmp::Reverse;

/// Refuses a gang whose ranks can never fit on the nodes at once: it would wait for ever and reserve nodes meanwhile.
/// `sizes` holds the cores and memory of each node; `scope_text` names the nodes in the error.
pub(crate) fn check_gang_layout(
    spec: &JobSpec,
    request: &NodeRequest,
    sizes: Vec<(u32, u64)>,
    scope_text: &str,
) -> Result<(), String> {
    let nodes_max = or_unlimited(request.nodes_max);
    let per_node = or_unlimited(request.ranks_per_node);
    let ranks = spec.options.ranks;
    let nodes = request.nodes_min;
    if !spec.may_span_nodes() && (nodes > 1 || per_node < ranks) {
        return Err("an MPI's own launcher starts all ranks on one node: leave out -N and --ntasks-per-node, or give \
                    --mpi=native".to_owned());
    }
    if nodes > ranks {
        return Err(format!(
            "it wants {nodes} nodes (-N), and has only {}: raise -n, or lower -N",
            count(ranks, "MPI rank")
        ));
    }
    if !spec.may_span_nodes() {
        return Ok(());
    }
    let Some(mut left) = min_gang_shape(spec) else { return Ok(()) };
    let ranks = left.rank_count();
    left.extra_ranks_per_core = if spec.options.oversubscribe { ranks } else { 0 };
    let mut capacities = Vec::with_capacity(sizes.len());
    for (cores, mem_bytes) in sizes {
        let mut ranks_max =
            per_node.min(left.oversubscribed_capacity(cores) / left.min_cores_per_rank().max(1));
        if let Some(fitting) = mem_bytes.checked_div(left.mem_bytes) {
            ranks_max = fitting.min(ranks_max.into()) as u32;
        }
        capacities.push((ranks_max, cores));
    }
    capacities.sort_unstable();
    for (ranks_max, cores) in capacities.into_iter().rev().take(nodes_max as usize) {
        left.place_ranks(cores, ranks_max);
    }
    if left.ranks.is_empty() {
        return Ok(());
    }
    let limits = [
        (request.nodes_max > 0, "-N"),
        (request.ranks_per_node > 0, "--ntasks-per-node"),
        (!request.only.is_empty(), "-w"),
        (!request.except.is_empty(), "-x"),
        (left.mem_bytes > 0, "--mem"),
    ];
    let limits: Vec<_> = limits.into_iter().filter(|(is_set, _)| *is_set).map(|(_, option)| option).collect();
    let with = if limits.is_empty() { String::new() } else { format!(" with its {}", limits.join(" and ")) };
    Err(format!(
        "its {ranks} MPI ranks run at once, and all nodes{scope_text} have room for {}{with}: lower -n",
        ranks - left.rank_count()
    ))
}

/// The number of ranks in a result of [`distribute_ranks`].
fn placed_ranks(slots: &[(NodeId, u32, u32)]) -> u32 {
    slots.iter().map(|(_, ranks, _)| ranks).sum()
}

/// Each node of a layout with its rank and core counts.
pub(crate) fn slots_of(nodes: &[NodeRanks]) -> Vec<(NodeId, u32, u32)> {
    nodes.iter().map(|placed| (placed.node, placed.ranks, placed.cores)).collect()
}

/// Cores and memory of the nodes that `-w` and `-x` allow; `unknown_size` for those whose size is unknown.
pub(crate) fn allowed_node_sizes(
    tables: &Tables,
    queue: usize,
    request: &NodeRequest,
    unknown_size: (u32, u64),
) -> Vec<(u32, u64)> {
    let mut sizes = Vec::new();
    for node in nodes_in_queue(tables, queue) {
        let node_record = &tables.durable.nodes[&node];
        if request.allows_node(&node_record.name) {
            sizes.push(match &node_record.size {
                Some(size) => (size.cores, size.mem_bytes),
                None => unknown_size,
            });
        }
    }
    if request.only.is_empty() {
        sizes.extend(on_demand_node_sizes(tables, queue));
    }
    sizes
}

/// Whether a gang fits on nodes that are all of a lower tier than this one.
fn fits_below_tier_of(
    tables: &Tables,
    node: NodeId,
    id: JobId,
    request: &NodeRequest,
    ranks: &GangShape,
    scan_budget: &mut u32,
) -> bool {
    let tier = |node: &NodeId| tables.nodes.live(*node).map(|live| live.tier);
    if tables.allocation_of(id).is_some() || tables.nodes.free().tiers().next() >= tier(&node) {
        return false;
    }
    let slots = distribute_ranks(tables, id, request, ranks.clone(), scan_budget);
    placed_ranks(&slots) == ranks.rank_count() && slots.iter().all(|(other, ..)| tier(other) < tier(&node))
}

/// Returns the oversubscribed shape and node request of a gang whose ranks may share cores, if its eligible nodes
/// have too few cores for it.
pub(crate) fn oversubscribed_layout(
    tables: &Tables,
    id: JobId,
    request: &NodeRequest,
) -> Option<(GangShape, NodeRequest)> {
    let job = tables.decoded_job(id)?;
    if !job.spec().options.oversubscribe {
        return None;
    }
    let nodes_max = if job.spec().may_span_nodes() { request.nodes_max } else { 1 };
    let mut cores = Vec::new();
    for &node in tables.nodes.all_live().keys() {
        if tables.is_node_usable_for(id, node)
            && is_node_eligible(tables, id, request, node)
            && let Some(pool) = tables.core_pool_for_job(id, node)
        {
            cores.push(pool.own_core_count());
        }
    }
    cores.sort_unstable_by(|a, b| b.cmp(a));
    cores.truncate(or_unlimited(nodes_max) as usize);
    let shape = job.gang_shape()?;
    // An even spread over the nodes of `-N` is no reason to share cores.
    let uneven = NodeRequest { ranks_per_node: request.ranks_per_node, ..NodeRequest::default() };
    let (_, do_all_fit) = shape.clone().distribute_over_nodes(&cores, &uneven);
    if do_all_fit {
        return None;
    }
    let spread = shape.oversubscribed_to_fit(&cores, request);
    if spread.extra_ranks_per_core == 0 {
        return None;
    }
    Some((spread, NodeRequest { nodes_max, ..request.clone() }))
}

/// Distributes a gang's ranks over free nodes, and returns each node with its rank and core counts. Places fewer
/// than all ranks if no more fit; empty if they fit on too few nodes.
pub(crate) fn distribute_ranks(
    tables: &Tables,
    id: JobId,
    request: &NodeRequest,
    left: GangShape,
    scan_budget: &mut u32,
) -> Vec<(NodeId, u32, u32)> {
    if let Some(layout) = ranks_by_layout(tables, id, left.rank_count()) {
        return fit_layout(tables, id, request, &left, &layout);
    }
    let in_order = nodes_from_first_host(tables, id, request, &left, scan_budget);
    let slots = fill_nodes(tables, id, request, left.clone(), in_order);
    if placed_ranks(&slots) == left.rank_count() {
        return slots;
    }
    let piece = left.min_cores_per_rank();
    let cores = left.ranks.iter().map(|(ranks, cores)| u64::from(*ranks) * u64::from(*cores)).sum();
    let one = CoreDemand { cores, piece, piece_mem_bytes: left.mem_bytes };
    // Between larger ranks some cores may stay free: nodes with enough cores may not be enough.
    let is_even = left.ranks.len() == 1;
    let offer = if request.nodes_min > 1 || !is_even { NodeOfferMode::All } else { NodeOfferMode::Enough };
    let mut slots =
        fill_nodes(tables, id, request, left, offered_nodes(tables, id, request, one, offer, scan_budget));
    if is_even && has_ordered_nodes(tables, id) {
        slots.sort_by_cached_key(|(node, ..)| host_order_key(tables, *node));
    }
    slots
}

/// How many ranks a node's free memory and devices suffice for.
pub(crate) fn ranks_fitting_besides_cores(tables: &Tables, id: JobId, node: NodeId, mem_bytes: u64) -> u32 {
    let Some(pool) = tables.core_pool_for_job(id, node) else { return 0 };
    let by_memory = match pool.memory_free_bytes().checked_div(mem_bytes) {
        Some(fitting) => u32::try_from(fitting).unwrap_or(u32::MAX),
        None => u32::MAX,
    };
    let by_spare = ranks_fitting_spare(tables, id, node, mem_bytes, 1);
    by_memory.min(by_spare).min(ranks_fitting_free_gres(tables, id, pool))
}

/// Gives each of these nodes in turn as many of a gang's ranks as it can take.
fn fill_nodes(
    tables: &Tables,
    id: JobId,
    request: &NodeRequest,
    mut left: GangShape,
    mut nodes: Vec<NodeId>,
) -> Vec<(NodeId, u32, u32)> {
    if request.nodes_max > 0 {
        nodes.truncate(request.nodes_max as usize);
    }
    let mut slots = Vec::new();
    for (at, node) in nodes.iter().enumerate() {
        let ranks_max = max_ranks_on_node(request, at, left.rank_count()).min(ranks_fitting_besides_cores(
            tables,
            id,
            *node,
            left.mem_bytes,
        ));
        let (ranks, cores) = left.place_ranks(free_cores_for(tables, id, *node), ranks_max);
        if ranks > 0 {
            slots.push((*node, ranks, cores));
        }
        if left.ranks.is_empty() {
            break;
        }
    }
    if slots.len() < request.nodes_min as usize {
        slots.clear();
    }
    slots
}

/// Moves a gang's `slots` to nodes that are nearer each other. Nodes of a host file or a script keep their order.
fn nearer_slots(
    tables: &Tables,
    id: JobId,
    request: &NodeRequest,
    ranks: &GangShape,
    slots: &[(NodeId, u32, u32)],
) -> Option<Vec<(NodeId, u32, u32)>> {
    if has_ordered_nodes(tables, id) || tables.allocation_of(id).is_some() {
        return None;
    }
    let nodes_of = |slots: &[(NodeId, u32, u32)]| slots.iter().map(|(node, ..)| *node).collect::<Vec<_>>();
    let piece = ranks.min_cores_per_rank().max(1);
    let one = CoreDemand { cores: piece.into(), piece, piece_mem_bytes: ranks.mem_bytes };
    let room_of = |node| {
        let fitting = available_cores(tables, id, request, node, one) / piece;
        if fitting == 0 || !can_use_node(tables, id, request, node) {
            return None;
        }
        Some(NodeRoom { node, amounts: [fitting.into(), 0], is_required: false })
    };
    let slots_on = |nodes: &[NodeId]| {
        let mut nodes = nodes.to_vec();
        nodes.sort_by_cached_key(|node| {
            let live = &tables.nodes[*node];
            Some((live.tier, Reverse(live.cores.free_count())))
        });
        let slots = fill_nodes(tables, id, request, ranks.clone(), nodes);
        if placed_ranks(&slots) == ranks.rank_count() { Some(slots) } else { None }
    };
    let select = |nodes: &[NodeId]| Some(nodes_of(&slots_on(nodes)?));
    slots_on(&nearer_nodes(tables, &nodes_of(slots), [ranks.rank_count().into(), 0], room_of, select)?)
}

/// The node that takes a whole gang, unless the gang's ranks belong on several. `spread` is its shape if it may
/// span nodes.
fn single_node_for_gang(
    tables: &Tables,
    id: JobId,
    request: &NodeRequest,
    demand: CoreDemand,
    spread: Option<&GangShape>,
    has_layout: bool,
    scan_budget: &mut u32,
) -> Option<NodeId> {
    if let Some(spread) = spread {
        let starts_on_first_host =
            !nodes_from_first_host(tables, id, request, spread, scan_budget).is_empty();
        if starts_on_first_host || spread.rank_count() > or_unlimited(request.ranks_per_node) {
            return None;
        }
    }
    if request.nodes_min > 1 || has_layout {
        return None;
    }
    let node = *offered_nodes(tables, id, request, demand, NodeOfferMode::BestFit, scan_budget).first()?;
    if let Some(spread) = spread
        && fits_below_tier_of(tables, node, id, request, spread, scan_budget)
    {
        return None;
    }
    Some(node)
}

/// Like [`distribute_ranks`], but shrinks `spread` to the ranks that fit, as far as the job can run with
/// fewer. Empty if that is not enough.
fn distribute_or_shrink(
    tables: &Tables,
    id: JobId,
    request: &NodeRequest,
    spread: &mut GangShape,
    scan_budget: &mut u32,
) -> Vec<(NodeId, u32, u32)> {
    loop {
        let slots = distribute_ranks(tables, id, request, spread.clone(), scan_budget);
        let found = placed_ranks(&slots);
        if found == spread.rank_count() {
            return slots;
        }
        match tables.decoded_job(id).and_then(|job| job.shape_with_ranks(found)) {
            Some(fewer) => *spread = fewer,
            None => return Vec::new(),
        }
    }
}

/// Spreads a gang over the nodes that are offered first, or over nearer ones.
fn spread_on_first_nodes(
    tables: &Tables,
    id: JobId,
    request: &NodeRequest,
    spread: &mut GangShape,
    has_layout: bool,
    scan_budget: &mut u32,
) -> Option<(GangShape, Vec<NodeRanks>)> {
    let mut slots = distribute_or_shrink(tables, id, request, spread, scan_budget);
    if slots.is_empty() {
        return None;
    }
    if !has_layout && let Some(nearer) = nearer_slots(tables, id, request, spread, &slots) {
        slots = nearer;
    }
    let mut nodes = Vec::with_capacity(slots.len());
    for (node, ranks, cores) in slots {
        nodes.push(NodeRanks::on_any_cores(node, ranks, cores));
    }
    Some((spread.clone(), nodes))
}

pub(crate) fn place_gang(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    request: &NodeRequest,
    demand: CoreDemand,
    scan_budget: &mut u32,
) -> (PlacementResult, Option<Vec<JobEvent>>) {
    let Some(job) = tables.decoded_job(id) else { return (PlacementResult::NoFit, None) };
    let shared = oversubscribed_layout(tables, id, request);
    let (mut spread, request) = match &shared {
        Some((spread, request)) => (Some(spread.clone()), request),
        None => (job.multi_node_shape(), request),
    };
    let layout = spread.as_ref().and_then(|spread| ranks_by_layout(tables, id, spread.rank_count()));
    let mut found = None;
    if job.spec().cpu_map().is_none() {
        let single_node =
            single_node_for_gang(tables, id, request, demand, spread.as_ref(), layout.is_some(), scan_budget);
        if let Some(node) = single_node
            && LayoutSearch::new(tables).may_use_one_node(id, job.spec())
        {
            let (_, events) = assign_cores(tables, now, id, node, demand.piece, request, demand);
            return (PlacementResult::Placed, events);
        }
        if let Some(spread) = &mut spread {
            found = spread_on_first_nodes(tables, id, request, spread, layout.is_some(), scan_budget);
        }
    }
    found.take_if(|(shape, nodes)| !LayoutSearch::new(tables).is_allowed(id, shape, nodes));
    let found_ranks = match &found {
        Some((shape, _)) => shape.rank_count(),
        None => 0,
    };
    if let Some(all) = job.gang_shape()
        && found_ranks < all.rank_count()
        && let Some((shape, nodes)) =
            LayoutSearch::new(tables).search_gang_layout(id, request, all, scan_budget)
        && shape.rank_count() > found_ranks
    {
        found = Some((shape, nodes));
    }
    if let Some((shape, nodes)) = found {
        let memory = RankMemory::of_gang(job.spec(), &shape);
        let events = take_gang_shares(tables, now, id, memory, &nodes, layout.as_deref().unwrap_or_default());
        return (PlacementResult::Placed, Some(events));
    }
    if let Some((on_its_nodes, whole)) = LayoutSearch::new(tables).reservation_for_cpu_map(id, request) {
        backfill::reserve_for_backfill(tables, id, &on_its_nodes, whole);
        return (PlacementResult::NeedsReservation, None);
    }
    match spread {
        Some(spread) => reserve_for_fewest_ranks(tables, id, request, spread),
        None => backfill::reserve_for_backfill(
            tables,
            id,
            request,
            WholeJobRequest::for_pieces(1, request, demand),
        ),
    }
    (PlacementResult::NeedsReservation, None)
}

/// Takes a node share on each node of a gang, and returns the events for the job. `layout` has the ranks of each node
/// if the user has chosen them.
fn take_gang_shares(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    memory: RankMemory,
    nodes: &[NodeRanks],
    layout: &[(NodeId, Vec<u32>)],
) -> Vec<JobEvent> {
    let mut events = Vec::new();
    for (at, placed) in nodes.iter().enumerate() {
        let NodeRanks { node, ranks, .. } = *placed;
        let Some(pool) = tables.core_pool_for_job(id, node) else { continue };
        let mapped: Vec<_> = placed.cores_of_rank.values().collect();
        let cores = if tables.is_exclusive(id) {
            gres::pick_share_cores(tables, id, node, pool.free_count(), ranks)
        } else if mapped.is_empty() {
            gres::pick_share_cores(tables, id, node, placed.cores, ranks)
        } else {
            unequal_nodes::pick_mapped_cores(tables, id, node, &mapped)
        };
        let memory_bytes = memory.for_ranks(ranks);
        let Some((_, share_events)) = take_node_share(tables, now, id, node, &cores, memory_bytes) else {
            continue;
        };
        for mut event in share_events {
            if let JobEvent::NodeShareJoined(node_share) = &mut event {
                // A whole node may have room for the ranks of the others too.
                node_share.ranks_max = Some(ranks);
                node_share.fixed_ranks = match layout.get(at) {
                    Some((_, ranks)) => ranks.clone(),
                    None if !mapped.is_empty() => placed.cores_of_rank.keys().copied().collect(),
                    None if at == 0 && has_ordered_nodes(tables, id) => vec![0],
                    None => Vec::new(),
                };
            }
            events.push(event);
        }
    }
    events
}

/// Takes cores again for the ranks of a gang whose launch on a node was lost with an earlier scheduler. `nodes` has the
/// node of each rank. Returns the events for the job, or none if the node lacks the room.
pub(crate) fn recover_gang_cores(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    node: NodeId,
    nodes: &[u32],
) -> Vec<JobEvent> {
    let mut ranks = Vec::new();
    for (rank, of_rank) in (0..).zip(nodes) {
        if *of_rank == node.0 {
            ranks.push(rank);
        }
    }
    match LayoutSearch::new(tables).launched_ranks_on(id, node, &ranks) {
        Some((placed, memory)) => take_gang_shares(tables, now, id, memory, &[placed], &[(node, ranks)]),
        None => Vec::new(),
    }
}

/// Makes a backfill reservation for the fewest ranks that a gang can run with.
fn reserve_for_fewest_ranks(tables: &mut Tables, id: JobId, request: &NodeRequest, mut ranks: GangShape) {
    if ranks.extra_ranks_per_core == 0
        && let Some(fewest) = LayoutSearch::new(tables).shape_to_wait_for(id, request)
    {
        ranks = fewest;
    }
    let whole = WholeJobRequest {
        nodes_min: request.nodes_min.max(1) as usize,
        cores_per_node: ranks.min_cores_per_rank(),
        ranks,
        is_exclusive: request.exclusive,
    };
    backfill::reserve_for_backfill(tables, id, request, whole);
}
