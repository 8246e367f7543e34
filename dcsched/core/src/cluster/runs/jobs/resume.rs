//! Jobs that end early and can be resumed (`dcrun --resume JOB`): the scheduler keeps their whole records, and nodes
//! their checkpoints and results, until they are forgotten. docs/design/cluster-states.md has the rules.

use dc_job::job::DurableSubtaskState;
use dc_model::cluster::ClusterRecord;
use dc_model::{JobId, NodeId};
use dcsched_state::{ClusterAction, Tables};

/// Whether an ended step has left checkpoints or results, and its script may still come back for them.
pub(crate) fn awaits_its_scripts_rerun(tables: &Tables, id: JobId) -> bool {
    let entry = &tables.jobs[id];
    let request = &entry.resource_request;
    let Some(script) = request.allocation else { return false };
    request.continues_in_rerun && request.waits.awaits_resume && tables.is_unfinished(script)
}

/// The nodes that an ended job has run on, in this run and in those that it was resumed from.
pub(crate) fn nodes_with_files(tables: &Tables, id: JobId) -> Vec<NodeId> {
    let live = &tables.jobs[id].live;
    if let Some(past) = &live.archived
        && let Ok(state) = past.decode()
    {
        return state.nodes.into_iter().map(NodeId).collect();
    }
    Vec::new()
}

/// Journals that nodes keep the results of a job that is about to succeed without a merge, so that a dcrun can fetch them.
pub(crate) fn keep_unmerged_results(tables: &mut Tables, id: JobId, out: &mut Vec<ClusterAction>) {
    let entry = &tables.jobs[id];
    let Some(job) = tables.decoded_job(id) else { return };
    // The results of --map go into a store if they are not merged.
    let is_delivered = job.spec().has_merge() || job.spec().options.declining_status.is_some();
    let has_results = job.durable().subtasks.iter().any(|subtask| subtask.result.is_some());
    if !is_delivered && has_results && entry.is_resumable_kind() {
        tables.commit_record(ClusterRecord::FilesKept { job: id }, out);
    }
}

/// Journals that nodes keep a job's checkpoints and results for a resume. For a job that is about to end early and
/// may have such files.
pub(crate) fn keep_files_for_resume(tables: &mut Tables, id: JobId, out: &mut Vec<ClusterAction>) {
    let entry = &tables.jobs[id];
    let live = &tables.jobs[id].live;
    let request = &entry.resource_request;
    let subtasks: &[DurableSubtaskState] = match &live.job {
        Some(job) => &job.durable().subtasks,
        None => &[],
    };
    // A node may have been lost before it reported the checkpoints of which it left copies.
    let is_lost = |node| matches!(tables.node(node), Some(view) if !view.is_connected());
    let may_have_copies =
        request.continues_in_rerun && subtasks.iter().any(|subtask| is_lost(NodeId(subtask.node)));
    // A resume skips a script's finished steps, so they count as its checkpoints.
    let has_done_steps = entry.incidents().steps.has_done_steps();
    let has_files = live.has_checkpoints
        || has_done_steps
        || may_have_copies
        || !request.resume_state.is_empty()
        || subtasks.iter().any(|subtask| subtask.result.is_some() || subtask.checkpoints.is_some());
    let is_resumable_script = match &live.job {
        Some(job) if entry.kind.runs_script() => {
            let options = &job.spec().options;
            (options.failure.has_restart_files || has_done_steps) && options.array.is_none()
        }
        _ => false,
    };
    if has_files && (entry.is_resumable_kind() || is_resumable_script) {
        tables.commit_record(ClusterRecord::FilesKept { job: id }, out);
    }
}

/// Opens starters for a resumed job on the nodes of its earlier runs. Only a starter can read another user's
/// checkpoints for the node that needs them.
pub(crate) fn open_starters_on_earlier_nodes(tables: &mut Tables, id: JobId, out: &mut Vec<ClusterAction>) {
    let Some(job) = tables.decoded_job(id) else { return };
    let Some(before) = job.spec().resume_state.clone() else { return };
    for node in before.nodes.iter().copied().map(NodeId) {
        let is_connected = matches!(tables.node(node), Some(view) if view.is_connected());
        if is_connected && tables.set_has_starter(id, node, true) {
            out.push(ClusterAction::OpenStarter { node, job: id });
        }
    }
}

/// Removes the kept files of a job that is about to be forgotten. A disconnected node removes its files when it
/// registers.
pub(crate) fn remove_kept_files(tables: &Tables, id: JobId, out: &mut Vec<ClusterAction>) {
    let entry = &tables.jobs[id];
    if !entry.keeps_files() || entry.resource_request.keep_dirs {
        return;
    }
    for node in nodes_with_files(tables, id) {
        out.push(ClusterAction::CloseStarter { node, job: entry.uuid, remove: true });
    }
}
