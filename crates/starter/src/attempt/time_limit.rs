//! Enforces an attempt's time limit. An attempt that exceeds it is stopped and counts as failed, however it ends.

use crate::job::StarterJob;
use crate::table::state_machine::AttemptState;
use crate::table::{AttemptEntry, AttemptKey, AttemptTable};
use crate::timers::{StarterTimer, StarterTimers};
use dc_model::{LaunchStage, Outcome};
use nix::libc::SIGTERM;
use std::time::{Duration, Instant};

/// Sets the time limit timer of an attempt that has started.
pub fn arm(table: &AttemptTable, key: AttemptKey, timers: &mut StarterTimers) {
    // The clock of a suspended task stands still.
    let is_suspended = matches!(table.get(key), Some(entry) if entry.suspension.since.is_some());
    if !is_suspended && let Some(left) = time_left(table, key) {
        timers.set(Instant::now() + left, StarterTimer::TimeLimit(key));
    }
}

pub fn time_left(table: &AttemptTable, key: AttemptKey) -> Option<Duration> {
    let entry = table.get(key)?;
    let limit = Duration::from_secs(entry.launch.resources.time_limit_s?.into());
    let now = entry.suspension.since.unwrap_or(table.rank_clock());
    let ran = now.saturating_duration_since(entry.process?.started_at);
    Some(limit.saturating_sub(ran))
}

/// Takes a pause that has just ended off the run time of the attempts that had begun before it.
pub fn credit_pause(table: &mut AttemptTable, length: Duration) {
    for key in table.keys() {
        if let Some(entry) = table.get_mut(key)
            && matches!(entry.running_process(), Some(process) if process.started_at.elapsed() >= length)
        {
            entry.shift_by_pause(length);
        }
    }
}

/// Gives an attempt a new time limit; 0 means none.
pub fn change(table: &mut AttemptTable, key: AttemptKey, seconds: u32, timers: &mut StarterTimers) {
    let Some(entry) = table.get_mut(key).filter(|entry| !entry.is_over_time_limit) else { return };
    entry.launch.resources.time_limit_s = if seconds > 0 { Some(seconds) } else { None };
    arm(table, key, timers);
}

/// Records that an attempt has reached its time limit. Returns whether it is to be stopped: it may have ended by itself
/// meanwhile.
pub fn mark_exceeded(job: &StarterJob, table: &mut AttemptTable, key: AttemptKey) -> bool {
    let Some(entry) = table.get_mut(key) else { return false };
    // An array task's limit is set by the site, so it also applies to the task's busy leftover processes.
    let is_limited =
        entry.state == AttemptState::Running || job.is_script() && entry.state == AttemptState::Lingering;
    if !is_limited {
        return false;
    }
    let outcome = timeout_outcome(entry);
    if let Some(report) = &mut entry.report
        && let Some(process) = entry.process
    {
        report.outcome = outcome;
        report.ran_ns = process.started_at.elapsed().as_nanos() as u64;
    }
    entry.is_over_time_limit = true;
    entry.stop_signal = SIGTERM as u8;
    table.write_to_script_stderr(key, "the task has reached its time limit (-t), and is stopped");
    true
}

/// The outcome of an attempt that exceeded its time limit, whatever its exit status.
pub fn timeout_outcome(entry: &AttemptEntry) -> Outcome {
    let seconds = entry.launch.resources.time_limit_s.unwrap_or(0);
    Outcome::NotLaunched { stage: LaunchStage::Time, errno: i32::try_from(seconds).unwrap_or(i32::MAX) }
}
