//! Places independent subtasks on the free cores that their job may take. The job gets the cores that it can use and leaves
//! the rest to the next, so the tail of one job overlaps the head of the next.

use super::backfill::WholeJobRequest;
use super::free_nodes::{NodeOfferMode, offered_nodes};
use super::gres::{self, ranks_per_piece};
use super::node_fit::{available_cores, can_use_node};
use super::shape::memory_share_of_cores;
use super::unequal_nodes::{self, LayoutSearch};
use crate::cluster::planning::demand::held_resources::is_scheduled_per_task;
use crate::cluster::planning::demand::node_fit::nodes_needed;
use crate::cluster::planning::rules::eligibility;
use crate::cluster::planning::rules::turn_limits::{amounts_left_for_run, new_nodes_left};
use dc_job::job::{CoreDemand, JobEvent};
use dc_job::slots::NodeShareSpec;
use dc_model::cluster::NodeRequest;
use dc_model::{JobId, NodeId, Tick};
use dcsched_fit::{ResourceAmount, count_gpus};
use dcsched_state::{LiveJob, NodeShare, Tables, gpus_milli};

/// Result of offering free cores to a pending job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PlacementResult {
    /// The job got cores, or needs none.
    Placed,
    /// The job can use none of the free cores.
    NoFit,
    /// The job needs more at once than is free. Backfill may reserve nodes for it.
    NeedsReservation,
}

/// Gives a job at most `cores_max` cores of a node; returns how many it got, and the events that tell the job.
pub(crate) fn assign_cores(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    node: NodeId,
    cores_max: u32,
    request: &NodeRequest,
    demand: CoreDemand,
) -> (u32, Option<Vec<JobEvent>>) {
    let piece = demand.piece.max(1);
    if !request.exclusive
        && let Some(placed) =
            LayoutSearch::new(tables).mapped_subtasks_on(id, request, node, demand, cores_max.div_ceil(piece))
    {
        let events = unequal_nodes::assign_mapped_shares(tables, now, id, &placed, demand.piece_mem_bytes);
        return (placed.ranks * piece, Some(events));
    }
    let available = available_cores(tables, id, request, node, demand);
    let available = available.min(cores_max.next_multiple_of(piece));
    if tables.job_with_gres(id).is_some() && !request.exclusive {
        return (available, Some(gres::assign_gres_shares(tables, now, id, node, available, demand)));
    }
    let Some(pool) = tables.core_pool_for_job(id, node) else { return (0, None) };
    let count = if request.exclusive { pool.free_count() } else { available };
    let pieces = available / piece;
    let memory_bytes = if request.exclusive && demand.piece_mem_bytes > 0 {
        // The other nodes of `-N` need their part of a limit on memory.
        let held_nodes = match tables.jobs.live(id) {
            Some(live) => live.node_shares.node_count(),
            None => 0,
        };
        let missing_nodes = request.nodes_min.saturating_sub(held_nodes).max(1);
        let part_bytes = amounts_left_for_run(tables).mem_bytes / u64::from(missing_nodes);
        pool.memory_free_bytes().min(part_bytes.max(demand.piece_mem_bytes))
    } else {
        u64::from(pieces).saturating_mul(demand.piece_mem_bytes).min(pool.memory_free_bytes())
    };
    let ranks = pieces * ranks_per_piece(tables, id, demand);
    let cores = gres::pick_share_cores(tables, id, node, count, ranks);
    if cores.is_empty() {
        return (0, None);
    }
    let given = if request.exclusive { available.max(1) } else { cores.len() as u32 };
    (given, add_node_share(tables, now, id, node, &cores, memory_bytes, |_| Vec::new()))
}

/// Assigns these cores of a node to a job. `more` returns further events that the job handles in the same step.
pub(crate) fn add_node_share(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    node_id: NodeId,
    cores: &[u32],
    memory_bytes: u64,
    more: impl FnOnce(u32) -> Vec<JobEvent>,
) -> Option<Vec<JobEvent>> {
    let (number, mut events) = take_node_share(tables, now, id, node_id, cores, memory_bytes)?;
    events.extend(more(number));
    Some(events)
}

