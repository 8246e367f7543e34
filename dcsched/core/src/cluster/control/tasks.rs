//! Single tasks of an array: their own time limits, and their suspension. A task's starter enforces both.

use super::suspend;
use crate::cluster::Cluster;
use crate::cluster::priority::charge::UsageRates;
use crate::cluster::priority::limits::ChargedLoad;
use crate::cluster::priority::policy::SECOND_NS;
use crate::cluster::{ClusterAction, JobId, NodeId, Refusal, Tables, Target};
use dc_job::job::{JobPhase, SubtaskPhase};
use dc_model::cluster::ResourceRequest;
use dc_model::cluster::control::{ControlRecord, TaskChange};
use dc_model::job::Array;
use dc_model::wire::TaskOrder;
use dc_model::{Record, SubtaskId, Tick};
use std::collections::BTreeSet;

/// The most tasks of an array that are given time limits of their own. Each scheduling pass reads them.
const OWN_LIMITS_MAX: usize = 10_000;

fn limit_ns(seconds: u32) -> Option<u64> {
    if seconds > 0 { Some(u64::from(seconds) * SECOND_NS) } else { None }
}

fn task_phase(tables: &Tables, id: JobId, subtask: SubtaskId) -> SubtaskPhase {
    match tables.decoded_job(id).and_then(|job| job.durable().subtasks.get(subtask.index())) {
        Some(entry) => entry.phase,
        None => SubtaskPhase::Waiting,
    }
}

/// Whether a job runs in a task that is suspended by itself. Such a job may have been submitted since, as by
/// `srun --jobid`.
pub(crate) fn is_in_suspended_task(tables: &Tables, request: &ResourceRequest) -> bool {
    if let Some(script) = request.allocation
        && let Some(index) = request.parent_task()
        && let Some(array) = tables.decoded_array(script)
        && let Some(subtask) = array.subtask(index)
    {
        return tables.task_suspended_since(script, subtask).is_some();
    }
    false
}

impl Tables {
    /// The time limit of a task without its gap, in seconds; 0: none.
    pub(crate) fn whole_task_limit_s(&self, id: JobId, subtask: SubtaskId) -> u32 {
        if let Some(seconds) = self.durable.tasks.limit_s(id, subtask) {
            return seconds;
        }
        let Some(view) = self.job(id) else { return 0 };
        let as_submitted = view.job().and_then(|job| job.spec().options.failure.subtask_time_s);
        view.resource_request().task_time_s.or(as_submitted).unwrap_or(0)
    }

    /// The time limit of a task that has one of its own or runs in a gap, in seconds; 0: none.
    #[must_use]
    pub fn own_task_limit_s(&self, id: JobId, subtask: SubtaskId) -> Option<u32> {
        let Some(gap) = self.durable.tasks.run(id, subtask).and_then(|run| run.gap) else {
            return self.durable.tasks.limit_s(id, subtask);
        };
        Some(if gap.whole_s > 0 { gap.length_s.min(gap.whole_s) } else { gap.length_s })
    }

    /// The time limit of a task of a decoded array, as users see it, in seconds; 0: none.
    #[must_use]
    pub fn task_limit_s(&self, id: JobId, subtask: SubtaskId) -> u32 {
        self.own_task_limit_s(id, subtask).unwrap_or_else(|| self.whole_task_limit_s(id, subtask))
    }

    /// The longest time limit among the running tasks of an array, or among those that wait, in ns. `of_array` is the
    /// limit of the tasks that have none of their own.
    pub(crate) fn longest_task_limit_ns(
        &self,
        id: JobId,
        of_array: Option<u64>,
        running: bool,
    ) -> Option<u64> {
        let mut longest = of_array?;
        for (subtask, seconds) in self.durable.tasks.limits_of(id) {
            let counts = match task_phase(self, id, subtask) {
                SubtaskPhase::Computing => running,
                SubtaskPhase::Waiting | SubtaskPhase::Granted => !running,
                _ => false,
            };
            if counts {
                longest = longest.max(limit_ns(seconds)?);
            }
        }
        Some(longest)
    }

    /// The time limit of a running task, in ns.
    pub(crate) fn task_limit_ns(&self, id: JobId, subtask: SubtaskId, of_array: Option<u64>) -> Option<u64> {
        match self.own_task_limit_s(id, subtask) {
            Some(seconds) => limit_ns(seconds),
            None => of_array,
        }
    }

