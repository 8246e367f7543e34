//! The commands that follow jobs, and the checks of interactive jobs by docs/design/cluster-states.md.

use crate::checker::InvariantChecker;
use crate::random_jobs::{SimJob, job_uuid};
use crate::run::SECOND;
use crate::view::WorldView;
use crate::violation::ClusterViolation;
use crate::work::SimJobKind;
use dc_model::cluster::ClusterRecord;
use dc_model::{Record, StopReason, Tick};
use dcsched::sim::SimRng;
use dcsched_core::cluster::{Cluster, ClusterEvent};
use std::sync::Arc;

/// `client_lost` in dc.toml.
pub const CLIENT_LOST: Tick = 60 * SECOND;

/// The command of a job that is not detached.
#[derive(Default, Debug)]
pub struct SimClient {
    /// The scheduler to which the command is connected.
    epoch: Option<u32>,
    /// When the command was last seen connected.
    connected_at: Tick,
    /// When the command is killed. The placeholder of its job never ends by itself.
    pub dies_at: Option<Tick>,
}

pub fn maybe_make_interactive(random: &mut SimRng, job: &mut SimJob) {
    if job.work.kind != SimJobKind::Script || !random.chance(400) {
        return;
    }
    job.request.detached = false;
    job.request.no_requeue = true;
    job.request.no_kill = random.chance(400);
    if random.chance(400) {
        job.client.dies_at = Some(random.between(10 * SECOND, 60 * SECOND));
        if let Some(allocation) = &mut job.request.own_allocation {
            Arc::make_mut(allocation).time_limit_ns = None;
        }
    }
}

/// Connects the commands to a scheduler that is new to them, and disconnects those that have died.
pub fn update_subscriptions(
    jobs: &mut [SimJob],
    cluster: &Cluster,
    epoch: u32,
    now: Tick,
) -> Vec<ClusterEvent> {
    let mut events = Vec::new();
    for (at, job) in jobs.iter_mut().enumerate() {
        if job.request.detached || job.is_finished() {
            continue;
        }
        let Some(id) = cluster.tables().job_by_uuid(job_uuid(at)) else { continue };
        let is_alive = now < job.client.dies_at.unwrap_or(Tick::MAX);
        let is_connected = job.client.epoch == Some(epoch);
        if is_alive || is_connected {
            job.client.connected_at = now;
        }
        if is_alive != is_connected {
            job.client.epoch = if is_alive { Some(epoch) } else { None };
            events.push(ClusterEvent::SubscriberCount { job: id, count: u32::from(is_alive) });
        }
    }
    events
}

pub fn check_record(world: &WorldView, checker: &mut InvariantChecker, record: &ClusterRecord) {
    let (ClusterRecord::AllocationHolds { allocation: id, .. }
    | ClusterRecord::Rerun { job: id, .. }
    | ClusterRecord::Job { job: id, .. }) = *record
    else {
        return;
    };
    let Some(at) = world.job_index_of(id) else { return };
    let job = &world.jobs[at];
    if !job.request.is_interactive() {
        return;
    }
    match record {
        ClusterRecord::AllocationHolds { .. } => {
            let has_begun = |record: &ClusterRecord| match record {
                ClusterRecord::AllocationBegan { allocation, .. } => *allocation == id,
                _ => false,
            };
            let is_right = job.client.epoch == Some(world.epoch) || world.records.iter().any(has_begun);
            checker.require(is_right, ClusterViolation::NodesWithoutClient(at));
        }
        ClusterRecord::Rerun { .. } => checker.count("placeholders moved"),
        ClusterRecord::Job { record: Record::Stopping { reason: StopReason::Signal(_) }, .. } => {
            let is_preempted =
                |record: &ClusterRecord| matches!(record, ClusterRecord::Preempted { job, .. } if *job == id);
            if job.dependency.is_some() || world.records.iter().any(is_preempted) {
                return;
            }
            let due = job.client.connected_at.max(job.submitted.unwrap_or(0)) + CLIENT_LOST;
            checker.count("interactive jobs cancelled without their command");
            checker.require(due <= world.now, ClusterViolation::CancelledEarly(at));
        }
        _ => {}
    }
}
