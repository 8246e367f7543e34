//! What the ledger knows of the earlier runs of jobs that have not ended. See docs/design/accounting.md.

use dc_model::cluster::query::accounting::AccountingEntry;
use dc_model::stored::StoredFormat;
use dc_model::{JobId, NodeId, SubtaskId, layouts};
use std::collections::{BTreeMap, BTreeSet};

/// A job that was stopped and requeued as a whole.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct RequeuedJob {
    /// The entry of all earlier runs together. It ends at the last requeue, and `runs` is their number.
    pub earlier: AccountingEntry,
    /// The start of the present run; 0 while it waits.
    pub started_ms: u64,
    /// The nodes of the present run.
    pub nodes: BTreeSet<NodeId>,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct RequeuedTasks {
    /// When each task was requeued, until its final entry is closed.
    since_ms: BTreeMap<SubtaskId, u64>,
    /// The array had ended before, so that all its other tasks have their entries.
    had_ended: bool,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Reruns {
    jobs: BTreeMap<JobId, RequeuedJob>,
    arrays: BTreeMap<JobId, RequeuedTasks>,
}

impl Reruns {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.jobs.is_empty() && self.arrays.is_empty()
    }

    #[must_use]
    pub fn job(&self, job: JobId) -> Option<&RequeuedJob> {
        self.jobs.get(&job)
    }

    /// When a task that lacks its final entry was requeued.
    #[must_use]
    pub fn task_requeued_ms(&self, job: JobId, subtask: SubtaskId) -> Option<u64> {
        self.arrays.get(&job)?.since_ms.get(&subtask).copied()
    }

    /// Whether a task got its final entry at an earlier end of its array.
    #[must_use]
    pub fn is_task_booked(&self, job: JobId, subtask: SubtaskId) -> bool {
        matches!(self.arrays.get(&job), Some(tasks) if tasks.had_ended && !tasks.since_ms.contains_key(&subtask))
    }

    pub(crate) fn on_job_requeued(&mut self, earlier: AccountingEntry) {
        self.jobs.insert(JobId(earlier.id), RequeuedJob { earlier, ..RequeuedJob::default() });
    }

    pub(crate) fn on_job_began(&mut self, job: JobId, unix_ms: u64) {
        if let Some(requeued) = self.jobs.get_mut(&job)
            && requeued.started_ms == 0
        {
            requeued.started_ms = unix_ms.max(requeued.earlier.ended_ms);
        }
    }

    pub(crate) fn on_node_used(&mut self, job: JobId, node: NodeId) {
        if let Some(requeued) = self.jobs.get_mut(&job) {
            requeued.nodes.insert(node);
        }
    }

    pub(crate) fn on_task_requeued(&mut self, job: JobId, subtask: SubtaskId, unix_ms: u64, had_ended: bool) {
        let tasks = self.arrays.entry(job).or_default();
        tasks.since_ms.insert(subtask, unix_ms);
        tasks.had_ended |= had_ended;
    }

    pub(crate) fn on_task_ended(&mut self, job: JobId, subtask: SubtaskId) {
        if let Some(tasks) = self.arrays.get_mut(&job) {
            tasks.since_ms.remove(&subtask);
        }
    }

    pub(crate) fn on_job_ended(&mut self, job: JobId) {
        self.jobs.remove(&job);
        self.arrays.remove(&job);
    }
}

layouts! { StoredFormat;
    struct Reruns { jobs, arrays }
    struct RequeuedJob { earlier, started_ms, nodes }
    struct RequeuedTasks { since_ms, had_ended }
}
