//! Requests about array tasks. Clients name them by array index, the core by subtask id.

use crate::daemon::nodes::{NodeLinks, node_name};
use dc_job::job::SubtaskPhase;
use dc_model::SubtaskId;
use dc_model::job::Array;
use dcsched_core::cluster::{Cluster, JobId, JobView};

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

/// Refuses an order for running tasks of an array, or for all of them, if one runs on a node that would ignore it.
pub fn check_nodes_take_task_orders(
    core: &Cluster,
    links: &NodeLinks,
    job: JobId,
    tasks: Option<&Array>,
) -> Result<(), String> {
    // An array without task numbers is from before the upgrade. Its starters may be too, also under a new dcd.
    let is_old = matches!(core.jobs().get(job), Some(view) if view.resource_request().first_task_number == 0);
    for subtask in core.jobs().unfinished_tasks(job, tasks) {
        if let Some((node, _)) = core.jobs().task_order(job, subtask)
            && (is_old || links.is_connected(node) && links.version(node) < dc_model::VERSION_8)
        {
            let name = node_name(core, node);
            return Err(format!(
                "its starter on {name} may be too old for single tasks: name the whole array, as {job}"
            ));
        }
    }
    Ok(())
}
