//! A running rank's time outside MPI, in its progress slot. Inside MPI the word holds that time. Outside it holds the
//! moment at which a clock of that time would have started, so that a reader sees it advance.

use super::map::MappedWords;
use super::{WORK_TIME_ATTEMPT_WORD_INDEX, WORK_TIME_WORD_INDEX};
use dc_model::{Attempt, Rank};
use nix::time::{ClockId, clock_gettime};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// In the time's word: the rank is outside MPI. In the attempt's word: the rank has not reached `MPI_Finalize`.
const RUNNING_FLAG: u64 = 1 << 63;

/// The time of a clock that all processes of the node share, in ns.
#[must_use]
pub fn monotonic_ns() -> u64 {
    clock_gettime(ClockId::CLOCK_MONOTONIC).map_or(0, |now| Duration::from(now).as_nanos() as u64)
}

/// Publishes a rank's time outside MPI while it runs.
#[derive(Debug)]
pub struct WorkClock {
    words: MappedWords,
    first: usize,
}

impl WorkClock {
    /// # Errors
    /// As [`super::ProgressSlot::open`].
    pub fn open(path: &Path, rank: Rank, attempt: Attempt) -> io::Result<Self> {
        let (words, first) = super::slot::map(path, rank)?;
        let clock = Self { words, first };
        clock.stop(0);
        clock.words.words()[first + WORK_TIME_ATTEMPT_WORD_INDEX]
            .store(RUNNING_FLAG | u64::from(attempt.0), Ordering::SeqCst);
        Ok(clock)
    }

    pub fn stop(&self, worked_ns: u64) {
        self.words.words()[self.first + WORK_TIME_WORD_INDEX].store(worked_ns, Ordering::Release);
    }

    pub fn start(&self, worked_ns: u64, now_ns: u64) {
        self.stop(RUNNING_FLAG | now_ns.saturating_sub(worked_ns));
    }
}

/// The time outside MPI so far of the rank that publishes it in this slot.
pub(super) fn read(slot: &[AtomicU64], attempt: Attempt, now_ns: u64) -> Option<u64> {
    let is_running =
        slot[WORK_TIME_ATTEMPT_WORD_INDEX].load(Ordering::Acquire) == RUNNING_FLAG | u64::from(attempt.0);
    let word = slot[WORK_TIME_WORD_INDEX].load(Ordering::Acquire);
    is_running
        .then(|| if word & RUNNING_FLAG == 0 { word } else { now_ns.saturating_sub(word ^ RUNNING_FLAG) })
}
