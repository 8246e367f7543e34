//! The job numbers of arrays' tasks. An array gets a range of them at its submission, and frees it when it is forgotten.

use super::view::JobView;
use crate::tables::Tables;
use dc_model::cluster::{After, ResourceRequest, RunId, When};
use dc_model::job::Array;
use dc_model::slurm::{self, TASK_NUMBERS};
use dc_model::{JobId, SubtaskId};
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug)]
struct NumberedArray {
    job: JobId,
    /// The number after its last one.
    end: u64,
}

#[derive(Clone, Default, Debug)]
pub struct TaskNumbers {
    /// The end of the latest range, or 0 if there was none. Snapshots store only this.
    latest_end: u64,
    by_first_number: BTreeMap<u64, NumberedArray>,
}

impl TaskNumbers {
    pub fn latest_end(&self) -> u64 {
        self.latest_end
    }

    pub fn set_latest_end(&mut self, end: u64) {
        self.latest_end = end;
    }

    /// Skips numbers that may have been used since a backup. It skips at most half of all, since they begin anew at their
    /// end.
    pub fn skip(&mut self, count: u64) {
        let all = TASK_NUMBERS.end - TASK_NUMBERS.start;
        let used = self.latest_end.saturating_sub(TASK_NUMBERS.start) % all;
        self.latest_end = TASK_NUMBERS.start + (used + count.min(all / 2)) % all;
    }

    /// The first number of the next free range for so many tasks; `None` if known arrays leave no room.
    pub fn free_range(&self, tasks: u32) -> Option<u32> {
        let tasks = u64::from(tasks);
        let mut first = self.latest_end.max(TASK_NUMBERS.start);
        let mut has_wrapped = false;
        loop {
            if first + tasks > TASK_NUMBERS.end {
                if has_wrapped {
                    return None;
                }
                has_wrapped = true;
                first = TASK_NUMBERS.start;
            }
            match self.by_first_number.range(..first + tasks).next_back() {
                Some((_, other)) if other.end > first => first = other.end,
                _ => return u32::try_from(first).ok(),
            }
        }
    }

    pub fn on_job_added(&mut self, job: JobId, request: &ResourceRequest) {
        if request.first_task_number > 0 {
            let first = u64::from(request.first_task_number);
            self.latest_end = first + u64::from(request.scheduling.subtasks);
            self.by_first_number.insert(first, NumberedArray { job, end: self.latest_end });
        }
    }

    pub fn on_job_forgotten(&mut self, request: &ResourceRequest) {
        self.by_first_number.remove(&request.first_task_number.into());
    }

    fn find(&self, number: u64) -> Option<(JobId, SubtaskId)> {
        let (first, array) = self.by_first_number.range(..=number).next_back()?;
        // The last task has its array's number. Lists show it with the last of the range while another row has that.
        if number >= array.end {
            return None;
        }
        Some((array.job, SubtaskId(u32::try_from(number - first).ok()?)))
    }
}

/// The number of the job after this one. Jobs leave out the numbers of tasks.
pub fn next_job_number(last: JobId) -> JobId {
    let next = last.next();
    if TASK_NUMBERS.contains(&next.0) { JobId(TASK_NUMBERS.end) } else { next }
}

impl JobView<'_> {
    /// The value of `SLURM_JOB_ID` in the job, or in the task with this index.
    #[must_use]
    pub fn number_of(&self, array: Option<&Array>, task: Option<u32>) -> u64 {
        match (array, task) {
            (Some(array), Some(index)) => {
                slurm::task_number(self.id.0, self.resource_request().first_task_number, array, index)
            }
            _ => self.id.0,
        }
    }

    /// The job number of a row with these tasks: that of the last one. It is 0 in an array of an earlier release, and in
    /// other jobs.
    #[must_use]
    pub fn number_of_tasks(&self, array: Option<&Array>, tasks: Option<&Array>) -> u64 {
        if self.resource_request().first_task_number == 0 {
            return 0;
        }
        let last = tasks.and_then(|tasks| tasks.index(SubtaskId(tasks.count().saturating_sub(1))));
        self.number_of(array, last)
    }
}

impl Tables {
    /// The task of a known array that has this job number. The array's own number is not looked up.
    #[must_use]
    pub fn task_of_number(&self, number: u64) -> Option<RunId> {
        if !TASK_NUMBERS.contains(&number) {
            return None;
        }
        let (job, subtask) = self.durable.task_numbers.find(number)?;
        let index = self.spec_of(job)?.options.array.as_ref()?.index(subtask)?;
        Some(RunId::new(job, Some(index)))
    }

    /// Makes the dependencies that name a task by its job number name its array and index.
    pub fn resolve_task_numbers(&self, dependencies: &mut [After]) {
        for after in dependencies {
            if after.task.is_none()
                && let Some(RunId { job, task }) = self.task_of_number(after.job.0)
            {
                let when = if after.when == When::AfterCorr { When::AfterOk } else { after.when };
                *after = After { when, job, task, ..*after };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(numbers: &mut TaskNumbers, job: JobId, tasks: u32) -> ResourceRequest {
        let first_task_number = numbers.free_range(tasks).unwrap();
        let mut request = ResourceRequest { first_task_number, ..ResourceRequest::default() };
        request.scheduling.subtasks = tasks;
        numbers.on_job_added(job, &request);
        request
    }

    #[test]
    fn numbers_begin_anew_at_their_end_and_leave_out_those_in_use() {
        let start = TASK_NUMBERS.start;
        let mut numbers = TaskNumbers::default();
        let forgotten = add(&mut numbers, JobId(1), 5);
        add(&mut numbers, JobId(2), 3);
        numbers.on_job_forgotten(&forgotten);
        numbers.set_latest_end(TASK_NUMBERS.end - 5);
        assert_eq!(numbers.free_range(5).map(u64::from), Some(TASK_NUMBERS.end - 5));
        assert_eq!(u64::from(add(&mut numbers, JobId(3), 6).first_task_number), start + 8);
        let found = [4, 5, 6, 7, 8].map(|offset| numbers.find(start + offset));
        assert_eq!(
            found,
            [
                None,
                Some((JobId(2), SubtaskId(0))),
                Some((JobId(2), SubtaskId(1))),
                Some((JobId(2), SubtaskId(2))),
                Some((JobId(3), SubtaskId(0)))
            ]
        );
        assert_eq!(numbers.free_range((TASK_NUMBERS.end - start) as u32), None);
    }

    #[test]
    fn a_skip_goes_on_at_the_first_number() {
        let mut numbers = TaskNumbers::default();
        numbers.set_latest_end(TASK_NUMBERS.end - 5);
        numbers.skip(7);
        assert_eq!(numbers.latest_end(), TASK_NUMBERS.start + 2);
        numbers.skip(u64::MAX);
        assert_eq!(numbers.latest_end(), TASK_NUMBERS.start.midpoint(TASK_NUMBERS.end) + 2);
    }

    #[test]
    fn no_job_gets_the_number_of_a_task() {
        assert_eq!(
            [7, TASK_NUMBERS.start - 1].map(JobId).map(next_job_number),
            [8, TASK_NUMBERS.end].map(JobId)
        );
    }
}
