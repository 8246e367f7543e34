//! Requests for a checkpoint that the scheduler waits for, before it stops a preempted attempt.

use crate::attempt::state_machine::AttemptState;
use crate::attempt::table::{AttemptKey, AttemptTable};
use crate::job::StarterJob;
use crate::timers::{StarterTimer, StarterTimers};
use dc_model::wire::FromStarter;
use dc_spool::progress::SlotProgress;
use std::time::{Duration, Instant};

/// Interval at which an attempt's progress slot is polled after a checkpoint request.
const CHECKPOINT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A checkpoint request that the attempt has not fulfilled yet.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PendingCheckpointRequest {
    key: AttemptKey,
    /// The checkpoint count at which the request is fulfilled.
    checkpoints: u64,
    until: Instant,
}

impl PendingCheckpointRequest {
    /// Asks a rank for a checkpoint; `None` if it writes none. `subtasks` is the number of the rank's subtasks, each of
    /// which it saves.
    pub fn start(
        key: AttemptKey,
        subtasks: u64,
        until: Instant,
        has_gang: bool,
        job: &StarterJob,
        table: &AttemptTable,
    ) -> Option<Self> {
        let progress = read_progress(key, has_gang, job, table)?;
        if !progress.uses_checkpoints() {
            return None;
        }
        job.request_checkpoint(&table.get(key)?.launch);
        // A rank that is saving already answers with the end of that.
        let checkpoints = (progress.checkpoints / subtasks).saturating_add(1).saturating_mul(subtasks);
        Some(Self { key, checkpoints, until })
    }

    /// Returns the answer for the scheduler if the request is fulfilled. If not, sets the timer of the next poll.
    pub fn poll(
        self,
        now: Instant,
        has_gang: bool,
        job: &StarterJob,
        table: &AttemptTable,
        timers: &mut StarterTimers,
    ) -> Option<FromStarter> {
        let launch = &table.get(self.key)?.launch;
        if let Some(progress) = read_progress(self.key, has_gang, job, table)
            && progress.checkpoints >= self.checkpoints
        {
            return Some(FromStarter::Saved {
                subtask: launch.subtask,
                attempt: launch.attempt,
                has_checkpoint: true,
            });
        }
        if now < self.until {
            timers.set(now + CHECKPOINT_POLL_INTERVAL, StarterTimer::CheckCheckpoint(self));
        }
        None
    }
}

/// Reads a running attempt's progress slot. In a gang the slot may name another subtask of the rank.
fn read_progress(
    key: AttemptKey,
    has_gang: bool,
    job: &StarterJob,
    table: &AttemptTable,
) -> Option<SlotProgress> {
    let entry = table.get(key)?;
    if !matches!(entry.state, AttemptState::Running | AttemptState::Lingering) {
        return None;
    }
    let launch = &entry.launch;
    let progress = job.progress(launch.rank)?;
    let is_own = progress.attempt == launch.attempt && (progress.subtask == launch.subtask || has_gang);
    if is_own { Some(progress) } else { None }
}
