//! Predicts how long jobs will hold their cores: from their cells and their kernel's history, at most their time limit.

use super::policy::SECOND_NS;
use crate::cluster::Jobs;
use crate::cluster::Queues;
use crate::cluster::Tables;
use crate::cluster::scheduling::releases::ExpectedRelease;
use crate::cluster::state::live_job::LiveJob;
use crate::cluster::state::resource_amount::ResourceAmount;
use crate::cluster::{ClusterAction, JobId, Target};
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
        self.predicted_ns.into_iter().chain(self.limit_ns).min()
    }

    /// Adds half to the predicted duration of a running job that a backfill reservation waits for. Half of all jobs
    /// outlast an exact prediction, and the reserved nodes would be idle meanwhile.
    fn with_margin(self) -> Self {
        Self { predicted_ns: self.predicted_ns.map(|ns| ns.saturating_add(ns / 2)), ..self }
    }

    /// The expected end of work that is running; `Tick::MAX` if unknown. Work that has outlasted its
    /// prediction is expected to do so by as much again.
    pub fn expected_end(self, started_at: Tick, now: Tick) -> Tick {
        let extended = |ns: u64| ns.saturating_add(2 * now.saturating_sub(started_at).saturating_sub(ns));
        let length = Self { predicted_ns: self.predicted_ns.map(extended), ..self }.expected_ns();
        length.map_or(Tick::MAX, |ns| started_at.saturating_add(ns).max(now + 1))
    }
}

/// The number of a job's cells that the busiest core computes when the job runs on `cores` cores.
pub(crate) fn cells_on_busiest_core(scheduling: &SchedulingInfo, cores: u64) -> u64 {
    scheduling.cells.div_ceil(cores.min(scheduling.cores.into()).max(1)).max(scheduling.longest)
}

pub(crate) fn time_limit_ns(request: &ResourceRequest) -> Option<u64> {
    request.own_allocation.as_ref().map_or(request.time_limit_ns, |holds| holds.time_limit_ns)
}

fn can_yield_cores(live: &LiveJob, request: &ResourceRequest) -> bool {
    request.time_limit_ns.is_none()
        && request.own_allocation.is_none()
        && request.allocation.is_none()
        && live.job.as_ref().is_some_and(|job| !job.spec().is_gang())
}

impl Jobs<'_> {
    /// Whether a job can yield a core to another after each subtask. A job with a time limit keeps its cores, or it
    /// could run out of time through no fault of its own.
    pub(crate) fn can_yield_cores(self, id: JobId) -> bool {
        self.jobs
            .live
            .get(&id)
            .zip(self.durable.jobs.get(&id))
            .is_some_and(|(live, entry)| can_yield_cores(live, &entry.resource_request))
    }
}

impl<'a> Queues<'a> {
    /// Predicts a job's time in ns for `cells` cells per core: from its own finished subtasks, else from earlier jobs
    /// of its kernel.
    fn predict_ns(self, id: JobId, scheduling: &SchedulingInfo, cells: u64) -> Option<u64> {
        let job = (scheduling.subtasks != 1 && scheduling.longest > 0)
            .then(|| self.tables.jobs.live.get(&id)?.job.as_ref())
            .flatten();
        let own = job.and_then(|job| job.cost_model().predict_ns(scheduling.longest));
        own.map(|ns| mul_div(ns, cells, scheduling.longest))
            .or_else(|| self.tables.durable.history.predict_ns(scheduling.kernel, cells))
    }

    /// The duration of a whole job on at most this many cores.
    pub(crate) fn job_duration(self, id: JobId, cores: u64) -> DurationEstimate {
        let Some(entry) = self.tables.durable.jobs.get(&id) else {
            let limit_ns = self.tables.durable.allocations.get(&id).and_then(|it| it.request.time_limit_ns);
            return DurationEstimate { predicted_ns: None, limit_ns };
        };
        let scheduling = &entry.resource_request.scheduling;
        DurationEstimate {
            predicted_ns: self.predict_ns(id, scheduling, cells_on_busiest_core(scheduling, cores)),
            limit_ns: time_limit_ns(&entry.resource_request),
        }
    }

