//! What the entries of array tasks need to know of runs that a fault or a pause has touched. It is not journalled: after
//! a restart of dcsched, such a run's start follows from its run time.

use dc_model::{Attempt, JobId, SubtaskId};
use std::collections::BTreeMap;

#[derive(Default, Debug)]
struct TaskRun {
    /// The start of the present run, if the ledger has moved it to take a pause off the run time.
    started_ms: Option<u64>,
    /// The last attempt that got the entry of an interrupted run.
    interrupted: Option<Attempt>,
}

#[derive(Default, Debug)]
pub(super) struct TaskRuns {
    by_job: BTreeMap<JobId, BTreeMap<SubtaskId, TaskRun>>,
}

impl TaskRuns {
    /// Call before the ledger moves a task's start.
    pub fn keep_start(&mut self, job: JobId, subtask: SubtaskId, started_ms: u64) {
        self.by_job.entry(job).or_default().entry(subtask).or_default().started_ms.get_or_insert(started_ms);
    }

    /// Takes the start that was kept for a run which ends.
    pub fn take_start(&mut self, job: JobId, subtask: SubtaskId) -> Option<u64> {
        self.by_job.get_mut(&job)?.get_mut(&subtask)?.started_ms.take()
    }

    /// Returns whether this is the attempt's first interruption. A node that returns may report its end again.
    pub fn note_interruption(&mut self, job: JobId, subtask: SubtaskId, attempt: Attempt) -> bool {
        let run = self.by_job.entry(job).or_default().entry(subtask).or_default();
        run.interrupted.replace(attempt) != Some(attempt)
    }

    pub fn on_job_ended(&mut self, job: JobId) {
        self.by_job.remove(&job);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_has_one_start_and_one_interruption() {
        let (job, task) = (JobId(1), SubtaskId(2));
        let mut runs = TaskRuns::default();
        runs.keep_start(job, task, 100);
        runs.keep_start(job, task, 200);
        assert_eq!([runs.take_start(job, task), runs.take_start(job, task)], [Some(100), None]);
        let are_first = [1, 1, 2].map(|attempt| runs.note_interruption(job, task, Attempt(attempt)));
        assert_eq!(are_first, [true, false, true]);
    }
}
