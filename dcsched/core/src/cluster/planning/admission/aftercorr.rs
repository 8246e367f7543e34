//! `aftercorr`: each task of an array waits for the task with the same index in another array. Which tasks are blocked
//! follows from the states of both jobs, so only the end of the whole wait is a record. docs/design/cluster-states.md
//! has the table.

use super::dependencies::{DependencyTracker, has_no_pending_task};
use super::epilog_waits::{DueEpilog, due_epilog};
use crate::cluster::planning::effects::Effects;
use dc_job::job::{DurableJobState, DurableSubtaskState, SubtaskPhase};
use dc_model::cluster::{After, ClusterRecord, RunId, When};
use dc_model::job::Array;
use dc_model::{JobId, Record, SubtaskId, Tick, exit};
use dcsched_state::{LiveJob, Tables};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Default, Debug)]
pub(crate) struct AftercorrTracker {
    /// For each job, the arrays that wait for its tasks.
    dependents: BTreeMap<JobId, BTreeSet<JobId>>,
    /// Arrays to check again: the task with this index, or all tasks.
    to_check: BTreeSet<(JobId, Option<u32>)>,
}

impl AftercorrTracker {
    pub fn recheck_task(&mut self, array: JobId, index: u32) {
        self.to_check.insert((array, Some(index)));
    }
}

/// What an `aftercorr` dependency means for one task. Of several dependencies the greatest value counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum AftercorrVerdict {
    Runs,
    Waits,
    Cancelled,
}

#[derive(Default)]
pub(crate) struct TasksByVerdict {
    pub running: Vec<SubtaskId>,
    pub waiting: Vec<SubtaskId>,
    pub cancelled: Vec<SubtaskId>,
}

/// The indices of an array's tasks, and their states.
type ArrayTasks<'a> = (Cow<'a, Array>, Cow<'a, DurableJobState>);

/// The job that an array names in an `aftercorr` dependency, with the states of its tasks.
pub(crate) struct AftercorrTarget<'a> {
    tasks: Option<ArrayTasks<'a>>,
    /// The verdict for tasks whose counterpart is missing or has not ended.
    default_verdict: AftercorrVerdict,
}

