//! Places one job on the free cores that it may take. The job gets the cores that it can use and leaves the rest to the
//! next, so the tail of one job overlaps the head of the next. `pass.rs` decides whose turn it is.

use super::backfill::WholeJobRequest;
use super::free_nodes::NodeOfferMode;
use crate::cluster::Jobs;
use crate::cluster::Nodes;
use crate::cluster::Placement;
use crate::cluster::Tables;
use crate::cluster::admission::multi_queue;
use crate::cluster::allocations::allocation;
use crate::cluster::jobs::step;
use crate::cluster::priority::charge::gpus_milli;
use crate::cluster::priority::held_resources::count_gpus;
use crate::cluster::request::Request;
use crate::cluster::scheduling::backfill;
use crate::cluster::scheduling::eligibility;
use crate::cluster::scheduling::features;
use crate::cluster::scheduling::gang;
use crate::cluster::scheduling::gres;
use crate::cluster::scheduling::licenses;
use crate::cluster::state::node_shares::NodeShare;
use crate::cluster::state::resource_amount::ResourceAmount;
use crate::cluster::{Cluster, ClusterAction, JobId, NodeId};
use dc_job::job::{CoreDemand, GangShape, JobEvent};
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

impl Jobs<'_> {
    pub(crate) fn is_exclusive(self, id: JobId) -> bool {
        self.durable.jobs.get(&id).is_some_and(|entry| entry.resource_request.nodes.exclusive)
    }
}

impl Nodes<'_> {
    /// Whether the node's current dcd has reported that it cannot run this job.
    pub(crate) fn has_node_refused(self, node: NodeId, id: JobId) -> bool {
        let refused = self.tables.jobs.live.get(&id).and_then(|live| live.faults().refused_by.get(&node));
        refused.is_some_and(|(by, _)| {
            self.tables.nodes.live.get(&node).is_some_and(|now| now.incarnation == *by)
        })
    }
}

impl Placement<'_> {
    pub(crate) fn is_node_eligible(self, id: JobId, request: &NodeRequest, node: NodeId) -> bool {
        self.node_eligibility(id, request)(node)
    }

    /// Returns a test of whether the job's or allocation's constraints allow a node, and the node can run it. An
    /// allocation holds each node only once. The job is looked up once for all nodes.
    pub(crate) fn node_eligibility(self, id: JobId, request: &NodeRequest) -> impl Fn(NodeId) -> bool {
        let is_inside = self.tables.allocations().is_inside_allocation(id);
        let held = self.tables.durable.allocations.get(&id).map(|allocation| &allocation.cpus_by_node);
        let was_refused =
            self.tables.jobs.live.get(&id).is_some_and(|live| !live.faults().refused_by.is_empty());
        let has_gres = self.tables.jobs().gres_request(id).is_some();
        let job = self
            .tables
            .jobs
            .live
            .get(&id)
            .and_then(|live| live.job.as_ref())
            .filter(|job| job.spec().options.declining_status.is_some());
        move |node| {
            let is_open = match is_inside {
                true => self.tables.allocations().is_allowed_by_lanes(id, node),
                false => held.is_none_or(|held| !held.contains_key(&node)),
            };
            is_open
                && self
                    .tables
                    .durable
                    .nodes
                    .get(&node)
                    .is_some_and(|node_record| request.allows_node(&node_record.name))
                && self.tables.rules().is_node_in_job_queue(id, node)
                && !(was_refused && self.tables.nodes().has_node_refused(node, id))
                && job.is_none_or(|job| job.has_use_for_node(node))
                && self.tables.nodes().does_node_outlast_job(node, id)
                && (!has_gres || self.has_requested_gres(id, node))
                && self.tables.rules().meets_constraint(id, node)
        }
    }

    pub(crate) fn can_use_node(self, id: JobId, request: &NodeRequest, node: NodeId) -> bool {
        let is_eligible = self.is_node_eligible(id, request, node);
        if !is_eligible || self.tables.allocations().is_inside_allocation(id) {
            // Inside its allocation neither exclusivity nor reservations matter.
            return is_eligible;
        }
        let is_shared = !request.exclusive
            || self.tables.nodes().jobs_sharing_node(node).all(|other| other == id)
                && !self.tables.occupancies.has_kept_cores(node);
        // An exclusive job shares its node with no other.
        let is_taken_exclusively = self
            .tables
            .nodes()
            .sole_job_on(node)
            .is_some_and(|other| other != id && self.tables.jobs().is_exclusive(other));
        let gets_all = || {
            self.tables
                .allocations()
                .core_pool_for_job(id, node)
                .is_some_and(|pool| pool.free_count() == self.free_cores_for(id, node))
        };
        is_shared && !is_taken_exclusively && (!request.exclusive || gets_all())
    }

    /// How many nodes a job has to get at once. Independent subtasks need those of `-N` only for their first start, and
    /// no more than their script has left.
    pub(crate) fn nodes_needed(self, id: JobId) -> u32 {
        let Some(entry) =
            self.tables.durable.jobs.get(&id).filter(|entry| entry.resource_request.nodes.nodes_min > 1)
        else {
            return 1;
        };
        let (live, asked) = (self.tables.jobs.live.get(&id), entry.resource_request.nodes.nodes_min);
        if live.and_then(|live| live.job.as_ref()).is_some_and(|job| job.spec().is_gang()) {
            return asked;
        }
        if entry.started_at.is_some() || live.is_some_and(|live| !live.node_shares.is_empty()) {
            return 1;
        }
        if let Some(outer) = entry.resource_request.allocation
            && let Some(left) = self.tables.allocations().nodes_left_for(id, outer)
        {
            return asked.min(left.max(1) as u32);
        }
        asked
    }

    /// How many cores of a node a job could have now.
    pub(crate) fn available_cores(
        self,
        id: JobId,
        request: &NodeRequest,
        node: NodeId,
        demand: CoreDemand,
    ) -> u32 {
        let (Some(live), Some(cores)) =
            (self.tables.jobs.live.get(&id), self.tables.allocations().core_pool_for_job(id, node))
        else {
            return 0;
        };
        if demand.piece_mem_bytes == 0
            && cores.memory_bytes() > 0
            && self.tables.jobs().is_array_of_subtasks(id)
            && self.memory_share_of_cores(id, node, 1, 0) == 0
        {
            // A task without a request would use memory that is promised to others.
            return 0;
        }
        let piece = demand.piece.max(1);
        let mut slots = self.free_cores_for(id, node) / piece;
        if request.ranks_per_node > 0 {
            slots = slots.min(request.ranks_per_node.saturating_sub(live.node_shares.cores_on(node) / piece));
        }
        if let Some(fitting) = cores.memory_free_bytes().checked_div(demand.piece_mem_bytes) {
            slots = slots.min(u32::try_from(fitting).unwrap_or(u32::MAX));
        }
        let ranks = self.ranks_per_piece(id, demand);
        slots = slots.min(self.ranks_fitting_free_gres(id, cores) / ranks);
        slots = slots.min(self.ranks_fitting_spare(id, node, demand.piece_mem_bytes, ranks));
        slots.saturating_mul(piece)
    }
}

