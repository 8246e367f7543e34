//! A new size of a waiting script or array, and a new throttle of an array.

use dc_model::JobId;
use dc_model::cluster::{Change, JobKind};
use dcsched_state::Tables;

pub(crate) fn check_size_change(tables: &Tables, id: JobId) -> Result<(), String> {
    let view = tables.view_of(id);
    if view.kind() == JobKind::Interactive {
        return Err(format!("job {id} belongs to an srun or salloc: cancel it, and ask for the new size"));
    }
    if view.resource_request().shape.is_none() {
        return Err(format!(
            "only a script or an array can change its size, and job {id} is neither: submit it again"
        ));
    }
    if tables.is_array_of_subtasks(id) && (tables.has_active_attempts(id) || tables.has_cores(id)) {
        return Err(format!(
            "tasks of job {id} run: dcctl hold {id}, and change its size when they have ended"
        ));
    }
    Ok(())
}

/// Whether a change leaves an array's running tasks as they are, and concerns only the size of those that wait.
pub(crate) fn resizes_waiting_tasks(tables: &Tables, id: JobId, change: &Change) -> bool {
    let is_transfer = match &change.ticket {
        Some(named) => !named.queue.is_empty() || !named.account.is_empty(),
        None => false,
    };
    change.size.is_some() && change.policy.is_none() && !is_transfer && tables.allocation_of(id).is_none()
}

/// Completes the change of a limit on ranks. For an array 0 lifts the throttle.
pub(crate) fn rank_limit(tables: &Tables, id: JobId, most: u32) -> Result<u32, String> {
    let spec = tables.spec_of(id).ok_or_else(|| format!("there is no job {id}"))?;
    match &spec.options.array {
        None if spec.options.items.is_some() => Ok(most),
        None => Err(format!("job {id} is not an array, and has no throttle")),
        Some(array) => Ok(if most == 0 { array.count() } else { most.min(array.count()) }),
    }
}
