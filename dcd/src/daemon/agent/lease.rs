//! The lease: until when ranks of this node may run. It counts from the sending of the heartbeat that it
//! answers, so a slow network can only shorten it.

use std::collections::VecDeque;

/// Limit of unanswered heartbeats that are remembered.
const UNANSWERED_HEARTBEATS_MAX: usize = 64;

#[derive(Debug, Default)]
pub struct NodeLease {
    last_heartbeat: u64,
    /// Unanswered heartbeats of this connection: number and send time, in ns of CLOCK_BOOTTIME.
    unanswered: VecDeque<(u64, u64)>,
    lease_ns: u64,
    until_ns: Option<u64>,
    /// When this node registered on this connection, in ns: the first lease counts from here.
    registered_ns: u64,
    /// Latest time at which the scheduler is known to have received from this node, in ns.
    last_confirmed_ns: u64,
}

impl NodeLease {
    pub fn on_register(&mut self, now_ns: u64) {
        self.registered_ns = now_ns;
    }

    /// Starts the lease when a scheduler has accepted this node; answers to earlier heartbeats no longer count. Returns
    /// the new end of the lease if it is later than the previous one.
    pub fn on_welcome(&mut self, lease_ms: u64, now_ns: u64) -> Option<u64> {
        self.unanswered.clear();
        self.lease_ns = lease_ms.saturating_mul(1_000_000);
        self.last_confirmed_ns = now_ns;
        self.extend(self.registered_ns.saturating_add(self.lease_ns))
    }

    fn extend(&mut self, until: u64) -> Option<u64> {
        if self.until_ns.is_some_and(|before| before >= until) {
            return None;
        }
        self.until_ns = Some(until);
        Some(until)
    }

    /// Records a heartbeat that is being sent, and returns its number.
    pub fn on_heartbeat(&mut self, now_ns: u64) -> u64 {
        self.last_heartbeat += 1;
        if self.unanswered.len() == UNANSWERED_HEARTBEATS_MAX {
            self.unanswered.pop_front();
        }
        self.unanswered.push_back((self.last_heartbeat, now_ns));
        self.last_heartbeat
    }

    /// Extends the lease when dcsched has answered heartbeat `number`. Returns the new end of the lease if it is later
    /// than the previous one.
    pub fn on_granted(&mut self, number: u64) -> Option<u64> {
        let at = self.unanswered.iter().position(|(sent, _)| *sent == number)?;
        let (_, sent_ns) = self.unanswered.get(at).copied()?;
        // This also answers all earlier heartbeats.
        self.unanswered.drain(..=at);
        self.last_confirmed_ns = self.last_confirmed_ns.max(sent_ns);
        self.extend(sent_ns.saturating_add(self.lease_ns))
    }

    /// The end of the lease; `None` once it has passed.
    #[must_use]
    pub fn until_ns(&self, now_ns: u64) -> Option<u64> {
        self.until_ns.filter(|until| *until > now_ns)
    }

    /// The time at which to drop the connection: after a whole lease without an answer.
    #[must_use]
    pub fn silence_deadline_ns(&self) -> u64 {
        self.last_confirmed_ns.saturating_add(self.lease_ns.max(1_000_000_000))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_counts_from_when_the_heartbeat_was_sent() {
        let mut lease = NodeLease::default();
        lease.on_register(3);
        assert_eq!(lease.on_welcome(1000, 4), Some(1_000_000_003), "the first from the registration");
        let first = lease.on_heartbeat(5);
        let second = lease.on_heartbeat(300_000_000);
        assert_eq!(lease.on_granted(first), Some(1_000_000_005));
        assert_eq!(lease.on_granted(second), Some(1_300_000_000));
        assert_eq!(lease.on_granted(second), None, "once");
        assert_eq!(lease.on_granted(99), None, "never sent");
        assert_eq!(lease.until_ns(1_299_999_999), Some(1_300_000_000));
        assert_eq!(lease.until_ns(1_300_000_000), None);
    }

    #[test]
    fn heartbeats_of_an_earlier_connection_grant_no_lease() {
        let mut lease = NodeLease::default();
        lease.on_welcome(1000, 0);
        let number = lease.on_heartbeat(5);
        lease.on_welcome(1000, 10);
        assert_eq!(lease.on_granted(number), None);
        assert!(lease.on_heartbeat(20) > number, "numbers rise over connections");
    }

    #[test]
    fn shorter_lease_never_shortens_a_granted_one() {
        let mut lease = NodeLease::default();
        lease.on_welcome(1000, 0);
        let number = lease.on_heartbeat(0);
        assert_eq!(lease.on_granted(number), None);
        lease.on_welcome(10, 0);
        let number = lease.on_heartbeat(100);
        assert_eq!(lease.on_granted(number), None);
        assert_eq!(lease.until_ns(100), Some(1_000_000_000));
    }
}
