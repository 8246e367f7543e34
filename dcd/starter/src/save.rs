//! Requests for a checkpoint that the scheduler waits for, before it stops a preempted attempt.

use super::Starter;
use super::attempt::State;
use super::table::AttemptKey;
use super::timers::Timer;
use dc_model::wire::{FromStarter, Launch};
use dc_model::{Attempt, SubtaskId};
use dc_spool::progress::Progress;
use std::time::{Duration, Instant};

/// Interval at which an attempt's progress slot is polled after a checkpoint request.
const LOOKS_APART: Duration = Duration::from_millis(20);

/// A checkpoint request that the attempt has not fulfilled yet.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Asked {
    key: AttemptKey,
    /// The checkpoint count at which the request is fulfilled.
    checkpoints: u64,
    until: Instant,
}

impl Starter {
    pub(super) fn on_save(&mut self, subtask: SubtaskId, attempt: Attempt, within_ms: u64) {
        let Some(key) = self.table.of_subtask(subtask, attempt) else { return };
        // A rank saves each of its subtasks, and the first one answers for all.
        let sharers = self.sharing_rank(key).unwrap_or(std::slice::from_ref(&key));
        let (is_first, count) = (sharers.first() == Some(&key), sharers.len() as u64);
        let saving = self.progress_of(key).filter(|it| is_first && (it.is_asking || it.checkpoints > 0));
        let until = Instant::now().checked_add(Duration::from_millis(within_ms));
        self.table.get_mut(key).into_iter().for_each(|entry| entry.grace_end = until);
        let (Some(progress), Some(until), Some(entry)) = (saving, until, self.table.get(key)) else {
            return self.control.tell(&FromStarter::Saved { subtask, attempt, has_checkpoint: false });
        };
        if let Some(slots) = self.job.as_ref().and_then(|job| job.slots.as_ref()) {
            slots.want_checkpoint(entry.launch.rank, subtask, attempt);
        }
        let checkpoints = progress.checkpoints.saturating_add(count);
        self.on_look_for_save(Asked { key, checkpoints, until }, Instant::now());
    }

    pub(super) fn on_look_for_save(&mut self, asked: Asked, now: Instant) {
        let Some(entry) = self.table.get(asked.key) else { return };
        let Launch { subtask, attempt, .. } = *entry.launch;
        if self.progress_of(asked.key).is_some_and(|it| it.checkpoints >= asked.checkpoints) {
            self.control.tell(&FromStarter::Saved { subtask, attempt, has_checkpoint: true });
        } else if now < asked.until {
            self.timers.set(now + LOOKS_APART, Timer::Save(asked));
        }
    }

    /// Reads a running attempt's progress slot. In a gang the slot may name another subtask of the rank.
    fn progress_of(&self, key: AttemptKey) -> Option<Progress> {
        let entry =
            self.table.get(key).filter(|entry| matches!(entry.state, State::Running | State::Lingering))?;
        let Launch { subtask, attempt, rank, .. } = *entry.launch;
        let progress = self.job.as_ref()?.slots.as_ref()?.read(rank)?;
        (progress.attempt == attempt && (progress.subtask == subtask || self.gang.is_some()))
            .then_some(progress)
    }
}
