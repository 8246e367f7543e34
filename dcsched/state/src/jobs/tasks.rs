//! Single tasks of an array: their holds, their own time limits, and their suspension. A task's starter enforces the last two.

use crate::action::ClusterAction;
use crate::tables::Tables;
use dc_job::job::{SubtaskPhase, is_unfinished};
use dc_model::cluster::control::{ControlRecord, TaskChange};
use dc_model::cluster::{Hold, Target};
use dc_model::job::Array;
use dc_model::wire::TaskOrder;
use dc_model::{JobId, NodeId, SubtaskId, Tick};
use dcsched_fit::SECOND_NS;
use std::collections::BTreeSet;

/// Keeps a record within the journal's limit.
pub const TASKS_PER_RECORD_MAX: usize = 65_536;

pub fn limit_ns(seconds: u32) -> Option<u64> {
    if seconds > 0 { Some(u64::from(seconds) * SECOND_NS) } else { None }
}

pub fn task_phase(tables: &Tables, id: JobId, subtask: SubtaskId) -> SubtaskPhase {
    match tables.decoded_job(id).and_then(|job| job.durable().subtasks.get(subtask.index())) {
        Some(entry) => entry.phase,
        None => SubtaskPhase::Waiting,
    }
}

/// Journals a change of tasks, and tells the starters of those that run.
pub fn change_tasks(
    tables: &mut Tables,
    job: JobId,
    subtasks: Vec<SubtaskId>,
    change: TaskChange,
    out: &mut Vec<ClusterAction>,
) {
    if subtasks.is_empty() {
        return;
    }
    for chunk in subtasks.chunks(TASKS_PER_RECORD_MAX) {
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

impl Tables {
    /// The time limit of a task without its gap, in seconds; 0: none.
    pub fn whole_task_limit_s(&self, id: JobId, subtask: SubtaskId) -> u32 {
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
    pub fn longest_task_limit_ns(&self, id: JobId, of_array: Option<u64>, running: bool) -> Option<u64> {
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
    pub fn task_limit_ns(&self, id: JobId, subtask: SubtaskId, of_array: Option<u64>) -> Option<u64> {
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
        let has_killed_step = self.view_of(id).step_history().restarted_attempts(subtask).contains(&attempt);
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

    /// The hold of a task by itself, whatever that of its array.
    #[must_use]
    pub fn task_hold(&self, id: JobId, subtask: SubtaskId) -> Hold {
        let Some(held) = self.durable.control.held_tasks.get(&id) else { return Hold::No };
        held.get(&subtask).copied().unwrap_or(Hold::No)
    }

    /// The holds of those single tasks of an array that have one: of all, or of these.
    pub fn task_holds(&self, id: JobId, tasks: Option<&Array>) -> impl Iterator<Item = (SubtaskId, Hold)> {
        let held = self.durable.control.held_tasks.get(&id);
        let mut named = None;
        if held.is_some() && tasks.is_some() {
            named = Some(BTreeSet::from_iter(self.unfinished_tasks(id, tasks)));
        }
        let all = held.into_iter().flat_map(|held| held.iter()).map(|(subtask, hold)| (*subtask, *hold));
        all.filter(move |(subtask, _)| match &named {
            Some(named) => named.contains(subtask),
            None => true,
        })
    }

    /// The tasks of an array that have not ended: all, or those with these indices.
    #[must_use]
    pub fn unfinished_tasks(&self, id: JobId, tasks: Option<&Array>) -> Vec<SubtaskId> {
        let Some(spec) = self.spec_of(id) else { return Vec::new() };
        let Some(array) = &spec.options.array else { return Vec::new() };
        let job = self.decoded_job(id);
        let mut unfinished = Vec::new();
        for (subtask, index) in (0..).map(SubtaskId).zip(array.indices()) {
            if let Some(tasks) = tasks
                && tasks.subtask(index).is_none()
            {
                continue;
            }
            if let Some(job) = job
                && !is_unfinished(job.durable().subtasks[subtask.index()].phase)
            {
                continue;
            }
            unfinished.push(subtask);
        }
        unfinished
    }

    pub fn held_tasks_text(&self, id: JobId) -> Option<String> {
        self.task_holds(id, None).next()?;
        Some(format!("its waiting tasks are held: dcctl release {id} lets them begin"))
    }
}
