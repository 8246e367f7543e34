//! What a job's queue, its reservation and maintenance allow it: on which nodes it may run, and for how long.

use super::blocking::blocking_rule_text;
use super::licenses::is_license_overdrawn;
use super::memory::check_array_memory;
use crate::cluster::planning::demand::features::{features_of, has_scratch, meets_constraint};
use crate::cluster::planning::demand::held_resources::needs_gpus;
use crate::cluster::planning::demand::predict::{
    core_holding_duration, remaining_duration, subtask_duration,
};
use crate::cluster::planning::demand::queue_nodes::{
    is_node_selected, nodes_in_queue, queue_size, subqueue_has_node,
};
use crate::cluster::planning::priority::multifactor::job_ahead_of;
use crate::cluster::planning::priority::reindex::reservations_open_to;
use dc_model::cluster::{Constraint, JobKind, LimitResource, PolicyRequest, ResourceRequest};
use dc_model::notify::NOTIFY_KEY_PREFIX;
use dc_model::{JobId, NodeId, Tick};
use dcsched_policy::{AllowList, AppliedLimit, MaintenanceWindow, PriorityKey, Subqueue};
use dcsched_state::{ExhaustedNodeSet, JobEligibility, Tables, time_limit_ns};

/// The limit on time that was lowered below a job's since its submission. A job that has run is exempt, because an
/// operator may have extended it. So is a `--notify` command, whose limit no user has chosen.
pub(crate) fn exceeded_time_limit<'a>(
    tables: &Tables,
    id: JobId,
    subqueue: &'a Subqueue,
) -> Option<&'a AppliedLimit> {
    let mut limits =
        subqueue.rules.limits.iter().filter(|limit| limit.resource == LimitResource::Time).peekable();
    limits.peek()?;
    let view = tables.job(id)?;
    let request = view.resource_request();
    if view.first_launch().is_some() || view.rerun_count() > 0 || request.policy().has_default_time {
        return None;
    }
    if tables.jobs[id].key.starts_with(NOTIFY_KEY_PREFIX) {
        return None;
    }
    let mut limit_ns = time_limit_ns(request);
    if tables.decoded_kind(id) == Some(JobKind::Array) {
        limit_ns = subtask_duration(tables, id).limit_ns.or(limit_ns);
    }
    let limit_ms = limit_ns? / 1_000_000;
    limits.find(|limit| limit_ms > limit.max)
}

/// Whether a job that started at once would run into no maintenance and no operator's reservation.
pub(crate) fn fits_before_windows(tables: &Tables, eligibility: &JobEligibility) -> bool {
    let index = &tables.queue_index;
    let owner = (eligibility.uid, eligibility.reservation);
    let mut windows = index.calendar().maintenance.iter();
    !windows.any(|window| window.blocks_start(owner, index.now(), eligibility.duration))
}

/// Whether a job has a time limit besides the end of its reservation.
pub(crate) fn has_own_time_limit(tables: &Tables, id: JobId) -> bool {
    remaining_duration(tables, id).limit_ns.is_some()
}

/// Sizes of the nodes that providers can add to a queue. Such nodes belong to the queues that have all nodes.
pub(crate) fn on_demand_node_sizes(tables: &Tables, queue: usize) -> &[(u32, u64)] {
    if tables.queue_index.policy().queues[queue].nodes == AllowList::All {
        tables.nodes.on_demand().sizes()
    } else {
        &[]
    }
}

/// Whether the rules would let a job use a node that a provider adds.
pub(crate) fn may_use_new_node(tables: &Tables, id: JobId) -> bool {
    let index = &tables.queue_index;
    let has_all_nodes = |subqueue: &Subqueue| index.policy().queues[subqueue.queue].nodes == AllowList::All;
    if index.subqueue_of(id).is_some() && !index.subqueues_of(id).any(has_all_nodes) {
        return false;
    }
    if let Some(entry) = tables.jobs.get(id)
        && !index.policy().allows_new_nodes(&entry.resource_request)
    {
        return false;
    }
    blocking_rule_text(tables, id).is_none()
}

pub(crate) fn is_reserved_now(tables: &Tables, node: NodeId) -> bool {
    let index = &tables.queue_index;
    index.calendar().maintenance.iter().any(|window| {
        window.reservation.is_some()
            && window.during.contains(&index.now())
            && index.policy().closes_whole_nodes(window)
            && is_node_selected(tables, &window.nodes, node)
    })
}