impl AftercorrTarget<'_> {
    pub fn task_state(&self, index: u32) -> Option<&DurableSubtaskState> {
        let (array, state) = self.tasks.as_ref()?;
        state.subtasks.get(array.subtask(index)?.index())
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
        if has_aftercorr_dependency(tables, id) || has_blocked_tasks(tables, id) {
            self.aftercorr.to_check.insert((id, None));
        }
    }

    /// Queues checks of the tasks and jobs that may wait for the task that this record is about.
    pub(crate) fn on_task_record(&mut self, tables: &mut Tables, now: Tick, other: JobId, record: &Record) {
        if let Record::GivenUp { subtask, .. }
        | Record::Requeued { subtask }
        | Record::AttemptFailed { subtask, retry: true, .. } = record
            && let Some(array) = tables.decoded_array(other)
        {
            // The task is pending again, so the delays that count from its start begin anew.
            self.notify_dependents_of_task(other, array.index(*subtask));
            self.notify_dependents_of_task(other, None);
        }
        let (Record::Launched { subtask, .. }
        | Record::Done { subtask, .. }
        | Record::AttemptFailed { subtask, retry: false, .. }) = record
        else {
            return;
        };
        let Some(array) = tables.decoded_array(other) else { return };
        let Some(index) = array.index(*subtask) else { return };
        if !matches!(record, Record::Done { .. })
            && let Some(live) = tables.jobs.live_mut(other)
        {
            live.last_task_start = now;
        }
        let has_ended = !matches!(record, Record::Launched { .. });
        if has_ended && let Some(dependents) = self.aftercorr.dependents.get(&other) {
            for id in dependents {
                self.aftercorr.to_check.insert((*id, Some(index)));
            }
        }
        self.notify_dependents_of_task(other, Some(index));
        if has_no_pending_task(tables, other) {
            self.notify_dependents_of_task(other, None);
        }
    }

    pub(crate) fn on_aftercorr_target_ended(&mut self, other: JobId) {
        for id in self.aftercorr.dependents.remove(&other).unwrap_or_default() {
            self.aftercorr.to_check.insert((id, None));
        }
    }

    pub(crate) fn next_tasks_to_check(&mut self) -> Option<(JobId, Option<u32>)> {
        self.aftercorr.to_check.pop_first()
    }

    /// Keeps those tasks of an array waiting whose counterparts have succeeded, but are yet to end their epilogs.
    pub(crate) fn wait_for_epilogs(&mut self, tables: &Tables, id: JobId, tasks: &mut TasksByVerdict) {
        if tables.occupancies.is_empty() && tables.nodes.have_all_reported() {
            return;
        }
        let Some(array) = tables.decoded_array(id) else { return };
        for subtask in std::mem::take(&mut tasks.running) {
            let index = array.index(subtask);
            let mut must_wait = false;
            for after in aftercorr_dependencies(tables, id) {
                let counterpart = RunId::new(after.job, index);
                match due_epilog(tables, counterpart) {
                    None => continue,
                    Some(DueEpilog::On(_)) => self.epilog_waits.add(counterpart, RunId::new(id, index)),
                    // This holds for all tasks, so they are checked again together.
                    Some(DueEpilog::PossibleOn(_)) => {
                        self.epilog_waits.add(RunId::of_job(after.job), RunId::of_job(id))
                    }
                }
                must_wait = true;
            }
            if must_wait {
                tasks.waiting.push(subtask);
            } else {
                tasks.running.push(subtask);
            }
        }
    }

    /// Watches the jobs whose tasks an array waits for. The wait for a job that has failed is not over, because the
    /// tasks of both may be requeued.
    pub(crate) fn watch_aftercorr_targets(&mut self, effects: &mut Effects<'_>, id: JobId) {
        let dependencies: Vec<After> = aftercorr_dependencies(effects, id).collect();
        for after in dependencies {
            if effects.is_unfinished(after.job) {
                self.aftercorr.dependents.entry(after.job).or_default().insert(id);
            } else if !has_failed(effects, after.job) && !stays_for_forgotten_job(effects, id) {
                let ended = RunId::of_job(after.job);
                match due_epilog(effects, ended) {
                    Some(_) => self.epilog_waits.add(ended, RunId::of_job(id)),
                    None => effects.commit(ClusterRecord::WaitOver { job: id, after }),
                }
            }
        }
    }
}

pub(crate) fn has_aftercorr_dependency(tables: &Tables, id: JobId) -> bool {
    aftercorr_dependencies(tables, id).next().is_some()
}

fn has_failed(tables: &Tables, id: JobId) -> bool {
    matches!(tables.job(id), Some(view) if view.status() != Some(exit::OK))
}

/// Whether a job's tasks stay pending where a failed dependency would cancel them: `--kill-on-invalid-dep=no`.
fn stays(tables: &Tables, id: JobId) -> bool {
    matches!(tables.jobs.get(id), Some(entry) if entry.resource_request.waits.stays)
}

/// Whether a job's tasks may have stayed for a failure of which nothing is known any more. None of them may start.
fn stays_for_forgotten_job(tables: &Tables, id: JobId) -> bool {
    stays(tables, id) && forgotten_counterpart(tables, id).is_some()
}

/// Whether the blocked tasks of an array have stayed, and wait only for jobs that have ended.
pub(crate) fn is_never_satisfied(tables: &Tables, id: JobId) -> bool {
    stays(tables, id) && aftercorr_dependencies(tables, id).all(|after| !tables.is_unfinished(after.job))
}

/// The jobs that a job names with `aftercorr`.
fn aftercorr_dependencies(tables: &Tables, id: JobId) -> impl Iterator<Item = After> {
    let dependencies: &[After] = match tables.jobs.get(id) {
        Some(entry) => &entry.resource_request.waits.after,
        None => &[],
    };
    dependencies.iter().copied().filter(|after| after.when == When::AfterCorr)
}

/// A forgotten job that this one names with `aftercorr`. Its success would have ended the dependency, and nothing tells
/// which of its tasks have failed.
pub(crate) fn forgotten_counterpart(tables: &Tables, id: JobId) -> Option<JobId> {
    let mut others = aftercorr_dependencies(tables, id).map(|after| after.job);
    others.find(|other| tables.jobs.live(*other).is_none())
}

