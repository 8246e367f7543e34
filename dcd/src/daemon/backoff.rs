//! Delay before redialling: doubles with each attempt between two bounds, with jitter in its upper half so
//! that a thousand nodes do not reconnect at the same moment.

/// Delay before the first redial of the scheduler, in ns.
pub const FIRST_REDIAL_DELAY_NS: u64 = 100_000_000;

/// Exponential backoff with jitter for redialling one connection.
#[derive(Clone, Debug)]
pub struct RedialBackoff {
    next_ns: u64,
    longest_ns: u64,
    lease_ns: u64,
    random: u64,
}

impl RedialBackoff {
    /// Creates a backoff whose delays grow up to `longest_ns`. `seed` should differ between nodes.
    #[must_use]
    pub fn new(seed: u64, longest_ns: u64) -> Self {
        Self {
            next_ns: FIRST_REDIAL_DELAY_NS,
            longest_ns: longest_ns.max(FIRST_REDIAL_DELAY_NS),
            lease_ns: u64::MAX,
            random: seed,
        }
    }

    /// Returns the delay before the next redial, in ns, and doubles the bound for the one after.
    pub fn next_delay_ns(&mut self) -> u64 {
        // A long delay would let the lease end, and ranks die, although the scheduler is back.
        let upper_bound = self.next_ns.min(self.lease_ns / 10).max(FIRST_REDIAL_DELAY_NS);
        self.next_ns = upper_bound.saturating_mul(2).min(self.longest_ns);
        // splitmix64: good enough to spread nodes.
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.random;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        let half = upper_bound / 2;
        half + (z ^ (z >> 31)) % half.max(1)
    }

    pub fn set_longest_ns(&mut self, longest_ns: u64) {
        self.longest_ns = longest_ns.max(FIRST_REDIAL_DELAY_NS);
        self.next_ns = self.next_ns.min(self.longest_ns);
    }

    pub fn set_lease_ns(&mut self, lease_ns: u64) {
        self.lease_ns = lease_ns;
    }

    /// Resets the redial delay to the shortest, after a successful connection.
    pub fn on_success(&mut self) {
        self.next_ns = FIRST_REDIAL_DELAY_NS;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONGEST_NS: u64 = 5_000_000_000;

    #[test]
    fn delays_grow_to_a_bound_and_reset_on_success() {
        let mut backoff = RedialBackoff::new(7, LONGEST_NS);
        let mut upper_bound = FIRST_REDIAL_DELAY_NS;
        for _ in 0..20 {
            let wait = backoff.next_delay_ns();
            assert!(wait >= upper_bound / 2 && wait < upper_bound, "{wait} of {upper_bound}");
            upper_bound = (upper_bound * 2).min(LONGEST_NS);
        }
        backoff.on_success();
        assert!(backoff.next_delay_ns() < FIRST_REDIAL_DELAY_NS);
        backoff.set_lease_ns(60 * FIRST_REDIAL_DELAY_NS);
        assert!((0..20).all(|_| backoff.next_delay_ns() < 6 * FIRST_REDIAL_DELAY_NS));
    }

    #[test]
    fn delays_differ_between_seeds() {
        let waits: std::collections::BTreeSet<u64> =
            (0..100).map(|seed| RedialBackoff::new(seed, LONGEST_NS).next_delay_ns()).collect();
        assert!(waits.len() > 95);
    }
}