/// The end of the last maintenance that keeps a job from starting on a node at this time.
pub(crate) fn maintenance_blocks_until(
    tables: &Tables,
    eligibility: &JobEligibility,
    node: NodeId,
    start: Tick,
) -> Option<Tick> {
    let mut until = None;
    for window in &tables.queue_index.calendar().maintenance {
        if window.blocks_start((eligibility.uid, eligibility.reservation), start, eligibility.duration)
            && tables.queue_index.policy().closes_whole_nodes(window)
            && is_node_selected(tables, &window.nodes, node)
        {
            until = until.max(Some(window.during.end));
        }
    }
    until
}

/// Whether a job is longer than any time between the repetitions of a reservation on a node, as far as the calendar
/// goes.
pub(crate) fn is_always_closed(tables: &Tables, eligibility: &JobEligibility, node: NodeId) -> bool {
    let index = &tables.queue_index;
    let Some(horizon) = index.calendar().incomplete_from else { return false };
    let mut start = index.now();
    while start < horizon {
        let Some(until) = maintenance_blocks_until(tables, eligibility, node, start) else { return false };
        start = until;
    }
    true
}

/// Whether the cores of a subtask that has ended go back to the cluster, for the next pass to assign.
pub(crate) fn must_yield_cores(tables: &Tables, id: JobId, node: NodeId) -> bool {
    let has_lost_turn = job_ahead_of(tables, id).is_some() || is_forbidden_by_policy(tables, id, node);
    if has_lost_turn && tables.can_yield_cores(id) {
        return true;
    }
    if tables.allocations.has_any_of_tasks(id) {
        return true;
    }
    tables.occupancies.is_tracked(node)
        && tables.allocation_of(id).is_none()
        && tables.decoded_kind(id) == Some(JobKind::Array)
}

/// Whether the site's rules would refuse a job the cores that it has on a node.
pub(crate) fn is_forbidden_by_policy(tables: &Tables, id: JobId, node: NodeId) -> bool {
    let index = &tables.queue_index;
    let Some(subqueue) = index.subqueue_of(id) else { return false };
    let is_closed = |at| !index.calendar().reservation_window(at, index.now()).contains(&index.now());
    index.calendar().queue_opens_at(subqueue.queue, index.now()) > index.now()
        || subqueue.class.reservation.is_some_and(is_closed)
        || index.exhausted_budget(subqueue, || needs_gpus(tables, id)).is_some()
        || index.exceeds_a_limit(subqueue)
        || subqueue.class.licenses.iter().any(|license| is_license_overdrawn(tables, *license))
        || check_array_memory(tables, id, subqueue.queue).is_err()
        || !subqueue_has_node(tables, subqueue, node)
        || !meets_constraint(tables, id, node)
        || blocking_maintenance(tables, id, node).is_some()
        || is_on_reserved_cores(tables, id, node)
}

/// Whether a job is on a node of which a reservation will need some cores. A pass decides whether it may stay.
fn is_on_reserved_cores(tables: &Tables, id: JobId, node: NodeId) -> bool {
    let policy = tables.queue_index.policy();
    tables.queue_index.site().counts_nodes()
        && blocking_window(tables, id, node, |window| !policy.closes_whole_nodes(window)).is_some()
}

/// The maintenance or reservation that keeps a job from starting on a node now.
pub(crate) fn blocking_maintenance(tables: &Tables, id: JobId, node: NodeId) -> Option<&MaintenanceWindow> {
    blocking_window(tables, id, node, |window| tables.queue_index.policy().closes_whole_nodes(window))
}

fn blocking_window(
    tables: &Tables,
    id: JobId,
    node: NodeId,
    is_wanted: impl Fn(&MaintenanceWindow) -> bool,
) -> Option<&MaintenanceWindow> {
    let index = &tables.queue_index;
    let all = index.calendar().maintenance.iter().filter(|window| is_wanted(window));
    let mut windows = all.filter(|window| is_node_selected(tables, &window.nodes, node)).peekable();
    // Most nodes have no window, and need no prediction.
    windows.peek()?;
    let uid = tables.jobs.get(id)?.uid;
    let duration = core_holding_duration(tables, id);
    let subqueue = index.subqueue_of(id);
    let named = subqueue.and_then(|subqueue| subqueue.class.reservation);
    let attracting = subqueue.map(|subqueue| reservations_open_to(tables, id, subqueue)).unwrap_or_default();
    let mut closed =
        windows.filter(|window| !matches!(window.reservation, Some(at) if attracting.contains(&at)));
    closed.find(|window| window.blocks_start((uid, named), index.now(), duration))
}

