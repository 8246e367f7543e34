//! Reads the jobs that are marked as changed into the queue index: their loads, and where they wait.

use super::fair_share;
use super::queue_choice::candidate_queues;
use super::refresh::{SKIPPED_JOBS_MAX, update_subqueue_head};
use crate::cluster::planning::demand::held_resources::{cores_held_by_node, licenses_of_job, runs_held};
use crate::cluster::planning::demand::predict::{duration_in_subqueue, time_left_ns};
use dc_model::JobId;
use dc_model::cluster::JobKind;
use dcsched_fit::HeldAmounts;
use dcsched_policy::{
    BudgetClaim, CoresByNode, HeldLoad, IndexedJob, JobLoad, QueuePosition, QueuedAmounts, Subqueue,
    UsageRates, UserOrder,
};
use dcsched_state::{ClusterAction, JobEntry, JobMeter, Tables};
use std::cmp::Reverse;

/// What a job counts against limits and fair share. Cores within an allocation count for the allocation alone.
fn load_of_job(tables: &Tables, id: JobId, subqueue: &Subqueue) -> JobLoad {
    let is_unfinished = matches!(tables.jobs.live(id), Some(live) if live.ended_at.is_none());
    if !is_unfinished && !tables.allocations.has_any(id) {
        return JobLoad::default();
    }
    let entry = &tables.jobs[id];
    let request = &entry.resource_request;
    let is_nested = request.allocation.is_some() && !tables.allocations.has_any(id);
    let queued =
        QueuedAmounts::of_request(request, entry.record.len_bytes(), submitted_count(tables, id, entry));
    let held = if is_nested { HeldLoad::default() } else { held_load_of_job(tables, id, subqueue) };
    JobLoad { queued, held }
}

fn submitted_count(tables: &Tables, id: JobId, entry: &JobEntry) -> u64 {
    if entry.kind != JobKind::Array {
        return 1;
    }
    match tables.decoded_job(id) {
        Some(job) => job.unfinished_count() as u64,
        None => entry.resource_request.scheduling.subtasks.into(),
    }
}

fn held_load_of_job(tables: &Tables, id: JobId, subqueue: &Subqueue) -> HeldLoad {
    let index = &tables.queue_index;
    let meter = JobMeter::in_queue(tables, id, subqueue.queue);
    let billed = meter.held();
    if billed.cores == 0 && !tables.allocations.has_own(id) {
        return HeldLoad::default();
    }
    let mut rates = UsageRates::new(billed, meter.weights, index.policy());
    if tables.allocations.has_any(id) && !tables.nodes.have_all_reported() {
        // Nodes that may be down count against limits, but are not charged.
        let reported_cores = tables.allocation_cores(id).map(|(_, cores)| u64::from(cores)).sum();
        rates = rates.part(reported_cores, billed.cores);
    }
    let mut amounts = if index.site().counts_all_devices() {
        tables.devices_held(id)
    } else {
        HeldAmounts { gpus: tables.gpus_held(id), ..HeldAmounts::NONE }
    };
    amounts.cores = billed.cores;
    amounts.mem_bytes = billed.mem_bytes;
    amounts.runs = runs_held(tables, id);
    if index.site().counts_nodes() {
        amounts.nodes = cores_held_by_node(tables, id).len() as u64;
    }
    let mut budget_claim = BudgetClaim::default();
    if billed.cores > 0
        && index.budgets_of(subqueue).next().is_some()
        && let Some(left_ns) = time_left_ns(tables, id)
    {
        budget_claim = BudgetClaim::until(index.now().saturating_add(left_ns), rates);
    }
    HeldLoad { amounts, rates, budget_claim }
}

fn position_of_job(tables: &Tables, id: JobId, load: &JobLoad) -> QueuePosition {
    if load.queued.jobs == 0 {
        return QueuePosition::NotPending;
    }
    if !tables.jobs.is_pending(id) {
        return if tables.is_held_back(id) { QueuePosition::HeldBack } else { QueuePosition::NotPending };
    }
    match tables.allocation_of(id) {
        Some(allocation) if tables.is_inside_allocation(id) => QueuePosition::InAllocation(allocation),
        _ => QueuePosition::InSubqueue,
    }
}

/// Brings the queue index up to date with all jobs that are marked as changed.
pub(crate) fn update_queue_index(tables: &mut Tables, out: &mut Vec<ClusterAction>) {
    while let Some(id) = tables.jobs.pop_changed() {
        tables.pass.mark_releases_changed(id);
        reindex_job(tables, id, out);
    }
}

/// Removes a job from the queue index. The next [`update_queue_index`] adds it again by its scheduling
/// info.
pub(crate) fn remove_from_queue_index(tables: &mut Tables, id: JobId, out: &mut Vec<ClusterAction>) {
    if let Some(old) = tables.queue_index.job(id).copied() {
        update_indexed_job(tables, id, old, &JobLoad::default(), QueuePosition::NotPending, out);
    }
    tables.jobs.mark_changed(id);
}

