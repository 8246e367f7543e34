//! A leader's decisions: whether it may act, and whether to hand over because it cannot reach the nodes.

use super::FailoverTiming;
use dc_model::Tick;

/// After the leader has had no contact to the nodes for this many takeover times, members that resigned as isolated may
/// try leading again.
const ISOLATION_RETRY_TAKEOVERS: u64 = 200;

/// The leader's right to act. A standby takes over only a full takeover time after it saw the last commit, which is
/// later than that commit was sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaderLease {
    timing: FailoverTiming,
    /// When the last confirmed commit was first sent.
    sent: Tick,
}

impl LeaderLease {
    #[must_use]
    pub fn new(timing: FailoverTiming, sent: Tick) -> Self {
        Self { timing, sent }
    }

    /// Extends the leader's lease after a commit was confirmed. `sent` is the time of the commit's first try, since
    /// that try may be the one that was applied.
    pub fn on_commit_confirmed(&mut self, sent: Tick) {
        self.sent = self.sent.max(sent);
    }

    #[must_use]
    pub fn is_valid(&self, now: Tick) -> bool {
        now.saturating_sub(self.sent) < self.timing.lease_ns()
    }

    /// When the next commit is due, even an empty one.
    #[must_use]
    pub fn next_heartbeat(&self) -> Tick {
        self.sent.saturating_add(self.timing.heartbeat_ns())
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum IsolationVerdict {
    Stay,
    /// Stay leader, and clear the list of isolated members.
    ClearIsolated,
    /// Join the list of isolated members, and hand over to the named member.
    HandOver(String),
}

/// Detects a leader that reaches the log but not the nodes. The nodes may be dead instead, so each member tries leading
/// once.
#[derive(Clone, Copy, Default, Debug)]
pub struct IsolationDetector {
    isolated_since: Option<Tick>,
}

impl IsolationDetector {
    /// Whether a node counts as silent. A node that has not registered with this leader gets more time.
    #[must_use]
    pub fn is_node_silent(timing: FailoverTiming, silence_ns: u64, is_registered: bool) -> bool {
        silence_ns > if is_registered { timing.lease_ns() } else { 2 * timing.takeover_ns }
    }

    /// Decides from the numbers of responsive and silent nodes whether the leader stays or hands over. Called once per
    /// heartbeat.
    pub fn on_node_counts<'a>(
        &mut self,
        now: Tick,
        timing: FailoverTiming,
        (heard, silent): (usize, usize),
        isolated: &[String],
        mut successors: impl Iterator<Item = &'a str>,
    ) -> IsolationVerdict {
        if silent <= heard {
            self.isolated_since = None;
            return if heard > 0 { IsolationVerdict::ClearIsolated } else { IsolationVerdict::Stay };
        }
        // After a stall of the leader itself, the nodes' messages are read within this time.
        let isolated_ns = now.saturating_sub(*self.isolated_since.get_or_insert(now));
        match successors.find(|name| !isolated.iter().any(|it| it == name)) {
            Some(name) if isolated_ns >= timing.heartbeat_ns() => IsolationVerdict::HandOver(name.to_owned()),
            None if isolated_ns / ISOLATION_RETRY_TAKEOVERS >= timing.takeover_ns => {
                IsolationVerdict::ClearIsolated
            }
            _ => IsolationVerdict::Stay,
        }
    }
}
