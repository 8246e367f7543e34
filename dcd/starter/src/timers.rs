//! A heap of timers. A timer whose object is gone is ignored when it fires.

use super::gang::Deadline;
use super::streams::StreamKey;
use super::table::AttemptKey;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::{Duration, Instant};

/// What a timer is for.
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
    /// The binding of a running attempt is to be checked.
    Look(AttemptKey),
    /// The libraries of a running attempt are to be checked for an MPI.
    Libraries(AttemptKey),
    /// The processes of all running attempts are to be checked for an MPI's launcher.
    Launchers,
    /// The processes that an attempt left behind are to be checked.
    Left(AttemptKey),
    /// The programs behind an attempt's suspended wrappers are to be checked.
    Wrappers(AttemptKey),
    /// Ended attempts wait to learn whether they have written files.
    Footprint,
    /// A deadline of a gang, given by its serial.
    Gang(u64, Deadline),
    /// A stream whose rank has ended is closed.
    Drain(StreamKey),
    /// Streams of an ended rank that are drained by threads are closed.
    DrainOver(AttemptKey),
    /// An attempt that was asked for a checkpoint is to be checked.
    Save(super::save::Asked),
    /// The report with this number is to be saved, unless it is acknowledged.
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

    /// Takes out the timers of running attempts.
    pub fn suspend(&mut self) -> Self {
        let goes_on = |timer| {
            matches!(timer, Timer::Drain(_) | Timer::DrainOver(_) | Timer::SaveEnds(_) | Timer::Footprint)
        };
        let (kept, heap) = self.heap.drain().partition(|Reverse((_, timer))| goes_on(*timer));
        self.heap = kept;
        Self { heap }
    }

    /// Puts suspended timers back, later by `pause`.
    pub fn resume(&mut self, suspended: Self, pause: Duration) {
        suspended.heap.into_iter().for_each(|Reverse((at, timer))| self.set(at + pause, timer));
    }

    /// Time until the next timer.
    #[must_use]
    pub fn wait(&self, now: Instant) -> Option<Duration> {
        self.heap.peek().map(|Reverse((at, _))| at.saturating_duration_since(now))
    }
}
