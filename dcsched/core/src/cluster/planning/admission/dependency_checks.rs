//! Refuses a dependency that cannot be waited for, at a job's submission or change.

use dc_model::JobId;
use dc_model::cluster::{After, When};
use dcsched_state::Tables;

/// Refuses a dependency on a job that never existed, whose end is forgotten, or that was submitted later.
pub(crate) fn check_dependencies(tables: &Tables, dependencies: &[After], id: JobId) -> Result<(), String> {
    for after in dependencies {
        let other = after.job;
        // A task that has its grant cannot be blocked.
        if after.when == When::AfterCorr && tables.jobs.contains(id) {
            return Err(format!(
                "{after}: this can only be set at submission; cancel job {id} and submit it again"
            ));
        }
        if other == JobId::NONE || other > tables.durable.last_job {
            return Err(format!(
                "{after}: there is no job {other}; dcqueue -a lists those that can be waited for"
            ));
        }
        if other >= id {
            return Err(format!("{after}: job {id} can only wait for jobs with lower numbers"));
        }
        if let Some(index) = after.task
            && is_task_missing(tables, other, index)
        {
            return Err(format!("{after}: there is no task {}", after.target_label()));
        }
        let needs_status = !matches!(after.when, When::After | When::AfterAny);
        if needs_status && !tables.jobs.contains(other) {
            return Err(format!(
                "{after}: the exit status of job {other} is no longer kept (ended_jobs_keep in \
                     dc.toml); afterany:{other} works without it"
            ));
        }
    }
    Ok(())
}

/// Whether the job is known and has no array task with this index.
fn is_task_missing(tables: &Tables, id: JobId, index: u32) -> bool {
    let Some(spec) = tables.spec_of(id) else { return false };
    match &spec.options.array {
        Some(array) => array.subtask(index).is_none(),
        None => true,
    }
}
