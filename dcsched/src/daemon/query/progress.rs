//! Progress reported by ranks. It is only a hint: kept outside the core for listings, and forwarded to subscribers. The
//! core gets the checkpoint counts if a queue preempts, and learns from them that a kernel uses dc.

use crate::daemon::{Daemon, DaemonError};
use dc_model::cluster::{RankProgress, ToClient};
use dc_model::{Attempt, JobUuid, SubtaskId};
use dcsched_core::cluster::{ClusterEvent, JobId, NodeId};
use std::collections::BTreeMap;

/// The latest progress report of each running attempt. Those of ended attempts are removed, which bounds the size.
#[derive(Debug, Default)]
pub struct RankProgressTable(BTreeMap<JobId, BTreeMap<SubtaskId, (Attempt, u64)>>);

impl RankProgressTable {
    /// Cells done by this attempt, as it reports.
    #[must_use]
    pub fn cells_done(&self, job: JobId, subtask: SubtaskId, attempt: Attempt) -> Option<u64> {
        let (of, cells) = self.0.get(&job)?.get(&subtask)?;
        (*of == attempt).then_some(*cells)
    }

    /// Cells done by all running attempts of a job.
    #[must_use]
    pub fn job_cells_done(&self, job: JobId) -> u64 {
        self.0.get(&job).map_or(0, |reports| reports.values().map(|(_, cells)| cells).sum())
    }

    pub fn forget(&mut self, job: JobId, subtask: SubtaskId) {
        if let Some(reports) = self.0.get_mut(&job) {
            reports.remove(&subtask);
            if reports.is_empty() {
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
    pub(crate) fn on_progress(
        &mut self,
        node: NodeId,
        uuid: JobUuid,
        mut ranks: Vec<RankProgress>,
        polls_for_checkpoints: bool,
    ) -> Result<(), DaemonError> {
        let Some(id) = self.core.jobs().job_by_uuid(uuid) else { return Ok(()) };
        let Some(view) = self.core.jobs().get(id) else { return Ok(()) };
        let Some(job) = view.job() else { return Ok(()) };
        ranks.retain_mut(|ranks| {
            let runs = job.running(ranks.subtask).is_some_and(|running| {
                running.attempt == ranks.attempt
                    && view.node_of_share(running.placement.node_share) == Some(node)
            });
            let cells = job.spec().needs.get(ranks.subtask.index()).map_or(0, |need| need.cells);
            ranks.cells = ranks.cells.min(cells);
            runs
        });
        if ranks.is_empty() {
            return Ok(());
        }
        let known = self.progress.0.entry(id).or_default();
        known.extend(ranks.iter().map(|ranks| (ranks.subtask, (ranks.attempt, ranks.cells))));
        let saves = polls_for_checkpoints || ranks.iter().any(|rank| rank.checkpoints > 0);
        if saves || self.core.queues().is_preemption_enabled() {
            self.step_core(ClusterEvent::Checkpoints {
                job: id,
                progress: ranks.clone(),
                polls_for_checkpoints,
            })?;
        }
        self.forward_to_subscribers(id, &ToClient::Progress { job: uuid, ranks });
        Ok(())
    }
}
