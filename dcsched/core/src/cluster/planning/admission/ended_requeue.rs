//! Whether scripts and tasks that have ended may be requeued. docs/design/cluster-states.md has the rules.

use super::aftercorr;
use super::time_limit::expected_membership;
use dc_model::cluster::{JobKind, Target};
use dc_model::job::Array;
use dc_model::{JobId, SubtaskId};
use dcsched_policy::{JobDemand, QueuedAmounts};
use dcsched_state::Tables;

/// Whether an ended job still has all that it was submitted with.
fn has_whole_record(tables: &Tables, id: JobId) -> bool {
    let view = tables.view_of(id);
    if !matches!(tables.jobs.ended().get(id), Some(job) if job.is_requeueable) {
        return false;
    }
    let Some(shorten_record) = tables.jobs.record_shortener() else { return true };
    // A snapshot may have a record that was shortened early.
    let record = view.record();
    matches!(shorten_record(&record), Some(short) if short != *record)
}

/// Checks that a job that has ended, or its named tasks, can run again.
pub(crate) fn check_requeue_of_ended_job(
    tables: &Tables,
    id: JobId,
    tasks: Option<&Array>,
) -> Result<(), String> {
    match tables.job_kind(id) {
        Some(JobKind::Script | JobKind::Array) => {}
        Some(JobKind::Direct | JobKind::Nested) => {
            return Err(format!("job {id} has ended, and is no script: dcrun --resume {id} goes on with it"));
        }
        _ => return Err(format!("job {id} has ended, and only a batch script can run again")),
    }
    if !has_whole_record(tables, id) {
        return Err(format!(
            "job {id} ended too long ago (min_job_age in dc.toml), or later jobs have filled ended_jobs_bytes_max: submit it again"
        ));
    }
    if tables.ended_runs(id, tasks).is_empty() {
        return Err(format!("job {id} has no such task: dcacct -j {id} lists them"));
    }
    if tables.allocations.has_own(id) {
        return Err(still_stopping(id));
    }
    check_ended_runs_can_begin(tables, id, &tables.ended_runs(id, tasks))
}

/// A task must not run without its counterpart's success, and a step of an ended run must not meet the next run.
pub(crate) fn check_ended_runs_can_begin(
    tables: &Tables,
    id: JobId,
    ended: &[SubtaskId],
) -> Result<(), String> {
    if let Some(other) = aftercorr::forgotten_counterpart(tables, id)
        && !ended.is_empty()
    {
        return Err(format!(
            "job {id} depends on job {other}, which has failed and ended too long ago: submit the tasks again"
        ));
    }
    let has_steps = if tables.is_unfinished(id) {
        ended.iter().any(|subtask| !tables.jobs_inside(Target::subtask(id, *subtask)).is_empty())
    } else {
        !tables.steps_of(id, None).is_empty()
    };
    if has_steps {
        return Err(still_stopping(id));
    }
    check_room_for_ended_runs(tables, id, ended.len() as u64)
}

/// Ended runs count against the limits on submissions again.
fn check_room_for_ended_runs(tables: &Tables, id: JobId, count: u64) -> Result<(), String> {
    let index = &tables.queue_index;
    let entry = &tables.jobs[id];
    let request = &entry.resource_request;
    let Some(membership) = expected_membership(tables, entry.uid, request) else { return Ok(()) };
    let mut limits = index.policy().limits_of(membership);
    limits.retain(|limit| !limit.is_replaced);
    let queued = if tables.is_unfinished(id) {
        QueuedAmounts { submitted: count, ..QueuedAmounts::default() }
    } else {
        QueuedAmounts::of_request(request, entry.record.len_bytes(), count)
    };
    index.check_limits(&limits, &JobDemand { queued, ..JobDemand::default() })
}

pub(crate) fn still_stopping(id: JobId) -> String {
    format!("steps of job {id} are still being stopped: try again when they have ended")
}
