//! Holds of single tasks of an array. A task that runs is held when it next waits.

use crate::cluster::Admission;
use crate::cluster::Jobs;
use crate::cluster::Tables;
use crate::cluster::request::Request;
use crate::cluster::{ClusterAction, JobId};
use dc_model::SubtaskId;
use dc_model::cluster::control::ControlRecord;
use dc_model::cluster::{Change, Hold};
use dc_model::job::Array;
use std::collections::BTreeSet;

/// Keeps a record within the journal's limit.
const TASKS_PER_RECORD_MAX: usize = 65_536;

impl Jobs<'_> {
    /// The hold of a task by itself, whatever that of its array.
    #[must_use]
    pub fn task_hold(self, id: JobId, subtask: SubtaskId) -> Hold {
        self.durable
            .control
            .held_tasks
            .get(&id)
            .and_then(|held| held.get(&subtask))
            .copied()
            .unwrap_or(Hold::No)
    }

    /// The holds of those single tasks of an array that have one: of all, or of these.
    pub fn task_holds(self, id: JobId, tasks: Option<&Array>) -> impl Iterator<Item = (SubtaskId, Hold)> {
        let held = self.durable.control.held_tasks.get(&id);
        let named = held.and(tasks).map(|tasks| BTreeSet::from_iter(self.unfinished_tasks(id, Some(tasks))));
        let all = held.into_iter().flat_map(|held| held.iter()).map(|(subtask, held)| (*subtask, *held));
        all.filter(move |(subtask, _)| named.as_ref().is_none_or(|named| named.contains(subtask)))
    }

    /// The tasks of an array that have not ended: all, or those with these indices.
    fn unfinished_tasks(self, id: JobId, tasks: Option<&Array>) -> Vec<SubtaskId> {
        let Some(spec) = self.spec_of(id) else { return Vec::new() };
        let Some(array) = &spec.options.array else { return Vec::new() };
        let job = self.get(id).and_then(|view| view.job());
        let is_unfinished = |subtask: SubtaskId| {
            job.is_none_or(|job| dc_job::job::is_unfinished(job.durable().subtasks[subtask.index()].phase))
        };
        let all = (0..).map(SubtaskId).zip(array.indices());
        let named = all.filter(|(_, index)| tasks.is_none_or(|tasks| tasks.subtask(*index).is_some()));
        named.map(|(subtask, _)| subtask).filter(|subtask| is_unfinished(*subtask)).collect()
    }

    pub(crate) fn held_tasks_text(self, id: JobId) -> Option<String> {
        self.task_holds(id, None)
            .next()
            .map(|_| format!("its waiting tasks are held: dcctl release {id} lets them begin"))
    }
}

impl Admission<'_> {
    pub(crate) fn check_task_hold(self, id: JobId, tasks: &Array) -> Result<(), String> {
        if self.tables.jobs().unfinished_tasks(id, Some(tasks)).is_empty() {
            Err(format!("no such task of job {id} waits or runs: dcqueue -s {id} lists them"))
        } else if self.tables.jobs().allocation_of(id).is_some() {
            Err(format!("the tasks of job {id} share an allocation: name the whole array, as {id}"))
        } else {
            Ok(())
        }
    }
}

/// Holds or releases tasks. The other tasks of a held array stay held when some are released.
pub(crate) fn set_task_holds(
    tables: &mut Tables,
    id: JobId,
    tasks: &Array,
    held: Hold,
    out: &mut Vec<ClusterAction>,
) -> Vec<Request> {
    let mut requests = Vec::new();
    let of_array = tables.jobs().get(id).map_or(Hold::No, |view| view.resource_request().waits.held);
    let splits_hold = held == Hold::No && of_array != Hold::No;
    if splits_hold {
        let mut all = tables.jobs().unfinished_tasks(id, None);
        all.retain(|subtask| tables.jobs().task_hold(id, *subtask) != Hold::ByOperator);
        record_task_holds(tables, id, &all, of_array, out);
    }
    record_task_holds(tables, id, &tables.jobs().unfinished_tasks(id, Some(tasks)), held, out);
    requests.push(Request::step(id, []));
    // Released tasks stay blocked until their dependencies are checked.
    requests.push(Request::RecheckBlockedTasks(id));
    if splits_hold {
        requests.push(Request::ChangeJob {
            job: id,
            change: Box::new(Change { held: Some(Hold::No), ..Change::default() }),
        });
    }
    requests
}

/// Releases the single tasks of an array that is released as a whole.
pub(crate) fn release_all_tasks(tables: &mut Tables, id: JobId, out: &mut Vec<ClusterAction>) {
    let held: Vec<_> = tables.jobs().task_holds(id, None).map(|(subtask, _)| subtask).collect();
    record_task_holds(tables, id, &held, Hold::No, out);
}

fn record_task_holds(
    tables: &mut Tables,
    job: JobId,
    subtasks: &[SubtaskId],
    held: Hold,
    out: &mut Vec<ClusterAction>,
) {
    for subtasks in subtasks.chunks(TASKS_PER_RECORD_MAX).map(<[_]>::to_vec) {
        tables.record_control(ControlRecord::TasksHeld { job, subtasks, held }, out);
    }
}
