//! Holds of single tasks of an array. A task that runs is held when it next waits.

use crate::cluster::Cluster;
use dc_model::cluster::control::ControlRecord;
use dc_model::cluster::{Change, Hold};
use dc_model::job::Array;
use dc_model::{JobId, SubtaskId, Tick};
use dcsched_state::{ClusterAction, TASKS_PER_RECORD_MAX, Tables};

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
