//! Notices that this process was suspended. Neither SIGSTOP nor a frozen control group tells it so.

use std::time::{Duration, Instant};

/// A shorter delay may come from a busy machine.
const PAUSE_MIN: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct PauseDetector {
    last_call: Instant,
}

impl PauseDetector {
    /// The longest time that an event loop may wait between two calls of [`Self::take_pause`].
    pub const INTERVAL: Duration = crate::mailbox::MAILBOX_RECHECK_INTERVAL;

    #[must_use]
    pub fn start() -> Self {
        Self { last_call: Instant::now() }
    }

    /// The time for which the process has stood still since the last call, less up to one interval.
    pub fn take_pause(&mut self) -> Option<Duration> {
        let before = std::mem::replace(&mut self.last_call, Instant::now());
        let delay = (self.last_call - before).saturating_sub(Self::INTERVAL);
        if delay >= PAUSE_MIN { Some(delay) } else { None }
    }
}
