//! Jobs that are not rerun because they would overwrite their files (see the job's `file_protection` module): what the cluster
//! sends them, and how they end.

use crate::cluster::state::durable::JobEntry;
use crate::cluster::{Cluster, ClusterAction, JobId};
use dc_job::job::JobEvent;
use dc_model::cluster::RankProgress;
use dc_model::syntax::restart_on::FILES_PROTECTED_MESSAGE;
use dc_model::wire::FileFootprint;
use dc_model::{Outcome, Tick};

impl JobEntry {
    /// Whether the job was preempted since it last started.
    pub(crate) fn is_run_preempted(&self) -> bool {
        let preemptions = &self.incidents().preemptions;
        preemptions.count > 0 && self.started_at.is_some_and(|started_at| started_at <= preemptions.at)
    }
}

impl Cluster {
    /// Whether a job fails instead of running again if it is stopped after it has written files, which a rerun would
    /// overwrite.
    #[must_use]
    pub fn protects_files(&self, id: JobId) -> bool {
        self.job(id).and_then(|view| view.job()).is_some_and(|job| job.protects_files())
    }

    /// Notifies a job of the ranks whose progress reports show that they use checkpoints.
    pub(crate) fn record_use_of_checkpoints(
        &mut self,
        now: Tick,
        id: JobId,
        progress: &[RankProgress],
        polls_for_checkpoints: bool,
        out: &mut Vec<ClusterAction>,
    ) {
        if self.protects_files(id) {
            let event = |&RankProgress { subtask, attempt, .. }| JobEvent::Footprint {
                subtask,
                attempt,
                footprint: FileFootprint::UsesCheckpoints,
            };
            let ranks = progress.iter().filter(|rank| polls_for_checkpoints || rank.checkpoints > 0);
            self.step_job_with_events(now, id, ranks.map(event), out);
        }
    }

    /// Returns the node name and the outcome of the job's attempt that was not run again because that would overwrite
    /// its files.
    fn attempt_denied_rerun(&self, id: JobId) -> Option<(&str, Outcome)> {
        let job = self.job(id)?.job()?;
        let entry = &job.durable().subtasks[job.subtask_refused_rerun()?.index()];
        Some((self.node_name(entry.node), entry.last_outcome?))
    }

    /// Returns the job that preempted this one, if the preemption ends this job because it may not run again.
    pub(crate) fn preemptor_that_ended_job(&self, id: JobId) -> Option<JobId> {
        let entry = self.durable.jobs.get(&id).filter(|entry| entry.is_run_preempted())?;
        self.attempt_denied_rerun(id).map(|_| entry.incidents().preemptions.by)
    }

    /// The end reason of a job that was not run again because that would overwrite its files.
    pub(crate) fn denied_rerun_text(&self, id: JobId) -> Option<String> {
        let (node, outcome) = self.attempt_denied_rerun(id)?;
        Some(match self.preemptor_that_ended_job(id) {
            Some(by) => format!("preempted by job {by}; {FILES_PROTECTED_MESSAGE}"),
            None => format!("a rank on {node}: {outcome}; {FILES_PROTECTED_MESSAGE}"),
        })
    }
}