    /// Since when an operator has suspended this task by itself.
    #[must_use]
    pub fn task_suspended_since(&self, id: JobId, subtask: SubtaskId) -> Option<Tick> {
        self.durable.tasks.run(id, subtask)?.suspended_since
    }

    /// The tasks of an array that are suspended by themselves.
    #[must_use]
    pub fn suspended_tasks(&self, id: JobId) -> Vec<SubtaskId> {
        let suspended = self.durable.tasks.runs_of(id).filter(|(_, run)| run.suspended_since.is_some());
        suspended.map(|(subtask, _)| subtask).collect()
    }

    /// The order that gives a running task's starter its present settings, and the node of that starter.
    #[must_use]
    pub fn task_order(&self, id: JobId, subtask: SubtaskId) -> Option<(NodeId, TaskOrder)> {
        let entry = self.decoded_job(id)?.durable().subtasks.get(subtask.index())?;
        if entry.phase != SubtaskPhase::Computing {
            return None;
        }
        let time_limit_s = if self.continues_after_gap(Target::subtask(id, subtask)) {
            // The scheduler ends the gap, and has the task save first.
            self.whole_task_limit_s(id, subtask)
        } else {
            self.task_limit_s(id, subtask)
        };
        let is_suspended = self.task_suspended_since(id, subtask).is_some();
        let attempt = entry.attempt;
        let has_killed_step = self.job(id)?.step_history().restarted_attempts(subtask).contains(&attempt);
        Some((
            NodeId(entry.node),
            TaskOrder { subtask, attempt, time_limit_s, is_suspended, has_killed_step },
        ))
    }

    /// The orders for all running tasks of an array that have settings of their own.
    #[must_use]
    pub fn task_orders(&self, id: JobId) -> Vec<(NodeId, TaskOrder)> {
        let tasks = &self.durable.tasks;
        let mut subtasks: BTreeSet<SubtaskId> = tasks.limits_of(id).map(|(subtask, _)| subtask).collect();
        subtasks.extend(tasks.runs_of(id).map(|(subtask, _)| subtask));
        subtasks.into_iter().filter_map(|subtask| self.task_order(id, subtask)).collect()
    }

    pub(crate) fn check_task_time_limit(&self, id: JobId, tasks: &Array, seconds: u32) -> Result<(), String> {
        let named = self.unfinished_tasks(id, Some(tasks));
        let others = self.durable.tasks.limits_of(id).filter(|(own, _)| named.binary_search(own).is_err());
        if named.len() + others.count() > OWN_LIMITS_MAX {
            return Err(format!(
                "at most {OWN_LIMITS_MAX} tasks have time limits of their own: change the whole array, as {id}"
            ));
        }
        // An operator may extend a run beyond what its queue allows.
        if named.iter().any(|subtask| task_phase(self, id, *subtask) != SubtaskPhase::Computing) {
            self.check_time_limit(id, limit_ns(seconds).unwrap_or(0))?;
        }
        Ok(())
    }

    /// Checks that tasks can be suspended, or continued. Returns those of them that run or are suspended.
    pub fn check_task_suspension(&self, id: JobId, tasks: &Array) -> Result<Vec<SubtaskId>, Refusal> {
        let Some(view) = self.job(id) else { return Err(format!("there is no job {id}").into()) };
        if view.status().is_some() {
            return Err(format!("job {id} has ended").into());
        }
        if view.phase() != JobPhase::New && self.is_being_stopped(id) {
            return Err(format!("job {id} is ending").into());
        }
        if view.resource_request().own_allocation.is_some() {
            return Err(format!("job {id} has one allocation: name all of it, as {id}").into());
        }
        let mut running = self.running_tasks(id, tasks);
        // A task that was suspended in its prolog waits for cores again after a restart of a daemon.
        let mut suspended = self.suspended_tasks(id);
        let unfinished =
            if suspended.is_empty() { Vec::new() } else { self.unfinished_tasks(id, Some(tasks)) };
        suspended.retain(|subtask| unfinished.binary_search(subtask).is_ok());
        running.extend(suspended);
        running.sort_unstable();
        running.dedup();
        if running.is_empty() {
            return Err(format!("no such task of job {id} runs: dcqueue -s {id} lists them").into());
        }
        Ok(running)
    }
}

