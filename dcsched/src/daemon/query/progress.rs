//! When the running attempts started, and the progress that their ranks report. Both are only hints for listings, and
//! are kept outside the core.

use crate::daemon::clock;
use dc_model::cluster::RankProgress;
use dc_model::{Attempt, SubtaskId, Tick};
use dcsched_core::cluster::{Cluster, JobId, NodeId};
use std::collections::BTreeMap;

/// Attempts are removed when they end, which bounds the size.
#[derive(Debug, Default)]
pub struct RunningAttempts {
    start_times: BTreeMap<(JobId, SubtaskId), Tick>,
    /// The cells that each attempt has last reported as done.
    progress: BTreeMap<JobId, BTreeMap<SubtaskId, (Attempt, u64)>>,
}

impl RunningAttempts {
    pub fn on_started(&mut self, job: JobId, subtask: SubtaskId) {
        self.start_times.insert((job, subtask), clock::now());
    }

    pub fn on_ended(&mut self, job: JobId, subtask: SubtaskId) {
        self.start_times.remove(&(job, subtask));
        if let Some(reports) = self.progress.get_mut(&job) {
            reports.remove(&subtask);
            if reports.is_empty() {
                self.progress.remove(&job);
            }
        }
    }

    pub fn on_job_ended(&mut self, job: JobId) {
        self.progress.remove(&job);
    }

    /// Keeps the reports of a job's ranks that a node has forwarded. Those about attempts that do not run there are
    /// removed from `ranks`.
    pub fn record_progress(
        &mut self,
        core: &Cluster,
        node: NodeId,
        id: JobId,
        ranks: &mut Vec<RankProgress>,
    ) {
        ranks.retain_mut(|rank| {
            let Some(view) = core.tables().job(id) else { return false };
            let Some(job) = view.job() else { return false };
            let Some(running) = job.running(rank.subtask) else { return false };
            if running.attempt != rank.attempt
                || view.node_of_share(running.placement.node_share) != Some(node)
            {
                return false;
            }
            rank.cells = match job.spec().needs.get(rank.subtask.index()) {
                Some(need) => rank.cells.min(need.cells),
                None => 0,
            };
            self.progress.entry(id).or_default().insert(rank.subtask, (rank.attempt, rank.cells));
            true
        });
    }

    /// The subtasks whose attempts have started since this scheduler did.
    pub fn started(&self) -> impl Iterator<Item = (JobId, SubtaskId)> {
        self.start_times.keys().copied()
    }

    #[must_use]
    pub fn start_time(&self, job: JobId, subtask: SubtaskId) -> Option<Tick> {
        self.start_times.get(&(job, subtask)).copied()
    }

    /// Cells done by this attempt, as it reports.
    #[must_use]
    pub fn cells_done(&self, job: JobId, subtask: SubtaskId, attempt: Attempt) -> Option<u64> {
        let (reporter, cells) = *self.progress.get(&job)?.get(&subtask)?;
        if reporter == attempt { Some(cells) } else { None }
    }

    /// Cells done by all running attempts of a job.
    #[must_use]
    pub fn job_cells_done(&self, job: JobId) -> u64 {
        match self.progress.get(&job) {
            Some(reports) => reports.values().map(|(_, cells)| cells).sum(),
            None => 0,
        }
    }
}
