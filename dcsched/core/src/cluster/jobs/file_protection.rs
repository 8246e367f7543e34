//! Jobs that are not rerun because they would overwrite their files (see the job's `file_protection` module): what the cluster
//! sends them, and how they end.

use crate::cluster::JobId;
use crate::cluster::Jobs;
use crate::cluster::Tables;
use crate::cluster::request::Request;
use crate::cluster::state::durable::JobEntry;
use dc_job::job::JobEvent;
use dc_model::Outcome;
use dc_model::cluster::RankProgress;
use dc_model::syntax::restart_on::FILES_PROTECTED_MESSAGE;
use dc_model::wire::FileFootprint;

impl JobEntry {
    /// Whether the job was preempted since it last started.
    pub(crate) fn is_run_preempted(&self) -> bool {
        let preemptions = &self.incidents().preemptions;
        preemptions.count > 0 && self.started_at.is_some_and(|started_at| started_at <= preemptions.at)
    }
}

impl Jobs<'_> {
    /// Whether a job fails instead of running again if it is stopped after it has written files, which a rerun would
    /// overwrite.
    #[must_use]
    pub fn protects_files(self, id: JobId) -> bool {
        self.get(id).and_then(|view| view.job()).is_some_and(|job| job.protects_files())
    }
}

/// Notifies a job of the ranks whose progress reports show that they use checkpoints.
pub(crate) fn record_use_of_checkpoints(
    tables: &mut Tables,
    id: JobId,
    progress: &[RankProgress],
    polls_for_checkpoints: bool,
) -> Vec<Request> {
    let mut requests = Vec::new();
    if tables.jobs().protects_files(id) {
        let event = |&RankProgress { subtask, attempt, .. }| JobEvent::Footprint {
            subtask,
            attempt,
            footprint: FileFootprint::UsesCheckpoints,
        };
        let ranks = progress.iter().filter(|rank| polls_for_checkpoints || rank.checkpoints > 0);
        requests.push(Request::step(id, ranks.map(event)));
    }
    requests
}

/// Returns the node name and the outcome of the job's attempt that was not run again because that would overwrite
/// its files.
fn attempt_denied_rerun(tables: &Tables, id: JobId) -> Option<(&str, Outcome)> {
    let job = tables.jobs().get(id)?.job()?;
    let entry = &job.durable().subtasks[job.subtask_refused_rerun()?.index()];
    Some((tables.nodes().node_name(entry.node), entry.last_outcome?))
}

/// Returns the job that preempted this one, if the preemption ends this job because it may not run again.
pub(crate) fn preemptor_that_ended_job(tables: &Tables, id: JobId) -> Option<JobId> {
    let entry = tables.durable.jobs.get(&id).filter(|entry| entry.is_run_preempted())?;
    attempt_denied_rerun(tables, id).map(|_| entry.incidents().preemptions.by)
}

/// The end reason of a job that was not run again because that would overwrite its files.
pub(crate) fn denied_rerun_text(tables: &Tables, id: JobId) -> Option<String> {
    let (node, outcome) = attempt_denied_rerun(tables, id)?;
    Some(match preemptor_that_ended_job(tables, id) {
        Some(by) => format!("preempted by job {by}; {FILES_PROTECTED_MESSAGE}"),
        None => format!("a rank on {node}: {outcome}; {FILES_PROTECTED_MESSAGE}"),
    })
}
