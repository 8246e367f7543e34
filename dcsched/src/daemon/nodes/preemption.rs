//! The messages of preemption and of moves: the fetching of checkpoints, and the lines for the victim's user.

use crate::daemon::node_names::node_name;
use dc_model::cluster::MoveCause;
use dc_model::wire::ToStarter;
use dc_model::{Attempt, JobUuid, SubtaskId};
use dcsched_core::cluster::{Cluster, JobId, JobView, NodeId};

/// A line for the user of a job that is preempted or moved.
pub enum VictimNotice {
    /// A script gets the line in its output, through the starter on each of these nodes.
    ToStarters(JobUuid, Vec<(NodeId, ToStarter)>),
    /// The subscribers of any other job get the line as if it came from this node.
    ToSubscribers(JobUuid, NodeId, String),
}

/// The notice for the user of a preempted job. The messages that stop the job follow it.
pub fn preemption_notice(
    core: &Cluster,
    id: JobId,
    subtask: Option<SubtaskId>,
    by: JobId,
) -> Option<VictimNotice> {
    let view = core.tables().job(id)?;
    let consequence = if view.is_script() && view.resource_request().no_requeue {
        "it does not run again (--no-requeue)"
    } else if core.tables().protects_files(id) {
        "it starts again only if it has written no files (--restarts)"
    } else {
        "it starts again when cores are free"
    };
    victim_notice(&view, subtask, &format!("is preempted by job {by}; {consequence}"))
}

pub fn move_notice(
    core: &Cluster,
    id: JobId,
    subtask: Option<SubtaskId>,
    cause: MoveCause,
) -> Option<VictimNotice> {
    let view = core.tables().job(id)?;
    let what = match cause {
        MoveCause::Drain if view.is_script() => {
            "has saved and leaves a drained node; it continues ahead of the queue, from the script's first line"
        }
        MoveCause::Drain => "has saved and leaves a drained node; it continues ahead of the queue",
        MoveCause::GapEnd => "stops at the end of its gap (--time-min); it continues when cores are free",
    };
    victim_notice(&view, subtask, what)
}

/// Tells a user that `what` happens to a job or a subtask.
fn victim_notice(view: &JobView<'_>, subtask: Option<SubtaskId>, what: &str) -> Option<VictimNotice> {
    let id = view.id;
    let job = view.job()?;
    let running = match subtask {
        Some(subtask) => job.running(subtask).cloned().into_iter().collect(),
        None => job.all_running(),
    };
    let text = match subtask {
        Some(subtask) => match job.spec().options.array.as_ref().and_then(|array| array.index(subtask)) {
            Some(index) => format!("task {id}_{index} {what}"),
            None => format!("subtask {subtask} of job {id} {what}"),
        },
        None => format!("job {id} {what}"),
    };
    if !view.is_script() {
        return Some(VictimNotice::ToSubscribers(view.uuid(), NodeId(running.first()?.placement.node), text));
    }
    let mut notices = Vec::new();
    for run in &running {
        let notice =
            ToStarter::StderrNotice { subtask: run.subtask, attempt: run.attempt, text: text.clone() };
        notices.push((NodeId(run.placement.node), notice));
    }
    Some(VictimNotice::ToStarters(view.uuid(), notices))
}

/// Whether a node must fetch checkpoints before it launches this attempt, because the job was preempted, moved or
/// rebalanced.
pub fn needs_checkpoints_fetched(
    core: &Cluster,
    view: &JobView<'_>,
    subtask: SubtaskId,
    attempt: Attempt,
) -> bool {
    if attempt <= Attempt(1) {
        return false;
    }
    // After a restore too, a job's checkpoints may be on other nodes than those that it gets.
    let is_restored = view.id <= core.tables().last_job_at_restore();
    let rebalances = matches!(view.job(), Some(job) if job.spec().options.rebalances());
    let has_restarted = !view.step_history().restarted_attempts(subtask).is_empty();
    is_restored || rebalances || has_restarted || view.preemptions().count > 0 || view.move_count() > 0
}

/// The notice for the output of a detached job that goes on on `node` after a preemption.
pub fn continuation_notice(
    core: &Cluster,
    view: &JobView<'_>,
    node: NodeId,
    subtask: SubtaskId,
    attempt: Attempt,
) -> Option<ToStarter> {
    let past = view.preemptions();
    let was_stopped = past.count > 0 && (past.subtasks.is_empty() || past.subtasks.contains_key(&subtask));
    if !was_stopped || !view.resource_request().detached || view.is_script() {
        return None;
    }
    let text =
        format!("job {} was preempted by job {}, and goes on on {}", view.id, past.by, node_name(core, node));
    Some(ToStarter::StderrNotice { subtask, attempt, text })
}
