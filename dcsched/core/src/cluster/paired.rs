//! `aftercorr`: each task of an array waits for the task with the same index in another array. Which tasks are blocked
//! follows from the states of both jobs, so only the end of the whole wait is a record. docs/design/cluster-states.md has the table.

use super::{Action, Cluster, JobId};
use crate::job::{Durable, Entry, Event as JobEvent, Phase};
use dc_model::cluster::{After, ClusterRecord, When};
use dc_model::job::Array;
use dc_model::{Record, SubtaskId, Tick, exit};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Default, Debug)]
pub(super) struct Paired {
    /// For each job, the arrays that wait for its tasks.
    by_other: BTreeMap<JobId, BTreeSet<JobId>>,
    /// Arrays to check again: the task with this index, or all tasks.
    again: BTreeSet<(JobId, Option<u32>)>,
}

/// What an `aftercorr` dependency means for one task. Of several dependencies the greatest value counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fate {
    Runs,
    Waits,
    Cancelled,
}

/// The job that an array's tasks wait for.
pub(super) struct Other<'a> {
    tasks: Option<(Cow<'a, Array>, Cow<'a, Durable>)>,
    /// The verdict for tasks whose counterpart is missing or has not ended.
    rest: Fate,
}

impl Other<'_> {
    pub fn task(&self, index: u32) -> Option<&Entry> {
        self.tasks.as_ref().and_then(|(array, state)| state.entries.get(array.subtask(index)?.index()))
    }

    fn fate(&self, index: u32) -> Fate {
        match self.task(index).map(|entry| entry.phase) {
            Some(Phase::Computed | Phase::Merging | Phase::Completed) => Fate::Runs,
            Some(Phase::Failed) => Fate::Cancelled,
            _ => self.rest,
        }
    }
}

impl Cluster {
    /// The jobs that a job names with `aftercorr`.
    fn counterparts(&self, id: JobId) -> impl Iterator<Item = After> {
        let after = self.durable.jobs.get(&id).into_iter().flat_map(|kept| &kept.wants.waits.after);
        after.copied().filter(|after| after.when == When::AfterCorr)
    }

    /// The tasks of a job, if they can wait singly. An array with an allocation would hold nodes that the other needs.
    fn single_tasks(&self, id: JobId) -> Option<&Array> {
        let spec = self.jobs.get(&id)?.job.as_ref()?.spec();
        spec.options.array.as_ref().filter(|_| !spec.is_gang() && self.allocation_of(id).is_none())
    }

    /// Whether this dependency holds back single tasks instead of the job.
    pub(super) fn is_paired(&self, id: JobId, after: &After) -> bool {
        after.when == When::AfterCorr && self.single_tasks(id).is_some()
    }

    /// Queues a check of a job's `aftercorr` dependencies after it was submitted, changed or recovered.
    pub(super) fn note_pairs(&mut self, id: JobId) {
        if self.counterparts(id).next().is_some() || self.has_blocked(id) {
            self.paired.again.insert((id, None));
        }
    }

    fn has_blocked(&self, id: JobId) -> bool {
        self.jobs.get(&id).and_then(|live| live.job.as_ref()).is_some_and(|job| job.has_blocked())
    }

    /// Queues checks of the tasks and jobs that may wait for the task that this record is about.
    pub(super) fn note_task(&mut self, other: JobId, record: &Record) {
        if let Record::Launched { subtask, .. }
        | Record::Done { subtask, .. }
        | Record::AttemptFailed { subtask, retry: false, .. } = record
            && let Some(job) = self.jobs.get(&other).and_then(|live| live.job.as_ref())
            && let Some(index) = job.spec().options.array.as_ref().and_then(|array| array.index(*subtask))
        {
            let arrays =
                self.paired.by_other.get(&other).filter(|_| !matches!(record, Record::Launched { .. }));
            self.paired.again.extend(arrays.into_iter().flatten().map(|id| (*id, Some(index))));
            self.note_other_task(other, index);
        }
    }

    pub(super) fn note_counterpart_ended(&mut self, other: JobId) {
        let arrays = self.paired.by_other.remove(&other).unwrap_or_default();
        self.paired.again.extend(arrays.into_iter().map(|id| (id, None)));
    }

    /// Blocks, releases and cancels array tasks according to their `aftercorr` dependencies.
    pub(super) fn want_paired(&mut self, now: Tick, out: &mut Vec<Action>) {
        while let Some((id, index)) = self.paired.again.pop_first() {
            self.wake(now, id, out);
            let Some([runs, waits, cancelled]) = self.by_fate(id, index) else { continue };
            let events = [
                JobEvent::Block { subtasks: runs, is_blocked: false },
                JobEvent::Block { subtasks: waits, is_blocked: true },
                JobEvent::Cancel { subtasks: cancelled },
            ];
            self.step_job_all(now, id, events, out);
            for after in self.counterparts(id).filter(|_| index.is_none()).collect::<Vec<_>>() {
                if self.jobs.get(&after.job).is_some_and(|live| live.ended.is_none()) {
                    self.paired.by_other.entry(after.job).or_default().insert(id);
                } else {
                    self.commit(ClusterRecord::WaitOver { job: id, after }, out);
                }
            }
        }
    }

    /// The task with this index, or all tasks, grouped in the order of [`AftercorrVerdict`].
    fn by_fate(&self, id: JobId, index: Option<u32>) -> Option<[Vec<SubtaskId>; 3]> {
        let array = self.single_tasks(id)?;
        let others: Vec<_> = self.counterparts(id).map(|after| self.other(after.job)).collect();
        let mut lists: [Vec<SubtaskId>; 3] = Default::default();
        let mut add = |index| {
            let fate = others.iter().map(|other| other.fate(index)).max().unwrap_or(Fate::Runs);
            lists[fate as usize].extend(array.subtask(index));
        };
        match index {
            Some(index) => add(index),
            None => array.indices().for_each(add),
        }
        Some(lists)
    }

    pub(super) fn other(&self, id: JobId) -> Other<'_> {
        let live = self.jobs.get(&id);
        let open = || {
            let job = live?.job.as_ref()?;
            Some((Cow::Borrowed(job.spec().options.array.as_ref()?), Cow::Borrowed(job.durable())))
        };
        let archived = || {
            let kept = self.durable.jobs.get(&id)?;
            let array = (self.spec_of?)(&kept.wants, &kept.record.bytes())?.options.array?;
            Some((Cow::Owned(array), Cow::Owned(live?.past.as_ref()?.durable().ok()?)))
        };
        match live {
            Some(live) if live.ended.is_none() => Other { tasks: open(), rest: Fate::Waits },
            Some(live) if live.status == Some(exit::OK) => Other { tasks: None, rest: Fate::Runs },
            _ => Other { tasks: archived(), rest: Fate::Cancelled },
        }
    }

    /// The pending reason of an array whose tasks are blocked by `aftercorr`.
    pub(super) fn tasks_wait_for(&self, id: JobId) -> Option<String> {
        let after = self.counterparts(id).next().filter(|_| self.has_blocked(id))?;
        Some(format!("waits for tasks of job {} ({after})", after.job))
    }
}
