//! `aftercorr`: each task of an array waits for the task with the same index in another array. Which tasks are blocked
//! follows from the states of both jobs, so only the end of the whole wait is a record. docs/design/cluster-states.md has the table.

use crate::cluster::Effects;
use crate::cluster::Tables;
use crate::cluster::admission::dependencies::DependencyTracker;
use crate::cluster::{Cluster, ClusterAction, JobId};
use dc_job::job::{DurableJobState, DurableSubtaskState, JobEvent, SubtaskPhase};
use dc_model::cluster::{After, ClusterRecord, When};
use dc_model::job::Array;
use dc_model::{Record, SubtaskId, Tick, exit};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Default, Debug)]
pub(crate) struct AftercorrTracker {
    /// For each job, the arrays that wait for its tasks.
    dependents: BTreeMap<JobId, BTreeSet<JobId>>,
    /// Arrays to check again: the task with this index, or all tasks.
    to_check: BTreeSet<(JobId, Option<u32>)>,
}

/// What an `aftercorr` dependency means for one task. Of several dependencies the greatest value counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum AftercorrVerdict {
    Runs,
    Waits,
    Cancelled,
}

/// The job that an array names in an `aftercorr` dependency, with the states of its tasks.
pub(crate) struct AftercorrTarget<'a> {
    tasks: Option<(Cow<'a, Array>, Cow<'a, DurableJobState>)>,
    /// The verdict for tasks whose counterpart is missing or has not ended.
    default_verdict: AftercorrVerdict,
}

impl AftercorrTarget<'_> {
    pub fn task_state(&self, index: u32) -> Option<&DurableSubtaskState> {
        self.tasks.as_ref().and_then(|(array, state)| state.subtasks.get(array.subtask(index)?.index()))
    }

    fn verdict_for_task(&self, index: u32) -> AftercorrVerdict {
        match self.task_state(index).map(|entry| entry.phase) {
            Some(SubtaskPhase::Computed | SubtaskPhase::Merging | SubtaskPhase::Completed) => {
                AftercorrVerdict::Runs
            }
            Some(SubtaskPhase::Failed) => AftercorrVerdict::Cancelled,
            _ => self.default_verdict,
        }
    }
}

impl DependencyTracker {
    /// Queues a check of a job's `aftercorr` dependencies after it was submitted, changed or recovered.
    pub(crate) fn track_aftercorr(&mut self, tables: &Tables, id: JobId) {
        if aftercorr_dependencies(tables, id).next().is_some() || has_blocked_tasks(tables, id) {
            self.aftercorr.to_check.insert((id, None));
        }
    }

    /// Queues checks of the tasks and jobs that may wait for the task that this record is about.
    pub(crate) fn on_task_record(&mut self, tables: &Tables, other: JobId, record: &Record) {
        if let Record::Launched { subtask, .. }
        | Record::Done { subtask, .. }
        | Record::AttemptFailed { subtask, retry: false, .. } = record
            && let Some(job) = tables.jobs.live.get(&other).and_then(|live| live.job.as_ref())
            && let Some(index) = job.spec().options.array.as_ref().and_then(|array| array.index(*subtask))
        {
            let arrays =
                self.aftercorr.dependents.get(&other).filter(|_| !matches!(record, Record::Launched { .. }));
            self.aftercorr.to_check.extend(arrays.into_iter().flatten().map(|id| (*id, Some(index))));
            self.notify_dependents_of_task(other, index);
        }
    }

    pub(crate) fn on_aftercorr_target_ended(&mut self, other: JobId) {
        let arrays = self.aftercorr.dependents.remove(&other).unwrap_or_default();
        self.aftercorr.to_check.extend(arrays.into_iter().map(|id| (id, None)));
    }

    fn next_tasks_to_check(&mut self) -> Option<(JobId, Option<u32>)> {
        self.aftercorr.to_check.pop_first()
    }

    /// Watches the jobs whose tasks an array waits for, and journals the end of its wait for those that have ended.
    fn watch_aftercorr_targets(&mut self, effects: &mut Effects<'_>, id: JobId) {
        for after in aftercorr_dependencies(effects, id).collect::<Vec<_>>() {
            if effects.jobs.live.get(&after.job).is_some_and(|live| live.ended_at.is_none()) {
                self.aftercorr.dependents.entry(after.job).or_default().insert(id);
            } else {
                effects.commit(ClusterRecord::WaitOver { job: id, after });
            }
        }
    }
}

