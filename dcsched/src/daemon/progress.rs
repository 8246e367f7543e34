//! Progress reported by ranks. It is only a hint: kept outside the core for listings, and forwarded to subscribers. The
//! core gets the checkpoint counts if a queue preempts, and learns from them that a kernel uses dc.

use super::{Daemon, Failed};
use dc_model::cluster::{RankProgress, ToClient};
use dc_model::{Attempt, JobUuid, SubtaskId};
use dcsched_core::cluster::{Event, JobId, NodeId};
use std::collections::BTreeMap;

/// The last reports of running attempts. Those of ended attempts are removed, which bounds the size.
#[derive(Debug, Default)]
pub struct Progress(BTreeMap<JobId, BTreeMap<SubtaskId, (Attempt, u64)>>);

impl Progress {
    /// Cells done by this attempt, as it reports.
    #[must_use]
    pub fn of(&self, job: JobId, subtask: SubtaskId, attempt: Attempt) -> Option<u64> {
        let (of, cells) = self.0.get(&job)?.get(&subtask)?;
        (*of == attempt).then_some(*cells)
    }

    /// Cells done by all running attempts of a job.
    #[must_use]
    pub fn sum(&self, job: JobId) -> u64 {
        self.0.get(&job).map_or(0, |said| said.values().map(|(_, cells)| cells).sum())
    }

    pub fn forget(&mut self, job: JobId, subtask: SubtaskId) {
        if let Some(said) = self.0.get_mut(&job) {
            said.remove(&subtask);
            if said.is_empty() {
                self.0.remove(&job);
            }
        }
    }

    pub fn forget_job(&mut self, job: JobId) {
        self.0.remove(&job);
    }
}

impl Daemon {
    /// Handles rank reports forwarded by a node. Ignores those about attempts that do not run there.
    pub(super) fn on_progress(
        &mut self,
        node: NodeId,
        uuid: JobUuid,
        mut said: Vec<RankProgress>,
        is_asking: bool,
    ) -> Result<(), Failed> {
        let Some(id) = self.core.job_by_uuid(uuid) else { return Ok(()) };
        let Some(view) = self.core.job(id) else { return Ok(()) };
        let Some(job) = view.job() else { return Ok(()) };
        said.retain_mut(|said| {
            let runs = job.running(said.subtask).is_some_and(|running| {
                running.attempt == said.attempt && view.node_of_part(running.placement.part) == Some(node)
            });
            let cells = job.spec().needs.get(said.subtask.index()).map_or(0, |need| need.cells);
            said.cells = said.cells.min(cells);
            runs
        });
        if said.is_empty() {
            return Ok(());
        }
        let known = self.progress.0.entry(id).or_default();
        known.extend(said.iter().map(|said| (said.subtask, (said.attempt, said.cells))));
        if self.core.preempts() || self.core.protects_files(id) {
            self.step(Event::Checkpoints { job: id, said: said.clone(), is_asking })?;
        }
        self.pass_to_followers(id, &ToClient::Progress { job: uuid, said });
        Ok(())
    }
}
