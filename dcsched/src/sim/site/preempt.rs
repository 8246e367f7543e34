//! Measures the cost of preemption: replays a trace through the real core with an urgent queue, once for each way in
//! which victims can resume. dcsched(8) states the assumptions.

use super::replay::replay;
use super::swf::{Trace, Traced};
use super::{SECOND, Saving, Seen};
use dcsched_core::cluster::{Policy, Queue};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Victims {
    /// Victims are killed and start again from the beginning.
    FromStart,
    /// Victims are killed and resume from their last periodic checkpoint, of which the scheduler knows nothing.
    FromLastCheckpoint,
    AskedToSave,
}

/// The assumptions of a preemption replay. Times are in seconds.
#[derive(Clone, Copy, Debug)]
pub struct Assumed {
    pub urgent_percent: u64,
    /// The percentage of programs that checkpoint.
    pub saving_percent: u64,
    pub checkpoint_every: u64,
    /// The time to write a checkpoint, and also to read it.
    pub checkpoint_time: u64,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Losses {
    pub preemptions: usize,
    pub core_hours: f64,
    /// The mean wait of urgent jobs, in seconds.
    pub urgent_wait: f64,
}

/// Spreads a percentage evenly over the numbers.
fn is_among(number: u64, percent: u64) -> bool {
    number * percent % 100 < percent
}

pub fn losses(trace: &Trace, victims: Victims, assumed: Assumed, policy: &Policy) -> Result<Losses, String> {
    let Assumed { urgent_percent, saving_percent, checkpoint_every, checkpoint_time } = assumed;
    let restore_ns = checkpoint_time * SECOND;
    let periodic = Saving { every_ns: Some(checkpoint_every * SECOND), restore_ns, ..Saving::default() };
    let saving = match victims {
        Victims::FromStart => Saving::default(),
        Victims::FromLastCheckpoint => Saving { is_hidden: true, ..periodic },
        Victims::AskedToSave => Saving { asked_ns: Some(restore_ns), ..periodic },
    };
    let queues = vec![
        Queue { name: "main".to_owned(), preempt_grace_ns: 2 * restore_ns, ..Queue::default() },
        Queue { name: "urgent".to_owned(), preempts: vec![0], ..Queue::default() },
    ];
    let is_urgent = |at: usize| is_among(at as u64 + 1, urgent_percent);
    let adjust = |at: usize, job: &Traced, wants: &mut dc_model::cluster::Wants| {
        wants.ticket.queue = if is_urgent(at) { "urgent" } else { "main" }.to_owned();
        // Extend the limit, so that no job times out because it checkpointed.
        let limit =
            wants.holds.as_mut().and_then(|holds| std::sync::Arc::make_mut(holds).time_limit_ns.as_mut());
        limit.into_iter().for_each(|ns| *ns += 4 * restore_ns);
        let saves = is_among(u64::from(job.user) * 7 + u64::from(job.program), saving_percent);
        if saves { saving } else { Saving::default() }
    };
    let (site, starts) = replay(trace, true, policy, queues, adjust)?;
    let core_hours = site.kernels.lost_ns.iter().map(|(job, ns)| {
        let at = u128::from_be_bytes(job.0) as usize - 1;
        *ns as f64 / 3.6e12 * f64::from(trace.jobs[at].processors)
    });
    let waits: Vec<_> = (0..starts.len())
        .filter(|at| is_urgent(*at))
        .map(|at| starts[at] - trace.jobs[at].submitted)
        .collect();
    Ok(Losses {
        preemptions: site.seen.iter().filter(|(_, seen)| matches!(seen, Seen::Preempted(..))).count(),
        core_hours: core_hours.fold(0.0, |sum, hours| sum + hours),
        urgent_wait: waits.iter().sum::<u64>() as f64 / waits.len().max(1) as f64,
    })
}
