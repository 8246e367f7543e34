//! Stops jobs, and sends signals to their ranks.

use crate::daemon::net::authorization::Permission;
use crate::daemon::net::caller::{Caller, Reply};
use crate::daemon::query::rows;
use dc_model::StopReason;
use dc_model::cluster::CancelOutcome;
use dc_model::cluster::client::JobRef;
use dcsched_core::cluster::{Cluster, ClusterEvent, JobId, JobView};
use tracing::info;

/// SIGTERM's number, with which a cancelled job ends.
const SIGTERM: u8 = 15;
const SIGNAL_MAX: u8 = 64;

pub fn on_stop(
    core: &Cluster,
    caller: Caller,
    which: JobRef,
    reason: u8,
    signal: u8,
) -> Result<Reply, String> {
    let view = caller.authorized_job(core, which, Permission::Stop)?;
    let job = view.id;
    let reason = match reason {
        1 => StopReason::TimeLimit,
        2 => StopReason::Interrupted,
        3 if (1..=SIGNAL_MAX).contains(&signal) => StopReason::Signal(signal),
        4 => StopReason::BrokenPipe,
        5 => StopReason::Error,
        6 => StopReason::Signal(SIGTERM),
        _ => return Err("no such reason to stop a job".to_owned()),
    };
    if let Some(status) = view.status() {
        return Ok(Reply::Now(caller.text(format!("job {job} has ended already, with status {status}"))));
    }
    info!(%job, uid = caller.principal.uid(), ?reason, "stop");
    let reply = caller.text(format!("job {job} is being stopped"));
    Ok(Reply::AfterEvents(vec![ClusterEvent::Stop { job, reason }], reply))
}

/// What becomes of a job that the caller cancels if it is in one of these states, or in any state if none is named.
pub fn cancel_outcome(core: &Cluster, caller: Caller, id: JobId, states: &[String]) -> CancelOutcome {
    let Some(view) = core.tables().job(id) else { return CancelOutcome::UnknownJob };
    if !caller.may(Permission::Stop, Some(view.uid())) {
        return CancelOutcome::NotOwner;
    }
    match view.status() {
        Some(status) => CancelOutcome::AlreadyEnded(status),
        None if states.is_empty()
            || states.iter().any(|state| state == rows::listed_state(core, &view).word()) =>
        {
            CancelOutcome::Stopping
        }
        None => CancelOutcome::Skipped,
    }
}

/// Finds the job that a signal is for, if the caller may send it and the job can take it.
pub fn job_to_signal(
    core: &Cluster,
    caller: Caller,
    which: JobRef,
    signal: u8,
) -> Result<JobView<'_>, String> {
    let view = caller.authorized_job(core, which, Permission::Signal)?;
    if !(1..=SIGNAL_MAX).contains(&signal) {
        return Err(format!("{signal} is not a signal"));
    }
    if core.tables().is_suspended(view.id) {
        return Err(format!(
            "job {} is suspended, and gets no signal: cancel it, or have an operator continue it",
            view.id
        ));
    }
    Ok(view)
}

/// Whether a program may end because of this signal.
pub fn may_end_program(signal: u8) -> bool {
    use nix::libc::{SIGCONT, SIGSTOP, SIGTSTP, SIGWINCH};
    !matches!(i32::from(signal), SIGSTOP | SIGTSTP | SIGCONT | SIGWINCH)
}

/// Whether a job is a step of srun whose script has restart files.
pub fn is_step_of_restarting_script(core: &Cluster, view: &JobView<'_>) -> bool {
    let request = view.resource_request();
    let Some(script) = request.allocation.and_then(|id| core.tables().job(id)) else { return false };
    request.step.is_some()
        && matches!(script.job(), Some(job) if job.spec().options.failure.has_restart_files)
}

/// The event that continues a suspended job of srun or salloc, if this signal for its placeholder ends it.
pub fn wake_placeholder(core: &Cluster, caller: Caller, which: JobRef, signal: u8) -> Option<ClusterEvent> {
    let view = caller.authorized_job(core, which, Permission::Signal).ok()?;
    let is_end = [nix::libc::SIGURG, nix::libc::SIGWINCH].contains(&signal.into());
    if !is_end || !view.resource_request().is_interactive() || !core.tables().is_suspended(view.id) {
        return None;
    }
    Some(ClusterEvent::Control(dcsched_core::cluster::ControlEvent::Suspend {
        job: view.id,
        is_suspended: false,
    }))
}
