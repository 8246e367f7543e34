//! Decides when queued messages are flushed. Most are sent at once. Those that nobody acts on, such as a rank's start,
//! may be delayed and batched, so that a short rank wakes dcrun only once.

use std::time::{Duration, Instant};

/// How long a message may wait to be sent together with others.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(2);

/// Tracks when the queued bytes of one socket must be flushed.
#[derive(Clone, Copy, Default, Debug)]
pub struct SendBatching {
    urgent: bool,
    queued_since: Option<Instant>,
}

impl SendBatching {
    pub fn add(&mut self, urgent: bool) {
        self.urgent |= urgent;
        if !self.urgent && self.queued_since.is_none() {
            self.queued_since = Some(Instant::now());
        }
    }

    /// Whether the queued bytes must be sent at once. Bytes left from an earlier flush are always due.
    #[must_use]
    pub fn is_due(&self, now: Instant) -> bool {
        match self.queued_since {
            Some(since) => self.urgent || now.saturating_duration_since(since) >= BATCH_DELAY_MAX,
            None => true,
        }
    }

    /// Time until the queued bytes are due, if nothing urgent is added.
    #[must_use]
    pub fn time_until_due(&self, now: Instant) -> Option<Duration> {
        self.queued_since.map(|queued_since| (queued_since + BATCH_DELAY_MAX).saturating_duration_since(now))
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
    fn only_non_urgent_messages_are_delayed() {
        let mut batching = SendBatching::default();
        let now = Instant::now();
        assert!(batching.time_until_due(now).is_none());
        batching.add(false);
        assert!(!batching.is_due(now) && batching.time_until_due(now).is_some());
        assert!(batching.is_due(now + 2 * BATCH_DELAY_MAX));
        batching.add(true);
        assert!(batching.is_due(now));
        batching.clear();
        assert!(batching.is_due(now) && batching.time_until_due(now).is_none(), "what is left is stuck");
    }
}
