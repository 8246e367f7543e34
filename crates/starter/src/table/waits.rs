//! What an attempt waits for: its leftover processes, the programs behind its wrappers, the end of its suspension, or a
//! checkpoint.

use super::AttemptKey;
use dc_host::process::activity::ProcessActivity;
use nix::unistd::Pid;
use std::time::{Duration, Instant};

/// The activity of an attempt's leftover processes, as of the last check.
#[derive(Clone, Debug)]
pub struct LeftoverActivity {
    pub since: Instant,
    pub last_checked: Instant,
    pub work: ProcessActivity,
    pub was_busy: bool,
    /// Whether the processes that may hold a pipe open were killed, so that its reader can finish.
    pub are_writers_killed: bool,
}

impl LeftoverActivity {
    /// The time since the main process ended, if the last check has found no work that the attempt would lose.
    #[must_use]
    pub fn age_if_not_busy(&self) -> Option<Duration> {
        if self.last_checked > self.since && !self.was_busy { Some(self.since.elapsed()) } else { None }
    }

    pub fn shift_by_pause(&mut self, pause: Duration) {
        self.since += pause;
        self.last_checked += pause;
    }
}

/// The wrapper processes (shells, for example) of a stopping attempt that are suspended, and get the stop signal once
/// the programs they run have ended.
#[derive(Default, Debug)]
pub struct SuspendedWrappers {
    pub wrappers: Vec<Pid>,
    pub programs: Vec<Pid>,
}

#[derive(Default, Debug)]
pub struct TaskSuspension {
    /// When the task was suspended, by the ranks' clock.
    pub since: Option<Instant>,
    /// Whether the task's processes were sent SIGSTOP, and no SIGCONT since.
    pub has_stopped_processes: bool,
}

impl TaskSuspension {
    /// A pause of all ranks is taken off the task's clock already.
    pub fn shift_by_pause(&mut self, length: Duration) {
        if let Some(since) = &mut self.since {
            *since += length;
        }
    }
}

/// A checkpoint request that the attempt has not fulfilled yet.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PendingCheckpointRequest {
    pub key: AttemptKey,
    /// The checkpoint count at which the request is fulfilled.
    pub checkpoints: u64,
    pub until: Instant,
    /// Whether the stop signal waits for the checkpoint, and not the scheduler.
    pub delays_signal: bool,
}
