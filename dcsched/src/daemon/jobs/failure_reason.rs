//! Why a job has failed, in one line: its node's message, or how its first failed subtask ended.

use crate::daemon::node_names::node_name;
use dc_job::job::SubtaskPhase;
use dc_model::cluster::query::privacy::Reason;
use dc_model::{LaunchStage, NodeId, Outcome, SubtaskId, exit};
use dc_sys::files::escaped;
use dcsched_core::cluster::{Cluster, JobView, UNMET_DEPENDENCY_PREFIX};
use std::io::Error;

/// How an array's task has failed.
pub(crate) fn task_failure(outcome: Outcome) -> String {
    outcome.to_string().replace("--subtask-time", "-t")
}

/// Returns why a job has ended with this status; empty for a success or a stop without a failure. The end need not be
/// on disk.
pub(crate) fn cause_of_failure(core: &Cluster, view: &JobView<'_>, status: u8) -> Reason {
    let recorded = view.end_reason().to_owned();
    if status == exit::OK || recorded.starts_with(UNMET_DEPENDENCY_PREFIX) {
        return Reason::public(recorded);
    }
    if !recorded.is_empty() {
        // It may quote a node, which names files.
        return Reason::private(recorded);
    }
    Reason::public(match first_failure(core, view, status) {
        Some(reason) => return reason,
        None if has_failed_to_merge_on_node(view, status) => format!(
            "its merge has failed: dc-{0}.merge or the job merge-{0} has the cause, and dcrun {1} {0} merges again",
            view.id,
            // A rerun that has only merged has nothing to resume.
            if matches!(dc_spool::job::decode(&view.record()), Ok(record) if record.options.has_kept_rows) {
                "--rerun"
            } else {
                "--resume"
            }
        ),
        None if status == exit::DC_ERROR => {
            "its dcrun has stopped it after an error, and has printed the cause".to_owned()
        }
        None => String::new(),
    })
}

fn has_failed_to_merge_on_node(view: &JobView<'_>, status: u8) -> bool {
    view.resource_request().detached
        && view.end_state(status) == dc_model::JobEndState::Failed
        && matches!(dc_spool::job::decode(&view.record()), Ok(record) if !record.options.merge_command.is_empty())
}

/// Describes the first failed subtask that has the job's status, or else the first of all.
fn first_failure(core: &Cluster, view: &JobView<'_>, status: u8) -> Option<Reason> {
    let archived = view.archived().and_then(|archived| archived.decode().ok());
    let durable = archived.as_ref().or(view.job().map(|job| job.durable()))?;
    let failed = (0u32..).zip(&durable.subtasks).filter(|(_, entry)| entry.phase == SubtaskPhase::Failed);
    let (subtask, entry) = failed
        .clone()
        .min_by_key(|(_, entry)| entry.last_outcome.map(Outcome::exit_status) != Some(status))?;
    let outcome = entry.last_outcome.or_else(|| durable.gang.as_ref()?.last_outcome)?;
    let record = dc_spool::job::decode(&view.record()).ok()?;
    let how = match outcome {
        Outcome::NotLaunched { stage: LaunchStage::Exec, errno } => Reason::private(format!(
            "cannot execute {}: {}",
            escaped(record.program_of(SubtaskId(subtask))),
            Error::from_raw_os_error(errno)
        )),
        Outcome::NotLaunched { stage: LaunchStage::Directory, errno } => Reason::private(format!(
            "cannot enter {}: {}",
            escaped(&record.cwd),
            Error::from_raw_os_error(errno)
        )),
        // Only a batch script has --no-requeue from its user.
        Outcome::NODE_FAILED if !view.resource_request().detached => {
            Reason::public("the node failed".to_owned())
        }
        Outcome::Signalled(_) => Reason::public(format!("killed by {outcome}")),
        Outcome::Exited(exit::NOT_FOUND) if view.is_script() || record.options.array.is_some() => {
            Reason::public(format!("{outcome}, as for a command that is not found"))
        }
        outcome => Reason::public(outcome.to_string()),
    };
    let others = match failed.count() - 1 {
        0 => String::new(),
        1 => "; 1 more has failed".to_owned(),
        others => format!("; {others} more have failed"),
    };
    if let Some(index) = record.options.array.and_then(|array| array.index(SubtaskId(subtask))) {
        return Some(match entry.node {
            0 => Reason::public(format!("task {index} was cancelled{others}")),
            node => how.framed(|how| {
                let how = how.replace("--subtask-time", "-t");
                format!("task {index} on {}: {how}{others}", node_name(core, NodeId(node)))
            }),
        });
    }
    let what = if view.is_script() { "the script".to_owned() } else { format!("subtask {subtask}") };
    Some(how.framed(|how| format!("{what} on {}: {how}{others}", node_name(core, NodeId(entry.node)))))
}
