//! How long jobs will hold their cores: at most their time limit, and as predicted from their cells and their kernel's
//! history. Backfill uses only the limits, so that a wrong prediction delays no waiting job.

use super::node_fit::min_cores_to_start;
use dc_job::cost::mul_div;
use dc_model::cluster::{ClusterRecord, JobKind, SchedulingInfo, Target};
use dc_model::{JobId, Tick};
use dcsched_fit::{ResourceAmount, SECOND_NS};
use dcsched_policy::{DurationEstimate, EndBasis, Subqueue, shorter};
use dcsched_state::{
    ClusterAction, ExpectedRelease, ExpectedReleases, Tables, can_yield_cores, time_limit_ns,
};

/// The number of a job's cells that the busiest core computes when the job runs on `cores` cores.
pub(crate) fn cells_on_busiest_core(scheduling: &SchedulingInfo, cores: u64) -> u64 {
    scheduling.cells.div_ceil(cores.min(scheduling.cores.into()).max(1)).max(scheduling.longest)
}

/// Predicts a job's time in ns for `cells` cells per core: from its own finished subtasks, else from earlier jobs
/// of its kernel.
fn predict_ns(tables: &Tables, id: JobId, scheduling: &SchedulingInfo, cells: u64) -> Option<u64> {
    if scheduling.subtasks != 1
        && scheduling.longest > 0
        && let Some(job) = tables.decoded_job(id)
        && let Some(longest_ns) = job.cost_model().predict_ns(scheduling.longest)
    {
        return Some(mul_div(longest_ns, cells, scheduling.longest));
    }
    tables.durable.history.predict_ns(scheduling.kernel, cells)
}

/// The duration of a whole job on at most this many cores.
pub(crate) fn job_duration(tables: &Tables, id: JobId, cores: u64) -> DurationEstimate {
    let Some(entry) = tables.jobs.get(id) else {
        let limit_ns = tables.durable.allocations.get(&id).and_then(|held| held.request.time_limit_ns);
        return DurationEstimate { predicted_ns: None, limit_ns };
    };
    let scheduling = &entry.resource_request.scheduling;
    DurationEstimate {
        predicted_ns: predict_ns(tables, id, scheduling, cells_on_busiest_core(scheduling, cores)),
        limit_ns: time_limit_ns(&entry.resource_request),
    }
}

/// The duration of a job's longest waiting subtask.
pub(crate) fn subtask_duration(tables: &Tables, id: JobId) -> DurationEstimate {
    let mut length = common_subtask_duration(tables, id);
    length.limit_ns = tables.longest_task_limit_ns(id, length.limit_ns, false);
    length
}

/// The duration of a job's longest subtask, without the time limits that tasks have for themselves.
fn common_subtask_duration(tables: &Tables, id: JobId) -> DurationEstimate {
    let mut length = DurationEstimate::default();
    if let Some(entry) = tables.jobs.get(id) {
        let scheduling = &entry.resource_request.scheduling;
        length.predicted_ns = predict_ns(tables, id, scheduling, scheduling.longest);
    }
    if let Some(job) = tables.decoded_job(id)
        && let Some(limit_s) = job.spec().options.failure.subtask_time_s
        && limit_s > 0
    {
        length.limit_ns = Some(u64::from(limit_s) * SECOND_NS);
    }
    length
}

/// When a job's time limit started to count; the current time if it has not.
pub(crate) fn time_limit_start(tables: &Tables, id: JobId) -> Tick {
    let durable = &tables.durable;
    let started_at = match durable.allocations.get(&id) {
        Some(held) => held.started_at,
        None => tables.jobs.get(id).and_then(|entry| entry.started_at),
    };
    started_at.unwrap_or(tables.queue_index.now())
}

/// How long a job may keep the cores that it has or gets now; `None` if it has no limit.
pub(crate) fn time_left_ns(tables: &Tables, id: JobId) -> Option<u64> {
    if tables.can_yield_cores(id) {
        let of_array = common_subtask_duration(tables, id).limit_ns;
        let of_running = tables.longest_task_limit_ns(id, of_array, true)?;
        return tables.longest_task_limit_ns(id, Some(of_running), false);
    }
    let limit_ns = time_limit_ns(&tables.jobs.get(id)?.resource_request)?;
    Some(time_limit_start(tables, id).saturating_add(limit_ns).saturating_sub(tables.queue_index.now()))
}

