//! Notices that the scheduler adds to a script's output. Each is sent ahead of the launch or stop that it explains.

use crate::daemon::node_names::node_name;
use dc_job::job::JobPhase;
use dc_model::job::FailurePolicy;
use dc_model::syntax::size::format_size;
use dc_model::wire::ToStarter;
use dc_model::{Attempt, JobUuid, StopReason, SubtaskId};
use dcsched_core::cluster::{Cluster, JobView, NodeId};

/// The notice for a script that is about to run again on `node`.
pub fn rerun_notice(
    core: &Cluster,
    view: &JobView<'_>,
    node: NodeId,
    subtask: SubtaskId,
    attempt: Attempt,
) -> Option<ToStarter> {
    let lost = view.interruption(subtask)?;
    let here = node_name(core, node);
    if lost.node == NodeId::NONE {
        let text =
            format!("rerun {} of job {} on {here}: it was requeued after its end", lost.reruns, view.id);
        return Some(ToStarter::StderrNotice { subtask, attempt, text });
    }
    let there = node_name(core, lost.node);
    let why = if view.follows_lack_of_memory(subtask, attempt)
        && let Some(shape) = &view.resource_request().shape
        && let Some(bytes) = shape.memory.bytes()
    {
        format!("was out of memory, and this one has {}={}", shape.memory.option(), format_size(bytes))
    } else {
        "was interrupted".to_owned()
    };
    let text = format!("rerun {} of job {} on {here}: the run on {there} {why}", lost.reruns, view.id);
    Some(ToStarter::StderrNotice { subtask, attempt, text })
}

/// The notice for a script that is about to be stopped, if its user cannot know the cause.
pub fn stop_notice(core: &Cluster, job: JobUuid, subtask: SubtaskId, attempt: Attempt) -> Option<ToStarter> {
    let id = core.tables().job_by_uuid(job)?;
    let view = core.tables().job(id)?;
    let restarted = view.step_history().restarted_attempts(subtask);
    let text = match (view.phase(), view.node_of_lost_step(subtask, attempt)) {
        (JobPhase::Stopping(StopReason::TimeLimit), _) if view.is_script() => {
            format!("job {id} has reached its time limit (-t), and is stopped")
        }
        (JobPhase::Running, Some(killed_on)) if restarted.contains(&attempt) => format!(
            "job {id} is stopped: a task of srun was killed on {}; it restarts from its first line ({} of {})",
            node_name(core, killed_on),
            restarted.len(),
            FailurePolicy::default().restarts
        ),
        (JobPhase::Running, Some(lost)) => {
            let consequence = if view.resource_request().no_requeue {
                "it does not run again (--no-requeue)"
            } else {
                "it runs again from its beginning"
            };
            format!("job {id} is stopped: an srun step has lost {}; {consequence}", node_name(core, lost))
        }
        _ => return None,
    };
    Some(ToStarter::StderrNotice { subtask, attempt, text })
}
