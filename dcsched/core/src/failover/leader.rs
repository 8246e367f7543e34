//! A leader's decisions: whether it may act, and whether to hand over because it cannot reach the nodes.

use super::Timing;
use dc_model::Tick;

/// After this many takeover times without contact to the nodes, isolated members may try again.
const DEAF_RETRY: u64 = 200;

/// The leader's right to act. A standby takes over only a full takeover time after it saw the last commit, which is
/// later than that commit was sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lease {
    timing: Timing,
    /// When the last confirmed commit was first sent.
    sent: Tick,
}

impl Lease {
    #[must_use]
    pub fn new(timing: Timing, sent: Tick) -> Self {
        Self { timing, sent }
    }

    /// Extends the lease. `sent` is the time of the commit's first try, since that try may be the one that was applied.
    pub fn on_confirmed(&mut self, sent: Tick) {
        self.sent = self.sent.max(sent);
    }

    #[must_use]
    pub fn holds(&self, now: Tick) -> bool {
        now.saturating_sub(self.sent) < self.timing.lease_ns()
    }

    /// When the next commit is due, even an empty one.
    #[must_use]
    pub fn beat_due(&self) -> Tick {
        self.sent.saturating_add(self.timing.beat_ns())
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    Stay,
    /// Stay leader, and clear the list of isolated members.
    Forgive,
    /// Join the list of isolated members, and hand over to the named member.
    HandOver(String),
}

/// Detects a leader that reaches the log but not the nodes. The nodes may be dead instead, so each member tries leading
/// once.
#[derive(Clone, Copy, Default, Debug)]
pub struct Hearing {
    deaf_since: Option<Tick>,
}

impl Hearing {
    /// Whether a node counts as silent. A node that has not registered with this leader gets more time.
    #[must_use]
    pub fn is_silent(timing: Timing, silence_ns: u64, is_registered: bool) -> bool {
        silence_ns > if is_registered { timing.lease_ns() } else { 2 * timing.takeover_ns }
    }

    /// Decides from the numbers of responsive and silent nodes. Called once per heartbeat.
    pub fn on_count<'a>(
        &mut self,
        now: Tick,
        timing: Timing,
        (heard, silent): (usize, usize),
        deaf: &[String],
        mut successors: impl Iterator<Item = &'a str>,
    ) -> Verdict {
        if silent <= heard {
            self.deaf_since = None;
            return if heard > 0 { Verdict::Forgive } else { Verdict::Stay };
        }
        // After a stall of the leader itself, the nodes' messages are read within this time.
        let deaf_ns = now.saturating_sub(*self.deaf_since.get_or_insert(now));
        match successors.find(|name| !deaf.iter().any(|it| it == name)) {
            Some(name) if deaf_ns >= timing.beat_ns() => Verdict::HandOver(name.to_owned()),
            None if deaf_ns / DEAF_RETRY >= timing.takeover_ns => Verdict::Forgive,
            _ => Verdict::Stay,
        }
    }
}
