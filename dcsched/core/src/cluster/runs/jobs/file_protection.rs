//! Jobs that are not restarted over what they have written (see the job's `file_protection` module): what the cluster
//! sends them, and how they end.

use crate::cluster::Cluster;
use dc_job::job::JobEvent;
use dc_model::cluster::RankProgress;
use dc_model::syntax::restart_on::FILES_PROTECTED_MESSAGE;
use dc_model::wire::FileFootprint;
use dc_model::{JobId, NodeId, Outcome, Tick};
use dcsched_state::{ClusterAction, Tables};

/// Whether a job's failed attempts are restarted only if their nodes report that this is harmless.
pub(crate) fn restarts_need_evidence(tables: &Tables, id: JobId) -> bool {
    matches!(tables.decoded_job(id), Some(job) if job.spec().options.restarts_need_evidence())
}

/// Returns the node name and the outcome of the job's attempt that was not run again because that would overwrite
/// its files.
fn attempt_denied_rerun(tables: &Tables, id: JobId) -> Option<(&str, Outcome)> {
    let job = tables.decoded_job(id)?;
    let entry = job.durable().subtasks.get(job.subtask_refused_rerun()?.index())?;
    Some((tables.node_name(NodeId(entry.node)), entry.last_outcome?))
}

/// Returns the job that preempted this one, if the preemption ends this job because it may not run again.
pub(crate) fn preemptor_that_ended_job(tables: &Tables, id: JobId) -> Option<JobId> {
    let entry = &tables.jobs[id];
    if entry.is_run_preempted() && attempt_denied_rerun(tables, id).is_some() {
        return Some(entry.incidents().preemptions.by);
    }
    None
}

/// The end reason of a job that was not run again because that would overwrite its files.
pub(crate) fn denied_rerun_text(tables: &Tables, id: JobId) -> Option<String> {
    let (node, outcome) = attempt_denied_rerun(tables, id)?;
    Some(match preemptor_that_ended_job(tables, id) {
        Some(by) => format!("preempted by job {by}; {FILES_PROTECTED_MESSAGE}"),
        None => format!("a rank on {node}: {outcome}; {FILES_PROTECTED_MESSAGE}"),
    })
}

impl Cluster {
    /// Notifies a job of the ranks whose progress reports show that they use checkpoints.
    pub(crate) fn record_use_of_checkpoints(
        &mut self,
        now: Tick,
        id: JobId,
        progress: &[RankProgress],
        polls_for_checkpoints: bool,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(job) = self.tables.decoded_job(id) else { return };
        let mut events = Vec::new();
        for &RankProgress { subtask, attempt, checkpoints, .. } in progress {
            if (polls_for_checkpoints || checkpoints > 0) && job.needs_evidence_for_restart(subtask) {
                events.push(JobEvent::Footprint {
                    subtask,
                    attempt,
                    footprint: FileFootprint::UsesCheckpoints,
                });
            }
        }
        if !events.is_empty() {
            self.step_job_with_events(now, id, events, out);
        }
    }
}
