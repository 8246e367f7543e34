//! Places one job on the free cores that it may take. The job gets the cores that it can use and leaves the rest to the
//! next, so the tail of one job overlaps the head of the next. `pass.rs` decides whose turn it is.

use super::backfill::WholeJobRequest;
use super::free_nodes::NodeOfferMode;
use super::unequal_nodes::LayoutSearch;
use super::{backfill, eligibility, features, gang, gres, licenses, unequal_nodes};
use crate::cluster::admission::multi_queue;
use crate::cluster::allocations::allocation;
use crate::cluster::priority::charge::gpus_milli;
use crate::cluster::priority::held_resources::count_gpus;
use crate::cluster::state::live_job::LiveJob;
use crate::cluster::state::node_shares::NodeShare;
use crate::cluster::state::resource_amount::ResourceAmount;
use crate::cluster::{Cluster, ClusterAction, JobId, NodeId, Tables};
use dc_job::job::{CoreDemand, JobEvent};
use dc_job::slots::NodeShareSpec;
use dc_model::cluster::NodeRequest;
use dc_model::{RankDistribution, Tick};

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

/// Gives a job at most `cores_max` cores of a node; returns how many it got, and the request that tells the job.
pub(super) fn assign_cores(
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
    let available = tables.available_cores(id, request, node, demand);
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
        let part_bytes = tables.amounts_left_for_run().mem_bytes / u64::from(missing_nodes);
        pool.memory_free_bytes().min(part_bytes.max(demand.piece_mem_bytes))
    } else {
        u64::from(pieces).saturating_mul(demand.piece_mem_bytes).min(pool.memory_free_bytes())
    };
    let ranks = pieces * tables.ranks_per_piece(id, demand);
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
        0 if is_array => tables.memory_share_of_cores(id, node_id, cores.len() as u32, 0),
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
fn choose_subtask_nodes(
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
    let mut nodes = tables.offered_nodes(id, request, demand, offer, scan_budget);
    let nodes_min = if request.nodes_min > 1 { tables.nodes_needed(id) as usize } else { 1 };
    let is_new = live.node_shares.is_empty();
    if nodes.is_empty() && is_new {
        // A job that needs only one core has the first that becomes free, without a reservation.
        let needs_more = demand.piece > 1 || demand.piece_mem_bytes > 0 || tables.job_with_gres(id).is_some();
        let is_overdue = matches!(tables.pass.eligibility(), Some(turn) if turn.priority_key.is_overdue());
        if request.exclusive || needs_more || is_overdue || tables.new_nodes_left(id) == 0 {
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
fn cores_within_limits(tables: &Tables, id: JobId, demand: CoreDemand) -> u64 {
    let Some(eligibility) = tables.pass.eligibility() else { return demand.cores };
    // An exclusive job counts by its nodes, each of which is checked.
    let is_counted_by_nodes = eligibility.is_limited && tables.holds_whole_nodes(id);
    let cores = if is_counted_by_nodes { demand.cores } else { demand.cores.min(eligibility.left.cores) };
    if eligibility.left.runs < u64::MAX && tables.is_scheduled_per_task(id) {
        return cores.min(eligibility.left.runs.saturating_mul(demand.piece.max(1).into()));
    }
    cores
}

/// Whether a node that was offered is of no use after the job has taken others.
fn is_node_spent(
    tables: &Tables,
    id: JobId,
    request: &NodeRequest,
    node: NodeId,
    demand: CoreDemand,
) -> bool {
    !tables.can_use_node(id, request, node) || tables.available_cores(id, request, node, demand) == 0
}

/// The part of the first node if `left` cores are spread over so many nodes.
fn cores_for_next_node(left: u64, node_count: usize, demand: CoreDemand) -> u32 {
    let mut share = left;
    if node_count > 1 {
        share = left.div_ceil(node_count as u64).next_multiple_of(demand.piece.max(1).into()).min(left);
    }
    u32::try_from(share).unwrap_or(u32::MAX - demand.piece)
}

impl Cluster {
    pub(crate) fn schedule_job(
        &mut self,
        now: Tick,
        id: JobId,
        scan_budget: &mut u32,
        out: &mut Vec<ClusterAction>,
    ) -> PlacementResult {
        let policy = self.tables.jobs.get(id).and_then(|entry| entry.resource_request.policy.clone());
        let tmp_bytes = match self.tables.jobs.get(id) {
            Some(entry) => entry.resource_request.tmp_bytes,
            None => 0,
        };
        if policy.is_some()
            || tmp_bytes > 0
            || !self.tables.queue_index.policy().operator_reservations.is_empty()
        {
            features::block_if_no_free_core(&mut self.tables, policy.as_deref(), tmp_bytes);
        }
        if policy.is_none() {
            return self.place_job(now, id, scan_budget, out);
        }
        let eligibility = self.tables.pass.eligibility().copied();
        let was_undecided = self.tables.is_queue_undecided(id);
        let mut choices = self.tables.constraint_choices(id).into_iter();
        let result = loop {
            self.tables.pass.try_constraint_choice(id, choices.next());
            let result = self.place_job(now, id, scan_budget, out);
            if result == PlacementResult::Placed || choices.len() == 0 {
                break result;
            }
        };
        self.tables.pass.clear_constraint_choice();
        let Some(eligibility) = eligibility else { return result };
        if was_undecided && !self.tables.is_queue_undecided(id) {
            multi_queue::record_chosen_queue(&mut self.tables, now, &eligibility, out);
        }
        if result == PlacementResult::Placed {
            // Nodes and licenses may have been reserved for another of the job's queues or constraint choices.
            self.tables.pass.drop_backfill_reservations(id);
            self.tables.queue_index.drop_license_claims(id);
        } else {
            licenses::reserve_licenses(&mut self.tables, &eligibility);
        }
        result
    }

    fn place_job(
        &mut self,
        now: Tick,
        id: JobId,
        scan_budget: &mut u32,
        out: &mut Vec<ClusterAction>,
    ) -> PlacementResult {
        if self.tables.durable.allocations.contains_key(&id) {
            if !self.tables.is_moving_placeholder(id)
                && !allocation::place_allocation(&mut self.tables, now, id, scan_budget, out)
            {
                return PlacementResult::NeedsReservation;
            }
            // A script runs on the cores of its allocation, whose eligibility was already checked.
            self.tables.pass.end_turn();
            if !self.tables.jobs.contains(id) {
                return PlacementResult::Placed;
            }
            // The demand that decoding brings is served below, without a further pass.
            let needs_pass = self.tables.pass.is_due();
            self.ensure_job_decoded(now, id, out);
            if !needs_pass {
                self.tables.pass.clear_request();
            }
        }
        self.ensure_job_decoded(now, id, out);
        let Some(entry) = self.tables.jobs.get(id) else { return PlacementResult::NoFit };
        let request = entry.resource_request.nodes.clone();
        let Some(live) = self.tables.jobs.live(id) else { return PlacementResult::NoFit };
        let Some(job) = &live.job else { return PlacementResult::NoFit };
        let demand = job.core_demand();
        if demand.cores == 0 {
            return PlacementResult::Placed;
        }
        let spec = job.spec();
        if spec.options.is_step {
            return self.place_step(now, id, out);
        }
        if entry.resource_request.has_task_allocations() {
            return self.place_array_tasks(now, id, scan_budget, out);
        }
        if spec.is_gang() {
            let (result, events) = gang::place_gang(&mut self.tables, now, id, &request, demand, scan_budget);
            if let Some(events) = events {
                self.step_job_with_events(now, id, events, out);
            }
            return result;
        }
        let spreads = request.nodes_min > 1 || spec.options.distribution == RankDistribution::Cyclic;
        // Cores with the memory of the largest subtask serve all others too, so those are tried first.
        let for_largest = CoreDemand { piece_mem_bytes: live.mem_bytes_max, ..demand };
        let mut result = PlacementResult::NoFit;
        let mut to_reserve = None;
        for is_for_largest in [true, false] {
            let Some(live) = self.tables.jobs.live(id) else { break };
            let demand = if is_for_largest { Some(for_largest) } else { live.demand_with_less_memory() };
            let Some(demand) = demand else { break };
            let nodes =
                match choose_subtask_nodes(&self.tables, id, live, &request, demand, spreads, scan_budget) {
                    Ok(nodes) if nodes.is_empty() => continue,
                    Ok(nodes) => nodes,
                    Err(needed) => {
                        to_reserve = Some(needed);
                        continue;
                    }
                };
            result = PlacementResult::Placed;
            let mut left = cores_within_limits(&self.tables, id, demand);
            for (at, &node) in nodes.iter().enumerate() {
                if left == 0 || request.exclusive && is_node_spent(&self.tables, id, &request, node, demand) {
                    break;
                }
                if !self.tables.limits_allow_node(id, node, None) {
                    continue;
                }
                let most = cores_for_next_node(left, if spreads { nodes.len() - at } else { 1 }, demand);
                let (given, events) = assign_cores(&mut self.tables, now, id, node, most, &request, demand);
                if let Some(events) = events {
                    self.step_job_with_events(now, id, events, out);
                }
                left = left.saturating_sub(u64::from(given));
            }
        }
        if result == PlacementResult::NoFit
            && let Some(needed) = to_reserve
        {
            backfill::reserve_for_backfill(&mut self.tables, id, &request, needed);
            return PlacementResult::NeedsReservation;
        }
        result
    }
}
