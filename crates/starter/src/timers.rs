//! A heap of timers. A timer whose object is gone is ignored when it fires.

use crate::table::waits::PendingCheckpointRequest;
use crate::table::{AttemptKey, StreamKey, Writer};
use dc_model::wire::MpiFenceId;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::{Duration, Instant};

/// The purpose of a timer in the starter's event loop.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum StarterTimer {
    /// The grace period of a stopped attempt is over.
    Grace(AttemptKey),
    /// Half of the grace period is over.
    HalfGrace(AttemptKey),
    /// The job has lasted long enough to get a control group.
    CreateCgroup,
    /// The time limit of an attempt has passed.
    TimeLimit(AttemptKey),
    /// A process has waited in `dc_next` for too long.
    WorkerWaitTimeout(AttemptKey),
    /// Check the CPU binding of a running attempt.
    CheckBinding(AttemptKey),
    /// Check whether a running attempt has loaded an MPI library.
    CheckMpiLibraries(AttemptKey),
    /// Check an attempt's leftover processes.
    CheckLeftovers(AttemptKey),
    /// Check the programs behind an attempt's suspended wrappers.
    CheckWrappers(AttemptKey),
    /// Look for signs of life of all running attempts.
    LookForLife,
    /// Look for processes that have outlived their SIGKILL.
    CheckKilled,
    /// Check whether ended attempts have written files.
    Footprint(Writer),
    /// A deadline of a gang, given by its serial.
    Gang(u64, GangDeadline),
    /// Close a stream whose rank has ended.
    PipeDrainTimeout(StreamKey),
    /// Close the streams of an ended rank that threads are draining.
    ThreadDrainTimeout(AttemptKey),
    /// Check whether an attempt has written the requested checkpoint.
    CheckCheckpoint(PendingCheckpointRequest),
    /// Save a script's end report with this sequence number to disk, unless it is acknowledged by now.
    SaveEnds(u64),
}

/// The purpose of a gang's timer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum GangDeadline {
    Assembled,
    /// Ranks must end after their launcher has.
    RanksExit,
    /// The launcher must exit after its ranks.
    LauncherExit,
    /// The other nodes of this exchange must answer.
    FenceRetry(MpiFenceId),
    /// Ranks that wait in the barrier of MPI_Finalize are released.
    FinalizeBarrier,
    /// Delay before a rank that called MPI_Abort is ended, so that the failure behind it is reported first.
    Aborted,
    /// The spawn request with this number retries finding free cores.
    Spawn(u32),
    /// The ranks' work is reported.
    WorkReport,
}

#[derive(Default, Debug)]
pub struct StarterTimers {
    heap: BinaryHeap<Reverse<(Instant, StarterTimer)>>,
}

impl StarterTimers {
    pub fn set(&mut self, at: Instant, timer: StarterTimer) {
        self.heap.push(Reverse((at, timer)));
    }

    /// Removes and returns the next timer that is due.
    pub fn pop_due(&mut self, now: Instant) -> Option<StarterTimer> {
        let Reverse((at, timer)) = *self.heap.peek()?;
        if at > now {
            return None;
        }
        self.heap.pop();
        Some(timer)
    }

    /// Removes and returns the timers of running attempts, so that they do not fire while the job is paused.
    pub fn suspend(&mut self) -> Self {
        let keeps_running = |timer| {
            matches!(
                timer,
                StarterTimer::PipeDrainTimeout(_)
                    | StarterTimer::ThreadDrainTimeout(_)
                    | StarterTimer::SaveEnds(_)
                    | StarterTimer::Footprint(_)
                    | StarterTimer::CheckKilled
            )
        };
        let (kept, heap) = self.heap.drain().partition(|Reverse((_, timer))| keeps_running(*timer));
        self.heap = kept;
        Self { heap }
    }

    /// Restores suspended timers, delayed by `pause`.
    pub fn resume(&mut self, suspended: Self, pause: Duration) {
        suspended.heap.into_iter().for_each(|Reverse((at, timer))| self.set(at + pause, timer));
    }

    /// Time until the next timer.
    #[must_use]
    pub fn time_until_next(&self, now: Instant) -> Option<Duration> {
        self.heap.peek().map(|Reverse((at, _))| at.saturating_duration_since(now))
    }
}
