//! The gathers of jobs, and how long those that have started early may stay.

use crate::tables::Tables;
use dc_model::{JobId, NodeId, Tick};
use std::collections::BTreeMap;

/// For how long an early gather may stay.
#[derive(Clone, Copy, Debug)]
pub enum Stay {
    /// Its job has cores on all its nodes.
    WithRanks,
    /// Its job has left a node, and computes on others.
    AfterRanks { until: Tick },
    /// Its job waits for the merge.
    ForMerge { until: Tick },
}

#[derive(Default, Debug)]
pub struct EarlyGathers {
    /// By the gather's own number, until it has ended.
    pub stays: BTreeMap<JobId, Stay>,
    pub next_check: Tick,
}

impl EarlyGathers {
    pub fn add(&mut self, id: JobId) {
        self.stays.insert(id, Stay::WithRanks);
    }

    pub fn remove(&mut self, id: JobId) {
        self.stays.remove(&id);
    }
}

/// The gather job that brings another job's results to one node. Stored until that job ends or gets another.
#[derive(Debug)]
pub struct GatherJob {
    pub id: JobId,
    /// Whether it was submitted before the merge was due. Only such a gather can be followed by another.
    pub is_early: bool,
}

#[derive(Default, Debug)]
pub struct GatherJobs {
    /// The key is the job whose results the gather collects.
    pub by_job: BTreeMap<JobId, GatherJob>,
}

impl GatherJobs {
    #[inline]
    pub fn has_gather_of(&self, id: JobId) -> bool {
        self.by_job.contains_key(&id)
    }
}

impl Tables {
    /// The jobs on a node that count for `--exclusive`.
    pub fn jobs_sharing_node(&self, node: NodeId) -> impl Iterator<Item = JobId> {
        let all = self.nodes.live(node).into_iter().flat_map(|node| node.jobs.iter().copied());
        all.filter(|id| !self.early_gathers.stays.contains_key(id))
    }

    /// The job that has a node to itself, if there is one.
    pub fn sole_job_on(&self, node: NodeId) -> Option<JobId> {
        let mut jobs = self.jobs_sharing_node(node);
        let first = jobs.next()?;
        if jobs.next().is_some() {
            return None;
        }
        Some(first)
    }

    /// Whether job `id` has a merge ahead, so that a job submitted into it is a gather.
    pub fn takes_gather(&self, id: JobId) -> bool {
        let Some(view) = self.job(id) else { return false };
        if self.durable.allocations.contains_key(&id) {
            return false;
        }
        if view.waits_for_merge() {
            return true;
        }
        !self.is_being_stopped(id) && matches!(view.job(), Some(job) if job.spec().has_merge())
    }

    /// Whether job `id` is the gather of a job that has not ended.
    #[must_use]
    pub fn is_gather(&self, id: JobId) -> bool {
        let Some(of) = self.allocation_of(id) else { return false };
        matches!(self.gathers.by_job.get(&of), Some(gather) if gather.id == id)
    }
}
