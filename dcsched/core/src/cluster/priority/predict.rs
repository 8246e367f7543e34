//! How long jobs will hold their cores: at most their time limit, and as predicted from their cells and their kernel's
//! history. Backfill uses only the limits, so that a wrong prediction delays no waiting job.

use super::policy::SECOND_NS;
use crate::cluster::scheduling::releases::{EndBasis, ExpectedRelease};
use crate::cluster::state::live_job::LiveJob;
use crate::cluster::state::resource_amount::ResourceAmount;
use crate::cluster::{ClusterAction, JobId, Tables, Target};
use dc_job::cost::mul_div;
use dc_model::Tick;
use dc_model::cluster::{ClusterRecord, ResourceRequest, SchedulingInfo};

/// A job's predicted duration and time limit in ns, where known.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct DurationEstimate {
    pub predicted_ns: Option<u64>,
    pub limit_ns: Option<u64>,
}

impl DurationEstimate {
    pub fn expected_ns(self) -> Option<u64> {
        shorter(self.predicted_ns, self.limit_ns)
    }

    /// The expected end of work that has yet to start; `Tick::MAX` if unknown.
    pub fn end_if_started_at(self, start: Tick) -> Tick {
        match self.expected_ns() {
            Some(ns) => start.saturating_add(ns),
            None => Tick::MAX,
        }
    }

    pub fn by(self, basis: EndBasis) -> Self {
        match basis {
            EndBasis::Limits => Self { predicted_ns: None, ..self },
            EndBasis::Predictions => self,
        }
    }

    /// The expected end of work that is running; `Tick::MAX` if unknown. Work that has outlasted its
    /// prediction is expected to do so by as much again.
    pub fn expected_end(self, started_at: Tick, now: Tick) -> Tick {
        let extended = |ns: u64| ns.saturating_add(2 * now.saturating_sub(started_at).saturating_sub(ns));
        let length = Self { predicted_ns: self.predicted_ns.map(extended), ..self }.expected_ns();
        match length {
            Some(ns) => started_at.saturating_add(ns).max(now + 1),
            None => Tick::MAX,
        }
    }
}

/// The number of a job's cells that the busiest core computes when the job runs on `cores` cores.
pub(crate) fn cells_on_busiest_core(scheduling: &SchedulingInfo, cores: u64) -> u64 {
    scheduling.cells.div_ceil(cores.min(scheduling.cores.into()).max(1)).max(scheduling.longest)
}

pub(crate) fn time_limit_ns(request: &ResourceRequest) -> Option<u64> {
    match &request.own_allocation {
        Some(allocation) => allocation.time_limit_ns,
        None => request.time_limit_ns,
    }
}

/// The shorter of two durations, of which either may be unknown.
pub(crate) fn shorter(first_ns: Option<u64>, second_ns: Option<u64>) -> Option<u64> {
    match (first_ns, second_ns) {
        (Some(first), Some(second)) => Some(first.min(second)),
        _ => first_ns.or(second_ns),
    }
}

fn can_yield_cores(live: &LiveJob, request: &ResourceRequest) -> bool {
    request.time_limit_ns.is_none()
        && request.own_allocation.is_none()
        && request.allocation.is_none()
        && live.job.is_some()
        && !live.is_gang()
}

impl Tables {
    /// Whether a job can yield a core to another after each subtask. A job with a time limit keeps its cores, or it
    /// could run out of time through no fault of its own.
    pub(crate) fn can_yield_cores(&self, id: JobId) -> bool {
        let Some(live) = self.jobs.live(id) else { return false };
        let Some(entry) = self.jobs.get(id) else { return false };
        can_yield_cores(live, &entry.resource_request)
    }

    /// Predicts a job's time in ns for `cells` cells per core: from its own finished subtasks, else from earlier jobs
    /// of its kernel.
    fn predict_ns(&self, id: JobId, scheduling: &SchedulingInfo, cells: u64) -> Option<u64> {
        if scheduling.subtasks != 1
            && scheduling.longest > 0
            && let Some(job) = self.decoded_job(id)
            && let Some(longest_ns) = job.cost_model().predict_ns(scheduling.longest)
        {
            return Some(mul_div(longest_ns, cells, scheduling.longest));
        }
        self.durable.history.predict_ns(scheduling.kernel, cells)
    }

    /// The duration of a whole job on at most this many cores.
    pub(crate) fn job_duration(&self, id: JobId, cores: u64) -> DurationEstimate {
        let Some(entry) = self.jobs.get(id) else {
            let limit_ns = self.durable.allocations.get(&id).and_then(|held| held.request.time_limit_ns);
            return DurationEstimate { predicted_ns: None, limit_ns };
        };
        let scheduling = &entry.resource_request.scheduling;
        DurationEstimate {
            predicted_ns: self.predict_ns(id, scheduling, cells_on_busiest_core(scheduling, cores)),
            limit_ns: time_limit_ns(&entry.resource_request),
        }
    }

