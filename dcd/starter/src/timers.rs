//! A heap of timers. A timer whose object is gone is ignored when it fires.

use super::gang::Deadline;
use super::streams::StreamKey;
use super::table::AttemptKey;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::{Duration, Instant};

/// The purpose of a timer in the starter's event loop.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Timer {
    /// The grace period of a stopped attempt is over.
    Grace(AttemptKey),
    /// Half of the grace period is over.
    HalfGrace(AttemptKey),
    /// The job has lasted long enough to get a control group.
    Group,
    /// The time limit of an attempt has passed.
    Late(AttemptKey),
    /// A process has waited in `dc_next` for too long.
    Unanswered(AttemptKey),
    /// Check the CPU binding of a running attempt.
    Look(AttemptKey),
    /// Check whether a running attempt has loaded an MPI library.
    Libraries(AttemptKey),
    /// Check the processes of all running attempts for an MPI launcher.
    Launchers,
    /// Check an attempt's leftover processes.
    Left(AttemptKey),
    /// Check the programs behind an attempt's suspended wrappers.
    Wrappers(AttemptKey),
    /// Check whether ended attempts have written files.
    Footprint,
    /// A deadline of a gang, given by its serial.
    Gang(u64, Deadline),
    /// Close a stream whose rank has ended.
    Drain(StreamKey),
    /// Close the streams of an ended rank that threads are draining.
    DrainOver(AttemptKey),
    /// Check whether an attempt has written the requested checkpoint.
    Save(super::save::Asked),
    /// Save the report with this number, unless it is acknowledged.
    SaveEnds(u64),
}

#[derive(Default, Debug)]
pub struct Timers {
    heap: BinaryHeap<Reverse<(Instant, Timer)>>,
}

impl Timers {
    pub fn set(&mut self, at: Instant, timer: Timer) {
        self.heap.push(Reverse((at, timer)));
    }

    /// Removes and returns the next timer that is due.
    pub fn due(&mut self, now: Instant) -> Option<Timer> {
        let Reverse((at, timer)) = *self.heap.peek()?;
        (at <= now).then(|| {
            self.heap.pop();
            timer
        })
    }

    /// Removes and returns the timers of running attempts, for a pause.
    pub fn suspend(&mut self) -> Self {
        let goes_on = |timer| {
            matches!(timer, Timer::Drain(_) | Timer::DrainOver(_) | Timer::SaveEnds(_) | Timer::Footprint)
        };
        let (kept, heap) = self.heap.drain().partition(|Reverse((_, timer))| goes_on(*timer));
        self.heap = kept;
        Self { heap }
    }

    /// Restores suspended timers, delayed by `pause`.
    pub fn resume(&mut self, suspended: Self, pause: Duration) {
        suspended.heap.into_iter().for_each(|Reverse((at, timer))| self.set(at + pause, timer));
    }

    /// Time until the next timer.
    #[must_use]
    pub fn wait(&self, now: Instant) -> Option<Duration> {
        self.heap.peek().map(|Reverse((at, _))| at.saturating_duration_since(now))
    }
}
