//! Jobs that end early and can be resumed (`dcrun --resume JOB`): the scheduler keeps their whole records, and nodes
//! their checkpoints and results, until they are forgotten. docs/design/cluster-states.md has the rules.

use crate::cluster::Jobs;
use crate::cluster::Tables;
use crate::cluster::state::durable::JobEntry;
use crate::cluster::{ClusterAction, JobId, NodeId};
use dc_job::job::{ArchivedJobState, SubtaskPhase};
use dc_model::cluster::ClusterRecord;
use dc_model::exit;
use dc_model::job::RunInputs;

/// The largest size in bytes of a resumable job's record and state together. A client gets both in one message; a
/// longer record would lose its lists on the way.
const RESUMABLE_BYTES_MAX: usize = 14 << 20;

impl JobEntry {
    /// Whether the job is of a kind that is always resumable: not a script with an allocation, and not a job that
    /// continues from its own directory.
    fn is_resumable_kind(&self) -> bool {
        self.resource_request.own_allocation.is_none()
            && RunInputs::decode(&self.resource_request.inputs)
                .is_ok_and(|inputs| inputs.shared_directory.is_empty())
    }

    /// Whether nodes keep the job's directories after its end.
    pub fn keeps_files(&self) -> bool {
        self.resource_request.keep_dirs || self.resource_request.waits.awaits_resume
    }

    /// Whether an ended job has left anything to resume from.
    pub fn is_resumable(&self, past: &ArchivedJobState) -> bool {
        let has_done = || {
            past.decode().is_ok_and(|state| {
                state
                    .subtasks
                    .iter()
                    .any(|entry| matches!(entry.phase, SubtaskPhase::Computed | SubtaskPhase::Merging))
            })
        };
        past.status != exit::OK
            && self.record.len() + past.bytes().len() <= RESUMABLE_BYTES_MAX
            && (self.resource_request.waits.awaits_resume || self.is_resumable_kind() && has_done())
    }
}

impl Jobs<'_> {
    /// Whether an ended step has left checkpoints or results, and its script may still come back for them.
    pub(crate) fn awaits_its_scripts_rerun(self, id: JobId) -> bool {
        let request = self.durable.jobs.get(&id).map(|entry| &entry.resource_request);
        let script =
            request.filter(|it| it.continues_in_rerun && it.waits.awaits_resume).and_then(|it| it.allocation);
        script.and_then(|script| self.jobs.live.get(&script)).is_some_and(|live| live.ended_at.is_none())
    }

    /// The nodes that an ended job has run on, in this run and in those that it was resumed from.
    pub(crate) fn nodes_with_files(self, id: JobId) -> Vec<NodeId> {
        let state = self.jobs.live.get(&id).and_then(|live| live.archived.as_ref()?.decode().ok());
        state.map(|state| state.nodes).unwrap_or_default()
    }
}

/// Journals that nodes keep a job's checkpoints and results for a resume. For a job that is about to end early and
/// may have such files.
pub(crate) fn keep_files_for_resume(tables: &mut Tables, id: JobId, out: &mut Vec<ClusterAction>) {
    let (Some(job_entry), Some(live)) = (tables.durable.jobs.get(&id), tables.jobs.live.get(&id)) else {
        return;
    };
    let mut entries = live.job.iter().flat_map(|job| &job.durable().subtasks);
    // A node may have been lost before it reported the checkpoints of which it left copies.
    let is_lost = |node| tables.nodes().get(node).is_some_and(|view| !view.is_connected());
    let may_have_copies =
        job_entry.resource_request.continues_in_rerun && entries.clone().any(|it| is_lost(it.node));
    // A resume skips a script's finished steps, so they count as its checkpoints.
    let has_done_steps = job_entry.incidents().steps.has_done_steps();
    let has_files = live.has_checkpoints
        || has_done_steps
        || may_have_copies
        || !job_entry.resource_request.resume_state.is_empty()
        || entries.any(|entry| entry.result.is_some() || entry.checkpoints.is_some());
    let is_resumable_script = job_entry.resource_request.own_allocation.is_some()
        && live.job.as_ref().map(|job| &job.spec().options).is_some_and(|options| {
            (options.failure.has_restart_files || has_done_steps) && options.array.is_none()
        });
    if has_files && (job_entry.is_resumable_kind() || is_resumable_script) {
        tables.commit_record(ClusterRecord::FilesKept { job: id }, out);
    }
}

/// Opens starters for a resumed job on the nodes of its earlier runs. Only a starter can read another user's
/// checkpoints for the node that needs them.
pub(crate) fn open_starters_on_earlier_nodes(tables: &mut Tables, id: JobId, out: &mut Vec<ClusterAction>) {
    let before = tables.jobs.live.get(&id).and_then(|live| live.job.as_ref()?.spec().resume_state.clone());
    for node in before.iter().flat_map(|before| before.nodes.iter().copied()) {
        if tables.nodes().get(node).is_some_and(|view| view.is_connected())
            && tables.set_has_starter(id, node, true)
        {
            out.push(ClusterAction::OpenStarter { node, job: id });
        }
    }
}

/// Removes the kept files of a job that is about to be forgotten. A disconnected node removes its files when it
/// registers.
pub(crate) fn remove_kept_files(tables: &Tables, id: JobId, out: &mut Vec<ClusterAction>) {
    if let Some(entry) =
        tables.durable.jobs.get(&id).filter(|entry| entry.keeps_files() && !entry.resource_request.keep_dirs)
    {
        let nodes = tables.jobs().nodes_with_files(id).into_iter();
        out.extend(nodes.map(|node| ClusterAction::CloseStarter { node, job: entry.uuid, remove: true }));
    }
}