/// Journals a change of tasks, and tells the starters of those that run.
pub(crate) fn change_tasks(
    tables: &mut Tables,
    job: JobId,
    subtasks: Vec<SubtaskId>,
    change: TaskChange,
    out: &mut Vec<ClusterAction>,
) {
    if subtasks.is_empty() {
        return;
    }
    for chunk in subtasks.chunks(super::held_tasks::TASKS_PER_RECORD_MAX) {
        tables.record_control(ControlRecord::TasksChanged { job, subtasks: chunk.to_vec(), change }, out);
    }
    let needs_order = match change {
        TaskChange::TimeLimit { .. }
        | TaskChange::CanSave
        | TaskChange::Suspended { .. }
        | TaskChange::Continued { .. } => true,
        // The launch has the length of the gap.
        TaskChange::GapTaken(_)
        | TaskChange::NodeReplaced
        | TaskChange::MemoryRaised
        | TaskChange::Requeued
        | TaskChange::RunEnded => false,
    };
    if needs_order {
        for subtask in subtasks {
            if let Some((node, order)) = tables.task_order(job, subtask) {
                out.push(ClusterAction::UpdateTask { node, job: tables.jobs[job].uuid, order });
            }
        }
    }
    tables.jobs.mark_changed(job);
    tables.pass.request_pass();
}

/// Ends what a task has for one attempt, if this record ends the attempt.
pub(crate) fn on_task_record(tables: &mut Tables, id: JobId, record: &Record, out: &mut Vec<ClusterAction>) {
    if let Record::Done { subtask, .. }
    | Record::AttemptFailed { subtask, .. }
    | Record::GivenUp { subtask, .. } = *record
        && tables.durable.tasks.run(id, subtask).is_some()
    {
        change_tasks(tables, id, vec![subtask], TaskChange::RunEnded, out);
    }
}

/// Journals that a suspended task continues, and refunds its pause. The time for which its whole array was suspended
/// is credited to the array.
pub(super) fn continue_task(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    subtask: SubtaskId,
    out: &mut Vec<ClusterAction>,
) {
    let Some(since) = tables.task_suspended_since(id, subtask) else { return };
    let until = tables.durable.control.suspended_since(id, None).unwrap_or(now);
    change_tasks(tables, id, vec![subtask], TaskChange::Continued { ns: until.saturating_sub(since) }, out);
    let meter = tables.job_meter(id);
    let Some(held) = meter.of_subtask(subtask) else { return };
    let rates = UsageRates::new(held, meter.weights, tables.queue_index.policy());
    tables.effects(out).refund_usage(id, ChargedLoad { cores: held.cores, rates }, since..until);
}

impl Cluster {
    pub(crate) fn on_suspend_tasks(
        &mut self,
        now: Tick,
        id: JobId,
        tasks: &Array,
        is_suspended: bool,
        out: &mut Vec<ClusterAction>,
    ) {
        let Ok(named) = self.tables.check_task_suspension(id, tasks) else { return };
        match (is_suspended, self.tables.is_suspended(id)) {
            (true, true) => {}
            (true, false) => self.suspend_tasks(now, id, named, out),
            (false, false) => {
                for subtask in named {
                    self.end_suspension(now, Target::subtask(id, subtask), out);
                }
            }
            (false, true) => self.continue_tasks_of_suspended_array(now, id, &named, out),
        }
    }

    /// Continues these tasks, which are sorted. The others stay suspended, each by itself.
    pub(crate) fn continue_tasks_of_suspended_array(
        &mut self,
        now: Tick,
        id: JobId,
        named: &[SubtaskId],
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(array) = self.tables.decoded_array(id) else { return };
        let mut others = self.tables.running_tasks(id, array);
        others.retain(|subtask| named.binary_search(subtask).is_err());
        self.on_suspend(now, id, false, out);
        self.suspend_tasks(now, id, others, out);
    }

    /// Suspends running tasks, and the steps and other jobs in them.
    pub(crate) fn suspend_tasks(
        &mut self,
        now: Tick,
        id: JobId,
        mut subtasks: Vec<SubtaskId>,
        out: &mut Vec<ClusterAction>,
    ) {
        subtasks.retain(|subtask| self.tables.task_suspended_since(id, *subtask).is_none());
        let mut inner = Vec::new();
        for &subtask in &subtasks {
            inner.extend(self.tables.jobs_inside(Target::subtask(id, subtask)));
        }
        change_tasks(&mut self.tables, id, subtasks, TaskChange::Suspended { since: now }, out);
        inner.retain(|job| !self.tables.is_being_stopped(*job));
        for &job in &inner {
            suspend::suspend_job(&mut self.tables, now, job, out);
        }
        for job in inner {
            self.refresh_job_rules(now, job, out);
        }
    }
}
