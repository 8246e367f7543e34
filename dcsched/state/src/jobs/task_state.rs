//! The journalled state that single tasks of arrays have for themselves. Most tasks have none.

use dc_model::cluster::After;
use dc_model::cluster::control::{TaskChange, TaskGap};
use dc_model::stored::StoredFormat;
use dc_model::{JobId, SubtaskId, Tick, layouts};
use dcsched_fit::SECOND_NS;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

type TaskKey = (JobId, SubtaskId);

/// What holds for a task until its attempt ends.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct TaskRun {
    pub gap: Option<TaskGap>,
    pub can_save: bool,
    pub suspended_since: Option<Tick>,
    pub has_lost_node: bool,
    /// The task was launched with less memory than its array asks for.
    pub has_less_memory: bool,
    pub is_requeued: bool,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct TaskStates {
    /// Time limits in seconds that are not the array's; 0: none.
    limits_s: BTreeMap<TaskKey, u32>,
    /// A resumed task keeps its entry, so that the order to resume is repeated when its node registers again.
    runs: BTreeMap<TaskKey, TaskRun>,
    pub delay_starts: DelayStarts,
}

layouts! { StoredFormat;
    struct TaskStates { limits_s, runs, delay_starts }
    struct TaskRun { gap, can_save, suspended_since, has_lost_node, has_less_memory, is_requeued }
}

fn tasks_of(job: JobId) -> RangeInclusive<TaskKey> {
    (job, SubtaskId(0))..=(job, SubtaskId(u32::MAX))
}

fn remove_job<V>(map: &mut BTreeMap<TaskKey, V>, job: JobId) {
    while let Some((&key, _)) = map.range(tasks_of(job)).next() {
        map.remove(&key);
    }
}

impl TaskStates {
    pub fn is_empty(&self) -> bool {
        self.limits_s.is_empty() && self.runs.is_empty() && self.delay_starts.is_empty()
    }

    pub fn limit_s(&self, job: JobId, subtask: SubtaskId) -> Option<u32> {
        self.limits_s.get(&(job, subtask)).copied()
    }

    pub fn limits_of(&self, job: JobId) -> impl Iterator<Item = (SubtaskId, u32)> {
        self.limits_s.range(tasks_of(job)).map(|((_, subtask), seconds)| (*subtask, *seconds))
    }

    pub fn run(&self, job: JobId, subtask: SubtaskId) -> Option<&TaskRun> {
        self.runs.get(&(job, subtask))
    }

    pub fn runs_of(&self, job: JobId) -> impl Iterator<Item = (SubtaskId, &TaskRun)> {
        self.runs.range(tasks_of(job)).map(|((_, subtask), run)| (*subtask, run))
    }

    pub fn requeued_tasks(&self, job: JobId) -> Vec<SubtaskId> {
        let requeued = self.runs_of(job).filter(|(_, run)| run.is_requeued);
        requeued.map(|(subtask, _)| subtask).collect()
    }

    pub fn tasks_in_gaps(&self) -> impl Iterator<Item = TaskKey> {
        self.runs.iter().filter(|(_, run)| run.gap.is_some()).map(|(key, _)| *key)
    }

    pub fn apply(&mut self, job: JobId, subtask: SubtaskId, change: TaskChange) {
        let key = (job, subtask);
        match change {
            TaskChange::TimeLimit { seconds } => {
                self.limits_s.insert(key, seconds);
                if let Some(run) = self.runs.get_mut(&key) {
                    run.gap = None;
                }
            }
            TaskChange::GapTaken(gap) => self.runs.entry(key).or_default().gap = Some(gap),
            TaskChange::CanSave => self.runs.entry(key).or_default().can_save = true,
            TaskChange::Suspended { since } => {
                self.runs.entry(key).or_default().suspended_since = Some(since)
            }
            TaskChange::Continued { ns } => {
                let run = self.runs.entry(key).or_default();
                run.suspended_since = None;
                if let Some(gap) = &mut run.gap {
                    gap.end = gap.end.saturating_add(ns);
                }
            }
            TaskChange::NodeReplaced => self.runs.entry(key).or_default().has_lost_node = true,
            TaskChange::MemoryRaised => self.runs.entry(key).or_default().has_less_memory = true,
            TaskChange::Requeued => self.runs.entry(key).or_default().is_requeued = true,
            TaskChange::RunEnded => {
                self.runs.remove(&key);
            }
        }
    }

    /// Leaves a task that is stopped at the end of its gap the rest of its time.
    pub fn on_gap_end(&mut self, job: JobId, subtask: SubtaskId, at: Tick) {
        if let Some(run) = self.run(job, subtask)
            && let Some(gap) = run.gap
            && gap.whole_s > 0
        {
            let unused_s = u32::try_from(gap.end.saturating_sub(at) / SECOND_NS).unwrap_or(u32::MAX);
            let ran_s = gap.length_s.saturating_sub(unused_s);
            self.limits_s.insert((job, subtask), gap.whole_s.saturating_sub(ran_s).max(1));
        }
    }

    /// A new time limit of a whole array replaces those of its tasks. A gap stays, since other jobs count on its end.
    pub fn on_array_time_limit(&mut self, job: JobId, seconds: u32) {
        remove_job(&mut self.limits_s, job);
        for (_, run) in self.runs.range_mut(tasks_of(job)) {
            if let Some(gap) = &mut run.gap {
                gap.whole_s = seconds;
            }
        }
    }

    pub fn on_job_forgotten(&mut self, job: JobId) {
        remove_job(&mut self.limits_s, job);
        remove_job(&mut self.runs, job);
        self.delay_starts.remove_job(job);
    }

    /// The stored times, for a correction of the time axis.
    pub fn times_mut(&mut self) -> impl Iterator<Item = &mut Tick> {
        let suspensions = self.runs.values_mut().filter_map(|run| run.suspended_since.as_mut());
        suspensions.chain(self.delay_starts.times_mut())
    }
}

/// The times from which the delays of `after:ARRAY+N` and `after:ARRAY_TASK+N` count. No other record has the start of a
/// task.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct DelayStarts {
    /// For each waiting job, the starts of what it waits for: an array, and a task's index or none for all tasks.
    by_job: BTreeMap<JobId, BTreeMap<(JobId, Option<u32>), Tick>>,
}

layouts! { StoredFormat; struct DelayStarts { by_job } }

impl DelayStarts {
    pub fn is_empty(&self) -> bool {
        self.by_job.is_empty()
    }

    pub fn get(&self, job: JobId, after: After) -> Option<Tick> {
        self.by_job.get(&job)?.get(&(after.job, after.task)).copied()
    }

    pub fn set(&mut self, job: JobId, after: After, at: Option<Tick>) {
        let starts = self.by_job.entry(job).or_default();
        match at {
            Some(at) => starts.insert((after.job, after.task), at),
            None => starts.remove(&(after.job, after.task)),
        };
    }

    pub fn remove_job(&mut self, job: JobId) {
        self.by_job.remove(&job);
    }

    /// The stored times, for a correction of the time axis.
    pub fn times_mut(&mut self) -> impl Iterator<Item = &mut Tick> {
        self.by_job.values_mut().flat_map(BTreeMap::values_mut)
    }
}
