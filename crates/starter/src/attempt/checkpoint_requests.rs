//! Requests for a checkpoint that something waits for: the scheduler before it stops a preempted attempt, or an
//! attempt's stop signal.

use crate::job::StarterJob;
use crate::table::state_machine::AttemptState;
use crate::table::waits::PendingCheckpointRequest;
use crate::table::{AttemptKey, AttemptTable};
use crate::timers::{StarterTimer, StarterTimers};
use dc_model::wire::{AttemptLaunch, FromStarter};
use dc_spool::progress::SlotProgress;
use nix::libc::SIGTERM;
use std::time::{Duration, Instant};

/// Interval at which an attempt's progress slot is polled after a checkpoint request.
const CHECKPOINT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Asks a rank for a checkpoint; `None` if it writes none. `subtasks` is the number of the rank's subtasks, each of
/// which it saves.
pub fn start(
    key: AttemptKey,
    subtasks: u64,
    until: Instant,
    has_gang: bool,
    job: &StarterJob,
    table: &AttemptTable,
) -> Option<PendingCheckpointRequest> {
    let progress = read_progress(key, has_gang, job, table)?;
    if !progress.uses_checkpoints() {
        return None;
    }
    job.request_checkpoint(&table.get(key)?.launch);
    // A rank that is saving already answers with the end of that.
    let checkpoints = (progress.checkpoints / subtasks).saturating_add(1).saturating_mul(subtasks);
    Some(PendingCheckpointRequest { key, checkpoints, until, delays_signal: false })
}

/// Asks a rank that is being stopped for a last checkpoint, for which SIGTERM waits; `None` if the signal is due
/// at once.
pub fn start_before_signal(
    key: AttemptKey,
    subtasks: u64,
    has_gang: bool,
    job: &StarterJob,
    table: &AttemptTable,
) -> Option<PendingCheckpointRequest> {
    let entry = table.get(key)?;
    let now = Instant::now();
    // A preemption and the end of a Slurm job ask for the checkpoint themselves.
    let mut earlier_requests = entry.checkpoint_requested_at.into_iter().chain(entry.grace_end);
    let was_asked = earlier_requests.any(|at| now.saturating_duration_since(at) < job.grace);
    let can_work = !table.is_stopped(key) && !table.is_paused() && !entry.has_own_sigstop;
    if was_asked || !can_work || i32::from(entry.stop_signal) != SIGTERM {
        return None;
    }
    if !read_progress(key, has_gang, job, table)?.polls_for_checkpoints {
        return None;
    }
    let request = start(key, subtasks, now + job.grace / 2, has_gang, job, table)?;
    Some(PendingCheckpointRequest { delays_signal: true, ..request })
}

/// Whether the checkpoint may still come: its time is not over, or the kernel is writing it.
pub fn is_expected(
    request: PendingCheckpointRequest,
    now: Instant,
    has_gang: bool,
    job: &StarterJob,
    table: &AttemptTable,
) -> bool {
    let Some(progress) = read_progress(request.key, has_gang, job, table) else { return false };
    let (Some(entry), Some(slots)) = (table.get(request.key), &job.progress_slots) else { return false };
    let AttemptLaunch { rank, subtask, attempt, .. } = *entry.launch;
    let has_begun = !slots.is_checkpoint_requested(rank, subtask, attempt);
    let is_running = entry.report.is_none();
    is_running && progress.checkpoints < request.checkpoints && (now < request.until || has_begun)
}

pub fn schedule_poll(request: PendingCheckpointRequest, now: Instant, timers: &mut StarterTimers) {
    timers.set(now + CHECKPOINT_POLL_INTERVAL, StarterTimer::CheckCheckpoint(request));
}

/// Returns the answer for the scheduler if the request is fulfilled. If not, sets the timer of the next poll.
pub fn poll(
    request: PendingCheckpointRequest,
    now: Instant,
    has_gang: bool,
    job: &StarterJob,
    table: &AttemptTable,
    timers: &mut StarterTimers,
) -> Option<FromStarter> {
    let launch = &table.get(request.key)?.launch;
    if let Some(progress) = read_progress(request.key, has_gang, job, table)
        && progress.checkpoints >= request.checkpoints
    {
        return Some(FromStarter::Saved {
            subtask: launch.subtask,
            attempt: launch.attempt,
            has_checkpoint: true,
        });
    }
    if now < request.until {
        schedule_poll(request, now, timers);
    }
    None
}

/// Reads a running attempt's progress slot. In a gang the slot may name another subtask of the rank.
fn read_progress(
    key: AttemptKey,
    has_gang: bool,
    job: &StarterJob,
    table: &AttemptTable,
) -> Option<SlotProgress> {
    let entry = table.get(key)?;
    if !matches!(entry.state, AttemptState::Running | AttemptState::Lingering | AttemptState::Stopping) {
        return None;
    }
    let launch = &entry.launch;
    let progress = job.progress(launch.rank)?;
    let is_own = progress.attempt == launch.attempt && (progress.subtask == launch.subtask || has_gang);
    if is_own { Some(progress) } else { None }
}
