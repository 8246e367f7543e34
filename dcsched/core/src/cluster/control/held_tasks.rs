//! Holds of single tasks of an array. A task that runs is held when it next waits.

use crate::cluster::Cluster;
use crate::cluster::{ClusterAction, JobId, Tables};
use dc_job::job::is_unfinished;
use dc_model::SubtaskId;
use dc_model::Tick;
use dc_model::cluster::control::ControlRecord;
use dc_model::cluster::{Change, Hold};
use dc_model::job::Array;
use std::collections::BTreeSet;

/// Keeps a record within the journal's limit.
pub(super) const TASKS_PER_RECORD_MAX: usize = 65_536;

impl Tables {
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

    pub(crate) fn held_tasks_text(&self, id: JobId) -> Option<String> {
        self.task_holds(id, None).next()?;
        Some(format!("its waiting tasks are held: dcctl release {id} lets them begin"))
    }
}

/// Releases the single tasks of an array that is released as a whole.
pub(crate) fn release_all_tasks(tables: &mut Tables, id: JobId, out: &mut Vec<ClusterAction>) {
    let held: Vec<_> = tables.task_holds(id, None).map(|(subtask, _)| subtask).collect();
    record_task_holds(tables, id, &held, Hold::No, out);
}

fn record_task_holds(
    tables: &mut Tables,
    job: JobId,
    subtasks: &[SubtaskId],
    held: Hold,
    out: &mut Vec<ClusterAction>,
) {
    for chunk in subtasks.chunks(TASKS_PER_RECORD_MAX) {
        tables.record_control(ControlRecord::TasksHeld { job, subtasks: chunk.to_vec(), held }, out);
    }
}

impl Cluster {
    /// Holds or releases tasks. The other tasks of a held array stay held when some are released.
    pub(crate) fn set_task_holds(
        &mut self,
        now: Tick,
        id: JobId,
        tasks: &Array,
        held: Hold,
        out: &mut Vec<ClusterAction>,
    ) {
        let of_array = match self.tables.job(id) {
            Some(view) => view.resource_request().waits.held,
            None => Hold::No,
        };
        let splits_hold = held == Hold::No && of_array != Hold::No;
        if splits_hold {
            let mut all = self.tables.unfinished_tasks(id, None);
            all.retain(|subtask| self.tables.task_hold(id, *subtask) != Hold::ByOperator);
            record_task_holds(&mut self.tables, id, &all, of_array, out);
        }
        let named = self.tables.unfinished_tasks(id, Some(tasks));
        record_task_holds(&mut self.tables, id, &named, held, out);
        // Released tasks stay blocked until their dependencies are checked.
        self.step_job_with_events(now, id, [], out);
        self.dependencies.track_aftercorr(&self.tables, id);
        if splits_hold {
            let change = Change { held: Some(Hold::No), ..Change::default() };
            self.commit_change(now, id, Box::new(change), out);
        }
    }
}
