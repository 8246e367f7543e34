//! A script that ends with status 0 while one of its steps still runs has failed, because dc then stops that step.

use dc_job::job::JobPhase;
use dc_model::cluster::{JobKind, Target};
use dc_model::wire::{EndReport, FromStarter};
use dc_model::{Attempt, JobId, LaunchStage, Outcome, SubtaskId};
use dcsched_state::Tables;

/// The outcome that a starter gives to a script with busy background processes. The errno is ETIME.
const LEFT_WORK_BEHIND: Outcome = Outcome::NotLaunched { stage: LaunchStage::Output, errno: 62 };

/// Changes the reported success of a script or task into a failure, if its end is about to stop a step.
pub(crate) fn fail_script_with_running_step(tables: &mut Tables, id: JobId, report: &mut FromStarter) {
    let FromStarter::Ended(EndReport { subtask, attempt, stopped: false, outcome, .. }) = report else {
        return;
    };
    if !outcome.is_success() || !has_running_step(tables, id, *subtask, *attempt) {
        return;
    }
    *outcome = LEFT_WORK_BEHIND;
    if let Some(live) = tables.jobs.live_mut(id) {
        let reason = "the script has ended before one of its steps, which was stopped: end it with `wait`";
        live.faults_mut().last_notice = reason.to_owned();
    }
}

/// Records that a user has stopped a job, so that its script need not wait for it. This is not in the journal: after a
/// restart of the scheduler, the script's end may as well be the cause of the stop.
pub(crate) fn on_stop_requested(tables: &mut Tables, id: JobId) {
    if tables.allocation_of(id).is_some()
        && let Some(live) = tables.jobs.live_mut(id)
    {
        live.faults_mut().is_stopped_on_request = true;
    }
}

fn has_running_step(tables: &Tables, id: JobId, subtask: SubtaskId, attempt: Attempt) -> bool {
    let script = match tables.decoded_kind(id) {
        Some(JobKind::Script) => Target::whole(id),
        Some(JobKind::Array) => Target::subtask(id, subtask),
        _ => return false,
    };
    // An interrupted run is repeated whatever its status is.
    let is_interrupted = tables.is_being_requeued(id)
        || tables.has_lost_step(id, subtask, attempt)
        || tables.attempt_knows_of_stop(id, subtask, attempt);
    if is_interrupted || !tables.is_attempt_current(id, subtask, attempt) {
        return false;
    }
    tables.jobs_inside(script).into_iter().any(|step| is_running_step(tables, step))
}

fn is_running_step(tables: &Tables, id: JobId) -> bool {
    let Some(view) = tables.job(id) else { return false };
    let live = &tables.jobs[id].live;
    matches!(view.kind(), JobKind::Step | JobKind::Nested)
        && !matches!(view.phase(), JobPhase::Ended(_))
        && !live.faults().is_stopped_on_request
}
