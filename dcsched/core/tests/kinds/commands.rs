//! What dcctl and dccancel ask for, and the checks and events that dcsched's daemon makes of it.

use crate::SECOND;
use crate::kind::Target;
use crate::site::Site;
use dc_model::cluster::Change;
use dc_model::job::Array;
use dcsched_core::cluster::{ClusterEvent, ControlEvent, NodeId};

/// The text of a refusal.
pub type Message = String;

/// `dcctl hold`, `release`, `update` and `requeue`.
pub fn change(site: &mut Site, target: &Target, mut change: Change) -> Result<(), Message> {
    if let Some(index) = target.task {
        change.tasks = Array::from_indices(vec![index]).ok();
        if let Some(limit_ns) = change.time_limit_ns.take() {
            change.task_time_s = Some((limit_ns / SECOND) as u32);
        }
    }
    if let Some(text) = site.scheduler().refusal_of_change(target.job, &change) {
        return Err(text);
    }
    site.send(ClusterEvent::Change { job: target.job, change: Box::new(change) });
    Ok(())
}

/// `dcctl suspend` and `continue`.
pub fn suspend(site: &mut Site, target: &Target, is_suspended: bool) -> Result<(), Message> {
    let job = target.job;
    if let Some(index) = target.task {
        let tasks = Array::from_indices(vec![index]).map_err(|error| error.to_string())?;
        if let Some(text) = site.scheduler().refusal_of_task_suspension(job, &tasks) {
            return Err(text);
        }
        site.send(ClusterEvent::Control(ControlEvent::SuspendTasks { job, tasks, is_suspended }));
        return Ok(());
    }
    if let Some(text) = site.scheduler().refusal_of_suspension(job, is_suspended) {
        return Err(text);
    }
    site.send(ClusterEvent::Control(ControlEvent::Suspend { job, is_suspended }));
    Ok(())
}

/// `dccancel`.
pub fn cancel(site: &mut Site, target: &Target) {
    let event = match target.task {
        Some(_) => ClusterEvent::CancelTasks { job: target.job, subtasks: target.subtasks.clone() },
        None => ClusterEvent::Cancel { jobs: vec![target.job] },
    };
    site.send(event);
}

/// `dcctl drain --move`. The error is the line of the reply that says why a job stays.
pub fn drain_and_move(site: &mut Site, node: NodeId) -> Result<(), Message> {
    site.send(ClusterEvent::Drain { node, drain: true, reason: "repair".to_owned() });
    site.send(ClusterEvent::MoveJobs { nodes: vec![node] });
    for line in site.scheduler().drain_outcomes(node) {
        if line.contains(" stays: ") {
            return Err(line);
        }
    }
    Ok(())
}