fn reindex_job(tables: &mut Tables, id: JobId, out: &mut Vec<ClusterAction>) {
    let known = tables.queue_index.job(id).copied();
    let indexed = match known {
        // The job has started in one of its queues, or waits in all of them again.
        Some(old)
            if old.is_queue_undecided.is_some()
                && old.is_queue_undecided != Some(tables.is_queue_undecided(id)) =>
        {
            update_indexed_job(tables, id, old, &JobLoad::default(), QueuePosition::NotPending, out);
            new_indexed_job(tables, id).map(|new| IndexedJob { waiting_since: old.waiting_since, ..new })
        }
        Some(old) => Some(old),
        None => {
            let waiting_since = tables.queue_index.take_kept_waiting_time(id);
            new_indexed_job(tables, id).map(|new| IndexedJob { waiting_since, ..new })
        }
    };
    // A job that has been forgotten stays out of the index.
    let Some(old) = indexed else { return };
    let load = load_of_job(tables, id, tables.queue_index.subqueue(old.subqueue));
    let position = position_of_job(tables, id, &load);
    if load.queued != old.queued || position != old.position || load.held != tables.queue_index.held_load(id)
    {
        update_indexed_job(tables, id, old, &load, position, out);
    }
    if tables.queue_index.site().counts_nodes() && load.held.amounts.cores > 0 {
        let cores_by_node = cores_held_by_node(tables, id);
        let attracting = reservations_open_to(tables, id, tables.queue_index.subqueue(old.subqueue));
        tables.queue_index.update_nodes(id, old.subqueue, cores_by_node, &attracting);
    }
}

fn update_indexed_job(
    tables: &mut Tables,
    id: JobId,
    old: IndexedJob,
    load: &JobLoad,
    position: QueuePosition,
    out: &mut Vec<ClusterAction>,
) {
    let old_load = JobLoad { queued: old.queued, held: tables.queue_index.held_load(id) };
    let cores = load.held.amounts.cores;
    let old_cores = old_load.held.amounts.cores;
    let runs = load.held.amounts.runs;
    tables.queue_index.update_load(id, &old, &old_load, load);
    if cores == 0 && old_cores > 0 && tables.queue_index.site().counts_nodes() {
        tables.queue_index.update_nodes(id, old.subqueue, CoresByNode::new(), &[]);
    }
    tables.queue_index.pending.set_queue_position(id, old.order, old.subqueue, old.position, position);
    if runs != old_load.held.amounts.runs
        && !tables.queue_index.subqueue(old.subqueue).class.licenses.is_empty()
    {
        update_license_usage(tables, id, runs);
    }
    if load.queued.jobs > 0 {
        let waits_anew = cores > old_cores || old.position == QueuePosition::HeldBack;
        let waiting_since = if waits_anew { tables.queue_index.now() } else { old.waiting_since };
        tables.queue_index.insert_job(id, IndexedJob { queued: load.queued, position, waiting_since, ..old });
    } else {
        tables.queue_index.remove_job(id);
        fair_share::save_usage(tables, tables.queue_index.subqueue(old.subqueue).association, out);
    }
    for at in [old.subqueue].into_iter().chain(tables.queue_index.other_subqueues(id).to_vec()) {
        let subqueue = tables.queue_index.subqueue(at);
        // No pass reaches the end of a long subqueue.
        let is_far = subqueue.pending.count() > 2 * SKIPPED_JOBS_MAX
            && subqueue.pending.iter().next_back() == Some(id);
        // A job that leaves the subqueue without cores may have held others back.
        if position != old.position && !is_far && (position != QueuePosition::NotPending || cores == 0) {
            tables.pass.request_pass();
        }
        let first = subqueue.pending.first();
        let head = subqueue.head.map(|head| head.id);
        if first != head || (first == Some(id) && cores != old_cores) {
            tables.queue_index.pending.set_head_since(at, tables.queue_index.now());
            update_subqueue_head(tables, at);
        }
    }
    if load.queued.jobs == 0 {
        tables.queue_index.pending.forget_other_subqueues(id);
    }
}

fn new_indexed_job(tables: &mut Tables, id: JobId) -> Option<IndexedJob> {
    let entry = tables.jobs.get(id)?;
    let request = &entry.resource_request;
    let is_step = matches!(tables.allocation_of(id), Some(outer) if outer != id);
    let order = UserOrder { top_rank: Reverse(request.top_rank), nice: request.nice };
    let mut is_queue_undecided = None;
    let mut subqueues = Vec::new();
    if !request.policy().queues.is_empty() {
        is_queue_undecided = Some(tables.is_queue_undecided(id));
        for queue in candidate_queues(tables, id) {
            subqueues.push(tables.queue_index.ensure_subqueue_in(queue, entry.uid, request));
        }
    }
    if subqueues.len() > 1 {
        tables.queue_index.pending.set_other_subqueues(id, subqueues.split_off(1));
    }
    let subqueue = match subqueues.first() {
        Some(first) => *first,
        None => tables.queue_index.ensure_subqueue(entry.uid, request),
    };
    Some(IndexedJob {
        subqueue,
        queued: QueuedAmounts::default(),
        order,
        waiting_since: 0,
        is_step,
        is_queue_undecided,
        position: QueuePosition::NotPending,
    })
}

pub(crate) fn reservations_open_to(tables: &Tables, id: JobId, subqueue: &Subqueue) -> Vec<usize> {
    let index = &tables.queue_index;
    let mut open = subqueue.rules.attracted_by.clone();
    open.retain(|at| {
        let window = index.calendar().reservation_window(*at, index.now());
        let Some(duration) = duration_in_subqueue(tables, id, subqueue) else { return false };
        window.contains(&index.now())
            && matches!(duration.limit_ns, Some(ns) if ns <= window.end - index.now())
    });
    open
}

/// Sets the licenses that a job holds to those of this many runs.
fn update_license_usage(tables: &mut Tables, id: JobId, runs: u64) {
    let new = licenses_of_job(tables, id);
    tables.queue_index.hold_licenses(id, new, runs);
}
