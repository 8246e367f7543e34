//! Fail-over: the rules by which several schedulers share one log and elect a leader. The log's store only needs
//! compare-and-swap. States and rules are in docs/design/failover-states.md.

mod leader;
mod retention;
mod standby;
#[cfg(test)]
mod tests;

pub use leader::{Hearing, Lease, Verdict};
pub use retention::{Limits, Retention, retain};
pub use standby::{Fault, Own, Standby, Step};

use dc_model::Tick;
use dc_model::cluster::members::{HostFacts, Member};

/// Fail-over intervals, all derived from the time after which a standby replaces a silent leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Timing {
    pub takeover_ns: u64,
}

impl Timing {
    /// The longest time between two commits of a leader, two reports of a member, and two heartbeats of a node.
    #[must_use]
    pub fn beat_ns(self) -> u64 {
        self.takeover_ns / 6
    }

    /// How long a confirmed commit lets the leader act. The rest of the takeover time allows for clock drift and one
    /// turn of the event loop.
    #[must_use]
    pub fn lease_ns(self) -> u64 {
        self.takeover_ns / 3 * 2
    }

    /// The time between two reads of a standby that has caught up.
    #[must_use]
    pub fn poll_ns(self) -> u64 {
        self.takeover_ns / 30
    }
}

/// A position in the journal. Two journals are equal up to a position if the same process wrote its epoch in both.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Position {
    pub epoch: u32,
    pub record: u64,
}

/// A journal position, with the log's size and time at that position.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Point {
    pub at: Position,
    /// Total bytes ever appended to the log.
    pub bytes: u64,
    /// The time, on the scheduler's time axis.
    pub tick: Tick,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Term {
    Held,
    /// The leader has stopped acting. The named member may take over at once; without a name, any member.
    Released {
        to: String,
    },
    /// Fail-over was turned off.
    Ended,
}

/// The shared value that every commit replaces: the current leader and the end of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Head {
    pub cluster: [u8; 16],
    pub member: String,
    /// A random id of the leader's process. Together with `commits` it makes each value unique, so a member that reads
    /// back the value it tried to write knows that its commit was applied.
    pub run: u64,
    pub commits: u64,
    pub end: Point,
    pub term: Term,
    /// The leader's own takeover time, in case a standby is configured with a shorter one.
    pub takeover_ns: u64,
    /// Members that resigned the leadership because they could not reach the nodes.
    pub deaf: Vec<String>,
}

impl Head {
    /// Returns the log head after a commit of this many records and bytes, which may be zero.
    #[must_use]
    pub fn after(&self, records: u64, bytes: u64, tick: Tick) -> Self {
        let at = Position { record: self.end.at.record + records, ..self.end.at };
        let end = Point { at, bytes: self.end.bytes + bytes, tick: tick.max(self.end.tick) };
        Self { commits: self.commits + 1, end, ..self.clone() }
    }
}

/// The part of the journal in one commit. Its records all belong to the epoch of its end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span {
    pub before: Position,
    /// The [`LogHead::run_id`] that wrote the epoch of `before`; 0 at the start of the log.
    pub before_run: u64,
    pub end: Point,
    pub run: u64,
}

impl Span {
    /// Describes the commit that replaces the head `old`, or with `None` starts a log after `before`.
    #[must_use]
    pub fn of(old: Option<&Head>, before: Position, new: &Head) -> Self {
        Self { before, before_run: old.map_or(0, |old| old.run), end: new.end, run: new.run }
    }
}

/// The status that a fail-over member publishes about itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    pub member: String,
    /// The end of the member's journal on disk.
    pub has: Point,
    /// The time in the newest log head that the member has read.
    pub seen: Tick,
    pub version: String,
    /// A digest of the settings that all members must share.
    pub settings: u64,
    pub host: HostFacts,
}

/// Returns the members' status rows for operators, sorted by name. All times are the leader's, so no clocks are
/// compared.
#[must_use]
pub fn members(head: &Head, reports: &[Report]) -> Vec<Member> {
    let ms_since = |tick: Tick| head.end.tick.saturating_sub(tick) / 1_000_000;
    let of_leader = reports.iter().find(|report| report.member == head.member);
    let row = |report: &Report| {
        let is_leader = report.member == head.member && head.term == Term::Held;
        let (has, seen) = if is_leader { (head.end, head.end.tick) } else { (report.has, report.seen) };
        Member {
            name: report.member.clone(),
            is_leader,
            is_lost: head.end.tick.saturating_sub(seen) > head.takeover_ns,
            record: has.at.record,
            behind: head.end.at.record.saturating_sub(has.at.record),
            lag_ms: ms_since(has.tick),
            version: report.version.clone(),
            has_other_settings: of_leader.is_some_and(|leader| leader.settings != report.settings),
            host: report.host,
        }
    };
    let mut rows: Vec<_> = reports.iter().map(row).collect();
    rows.sort_by(|a, b| a.name.cmp(&b.name));
    rows
}

/// The standbys that could take over at once, the best first.
#[must_use]
pub fn successors(members: &[Member], timing: Timing) -> Vec<&Member> {
    let is_ready = |it: &&Member| !it.is_leader && !it.is_lost && it.lag_ms <= timing.takeover_ns / 1_000_000;
    let mut ready: Vec<_> = members.iter().filter(is_ready).collect();
    ready.sort_by_key(|it| (it.has_other_settings, it.lag_ms));
    ready
}

/// Picks a successor with free disk space, for a leader whose disk is full.
#[must_use]
pub fn with_space(members: &[Member], timing: Timing) -> Option<&Member> {
    const USED_PERCENT_MAX: u8 = 95;
    successors(members, timing).into_iter().find(|it| (1..=USED_PERCENT_MAX).contains(&it.host.state_percent))
}
