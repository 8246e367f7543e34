//! Jobs that are not rerun because they would overwrite their files (see the job's `rerun` module): what the cluster
//! sends them, and how they end.

use super::durable::Kept;
use super::{Action, Cluster, JobId};
use crate::job::Event as JobEvent;
use dc_model::cluster::RankProgress;
use dc_model::restart_on::FILES_PROTECTED;
use dc_model::wire::FileFootprint;
use dc_model::{Outcome, Tick};

impl Kept {
    /// Whether the job was preempted since it last started.
    pub(super) fn is_run_preempted(&self) -> bool {
        let preemptions = &self.incidents().preemptions;
        preemptions.count > 0 && self.began.is_some_and(|began| began <= preemptions.at)
    }
}

impl Cluster {
    /// Whether a job would fail if it were stopped after it has written files.
    #[must_use]
    pub fn protects_files(&self, id: JobId) -> bool {
        self.job(id).and_then(|view| view.job()).is_some_and(|job| job.protects_files())
    }

    /// Notifies a job that its kernel uses dc, which is known because it reports progress.
    pub(super) fn note_use_of_dc(
        &mut self,
        now: Tick,
        id: JobId,
        said: &[RankProgress],
        out: &mut Vec<Action>,
    ) {
        if self.protects_files(id) {
            let event = |&RankProgress { subtask, attempt, checkpoints, .. }| JobEvent::Footprint {
                subtask,
                attempt,
                footprint: FileFootprint::of_slot(checkpoints),
            };
            self.step_job_all(now, id, said.iter().map(event), out);
        }
    }

    /// The node and the outcome of the attempt that was not run again.
    fn refused_attempt(&self, id: JobId) -> Option<(&str, Outcome)> {
        let job = self.job(id)?.job()?;
        let entry = &job.durable().entries[job.refused_rerun()?.index()];
        Some((self.name_of(entry.node), entry.last?))
    }

    /// The job that preempted this one, if this one ends because of that.
    pub(super) fn fatal_preemptor(&self, id: JobId) -> Option<JobId> {
        let kept = self.durable.jobs.get(&id).filter(|kept| kept.is_run_preempted())?;
        self.refused_attempt(id).map(|_| kept.incidents().preemptions.by)
    }

    /// Why a job has ended, if it was not run again.
    pub(super) fn refusal_text(&self, id: JobId) -> Option<String> {
        let (node, outcome) = self.refused_attempt(id)?;
        Some(match self.fatal_preemptor(id) {
            Some(by) => format!("preempted by job {by}; {FILES_PROTECTED}"),
            None => format!("a rank on {node}: {outcome}; {FILES_PROTECTED}"),
        })
    }
}