/// Adds when the resources of these jobs are expected to become free.
pub(crate) fn update_releases(tables: &Tables, releases: &mut ExpectedReleases) {
    let basis = releases.basis();
    let mut all = Vec::new();
    for id in releases.drop_outdated(&tables.queue_index) {
        if tables.allocations.has_any(id) {
            add_releases_of_allocations(tables, id, basis, &mut all);
        } else {
            add_releases_of_node_shares(tables, id, basis, &mut all);
        }
    }
    releases.add(all);
}

/// When a whole job on so many cores is expected to end.
fn expected_job_end(tables: &Tables, id: JobId, cores: u64, started_at: Tick, basis: EndBasis) -> Tick {
    let now = tables.queue_index.now();
    if tables.jobs[id].end.is_some() {
        return now + 1;
    }
    job_duration(tables, id, cores).by(basis).expected_end(started_at, now)
}

fn add_releases_of_allocations(tables: &Tables, id: JobId, basis: EndBasis, all: &mut Vec<ExpectedRelease>) {
    let now = tables.queue_index.now();
    let is_exclusive = tables.is_exclusive(id);
    let mut task_length = None;
    for allocation in tables.allocation_for_job(id) {
        let end = if allocation.target() == Some(Target::whole(id)) {
            expected_job_end(tables, id, u64::MAX, time_limit_start(tables, id), basis)
        } else if let Some(number) = allocation.script_share()
            && let Some(share) = tables.jobs[id].live.node_shares.get(number)
        {
            let mut length = *task_length.get_or_insert_with(|| common_subtask_duration(tables, id));
            if let Some(Target { subtask: Some(subtask), .. }) = allocation.target() {
                length.limit_ns = tables.task_limit_ns(id, subtask, length.limit_ns);
            }
            length.by(basis).expected_end(share.last_launch.unwrap_or(now), now)
        } else {
            now + 1
        };
        for (&node, pool) in allocation.pools() {
            let amount = ResourceAmount::from_carved_pool(pool);
            all.push(ExpectedRelease { job: id, node, end, amount, is_exclusive });
        }
    }
}

fn add_releases_of_node_shares(tables: &Tables, id: JobId, basis: EndBasis, all: &mut Vec<ExpectedRelease>) {
    let now = tables.queue_index.now();
    // The queue index may still list a job that has just been forgotten.
    let Some(live) = tables.jobs.live(id) else { return };
    let entry = &tables.jobs[id];
    let is_exclusive = entry.resource_request.nodes.exclusive;
    let subtask_length = if can_yield_cores(live, &entry.resource_request) {
        let mut length = common_subtask_duration(tables, id);
        length.limit_ns = tables.longest_task_limit_ns(id, length.limit_ns, true);
        Some(length)
    } else {
        None
    };
    let job_end =
        expected_job_end(tables, id, live.peak_cores.into(), entry.started_at.unwrap_or(now), basis);
    let has_gres = matches!(&live.job, Some(job) if !job.spec().options.resources.is_empty());
    for (_, share) in live.node_shares.iter() {
        let end = match subtask_length {
            Some(length) => length.by(basis).expected_end(share.last_launch.unwrap_or(now), now),
            None => job_end,
        };
        let mut devices = Vec::new();
        if has_gres && let Some(pool) = tables.core_pool_for_job(id, share.node) {
            devices = pool.device_pool.devices_of_cores(&share.held_cores());
        }
        let amount = ResourceAmount::from_devices(share.core_count, share.memory_bytes, &devices);
        all.push(ExpectedRelease { job: id, node: share.node, end, amount, is_exclusive });
    }
}

/// Journals the run time of a job that has succeeded, for its kernel's next jobs. Short jobs are left
/// out unless they correct a prediction: they measure mostly overhead.
pub(crate) fn record_kernel_timing(tables: &mut Tables, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
    let entry = &tables.jobs[id];
    let live = &tables.jobs[id].live;
    let Some(started_at) = entry.started_at else { return };
    let Some(job) = &live.job else { return };
    let scheduling = &entry.resource_request.scheduling;
    let kernel = scheduling.kernel;
    let ran_ns = now.saturating_sub(started_at);
    let cells = cells_on_busiest_core(scheduling, live.peak_cores.into());
    let predicted_ns = tables.durable.history.predict_ns(kernel, cells).unwrap_or(0);
    // The time of a preempted or moved job covers only its last run.
    if kernel == 0
        || cells == 0
        || entry.incidents().preemptions.count > 0
        || entry.incidents().moves.count > 0
        || ran_ns.max(predicted_ns) < SECOND_NS
    {
        return;
    }
    if job.spec().is_gang() {
        tables.commit_record(ClusterRecord::Timed { kernel, cells, ns: ran_ns }, out);
    } else if let Some(ns) = job.cost_model().predict_ns(scheduling.longest) {
        tables.commit_record(ClusterRecord::Timed { kernel, cells: scheduling.longest, ns }, out);
    }
}

