//! Requests about array tasks. Clients name them by array index, the core by subtask id.

use dc_job::job::SubtaskPhase;
use dc_model::SubtaskId;
use dc_model::job::Array;
use dcsched_core::cluster::JobView;

fn is_unfinished(view: &JobView<'_>, subtask: SubtaskId) -> bool {
    match view.job().and_then(|job| job.durable().subtasks.get(subtask.index())) {
        Some(entry) => entry.is_unfinished() && entry.phase != SubtaskPhase::Failed,
        None => true,
    }
}

/// Finds those of the named `tasks` that wait or run. `array` has all indices of the job, if it is an array.
pub fn unfinished_tasks(
    view: &JobView<'_>,
    array: Option<&Array>,
    tasks: &Array,
) -> Result<Vec<SubtaskId>, &'static str> {
    let array = array.ok_or("it is not an array: give its number without _")?;
    if view.status().is_some() {
        return Err("it has ended already");
    }
    let found: Vec<SubtaskId> =
        array.subtasks_among(tasks).filter(|subtask| is_unfinished(view, *subtask)).collect();
    if found.is_empty() { Err("no such task waits or runs: dcqueue -s lists them") } else { Ok(found) }
}