    /// The duration of a job's longest waiting subtask.
    pub(crate) fn subtask_duration(&self, id: JobId) -> DurationEstimate {
        let mut length = self.common_subtask_duration(id);
        length.limit_ns = self.longest_task_limit_ns(id, length.limit_ns, false);
        length
    }

    /// The duration of a job's longest subtask, without the time limits that tasks have for themselves.
    fn common_subtask_duration(&self, id: JobId) -> DurationEstimate {
        let mut length = DurationEstimate::default();
        if let Some(entry) = self.jobs.get(id) {
            let scheduling = &entry.resource_request.scheduling;
            length.predicted_ns = self.predict_ns(id, scheduling, scheduling.longest);
        }
        if let Some(job) = self.decoded_job(id)
            && let Some(limit_s) = job.spec().options.failure.subtask_time_s
            && limit_s > 0
        {
            length.limit_ns = Some(u64::from(limit_s) * SECOND_NS);
        }
        length
    }

    /// When a job's time limit started to count; the current time if it has not.
    pub(crate) fn time_limit_start(&self, id: JobId) -> Tick {
        let durable = &self.durable;
        let started_at = match durable.allocations.get(&id) {
            Some(held) => held.started_at,
            None => self.jobs.get(id).and_then(|entry| entry.started_at),
        };
        started_at.unwrap_or(self.queue_index.now())
    }

    /// How long a job may keep the cores that it has or gets now; `None` if it has no limit.
    pub(crate) fn time_left_ns(&self, id: JobId) -> Option<u64> {
        if self.can_yield_cores(id) {
            let of_array = self.common_subtask_duration(id).limit_ns;
            let of_running = self.longest_task_limit_ns(id, of_array, true)?;
            return self.longest_task_limit_ns(id, Some(of_running), false);
        }
        let limit_ns = time_limit_ns(&self.jobs.get(id)?.resource_request)?;
        Some(self.time_limit_start(id).saturating_add(limit_ns).saturating_sub(self.queue_index.now()))
    }

    /// Adds when the resources of these jobs are expected to become free.
    pub(crate) fn add_expected_releases<'a>(
        &self,
        jobs: impl Iterator<Item = &'a JobId>,
        basis: EndBasis,
        all: &mut Vec<ExpectedRelease>,
    ) {
        for &id in jobs {
            if self.allocations.has_any(id) {
                self.add_releases_of_allocations(id, basis, all);
            } else {
                self.add_releases_of_node_shares(id, basis, all);
            }
        }
    }

    /// When a whole job on so many cores is expected to end.
    fn expected_job_end(&self, id: JobId, cores: u64, started_at: Tick, basis: EndBasis) -> Tick {
        let now = self.queue_index.now();
        if self.jobs[id].end.is_some() {
            return now + 1;
        }
        self.job_duration(id, cores).by(basis).expected_end(started_at, now)
    }

    fn add_releases_of_allocations(&self, id: JobId, basis: EndBasis, all: &mut Vec<ExpectedRelease>) {
        let now = self.queue_index.now();
        let is_exclusive = self.is_exclusive(id);
        let mut task_length = None;
        for allocation in self.allocation_for_job(id) {
            let end = if allocation.target() == Some(Target::whole(id)) {
                self.expected_job_end(id, u64::MAX, self.time_limit_start(id), basis)
            } else if let Some(number) = allocation.script_share()
                && let Some(share) = self.jobs[id].live.node_shares.get(number)
            {
                let mut length = *task_length.get_or_insert_with(|| self.common_subtask_duration(id));
                if let Some(Target { subtask: Some(subtask), .. }) = allocation.target() {
                    length.limit_ns = self.task_limit_ns(id, subtask, length.limit_ns);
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

    fn add_releases_of_node_shares(&self, id: JobId, basis: EndBasis, all: &mut Vec<ExpectedRelease>) {
        let now = self.queue_index.now();
        // The queue index may still list a job that has just been forgotten.
        let Some(live) = self.jobs.live(id) else { return };
        let Some(entry) = self.jobs.get(id) else { return };
        let is_exclusive = entry.resource_request.nodes.exclusive;
        let subtask_length = if can_yield_cores(live, &entry.resource_request) {
            let mut length = self.common_subtask_duration(id);
            length.limit_ns = self.longest_task_limit_ns(id, length.limit_ns, true);
            Some(length)
        } else {
            None
        };
        let job_end =
            self.expected_job_end(id, live.peak_cores.into(), entry.started_at.unwrap_or(now), basis);
        let has_gres = matches!(&live.job, Some(job) if !job.spec().options.resources.is_empty());
        for (_, share) in live.node_shares.iter() {
            let end = match subtask_length {
                Some(length) => length.by(basis).expected_end(share.last_launch.unwrap_or(now), now),
                None => job_end,
            };
            let mut devices = Vec::new();
            if has_gres && let Some(pool) = self.core_pool_for_job(id, share.node) {
                devices = pool.device_pool.devices_of_cores(&share.held_cores());
            }
            let amount = ResourceAmount::from_devices(share.core_count, share.memory_bytes, &devices);
            all.push(ExpectedRelease { job: id, node: share.node, end, amount, is_exclusive });
        }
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
