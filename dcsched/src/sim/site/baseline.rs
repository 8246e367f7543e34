//! The baseline schedulers that dc is compared with: first come, first served, and EASY backfilling, in which a job may
//! pass the first one if, by the users' time limits, it does not delay it.

use super::swf::WorkloadTrace;
use std::collections::{BTreeSet, VecDeque};

/// The start of each job, in seconds.
pub fn start_times(trace: &WorkloadTrace, backfills: bool) -> Vec<u64> {
    let jobs = &trace.jobs;
    let mut start_times = vec![0; jobs.len()];
    let mut free = trace.processors;
    let mut next = 0;
    let mut waiting = VecDeque::new();
    let mut running = BTreeSet::<(u64, usize)>::new();
    while let Some(now) =
        running.first().map(|it| it.0).into_iter().chain(jobs.get(next).map(|it| it.submitted)).min()
    {
        while let Some((_, job)) = running.first().copied().filter(|(end, _)| *end == now) {
            running.pop_first();
            free += jobs[job].processors;
        }
        while next < jobs.len() && jobs[next].submitted == now {
            waiting.push_back(next);
            next += 1;
        }
        // The start of the first job that does not fit, and the processors that are left over then.
        let mut reserved: Option<(u64, u32)> = None;
        waiting.retain(|&at| {
            let job = jobs[at];
            match &mut reserved {
                None if job.processors <= free => {}
                None => {
                    let ends = running
                        .iter()
                        .map(|(_, it)| (start_times[*it] + jobs[*it].time_limit, jobs[*it].processors));
                    reserved = Some(backfill_reservation(ends.collect(), free, job.processors));
                    return true;
                }
                Some(_) if !backfills || job.processors > free => return true,
                Some((start, _)) if now + job.time_limit <= *start => {}
                Some((_, spare)) if job.processors <= *spare => *spare -= job.processors,
                Some(_) => return true,
            }
            start_times[at] = now;
            free -= job.processors;
            running.insert((now + job.run_time, at));
            false
        });
    }
    start_times
}

fn backfill_reservation(mut ends: Vec<(u64, u32)>, mut free: u32, needed: u32) -> (u64, u32) {
    ends.sort_unstable();
    let mut start = 0;
    for (end, processors) in ends {
        if free < needed || end == start {
            start = end;
            free += processors;
        }
    }
    (start, free - needed)
}
