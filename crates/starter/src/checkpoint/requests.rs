//! Requests for a checkpoint that the scheduler waits for, before it stops a preempted attempt.

use crate::Starter;
use crate::attempt::state_machine::AttemptState;
use crate::attempt::table::AttemptKey;
use crate::timers::StarterTimer;
use dc_model::wire::{AttemptLaunch, FromStarter};
use dc_model::{Attempt, SubtaskId};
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

impl Starter {
    pub(crate) fn on_checkpoint_requested(&mut self, subtask: SubtaskId, attempt: Attempt, within_ms: u64) {
        let Some(key) = self.table.find_attempt(subtask, attempt) else { return };
        // A rank saves each of its subtasks, and the first one answers for all.
        let sharers = self.attempts_sharing_rank(key).unwrap_or(std::slice::from_ref(&key));
        let (is_first, count) = (sharers.first() == Some(&key), sharers.len() as u64);
        let saving = self.read_progress(key).filter(|it| is_first && within_ms > 0 && it.uses_checkpoints());
        let until = Instant::now().checked_add(Duration::from_millis(within_ms));
        self.table.get_mut(key).into_iter().for_each(|entry| entry.grace_end = until);
        if self.table.get(key).is_some_and(|entry| entry.state.is_stopped_by_dc()) {
            // The earliest timer counts, so this only shortens a running grace period.
            self.set_grace_timer(key, Instant::now());
        }
        if is_first && within_ms > 0 && self.request_restart_files(key, Duration::from_millis(within_ms)) {
            return;
        }
        let saving = saving.filter(|_| self.restart_file_options().is_none());
        let (Some(progress), Some(until), Some(entry)) = (saving, until, self.table.get(key)) else {
            return self.control.send(&FromStarter::Saved { subtask, attempt, has_checkpoint: false });
        };
        if let Some(slots) = self.job.as_ref().and_then(|job| job.progress_slots.as_ref()) {
            slots.request_checkpoint(entry.launch.rank, subtask, attempt);
        }
        // A rank that is saving already answers with the end of that.
        let checkpoints = (progress.checkpoints / count).saturating_add(1).saturating_mul(count);
        self.poll_checkpoint_request(PendingCheckpointRequest { key, checkpoints, until }, Instant::now());
    }

    pub(crate) fn poll_checkpoint_request(&mut self, request: PendingCheckpointRequest, now: Instant) {
        let Some(entry) = self.table.get(request.key) else { return };
        let AttemptLaunch { subtask, attempt, .. } = *entry.launch;
        if self.read_progress(request.key).is_some_and(|it| it.checkpoints >= request.checkpoints) {
            self.send_work_report();
            self.control.send(&FromStarter::Saved { subtask, attempt, has_checkpoint: true });
        } else if now < request.until {
            self.timers.set(now + CHECKPOINT_POLL_INTERVAL, StarterTimer::CheckCheckpoint(request));
        }
    }

    /// Reads a running attempt's progress slot. In a gang the slot may name another subtask of the rank.
    fn read_progress(&self, key: AttemptKey) -> Option<SlotProgress> {
        let entry = self
            .table
            .get(key)
            .filter(|entry| matches!(entry.state, AttemptState::Running | AttemptState::Lingering))?;
        let AttemptLaunch { subtask, attempt, rank, .. } = *entry.launch;
        let progress = self.job.as_ref()?.progress_slots.as_ref()?.read(rank)?;
        (progress.attempt == attempt && (progress.subtask == subtask || self.gang.is_some()))
            .then_some(progress)
    }
}
