//! A running rank's time outside MPI, in its progress slot. Inside MPI the word holds that time. Outside it holds the
//! moment at which a clock of that time would have started, so that a reader sees it advance.
//!
//! A kernel's poll for a checkpoint stamps the slot with both clocks. From one poll to another a rank makes whole steps,
//! so its share of work between two stamps is exact, however long a step takes.

use super::map::MappedWords;
use super::{POLLING_WORD_INDEX, WORK_TIME_ATTEMPT_WORD_INDEX, WORK_TIME_WORD_INDEX};
use dc_model::{Attempt, Rank};
use nix::time::{ClockId, clock_gettime};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// In the time's word: the rank is outside MPI. In the attempt's word: the rank has not reached `MPI_Finalize`.
const RUNNING_FLAG: u64 = 1 << 63;
/// The polling word of a kernel whose polls have no stamps.
const POLLED_WITHOUT_STAMP: u64 = 1;
/// Each half of a stamp is a time in ns, shifted by this and cut to 32 bits. That lasts for 39 hours.
const STAMP_SHIFT: u32 = 16;

/// A rank's time outside MPI up to a moment of [`monotonic_ns`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WorkSample {
    pub at_ns: u64,
    pub worked_ns: u64,
}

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

/// The present state of the clock in this slot, if it runs.
pub(super) fn sample_now(slot: &[AtomicU64], attempt: Attempt) -> Option<WorkSample> {
    let is_running =
        slot[WORK_TIME_ATTEMPT_WORD_INDEX].load(Ordering::Acquire) == RUNNING_FLAG | u64::from(attempt.0);
    is_running.then(|| {
        let (word, at_ns) = (slot[WORK_TIME_WORD_INDEX].load(Ordering::Acquire), monotonic_ns());
        let worked_ns =
            if word & RUNNING_FLAG == 0 { word } else { at_ns.saturating_sub(word ^ RUNNING_FLAG) };
        WorkSample { at_ns, worked_ns }
    })
}

/// The polling word for a poll at this moment.
pub(super) fn poll_stamp(slot: &[AtomicU64], attempt: Attempt) -> u64 {
    let half = |ns: u64| u64::from((ns >> STAMP_SHIFT) as u32);
    let stamp = sample_now(slot, attempt).map_or(0, |now| half(now.at_ns) << 32 | half(now.worked_ns));
    stamp.max(POLLED_WITHOUT_STAMP)
}

/// The state of the clock at the rank's last poll, or at present if there is no stamp.
pub(super) fn last_sample(slot: &[AtomicU64], attempt: Attempt) -> Option<WorkSample> {
    let stamp = slot[POLLING_WORD_INDEX].load(Ordering::Acquire);
    let now = sample_now(slot, attempt)?;
    let widen = |half: u32, now_ns: u64| {
        let lead = half.wrapping_sub((now_ns >> STAMP_SHIFT) as u32).cast_signed();
        (now_ns >> STAMP_SHIFT).saturating_add_signed(lead.into()) << STAMP_SHIFT
    };
    Some(match stamp {
        0 | POLLED_WITHOUT_STAMP => now,
        _ => WorkSample {
            at_ns: widen((stamp >> 32) as u32, now.at_ns),
            worked_ns: widen(stamp as u32, now.worked_ns),
        },
    })
}