/// How long a job would hold its cores if it started in this subqueue's queue; see [`core_holding_duration`].
/// `None` if the job has started in another of its queues during this pass, or its time limit is too long for this
/// one.
pub(crate) fn duration_in_subqueue(
    tables: &Tables,
    id: JobId,
    subqueue: &Subqueue,
) -> Option<DurationEstimate> {
    let index = &tables.queue_index;
    let mut length = core_holding_duration(tables, id);
    let Some(entry) = tables.jobs.get(id) else { return Some(length) };
    let request = &entry.resource_request;
    if request.policy().queues.is_empty() {
        return Some(length);
    }
    if !tables.is_queue_undecided(id) {
        return if subqueue.pending.contains(&id) { Some(length) } else { None };
    }
    if request.policy().has_default_time {
        let default_ns = index.policy().default_time_ns(subqueue.rules.membership);
        length.limit_ns = shorter(default_ns, reservation_left_ns(tables, id));
        return Some(length);
    }
    let mut limit_ns = time_limit_ns(request);
    if tables.decoded_kind(id) == Some(JobKind::Array) {
        limit_ns = subtask_duration(tables, id).limit_ns.or(limit_ns);
    }
    // The limit of an undecoded array was checked at its submission.
    if limit_ns.is_some() || tables.decoded_job(id).is_some() {
        index.policy().check_time_limit(subqueue.rules.membership, limit_ns).ok()?;
    }
    Some(length)
}

/// The time until the end of the reservation that a job names.
fn reservation_left_ns(tables: &Tables, id: JobId) -> Option<u64> {
    let index = &tables.queue_index;
    if index.policy().operator_reservations.is_empty() {
        return None;
    }
    let reservation = index.subqueue_of(id)?.class.reservation?;
    Some(index.calendar().reservation_window(reservation, index.now()).end.saturating_sub(index.now()))
}

/// How long a job would hold cores that it gets now.
pub(crate) fn core_holding_duration(tables: &Tables, id: JobId) -> DurationEstimate {
    let mut length = remaining_duration(tables, id);
    length.limit_ns = shorter(length.limit_ns, reservation_left_ns(tables, id));
    length
}

pub(crate) fn remaining_duration(tables: &Tables, id: JobId) -> DurationEstimate {
    if tables.can_yield_cores(id) {
        return subtask_duration(tables, id);
    }
    let wanted = match tables.jobs.get(id) {
        Some(entry) => u64::from(entry.resource_request.scheduling.cores),
        None => 0,
    };
    let mut cores = match tables.jobs.live(id) {
        Some(live) => u64::from(live.node_shares.cores()),
        None => 0,
    };
    let least = min_cores_to_start(tables, id);
    let mut free_nodes = tables.nodes.free().iter();
    while cores.max(least) < wanted
        && let Some(free) = free_nodes.next()
    {
        cores += u64::from(free.cores());
    }
    let whole = job_duration(tables, id, cores.max(least));
    let started_at = time_limit_start(tables, id);
    let now = tables.queue_index.now();
    let mut remaining = DurationEstimate::default();
    if whole.predicted_ns.is_some() {
        remaining.predicted_ns = Some(whole.expected_end(started_at, now) - now);
    }
    if let Some(limit_ns) = whole.limit_ns {
        remaining.limit_ns = Some(started_at.saturating_add(limit_ns).saturating_sub(now));
    }
    remaining
}

/// Since when a job has waited for nothing but cores.
pub(crate) fn eligible_since(tables: &Tables, id: JobId) -> Tick {
    let index = &tables.queue_index;
    // The queue index may still list a job that has just been forgotten.
    let Some(entry) = tables.jobs.get(id) else { return index.now() };
    let request = &entry.resource_request;
    index.waiting_since(id).max(request.scheduling.submitted).max(request.waits.begin_ns.unwrap_or(0))
}
