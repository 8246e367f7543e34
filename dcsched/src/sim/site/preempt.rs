//! Measures the cost of preemption: replays a trace through the real core with an urgent queue, once for each way in
//! which victims can resume. dcsched(8) states the assumptions.

use super::replay::replay;
use super::swf::{TraceJob, WorkloadTrace};
use super::{SECOND_NS, SimCheckpointing, SiteObservation};
use dcsched_core::cluster::{QueuePolicy, SchedulingPolicy};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VictimRecovery {
    /// Victims are killed and start again from the beginning.
    FromStart,
    /// Victims are killed and resume from their last periodic checkpoint, of which the scheduler knows nothing.
    FromLastCheckpoint,
    AskedToSave,
}

/// The assumptions of a preemption replay. Times are in seconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PreemptionAssumptions {
    pub urgent_percent: u64,
    /// The percentage of programs that checkpoint.
    pub saving_percent: u64,
    pub checkpoint_every: u64,
    /// The time to write a checkpoint, and also to read it.
    pub checkpoint_time: u64,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub struct PreemptionLosses {
    pub preemptions: usize,
    pub core_hours: f64,
    /// The mean wait of urgent jobs, in seconds.
    pub urgent_wait: f64,
}

/// Whether `number` is among an evenly spread selection of `percent` percent of all numbers.
fn is_in_percentage(number: u64, percent: u64) -> bool {
    number * percent % 100 < percent
}

pub fn preemption_losses(
    trace: &WorkloadTrace,
    victims: VictimRecovery,
    assumed: PreemptionAssumptions,
    policy: &SchedulingPolicy,
) -> Result<PreemptionLosses, String> {
    let PreemptionAssumptions { urgent_percent, saving_percent, checkpoint_every, checkpoint_time } = assumed;
    let restore_ns = checkpoint_time * SECOND_NS;
    let periodic = SimCheckpointing {
        every_ns: Some(checkpoint_every * SECOND_NS),
        restore_ns,
        ..SimCheckpointing::default()
    };
    let saving = match victims {
        VictimRecovery::FromStart => SimCheckpointing::default(),
        VictimRecovery::FromLastCheckpoint => SimCheckpointing { is_hidden: true, ..periodic },
        VictimRecovery::AskedToSave => SimCheckpointing { on_request_ns: Some(restore_ns), ..periodic },
    };
    let queues = vec![
        QueuePolicy { name: "main".to_owned(), preempt_grace_ns: 2 * restore_ns, ..QueuePolicy::default() },
        QueuePolicy { name: "urgent".to_owned(), preempts: vec![0], ..QueuePolicy::default() },
    ];
    let is_urgent = |at: usize| is_in_percentage(at as u64 + 1, urgent_percent);
    let adjust = |at: usize, job: &TraceJob, request: &mut dc_model::cluster::ResourceRequest| {
        request.scheduling.queue = if is_urgent(at) { "urgent" } else { "main" }.to_owned();
        // Extend the limit, so that no job times out because it checkpointed.
        let limit = request
            .own_allocation
            .as_mut()
            .and_then(|holds| std::sync::Arc::make_mut(holds).time_limit_ns.as_mut());
        limit.into_iter().for_each(|ns| *ns += 4 * restore_ns);
        let saves = is_in_percentage(u64::from(job.user) * 7 + u64::from(job.program), saving_percent);
        if saves { saving } else { SimCheckpointing::default() }
    };
    let (site, starts) = replay(trace, policy, queues, adjust)?;
    let core_hours = site.kernels.lost_ns.iter().map(|(job, ns)| {
        let at = u128::from_be_bytes(job.0) as usize - 1;
        *ns as f64 / 3.6e12 * f64::from(trace.jobs[at].processors)
    });
    let waits: Vec<_> = (0..starts.len())
        .filter(|at| is_urgent(*at))
        .map(|at| starts[at] - trace.jobs[at].submitted)
        .collect();
    Ok(PreemptionLosses {
        preemptions: site
            .observations
            .iter()
            .filter(|(_, seen)| matches!(seen, SiteObservation::Preempted(..)))
            .count(),
        core_hours: core_hours.fold(0.0, |sum, hours| sum + hours),
        urgent_wait: waits.iter().sum::<u64>() as f64 / waits.len().max(1) as f64,
    })
}