/// Gives a job at most `cores_max` cores of a node; returns how many it got, and the requests that tell the job.
pub(crate) fn assign_cores(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    node: NodeId,
    cores_max: u32,
    request: &NodeRequest,
    demand: CoreDemand,
) -> (u32, Vec<Request>) {
    let available = tables
        .placement()
        .available_cores(id, request, node, demand)
        .min(cores_max.next_multiple_of(demand.piece.max(1)));
    if tables.jobs().job_with_gres(id).is_some() && !request.exclusive {
        return (available, gres::assign_gres_shares(tables, now, id, node, available, demand));
    }
    let Some(pool) = tables.allocations().core_pool_for_job(id, node) else { return (0, Vec::new()) };
    let count = if request.exclusive { pool.free_count() } else { available };
    let slots = u64::from(available / demand.piece.max(1));
    let mem_bytes_max = demand.piece_mem_bytes;
    let memory_bytes = if request.exclusive && mem_bytes_max > 0 {
        pool.memory_free_bytes()
    } else {
        slots.saturating_mul(mem_bytes_max).min(pool.memory_free_bytes())
    };
    let cores = gres::pick_share_cores(
        tables,
        id,
        node,
        count,
        slots as u32 * tables.placement().ranks_per_piece(id, demand),
    );
    if cores.is_empty() {
        return (0, Vec::new());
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
) -> Vec<Request> {
    let mut requests = Vec::new();
    let Some((number, mut events)) = take_node_share(tables, now, id, node_id, cores, memory_bytes) else {
        return requests;
    };
    events.extend(more(number));
    requests.push(Request::step(id, events));
    requests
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
    let (memory_max_bytes, is_array) =
        ((memory_bytes > 0).then_some(memory_bytes), tables.jobs().is_array_of_subtasks(id));
    let memory_bytes = match memory_bytes {
        0 if is_array => tables.placement().memory_share_of_cores(id, node_id, cores.len() as u32, 0),
        bytes => bytes,
    };
    let granted_bytes = memory_max_bytes.filter(|_| !tables.jobs().is_exclusive(id));
    let pool = tables.core_pool_for_job_mut(id, node_id)?;
    let mut topology = pool.sub_topology(cores)?;
    // The cores were picked without regard to their domains' memory, and a rank may use that of any domain.
    for domain in &mut topology.numa {
        domain.memory_bytes = domain.memory_bytes.max(granted_bytes.unwrap_or(0));
    }
    pool.take(cores, memory_bytes);
    let devices = pool.device_pool.devices_of_cores(cores);
    eligibility::track_taken_resources(
        tables,
        node_id,
        &ResourceAmount::from_devices(cores.len() as u32, memory_bytes, &devices),
    );
    let mut node_share = NodeShare::new(node_id, cores, memory_bytes, count_gpus(&devices));
    node_share.has_memory_per_core = is_array;
    node_share.gpus_milli = gpus_milli(&devices, tables.nodes().node_size(node_id));
    let (node, live) = (tables.nodes.live.get_mut(&node_id)?, tables.jobs.live.get_mut(&id)?);
    let ranks_per_node =
        tables.durable.jobs.get(&id).map_or(0, |entry| entry.resource_request.nodes.ranks_per_node);
    node.jobs.insert(id);
    let number = live.node_shares.add(node_share);
    let spec = NodeShareSpec {
        node_share: number,
        node: node_id,
        topology,
        memory_max_bytes,
        devices,
        speed_permille: node.effective_speed_permille(),
        ranks_max: (ranks_per_node > 0).then_some(ranks_per_node),
        fixed_ranks: Vec::new(),
    };
    live.first_cores_at.get_or_insert(now);
    let mut events = vec![JobEvent::NodeShareJoined(Box::new(spec))];
    if live.node_shares.cores() > live.peak_cores {
        live.peak_cores = live.node_shares.cores();
        let nodes = live.node_shares.node_count();
        let host = match tables.durable.nodes.get(&node_id) {
            Some(node_record) if nodes == 1 => node_record.name.clone(),
            _ => format!("{nodes} nodes"),
        };
        let (cores, usable) = (live.peak_cores, live.peak_cores);
        events.push(JobEvent::HostInfo { host, cores, usable, predicted_ns: None });
    }
    tables.update_free_node(node_id);
    let window =
        tables.jobs.live.get_mut(&id).and_then(|live| live.grant_window.set_slots(live.node_shares.cores()));
    events.extend(window.map(|grants| JobEvent::GrantWindow { grants }));
    Some((number, events))
}

impl Cluster {
    pub(crate) fn schedule_job(
        &mut self,
        now: Tick,
        id: JobId,
        scan_budget: &mut u32,
        out: &mut Vec<ClusterAction>,
    ) -> PlacementResult {
        let policy =
            self.tables.durable.jobs.get(&id).and_then(|entry| entry.resource_request.policy.clone());
        if policy.is_some() || !self.tables.queue_index.policy.operator_reservations.is_empty() {
            features::block_if_no_free_core(&mut self.tables, policy.as_deref());
        }
        if policy.is_none() {
            return self.place_job(now, id, scan_budget, out);
        }
        let (eligibility, was_undecided) =
            (self.tables.pass.eligibility, self.tables.jobs().is_queue_undecided(id));
        let mut choices = self.tables.rules().constraint_choices(id).into_iter();
        let result = loop {
            self.tables.pass.constraint_choice = choices.next().map(|choice| (id, choice));
            let result = self.place_job(now, id, scan_budget, out);
            if result == PlacementResult::Placed || choices.len() == 0 {
                break result;
            }
        };
        self.tables.pass.constraint_choice = None;
        let Some(eligibility) = eligibility else { return result };
        if was_undecided && !self.tables.jobs().is_queue_undecided(id) {
            multi_queue::record_chosen_queue(&mut self.tables, now, &eligibility, out);
        }
        if result == PlacementResult::Placed {
            // Nodes and licenses may have been reserved for another of the job's queues or constraint choices.
            self.tables.pass.drop_backfill_reservations(id);
            licenses::drop_license_claims(&mut self.tables, id);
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
            if !self.tables.allocations().is_moving_placeholder(id)
                && !allocation::place_allocation(&mut self.tables, now, id, scan_budget, out)
            {
                return PlacementResult::NeedsReservation;
            }
            // A script runs on the cores of its allocation, whose eligibility was already checked.
            self.tables.pass.eligibility = None;
            if !self.tables.jobs.live.contains_key(&id) {
                return PlacementResult::Placed;
            }
            // The demand that decoding brings is served below, without a further pass.
            let needs_pass = self.tables.pass.is_due;
            self.ensure_job_decoded(now, id, out);
            self.tables.pass.is_due = needs_pass;
        }
        self.ensure_job_decoded(now, id, out);
        let Some(entry) = self.tables.durable.jobs.get(&id) else { return PlacementResult::NoFit };
        let request = entry.resource_request.nodes.clone();
        let Some(live) = self.tables.jobs.live.get(&id) else { return PlacementResult::NoFit };
        let Some(job) = &live.job else { return PlacementResult::NoFit };
        let demand = job.core_demand();
        if demand.cores == 0 {
            return PlacementResult::Placed;
        }
        let (spec, is_new) = (job.spec(), live.node_shares.is_empty());
        if spec.options.is_step {
            let (result, requests) = step::place_step(&mut self.tables, now, id, out);
            self.perform(now, requests, out);
            return result;
        }
        if entry.resource_request.has_task_allocations() {
            return self.place_array_tasks(now, id, scan_budget, out);
        }
        if spec.is_gang() {
            let (result, requests) =
                gang::place_gang(&mut self.tables, now, id, &request, demand, scan_budget);
            self.perform(now, requests, out);
            return result;
        }
        let demand = CoreDemand { piece_mem_bytes: live.mem_bytes_max, ..demand };
        let spreads = request.nodes_min > 1 || spec.options.distribution == RankDistribution::Cyclic;
        let offer = if spreads || request.nodes_max > 0 { NodeOfferMode::All } else { NodeOfferMode::Enough };
        let mut nodes = self.tables.placement().offered_nodes(id, &request, demand, offer, scan_budget);
        let cores_per_node = if request.exclusive { 1 } else { demand.piece };
        let nodes_min =
            if request.nodes_min > 1 { self.tables.placement().nodes_needed(id) as usize } else { 1 };
        let needed = WholeJobRequest {
            nodes_min,
            cores_per_node,
            ranks: GangShape::default(),
            is_exclusive: request.exclusive,
        };
        // A job that needs only one core has the first that becomes free, without a reservation.
        let is_overdue =
            self.tables.pass.eligibility.is_some_and(|eligibility| eligibility.priority_key.is_overdue());
        let needs_more =
            demand.piece > 1 || demand.piece_mem_bytes > 0 || self.tables.jobs().job_with_gres(id).is_some();
        if nodes.is_empty() && is_new && (request.exclusive || needs_more || is_overdue) {
            backfill::reserve_for_backfill(&mut self.tables, id, &request, needed);
            return PlacementResult::NeedsReservation;
        }
        if request.nodes_max > 0 {
            // At most `nodes_max` nodes, preferring those where the job already has cores.
            let has = |node: &NodeId| live.node_shares.cores_on(*node) > 0;
            nodes.sort_by_key(|node| !has(node));
            let more = request.nodes_max.saturating_sub(live.node_shares.node_count()) as usize;
            let known = nodes.iter().filter(|node| has(node)).count();
            nodes.truncate(known + more);
        }
        if is_new && request.nodes_min > 0 && nodes.len() < nodes_min {
            backfill::reserve_for_backfill(&mut self.tables, id, &request, needed);
            return PlacementResult::NeedsReservation;
        }
        if nodes.is_empty() {
            return PlacementResult::NoFit;
        }
        let mut left = demand
            .cores
            .min(self.tables.pass.eligibility.map_or(u64::MAX, |eligibility| eligibility.cores_left));
        let piece = u64::from(demand.piece.max(1));
        if let Some(eligibility) = self.tables.pass.eligibility.filter(|eligibility| {
            eligibility.runs_left < u64::MAX && self.tables.queues().is_scheduled_per_task(id)
        }) {
            left = left.min(eligibility.runs_left.saturating_mul(piece));
        }
        for (at, node) in nodes.iter().enumerate() {
            let is_spent = || {
                !self.tables.placement().can_use_node(id, &request, *node)
                    || self.tables.placement().available_cores(id, &request, *node, demand) == 0
            };
            if left == 0 || (request.exclusive && is_spent()) {
                break;
            }
            let share = match spreads {
                true => left.div_ceil((nodes.len() - at) as u64).next_multiple_of(piece),
                false => left,
            };
            let most = u32::try_from(share.min(left)).unwrap_or(u32::MAX - demand.piece);
            let (given, requests) = assign_cores(&mut self.tables, now, id, *node, most, &request, demand);
            self.perform(now, requests, out);
            left = left.saturating_sub(u64::from(given));
        }
        PlacementResult::Placed
    }
}
