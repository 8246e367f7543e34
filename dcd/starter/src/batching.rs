//! When queued messages must be sent. Most of them at once; those that nobody acts on, such as that a rank
//! has started, may wait a moment to be sent together, so that short ranks do not wake dcrun more than once
//! each.

use std::time::{Duration, Instant};

/// How long a message may wait to be sent together with others.
const DELAY_MAX: Duration = Duration::from_millis(2);

/// How urgent the queued bytes of one socket are.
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

    /// Whether the queued bytes must be sent at once. Those that could not be sent are tried again.
    #[must_use]
    pub fn is_due(&self, now: Instant) -> bool {
        self.urgent || self.since.is_none_or(|since| now.saturating_duration_since(since) >= DELAY_MAX)
    }

    /// How long they may still wait, if nothing is added.
    #[must_use]
    pub fn wait(&self, now: Instant) -> Option<Duration> {
        self.since.map(|since| (since + DELAY_MAX).saturating_duration_since(now))
    }

    /// The queue was sent, or is stuck until the socket takes more.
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
