//! Decides when queued messages are flushed. Most are sent at once. Those that nobody acts on, such as a rank's start,
//! may be delayed and batched, so that a short rank wakes dcrun only once.

use std::time::{Duration, Instant};

/// How long a message may wait to be sent together with others.
const DELAY_MAX: Duration = Duration::from_millis(2);

/// Tracks when the queued bytes of one socket must be flushed.
#[derive(Clone, Copy, Default, Debug)]
pub struct Batching {
    urgent: bool,
    since: Option<Instant>,
}

impl Batching {
    pub fn add(&mut self, urgent: bool) {
        self.urgent |= urgent;
        if !self.urgent && self.since.is_none() {
            self.since = Some(Instant::now());
        }
    }

    /// Whether the queued bytes must be sent at once. Bytes left from an earlier flush are always due.
    #[must_use]
    pub fn is_due(&self, now: Instant) -> bool {
        self.urgent || self.since.is_none_or(|since| now.saturating_duration_since(since) >= DELAY_MAX)
    }

    /// Time until the queued bytes are due, if nothing urgent is added.
    #[must_use]
    pub fn wait(&self, now: Instant) -> Option<Duration> {
        self.since.map(|since| (since + DELAY_MAX).saturating_duration_since(now))
    }

    /// Resets the timer after a flush, even if the socket did not take all bytes.
    pub fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urgent_goes_at_once_and_the_rest_in_a_moment() {
        let mut batching = Batching::default();
        let now = Instant::now();
        assert!(batching.wait(now).is_none());
        batching.add(false);
        assert!(!batching.is_due(now) && batching.wait(now).is_some());
        assert!(batching.is_due(now + 2 * DELAY_MAX));
        batching.add(true);
        assert!(batching.is_due(now));
        batching.clear();
        assert!(batching.is_due(now) && batching.wait(now).is_none(), "what is left is stuck");
    }
}