/// The jobs that a job names with `aftercorr`.
fn aftercorr_dependencies(tables: &Tables, id: JobId) -> impl Iterator<Item = After> {
    let after =
        tables.durable.jobs.get(&id).into_iter().flat_map(|entry| &entry.resource_request.waits.after);
    after.copied().filter(|after| after.when == When::AfterCorr)
}

/// Returns a job's array if its tasks can wait one by one for an `aftercorr` dependency. An array with an
/// allocation cannot: it would hold nodes that the other array needs.
fn independent_array_tasks(tables: &Tables, id: JobId) -> Option<&Array> {
    let spec = tables.jobs.live.get(&id)?.job.as_ref()?.spec();
    spec.options.array.as_ref().filter(|_| !spec.is_gang() && tables.jobs().allocation_of(id).is_none())
}

/// Whether this dependency holds back single tasks instead of the job.
pub(crate) fn is_per_task_dependency(tables: &Tables, id: JobId, after: &After) -> bool {
    after.when == When::AfterCorr && independent_array_tasks(tables, id).is_some()
}

fn has_blocked_tasks(tables: &Tables, id: JobId) -> bool {
    tables.jobs.live.get(&id).and_then(|live| live.job.as_ref()).is_some_and(|job| job.has_blocked_subtasks())
}

/// Sorts an array's task with this index, or all its tasks, into those that run, wait and are cancelled: the order
/// of [`AftercorrVerdict`].
fn tasks_by_verdict(tables: &Tables, id: JobId, index: Option<u32>) -> Option<[Vec<SubtaskId>; 3]> {
    let array = independent_array_tasks(tables, id)?;
    let others: Vec<_> =
        aftercorr_dependencies(tables, id).map(|after| aftercorr_target(tables, after.job)).collect();
    let mut lists: [Vec<SubtaskId>; 3] = Default::default();
    let mut add = |index| {
        let verdict =
            others.iter().map(|other| other.verdict_for_task(index)).max().unwrap_or(AftercorrVerdict::Runs);
        lists[verdict as usize].extend(array.subtask(index));
    };
    match index {
        Some(index) => add(index),
        None => array.indices().for_each(add),
    }
    Some(lists)
}

pub(crate) fn aftercorr_target(tables: &Tables, id: JobId) -> AftercorrTarget<'_> {
    let live = tables.jobs.live.get(&id);
    let open = || {
        let job = live?.job.as_ref()?;
        Some((Cow::Borrowed(job.spec().options.array.as_ref()?), Cow::Borrowed(job.durable())))
    };
    let archived = || {
        let entry = tables.durable.jobs.get(&id)?;
        let array =
            (tables.jobs.decode_spec?)(&entry.resource_request, &entry.record.bytes())?.options.array?;
        Some((Cow::Owned(array), Cow::Owned(live?.archived.as_ref()?.decode().ok()?)))
    };
    match live {
        Some(live) if live.ended_at.is_none() => {
            AftercorrTarget { tasks: open(), default_verdict: AftercorrVerdict::Waits }
        }
        Some(live) if live.status == Some(exit::OK) => {
            AftercorrTarget { tasks: None, default_verdict: AftercorrVerdict::Runs }
        }
        _ => AftercorrTarget { tasks: archived(), default_verdict: AftercorrVerdict::Cancelled },
    }
}

/// The pending reason of an array whose tasks are blocked by `aftercorr`.
pub(crate) fn aftercorr_wait_text(tables: &Tables, id: JobId) -> Option<String> {
    let after = aftercorr_dependencies(tables, id).next().filter(|_| has_blocked_tasks(tables, id))?;
    Some(format!("waits for tasks of job {} ({after})", after.job))
}

impl Cluster {
    /// Blocks, releases and cancels array tasks according to their `aftercorr` dependencies.
    pub(crate) fn resolve_aftercorr(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        while let Some((id, index)) = self.dependencies.next_tasks_to_check() {
            self.ensure_job_decoded(now, id, out);
            let Some([runs, waits, cancelled]) = tasks_by_verdict(&self.tables, id, index) else { continue };
            let events = [
                JobEvent::Block { subtasks: runs, is_blocked: false },
                JobEvent::Block { subtasks: waits, is_blocked: true },
                JobEvent::Cancel { subtasks: cancelled },
            ];
            self.step_job_with_events(now, id, events, out);
            if index.is_none() {
                self.dependencies.watch_aftercorr_targets(&mut self.tables.effects(out), id);
            }
        }
    }
}
