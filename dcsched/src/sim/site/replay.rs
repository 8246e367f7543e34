//! Replays a trace through the real core, and through the schedulers that it is compared with.

use super::swf::{TraceJob, WorkloadTrace};
use super::{
    SECOND_NS, SimCheckpointing, SimSite, SiteJobWorkload, SiteObservation, baseline, script_request,
};
use dc_model::cluster::ResourceRequest;
use dcsched_core::cluster::{ClusterEvent, QueuePolicy, SchedulingPolicy, SiteCalendar};

/// Lower bound on a job's run time in the bounded slowdown metric, in seconds: shorter jobs count as this long.
const SLOWDOWN_RUN_TIME_MIN_S: u64 = 10;
const NODES_MAX: u32 = 16_384;
/// The longest replay, in seconds: about 60 years.
const REPLAY_TIME_MAX_S: u64 = 2_000_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplayScheduler {
    Fcfs,
    Easy,
    Dc,
}

/// Summary statistics of a replay. Waits are in seconds.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct ReplayStatistics {
    pub mean_wait: f64,
    pub longest_wait: u64,
    pub slowdown: f64,
}

impl ReplayStatistics {
    #[must_use]
    pub fn from_starts(trace: &WorkloadTrace, start_times: &[u64]) -> Self {
        let mut sum = Self { mean_wait: 0.0, longest_wait: 0, slowdown: 0.0 };
        let count = start_times.len() as f64;
        for (job, start) in trace.jobs.iter().zip(start_times) {
            let wait = start - job.submitted;
            sum.mean_wait += wait as f64 / count;
            sum.longest_wait = sum.longest_wait.max(wait);
            sum.slowdown += ((wait + job.run_time) as f64 / job.run_time.max(SLOWDOWN_RUN_TIME_MIN_S) as f64)
                .max(1.0)
                / count;
        }
        sum
    }
}

/// Returns the start time of each job, in seconds. Only the `[priority]` keys of `policy` are used.
pub fn start_times(
    trace: &WorkloadTrace,
    scheduler: ReplayScheduler,
    policy: &SchedulingPolicy,
) -> Result<Vec<u64>, String> {
    match scheduler {
        ReplayScheduler::Fcfs | ReplayScheduler::Easy => {
            Ok(baseline::start_times(trace, scheduler == ReplayScheduler::Easy))
        }
        ReplayScheduler::Dc => {
            let queues = SchedulingPolicy::default().queues;
            Ok(replay(trace, policy, queues, |_, _, _| SimCheckpointing::default())?.1)
        }
    }
}

fn gcd(a: u32, b: u32) -> u32 {
    if b == 0 { a } else { gcd(b, a % b) }
}

/// Replays each job as a batch script on whole nodes. A node stands for the greatest common divisor of all processor
/// counts, so that the same jobs fit together as in the baselines. `adjust` gets each job's index, may change its
/// request, and returns how it checkpoints. Returns the final site and each job's first start.
pub(super) fn replay(
    trace: &WorkloadTrace,
    policy: &SchedulingPolicy,
    queues: Vec<QueuePolicy>,
    adjust: impl Fn(usize, &TraceJob, &mut ResourceRequest) -> SimCheckpointing,
) -> Result<(SimSite, Vec<u64>), String> {
    let unit = trace.jobs.iter().fold(trace.processors, |unit, job| gcd(unit, job.processors));
    let nodes = trace.processors / unit;
    if nodes > NODES_MAX {
        return Err(format!("it needs {nodes} simulated nodes, and {NODES_MAX} is the most"));
    }
    let SchedulingPolicy { accounts, users, qos, site_limits, .. } = SchedulingPolicy::default();
    let policy = SchedulingPolicy {
        queues,
        accounts,
        users,
        qos,
        site_limits,
        tick_ns: 3600 * SECOND_NS,
        ..policy.clone()
    };
    let mut site = SimSite::default();
    site.step(ClusterEvent::Policy(Box::new((policy, SiteCalendar::default()))));
    site.add_nodes(nodes, 1, &[]);
    for (at, job) in trace.jobs.iter().enumerate() {
        site.run_until(job.submitted * SECOND_NS);
        let mut request = script_request(job.processors / unit, 1, Some(job.time_limit * SECOND_NS));
        let saving = adjust(at, job, &mut request);
        site.submit(
            job.user,
            request,
            SiteJobWorkload {
                fails: job.fails,
                saving,
                ..SiteJobWorkload::single_subtask(job.run_time * SECOND_NS)
            },
        )?;
    }
    while let Some(end) = site.next_subtask_end().filter(|end| end / SECOND_NS <= REPLAY_TIME_MAX_S) {
        site.run_until(end);
    }
    let mut start_times = vec![None; trace.jobs.len()];
    for (at, seen) in &site.observations {
        if let SiteObservation::Launched(job, _) = *seen {
            start_times[job.0 as usize - 1].get_or_insert(at / SECOND_NS);
        }
    }
    let start_times =
        (1..).zip(start_times).map(|(job, start)| start.ok_or_else(|| format!("job {job} never started")));
    Ok((site, start_times.collect::<Result<_, _>>()?))
}