    /// The duration of a job's longest subtask.
    pub(crate) fn subtask_duration(self, id: JobId) -> DurationEstimate {
        let job = self.tables.jobs.live.get(&id).and_then(|live| live.job.as_ref());
        let scheduling = self.tables.durable.jobs.get(&id).map(|entry| &entry.resource_request.scheduling);
        let limit_s = job.and_then(|job| job.spec().options.failure.subtask_time_s).filter(|s| *s > 0);
        DurationEstimate {
            predicted_ns: scheduling
                .and_then(|scheduling| self.predict_ns(id, scheduling, scheduling.longest)),
            limit_ns: limit_s.map(|s| u64::from(s) * SECOND_NS),
        }
    }

    /// When a job's time limit started to count; the current time if it has not.
    pub(crate) fn time_limit_start(self, id: JobId) -> Tick {
        let of_job = || self.tables.durable.jobs.get(&id)?.started_at;
        self.tables
            .durable
            .allocations
            .get(&id)
            .map_or_else(of_job, |it| it.started_at)
            .unwrap_or(self.tables.queue_index.now)
    }

    /// Adds when the resources of these jobs are expected to become free.
    pub(crate) fn add_expected_releases(
        self,
        jobs: impl Iterator<Item = &'a JobId>,
        all: &mut Vec<ExpectedRelease>,
    ) {
        let now = self.tables.queue_index.now;
        for &id in jobs {
            let is_exclusive = self.tables.jobs().is_exclusive(id);
            let release = |node, end, amount| ExpectedRelease { job: id, node, end, amount, is_exclusive };
            let entry = self.tables.durable.jobs.get(&id);
            let is_over = entry.is_some_and(|entry| entry.end.is_some());
            let whole = |cores, started_at| {
                if is_over {
                    now + 1
                } else {
                    self.job_duration(id, cores).with_margin().expected_end(started_at, now)
                }
            };
            if self.tables.allocations.has_any(id) {
                let mut task_length = None;
                for allocation in self.tables.allocations().of_job(id) {
                    let end = if allocation.target() == Some(Target::whole(id)) {
                        whole(u64::MAX, self.time_limit_start(id))
                    } else if let Some(number) = allocation.script_share()
                        && let Some(live) = self.tables.jobs.require_live(id)
                        && let Some(share) = live.node_shares.get(number)
                    {
                        let length = task_length.get_or_insert_with(|| self.subtask_duration(id));
                        length.expected_end(share.last_launch.unwrap_or(now), now)
                    } else {
                        now + 1
                    };
                    for (node, pool) in allocation.pools() {
                        all.push(release(*node, end, ResourceAmount::from_carved_pool(pool)));
                    }
                }
            } else if let Some((live, entry)) = self.tables.jobs.live.get(&id).zip(entry) {
                let subtask =
                    can_yield_cores(live, &entry.resource_request).then(|| self.subtask_duration(id));
                let whole = whole(live.peak_cores.into(), entry.started_at.unwrap_or(now));
                let has_gres = live.job.as_ref().is_some_and(|job| !job.spec().options.resources.is_empty());
                for (_, node_share) in live.node_shares.iter() {
                    let end = subtask.map_or(whole, |length| {
                        length.expected_end(node_share.last_launch.unwrap_or(now), now)
                    });
                    let pool = has_gres
                        .then(|| self.tables.allocations().core_pool_for_job(id, node_share.node))
                        .flatten();
                    let devices = pool
                        .map(|pool| pool.device_pool.devices_of_cores(&node_share.held_cores()))
                        .unwrap_or_default();
                    all.push(release(
                        node_share.node,
                        end,
                        ResourceAmount::from_devices(
                            node_share.core_count,
                            node_share.memory_bytes,
                            &devices,
                        ),
                    ));
                }
            }
        }
    }
}

/// Journals the run time of a job that has succeeded, for its kernel's next jobs. Short jobs are left
/// out unless they correct a prediction: they measure mostly overhead.
pub(crate) fn record_kernel_timing(tables: &mut Tables, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
    let (Some(entry), Some(live)) = (tables.durable.jobs.get(&id), tables.jobs.live.get(&id)) else { return };
    let (Some(started_at), Some(job), scheduling) =
        (entry.started_at, &live.job, &entry.resource_request.scheduling)
    else {
        return;
    };
    let (kernel, ran_ns) = (scheduling.kernel, now.saturating_sub(started_at));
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
    let run = match job.spec().is_gang() {
        true => Some((cells, ran_ns)),
        false => job.cost_model().predict_ns(scheduling.longest).map(|ns| (scheduling.longest, ns)),
    };
    if let Some((cells, ns)) = run {
        tables.commit_record(ClusterRecord::Timed { kernel, cells, ns }, out);
    }
}