/// The maintenance or reservation that closes all nodes of a job's queue to it.
pub(crate) fn window_on_whole_queue(tables: &Tables, id: JobId) -> Option<&MaintenanceWindow> {
    let index = &tables.queue_index;
    let subqueue = index.subqueue_of(id)?;
    let first = nodes_in_queue(tables, subqueue.queue).next()?;
    let window = blocking_maintenance(tables, id, first)?;
    let mut nodes = nodes_in_queue(tables, subqueue.queue);
    let is_whole =
        window.nodes == AllowList::All || nodes.all(|node| is_node_selected(tables, &window.nodes, node));
    if is_whole { Some(window) } else { None }
}

/// Whether a node that has not joined would suit a job, so that the job can wait for it.
pub(crate) fn may_suitable_node_join(
    tables: &Tables,
    request: &ResourceRequest,
    choice: usize,
    queue: usize,
) -> bool {
    let policy = tables.queue_index.policy();
    let suits = |name: &String| {
        !tables.durable.node_by_name.contains_key(name)
            && policy.queues[queue].nodes.contains(name)
            && policy.allows_node(request, choice, name)
    };
    if policy.features.by_node.keys().any(suits) {
        return true;
    }
    if request.tmp_bytes > 0 && policy.tmp_disks.listed_nodes().any(suits) {
        return true;
    }
    if let Some(at) = policy.reservation_of(request.policy())
        && policy.operator_reservations[at].nodes.listed().any(suits)
    {
        return true;
    }
    queue_size(tables, queue).node_count == 0
        && policy.tmp_disks.is_enough_by_default(request.tmp_bytes)
        && request.policy().constraint.is_met(choice, &policy.features.default_features)
}

/// Skips the search for nodes if constraints and reservations leave the job being scheduled no free core. A backlog
/// for a few nodes would otherwise examine all idle ones, for each of its jobs in each pass.
pub(crate) fn block_if_no_free_core(tables: &mut Tables, request: Option<&PolicyRequest>, tmp_bytes: u64) {
    let Some(&eligibility) = tables.pass.eligibility() else { return };
    let none = Constraint::NONE;
    let constraint = match request {
        Some(request) => &request.constraint,
        None => &none,
    };
    let is_same = |set: &ExhaustedNodeSet| {
        set.queue == eligibility.queue
            && set.reservation == eligibility.reservation
            && set.constraint == *constraint
            && set.tmp_bytes == tmp_bytes
    };
    if !tables.pass.exhausted_node_sets().iter().any(is_same) {
        let subqueue = tables.queue_index.subqueue(eligibility.priority_key.subqueue);
        let is_open = |node: NodeId| {
            subqueue_has_node(tables, subqueue, node)
                && constraint.is_met_by_any_alternative(features_of(tables, node))
                && has_scratch(tables, node, tmp_bytes)
                && (eligibility.reservation.is_some() || !is_reserved_now(tables, node))
        };
        if tables.nodes.free().iter().any(|room| is_open(room.node)) {
            return;
        }
        tables.pass.add_exhausted_node_set(ExhaustedNodeSet {
            queue: eligibility.queue,
            reservation: eligibility.reservation,
            constraint: constraint.clone(),
            tmp_bytes,
        });
    }
    tables.pass.forbid_start();
}

/// The reservations that attract a job, are open, and last until its time limit.
pub(crate) fn open_attracting_reservations(tables: &Tables, priority_key: PriorityKey) -> Vec<usize> {
    reservations_open_to(tables, priority_key.id, tables.queue_index.subqueue(priority_key.subqueue))
}

/// The reservation that ends first among those in which jobs run, and when.
pub(crate) fn next_reservation_end(tables: &Tables) -> Option<(Tick, usize)> {
    let index = &tables.queue_index;
    let running = index.jobs_in_reservations();
    let first_from =
        |at: usize| running.range((at, JobId::MIN)..).next().map(|(reservation, _)| *reservation);
    std::iter::successors(first_from(0), |at| first_from(at + 1))
        .map(|at| (index.calendar().end_of_running_jobs(at, index.now()), at))
        .min()
}
