//! When the pending tasks of open arrays were cancelled. Such tasks share entries, which are closed with their array.

use dc_model::stored::StoredFormat;
use dc_model::{JobId, SubtaskId, layouts};
use std::collections::BTreeMap;

/// Tasks that are cancelled within this time get the same end, so that the tasks of one command share an entry.
const SAME_END_MS: u64 = 1000;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct TaskEnds {
    ended_ms: BTreeMap<SubtaskId, u64>,
    /// The end that further tasks may share; 0 if there is none.
    latest_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct CancelledTasks {
    arrays: BTreeMap<JobId, TaskEnds>,
}

impl CancelledTasks {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.arrays.is_empty()
    }

    #[must_use]
    pub fn ended_ms(&self, job: JobId, subtask: SubtaskId) -> Option<u64> {
        self.arrays.get(&job)?.ended_ms.get(&subtask).copied()
    }

    pub(crate) fn on_task_cancelled(&mut self, job: JobId, subtask: SubtaskId, unix_ms: u64) {
        let tasks = self.arrays.entry(job).or_default();
        if unix_ms.abs_diff(tasks.latest_ms) >= SAME_END_MS {
            tasks.latest_ms = unix_ms;
        }
        tasks.ended_ms.insert(subtask, tasks.latest_ms);
    }

    /// A requeued task's next end must follow its last one, so it shares no earlier time.
    pub(crate) fn on_task_requeued(&mut self, job: JobId, subtask: SubtaskId) {
        if let Some(tasks) = self.arrays.get_mut(&job) {
            tasks.ended_ms.remove(&subtask);
            tasks.latest_ms = 0;
        }
    }

    pub(crate) fn on_job_ended(&mut self, job: JobId) {
        self.arrays.remove(&job);
    }
}

layouts! { StoredFormat;
    struct CancelledTasks { arrays }
    struct TaskEnds { ended_ms, latest_ms }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tasks_that_are_cancelled_together_share_their_end() {
        let job = JobId(7);
        let mut tasks = CancelledTasks::default();
        for (subtask, unix_ms) in [(0, 5000), (1, 5900), (2, 6100), (3, 6200)] {
            tasks.on_task_cancelled(job, SubtaskId(subtask), unix_ms);
        }
        tasks.on_task_requeued(job, SubtaskId(3));
        tasks.on_task_cancelled(job, SubtaskId(4), 6300);
        let ends = [0, 1, 2, 3, 4].map(|subtask| tasks.ended_ms(job, SubtaskId(subtask)));
        assert_eq!(ends, [Some(5000), Some(5000), Some(6100), None, Some(6300)]);
        tasks.on_job_ended(job);
        assert!(tasks.is_empty());
    }
}
