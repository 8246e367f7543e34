//! Completes the end report of an attempt whose processes have ended: its outcome, progress and result.

use crate::checkpoint_files::lookups::CheckpointLookups;
use crate::control::socket::ControlSocket;
use crate::job::StarterJob;
use crate::table::state_machine::AttemptEvent;
use crate::table::{AttemptEntry, AttemptKey};
use dc_host::process::syscalls::ProcessTermination;
use dc_model::node::tmpdir::env_value;
use dc_model::wire::AttemptLaunch;
use dc_model::{Attempt, LaunchStage, Outcome, Restart};
use dc_spool::pending_state::{
    AWAITS_MERGE_VARIABLE, PendingState, SAVE_STATE_VARIABLE, START_FROM_VARIABLE, STATE_ID_VARIABLE,
    state_id,
};
use nix::errno::Errno;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

pub fn exit_outcome(end: ProcessTermination) -> Outcome {
    match end {
        ProcessTermination::Exited(status) => Outcome::Exited(status),
        ProcessTermination::Signalled(signal) => Outcome::Signalled(signal),
    }
}

/// Fails an attempt that has succeeded although its result could not be stored: a shell goes on after a command that has
/// failed. This comes before its output could take the result's place.
pub fn fail_if_result_refused(entry: &mut AttemptEntry, job: &StarterJob, control: &mut ControlSocket) {
    let AttemptLaunch { subtask, attempt, rank, .. } = *entry.launch;
    let is_gang = !job.gang_subtasks.is_empty();
    if entry.has_succeeded()
        && let Some(slot) =
            job.progress(rank).filter(|slot| slot.attempt == attempt && (is_gang || slot.subtask == subtask))
        && let Some(failed) = slot.failed_write.filter(|failed| failed.is_result)
        && job.results.as_ref().is_none_or(|results| !matches!(results.meta(subtask, attempt), Ok(Some(_))))
    {
        control.send_notice(format!(
            "subtask {subtask}: its result could not be stored: {}",
            failed.errno.desc()
        ));
        entry.forced_failure.get_or_insert((LaunchStage::Result, failed.errno as i32));
    }
}

/// Collects an ended attempt's progress (in memory) and result (one system call if there is none). Returns the event
/// that follows, unless a helper thread has to look up a checkpoint first.
pub fn collect(
    key: AttemptKey,
    entry: &mut AttemptEntry,
    job: &mut StarterJob,
    lookups: &mut CheckpointLookups,
    control: &mut ControlSocket,
) -> Option<AttemptEvent> {
    let AttemptLaunch { subtask, attempt, rank, .. } = *entry.launch;
    let own_files = std::mem::take(&mut entry.direct_files);
    let report = entry.report.as_mut()?;
    if let Some(error) = own_files.iter().find_map(|file| file.check_disk_space().err()) {
        // An attempt that failed by itself keeps its outcome: the full disk may be why it failed.
        if report.outcome.is_success() {
            entry.forced_failure.get_or_insert((LaunchStage::Output, error.errno as i32));
        }
        control.send_notice(error.text);
    }
    if let Some((stage, errno)) = entry.forced_failure
        && !report.stopped
    {
        report.outcome = Outcome::NotLaunched { stage, errno };
    }
    let is_of_gang = !job.gang_subtasks.is_empty();
    if is_of_gang && let Some(slots) = &job.progress_slots {
        report.usage.worked_ns = match slots.worked_ns_so_far(rank, attempt) {
            Some(so_far) if report.stopped => so_far,
            _ => slots.worked_ns(rank, attempt),
        };
    }
    if let Some(progress) = job.progress(rank)
        && progress.subtask == subtask
        && progress.attempt == attempt
    {
        report.progress_cells = progress.cells;
        if progress.checkpoints > 0 {
            job.start_pruner();
        }
    }
    // The library checks its own use, but cannot notice a program that never calls it.
    if report.outcome.is_success()
        && !report.stopped
        && is_of_gang
        && env_value(&job.hello.env, START_FROM_VARIABLE).is_some()
        && job.hello.options.container.is_none()
        && job.progress(rank).is_none_or(|progress| progress.attempt != attempt)
    {
        control
            .send_notice("--start-from: the state was not read: the kernel must call dc_start and dc_state");
        report.outcome = Outcome::Exited(dc_model::exit::DC_ERROR);
    }
    if report.outcome.is_success()
        && !report.stopped
        && is_of_gang
        && let Some(state) = pending_state(job, attempt)
        && let Err(error) = state.on_subtask_succeeded(subtask)
    {
        control.send_notice(error.to_string());
        report.outcome = Outcome::NotLaunched { stage: LaunchStage::Result, errno: Errno::ENODATA as i32 };
    }
    if !report.outcome.is_success() {
        lookups.request_last_checkpoint(job.spool_and_uuid(), key, (subtask, attempt), is_of_gang);
        return None;
    }
    if let Some(results) = &job.results {
        match results.meta(subtask, attempt) {
            Ok(result) => report.result = result,
            Err(error) => {
                control.send_notice(format!("subtask {subtask}: its result cannot be used: {error}"))
            }
        }
    }
    job.pruner.on_subtask_idle(subtask);
    Some(AttemptEvent::Found)
}

/// The state of `--save-state` that waits for the ranks of this attempt, and for nothing else.
fn pending_state(job: &StarterJob, attempt: Attempt) -> Option<PendingState> {
    let directory = env_value(&job.hello.env, SAVE_STATE_VARIABLE)?;
    if env_value(&job.hello.env, AWAITS_MERGE_VARIABLE) == Some(b"1") {
        return None;
    }
    let id = state_id(env_value(&job.hello.env, STATE_ID_VARIABLE), job.uuid);
    Some(PendingState::new(Path::new(OsStr::from_bytes(directory)), id, attempt))
}

/// Adds the last checkpoint of an attempt that has not succeeded, which was written `age` ago.
pub fn set_last_checkpoint(entry: &mut AttemptEntry, checkpoint: Option<Restart>, age: Option<Duration>) {
    let Some(report) = &mut entry.report else { return };
    report.checkpoint = checkpoint;
    report.usage.checkpointed_ns = match age {
        Some(age) => report.ran_ns.saturating_sub(age.as_nanos() as u64),
        None => 0,
    };
}