/// Takes cores of a node for a job. Returns the node share's number and the events for the job.
pub(crate) fn take_node_share(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    node_id: NodeId,
    cores: &[u32],
    memory_bytes: u64,
) -> Option<(u32, Vec<JobEvent>)> {
    let memory_max_bytes = if memory_bytes > 0 { Some(memory_bytes) } else { None };
    let granted_bytes = if memory_bytes > 0 && tables.is_exclusive(id) { 0 } else { memory_bytes };
    let is_array = tables.is_array_of_subtasks(id);
    let memory_bytes = match memory_bytes {
        0 if is_array => memory_share_of_cores(tables, id, node_id, cores.len() as u32, 0),
        bytes => bytes,
    };
    let pool = tables.core_pool_for_job_mut(id, node_id)?;
    let mut topology = pool.sub_topology(cores)?;
    // The cores were picked without regard to their domains' memory, and a rank may use that of any domain.
    for domain in &mut topology.numa {
        domain.memory_bytes = domain.memory_bytes.max(granted_bytes);
    }
    pool.take(cores, memory_bytes);
    let devices = pool.device_pool.devices_of_cores(cores);
    let taken = ResourceAmount::from_devices(cores.len() as u32, memory_bytes, &devices);
    eligibility::track_taken_resources(tables, node_id, &taken);
    let mut node_share = NodeShare::new(node_id, cores, memory_bytes, count_gpus(&devices));
    node_share.has_memory_per_core = is_array;
    node_share.gpus_milli = gpus_milli(&devices, tables.node_size(node_id));
    let ranks_per_node = tables.jobs[id].resource_request.nodes.ranks_per_node;
    let node = &mut tables.nodes[node_id];
    let live = &mut tables.jobs[id].live;
    node.jobs.insert(id);
    let number = live.node_shares.add(node_share);
    let spec = NodeShareSpec {
        node_share: number,
        node: node_id.0,
        topology,
        memory_max_bytes,
        devices,
        speed_permille: node.effective_speed_permille(),
        ranks_max: if ranks_per_node > 0 { Some(ranks_per_node) } else { None },
        fixed_ranks: Vec::new(),
    };
    live.first_cores_at.get_or_insert(now);
    let mut events = vec![JobEvent::NodeShareJoined(Box::new(spec))];
    let all_cores = live.node_shares.cores();
    if all_cores > live.peak_cores {
        live.peak_cores = all_cores;
        let nodes = live.node_shares.node_count();
        let host = match tables.durable.nodes.get(&node_id) {
            Some(node_record) if nodes == 1 => node_record.name.clone(),
            _ => format!("{nodes} nodes"),
        };
        events.push(JobEvent::HostInfo { host, cores: all_cores, usable: all_cores, predicted_ns: None });
    }
    if let Some(grants) = live.grant_window.set_slots(all_cores) {
        events.push(JobEvent::GrantWindow { grants });
    }
    tables.update_free_node(node_id);
    Some((number, events))
}

/// The nodes on which a job of independent subtasks gets cores. The error is what backfill should reserve for it.
pub(crate) fn choose_subtask_nodes(
    tables: &Tables,
    id: JobId,
    live: &LiveJob,
    request: &NodeRequest,
    demand: CoreDemand,
    spreads: bool,
    scan_budget: &mut u32,
) -> Result<Vec<NodeId>, WholeJobRequest> {
    // Several nodes may have room for the same entries of a CPU map, and none for the others.
    let has_cpu_map = live.cpu_map().is_some();
    let offer = if spreads || has_cpu_map || request.nodes_max > 0 {
        NodeOfferMode::All
    } else {
        NodeOfferMode::Enough
    };
    let mut nodes = offered_nodes(tables, id, request, demand, offer, scan_budget);
    let nodes_min = if request.nodes_min > 1 { nodes_needed(tables, id) as usize } else { 1 };
    let is_new = live.node_shares.is_empty();
    if nodes.is_empty() && is_new {
        // A job that needs only one core has the first that becomes free, without a reservation.
        let needs_more = demand.piece > 1 || demand.piece_mem_bytes > 0 || tables.job_with_gres(id).is_some();
        let is_overdue = matches!(tables.pass.eligibility(), Some(turn) if turn.priority_key.is_overdue());
        if request.exclusive || needs_more || is_overdue || new_nodes_left(tables, id) == 0 {
            return Err(WholeJobRequest::for_pieces(nodes_min, request, demand));
        }
    }
    if request.nodes_max > 0 {
        // At most `nodes_max` nodes, preferring those where the job already has cores.
        let has_cores = |node: &NodeId| live.node_shares.cores_on(*node) > 0;
        nodes.sort_by_key(|node| !has_cores(node));
        let more = request.nodes_max.saturating_sub(live.node_shares.node_count()) as usize;
        let known = nodes.iter().filter(|node| has_cores(node)).count();
        nodes.truncate(known + more);
    }
    if is_new && request.nodes_min > 0 && nodes.len() < nodes_min {
        return Err(WholeJobRequest::for_pieces(nodes_min, request, demand));
    }
    Ok(nodes)
}

/// The cores of a job's demand that its limits allow.
pub(crate) fn cores_within_limits(tables: &Tables, id: JobId, demand: CoreDemand) -> u64 {
    let Some(eligibility) = tables.pass.eligibility() else { return demand.cores };
    // An exclusive job counts by its nodes, each of which is checked.
    let is_counted_by_nodes = eligibility.is_limited && tables.holds_whole_nodes(id);
    let cores = if is_counted_by_nodes { demand.cores } else { demand.cores.min(eligibility.left.cores) };
    if eligibility.left.runs < u64::MAX && is_scheduled_per_task(tables, id) {
        return cores.min(eligibility.left.runs.saturating_mul(demand.piece.max(1).into()));
    }
    cores
}

/// Whether a node that was offered is of no use after the job has taken others.
pub(crate) fn is_node_spent(
    tables: &Tables,
    id: JobId,
    request: &NodeRequest,
    node: NodeId,
    demand: CoreDemand,
) -> bool {
    !can_use_node(tables, id, request, node) || available_cores(tables, id, request, node, demand) == 0
}

/// The part of the first node if `left` cores are spread over so many nodes.
pub(crate) fn cores_for_next_node(left: u64, node_count: usize, demand: CoreDemand) -> u32 {
    let mut share = left;
    if node_count > 1 {
        share = left.div_ceil(node_count as u64).next_multiple_of(demand.piece.max(1).into()).min(left);
    }
    u32::try_from(share).unwrap_or(u32::MAX - demand.piece)
}
