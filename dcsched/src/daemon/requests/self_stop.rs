//! Scripts that cancel or requeue themselves. The command's answer can reach such a script before the signal does, and
//! its exit must not undo what it has asked for.

use dc_model::SubtaskId;
use dcsched_core::cluster::{Cluster, ClusterEvent, JobId};

/// Returns the events which record that a script is stopping itself, if a client asks to stop the job or the `tasks`
/// that it runs in. `in_job` is the job and task that the client claims to run in.
pub fn self_stop_events(
    core: &Cluster,
    in_job: Option<(JobId, Option<u32>)>,
    job: JobId,
    tasks: Option<&[SubtaskId]>,
) -> Vec<ClusterEvent> {
    if !matches!(core.tables().job(job), Some(view) if view.is_script() && view.job().is_some()) {
        return Vec::new();
    }
    let own_task = match in_job.and_then(|(id, task)| core.tables().script_of(id, task)) {
        Some((script, task)) if script == job => task,
        _ => return Vec::new(),
    };
    let Some(tasks) = tasks else { return vec![ClusterEvent::StopKnown { job, subtask: own_task }] };
    let mut events = Vec::new();
    for &task in tasks {
        if own_task.is_none() || own_task == Some(task) {
            events.push(ClusterEvent::StopKnown { job, subtask: Some(task) });
        }
    }
    events
}
