//! Replays a trace through the real core, and through the schedulers that it is compared with.

use super::swf::{Trace, Traced};
use super::{SECOND, Saving, Seen, Site, Work, baseline, script};
use dc_model::cluster::Wants;
use dcsched_core::cluster::{Calendar, Event, Policy, Queue};
use std::collections::BTreeMap;

/// Shorter jobs count as this long in the bounded slowdown, in seconds.
const SLOWDOWN_BOUND: u64 = 10;
const NODES_MAX: u32 = 16_384;
/// The longest replay, in seconds: about 60 years.
const TIME_MAX: u64 = 2_000_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scheduler {
    Fcfs,
    Easy,
    /// dc with nothing but the users' time limits.
    DcByLimits,
    Dc,
}

/// Summary statistics of a replay. Waits are in seconds.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Figures {
    pub mean_wait: f64,
    pub longest_wait: u64,
    pub slowdown: f64,
}

impl Figures {
    #[must_use]
    pub fn of(trace: &Trace, starts: &[u64]) -> Self {
        let (mut sum, count) = (Self { mean_wait: 0.0, longest_wait: 0, slowdown: 0.0 }, starts.len() as f64);
        for (job, start) in trace.jobs.iter().zip(starts) {
            let wait = start - job.submitted;
            sum.mean_wait += wait as f64 / count;
            sum.longest_wait = sum.longest_wait.max(wait);
            sum.slowdown +=
                ((wait + job.takes) as f64 / job.takes.max(SLOWDOWN_BOUND) as f64).max(1.0) / count;
        }
        sum
    }
}

/// Returns the start time of each job, in seconds. Only the `[priority]` keys of `policy` are used.
pub fn starts(trace: &Trace, scheduler: Scheduler, policy: &Policy) -> Result<Vec<u64>, String> {
    match scheduler {
        Scheduler::Fcfs | Scheduler::Easy => Ok(baseline::starts(trace, scheduler == Scheduler::Easy)),
        Scheduler::DcByLimits | Scheduler::Dc => {
            let (learns, queues) = (scheduler == Scheduler::Dc, Policy::default().queues);
            Ok(replay(trace, learns, policy, queues, |_, _, _| Saving::default())?.1)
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
    trace: &Trace,
    learns: bool,
    policy: &Policy,
    queues: Vec<Queue>,
    adjust: impl Fn(usize, &Traced, &mut Wants) -> Saving,
) -> Result<(Site, Vec<u64>), String> {
    let unit = trace.jobs.iter().fold(trace.processors, |unit, job| gcd(unit, job.processors));
    let nodes = trace.processors / unit;
    if nodes > NODES_MAX {
        return Err(format!("it needs {nodes} simulated nodes, and {NODES_MAX} is the most"));
    }
    let Policy { accounts, user, .. } = Policy::default();
    let policy = Policy { queues, accounts, user, tick_ns: 3600 * SECOND, ..policy.clone() };
    let (mut site, mut kernels) = (Site::default(), BTreeMap::new());
    site.step(Event::Policy(Box::new((policy, Calendar::default()))));
    site.add_nodes(nodes, 1, &[]);
    for (at, job) in trace.jobs.iter().enumerate() {
        site.run_until(job.submitted * SECOND);
        let mut wants = script(job.processors / unit, 1, Some(job.guess * SECOND));
        if learns {
            let next = kernels.len() as u64 + 1;
            wants.ticket.kernel =
                *kernels.entry((job.user, job.program, job.processors, job.guess)).or_insert(next);
        }
        let saving = adjust(at, job, &mut wants);
        site.submit(job.user, wants, Work { fails: job.fails, saving, ..Work::of(job.takes * SECOND) })?;
    }
    while let Some(end) = site.next_end().filter(|end| end / SECOND <= TIME_MAX) {
        site.run_until(end);
    }
    let mut starts = vec![None; trace.jobs.len()];
    for (at, seen) in &site.seen {
        if let Seen::Launched(job, _) = *seen {
            starts[job as usize - 1].get_or_insert(at / SECOND);
        }
    }
    let starts =
        (1..).zip(starts).map(|(job, start)| start.ok_or_else(|| format!("job {job} never started")));
    Ok((site, starts.collect::<Result<_, _>>()?))
}