/// Returns a job's array if its tasks can wait one by one for an `aftercorr` dependency. An array with an
/// allocation cannot: it would hold nodes that the other array needs.
fn independent_array_tasks(tables: &Tables, id: JobId) -> Option<&Array> {
    let spec = tables.decoded_job(id)?.spec();
    let array = spec.options.array.as_ref()?;
    if spec.is_gang() || tables.allocation_of(id).is_some() {
        return None;
    }
    Some(array)
}

/// Whether this dependency holds back single tasks instead of the job.
pub(crate) fn is_per_task_dependency(tables: &Tables, id: JobId, after: &After) -> bool {
    after.when == When::AfterCorr && independent_array_tasks(tables, id).is_some()
}

fn has_blocked_tasks(tables: &Tables, id: JobId) -> bool {
    matches!(tables.decoded_job(id), Some(job) if job.has_blocked_subtasks())
}

/// Sorts an array's task with this index, or all its tasks, into those that run, wait and are cancelled.
pub(crate) fn tasks_by_verdict(tables: &Tables, id: JobId, index: Option<u32>) -> Option<TasksByVerdict> {
    let array = independent_array_tasks(tables, id)?;
    let targets: Vec<_> =
        aftercorr_dependencies(tables, id).map(|after| aftercorr_target(tables, after.job)).collect();
    let is_undecidable = stays_for_forgotten_job(tables, id);
    let stays = stays(tables, id);
    let mut tasks = TasksByVerdict::default();
    let mut add = |index| {
        let verdict = targets.iter().map(|target| target.verdict_for_task(index)).max();
        let list = match verdict {
            _ if is_undecidable => &mut tasks.waiting,
            Some(AftercorrVerdict::Cancelled) if stays => &mut tasks.waiting,
            None | Some(AftercorrVerdict::Runs) => &mut tasks.running,
            Some(AftercorrVerdict::Waits) => &mut tasks.waiting,
            Some(AftercorrVerdict::Cancelled) => &mut tasks.cancelled,
        };
        list.extend(array.subtask(index));
    };
    match index {
        Some(index) => add(index),
        None => array.indices().for_each(add),
    }
    // A task that has begun is not called back if its counterpart is requeued and fails.
    let states = &tables.decoded_job(id)?.durable().subtasks;
    tasks.cancelled.retain(|subtask| states[subtask.index()].phase != SubtaskPhase::Computing);
    Some(tasks)
}

pub(crate) fn aftercorr_target(tables: &Tables, id: JobId) -> AftercorrTarget<'_> {
    match tables.jobs.live(id) {
        Some(live) if live.ended_at.is_none() => {
            AftercorrTarget { tasks: unfinished_tasks(live), default_verdict: AftercorrVerdict::Waits }
        }
        Some(live) if live.status == Some(exit::OK) => {
            AftercorrTarget { tasks: None, default_verdict: AftercorrVerdict::Runs }
        }
        Some(live) => AftercorrTarget {
            tasks: archived_tasks(tables, id, live),
            default_verdict: AftercorrVerdict::Cancelled,
        },
        // The job is forgotten. If it had failed, the tasks that waited for it were cancelled when it ended.
        None => AftercorrTarget { tasks: None, default_verdict: AftercorrVerdict::Runs },
    }
}

fn unfinished_tasks(live: &LiveJob) -> Option<ArrayTasks<'_>> {
    let job = live.job.as_ref()?;
    let array = job.spec().options.array.as_ref()?;
    Some((Cow::Borrowed(array), Cow::Borrowed(job.durable())))
}

fn archived_tasks(tables: &Tables, id: JobId, live: &LiveJob) -> Option<ArrayTasks<'static>> {
    let entry = &tables.jobs[id];
    let decode_spec = tables.jobs.spec_decoder()?;
    let array = decode_spec(&entry.resource_request, &entry.record.bytes())?.options.array?;
    let state = live.archived.as_ref()?.decode().ok()?;
    Some((Cow::Owned(array), Cow::Owned(state)))
}

/// The pending reason of an array whose tasks are blocked by `aftercorr`.
pub(crate) fn aftercorr_wait_text(tables: &Tables, id: JobId) -> Option<String> {
    let after = aftercorr_dependencies(tables, id).next()?;
    if !has_blocked_tasks(tables, id) {
        return None;
    }
    Some(format!("waits for tasks of job {} ({after})", after.job))
}
