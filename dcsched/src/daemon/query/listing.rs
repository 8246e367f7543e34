//! Answers requests for lists of jobs and subtasks, split into messages of bounded length.

use super::progress::RunningAttempts;
use crate::daemon::jobs::job_cache::JobCache;
use crate::daemon::net::caller::Caller;
use crate::daemon::nodes::NodeLinks;
use dc_job::silence::SilenceJudge;
use dc_model::SubtaskId;
use dc_model::cluster::ToClient;
use dc_model::cluster::query::cores::{CoreOccupant, NodeCores};
use dc_model::cluster::query::privacy::Listed;
use dcsched_accounting::ledger::UsageLedger;
use dcsched_core::cluster::{Cluster, JobId, JobView, NodeId};

pub const ROWS_PER_MESSAGE_MAX: usize = 4096;
const SUBTASK_ROWS_PER_MESSAGE_MAX: u32 = 32_768;
/// Maximum number of pending jobs in a listing whose reason for waiting is looked up. For the others the long queue is
/// shown as the reason.
const PENDING_REASON_LOOKUPS_MAX: usize = 1000;

/// What the rows and details of jobs are built from.
pub struct JobListing<'a> {
    pub core: &'a Cluster,
    pub job_cache: &'a JobCache,
    pub attempts: &'a RunningAttempts,
    pub silences: &'a SilenceJudge,
    pub links: &'a NodeLinks,
    pub ledger: &'a UsageLedger,
}

impl JobListing<'_> {
    pub fn node_core_usage(&self, node: NodeId) -> NodeCores {
        let mut occupants = Vec::new();
        for (job, subtask) in self.attempts.started() {
            if let Some(view) = self.core.tables().job(job)
                && let Some(running) = view.job().and_then(|job| job.running(subtask))
                && running.placement.node == node.0
                && running.predecessor.is_none()
            {
                let subtask = self.job_cache.user_subtask_number(job, subtask);
                occupants.push(CoreOccupant { job: job.0, subtask, cpus: running.placement.cpus.clone() });
            }
        }
        NodeCores {
            topology: self.core.tables().node(node).and_then(|view| view.topology().cloned()),
            running: occupants,
        }
    }

    /// The jobs that a request for these `ids` lists; without any it asks for all.
    pub fn listed_jobs(&self, mut ids: Vec<JobId>, with_ended: bool) -> Vec<JobId> {
        if ids.is_empty() {
            ids.extend(self.core.tables().job_ids());
        }
        ids.retain(
            |id| matches!(self.core.tables().job(*id), Some(view) if with_ended || view.status().is_none()),
        );
        ids
    }

    /// Builds the message with the rows of the `listed` jobs from position `first` on.
    pub fn job_page(&self, caller: Caller, listed: &[JobId], first: usize) -> ToClient {
        let request = caller.request;
        let mut jobs = Vec::new();
        for (position, id) in listed.iter().enumerate().skip(first).take(ROWS_PER_MESSAGE_MAX) {
            jobs.extend(self.job_row(caller, *id, position < PENDING_REASON_LOOKUPS_MAX));
        }
        ToClient::Jobs { request, jobs, last: first + ROWS_PER_MESSAGE_MAX >= listed.len() }
    }

    /// Builds the message with a job's subtasks from the one that users know by the number `from`.
    pub fn subtask_page(&self, caller: Caller, view: &JobView<'_>, from: u32, count_max: u32) -> ToClient {
        let all = self.job_cache.subtask_count(view);
        let first = match self.job_cache.array(view.id) {
            Some(array) => array.count_below(from),
            None => from,
        };
        let end = first.saturating_add(count_max.min(SUBTASK_ROWS_PER_MESSAGE_MAX)).min(all);
        let ids = (first..end).map(SubtaskId);
        let mut subtasks = if view.archived().is_some() {
            self.ended_subtask_rows(view, ids).unwrap_or_default()
        } else if view.job().is_some() {
            ids.filter_map(|subtask| self.subtask_row(view, subtask)).collect()
        } else {
            ids.filter_map(|subtask| self.pending_subtask_row(view.id, subtask)).collect()
        };
        for row in &mut subtasks {
            row.subtask = self.job_cache.user_subtask_number(view.id, row.subtask);
        }
        let subtasks = subtasks.shown_to(caller.audience(view.uid()));
        ToClient::Subtasks { request: caller.request, subtasks, last: end >= all }
    }
}
