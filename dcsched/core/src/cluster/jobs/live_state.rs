//! Simple questions about a job's state machine and its cores. The job may be unknown, undecoded or ended.

use crate::cluster::{JobId, NodeId, Tables};
use dc_job::job::Job;
use dc_model::job::Array;

impl Tables {
    /// Whether a job is known and has not been archived.
    pub(crate) fn is_unfinished(&self, id: JobId) -> bool {
        matches!(self.jobs.live(id), Some(live) if live.ended_at.is_none())
    }

    pub(crate) fn decoded_job(&self, id: JobId) -> Option<&Job> {
        self.jobs.live(id)?.job.as_deref()
    }

    /// The task indices of a decoded array.
    pub(crate) fn decoded_array(&self, id: JobId) -> Option<&Array> {
        self.decoded_job(id)?.spec().options.array.as_ref()
    }

    /// Whether an attempt of a job runs, or may have run since before the scheduler's restart.
    pub(crate) fn has_active_attempts(&self, id: JobId) -> bool {
        matches!(self.decoded_job(id), Some(job) if !job.is_idle())
    }

    /// Whether a job has cores in its node shares. What its allocation holds does not count.
    pub(crate) fn has_cores(&self, id: JobId) -> bool {
        matches!(self.jobs.live(id), Some(live) if live.node_shares.cores() > 0)
    }

    pub(crate) fn cores_on(&self, id: JobId, node: NodeId) -> u32 {
        match self.jobs.live(id) {
            Some(live) => live.node_shares.cores_on(node),
            None => 0,
        }
    }
}
