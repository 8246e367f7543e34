//! Fail-over: the rules by which several schedulers share one log, and one of them leads. The log's store only
//! has to replace a value if it is unchanged. States and rules are in docs/design/failover-states.md.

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

/// All times of fail-over derive from the time after which a standby replaces a silent leader.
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

    /// How long a confirmed commit lets the leader act. The rest of the takeover time allows for clocks that
    /// differ in speed, and for a turn of the loop.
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

/// A position, with the size and the time of the log there.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Point {
    pub at: Position,
    /// All bytes that the log has ever had.
    pub bytes: u64,
    /// On the scheduler's time axis.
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

/// The value that every commit replaces: the leader, and the end of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Head {
    pub cluster: [u8; 16],
    pub member: String,
    /// Random for each process, and with `commits` unique for each value: a member that finds the value that it
    /// tried to write knows that its commit was applied.
    pub run: u64,
    pub commits: u64,
    pub end: Point,
    pub term: Term,
    /// The leader's own takeover time, in case a standby is configured with a shorter one.
    pub takeover_ns: u64,
    /// Members that gave up the leadership because they did not hear the nodes.
    pub deaf: Vec<String>,
}

impl Head {
    /// The head after a commit of so many records and bytes, which may be none.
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
    /// The [`Head::run`] that wrote the epoch of `before`; 0 at the beginning of the log.
    pub before_run: u64,
    pub end: Point,
    pub run: u64,
}

impl Span {
    /// The commit that replaces a head, or with `None` begins a log after this position.
    #[must_use]
    pub fn of(old: Option<&Head>, before: Position, new: &Head) -> Self {
        Self { before, before_run: old.map_or(0, |old| old.run), end: new.end, run: new.run }
    }
}

/// What a member publishes about itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    pub member: String,
    /// The end of its journal on disk.
    pub has: Point,
    /// The time in the newest head that it has read.
    pub seen: Tick,
    pub version: String,
    /// A digest of the settings that all members must share.
    pub settings: u64,
    pub host: HostFacts,
}

/// The members by name, as operators see them. All times are the leader's, so no clocks are compared.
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

/// The successor for a leader whose disk is full.
#[must_use]
pub fn with_space(members: &[Member], timing: Timing) -> Option<&Member> {
    const USED_PERCENT_MAX: u8 = 95;
    successors(members, timing).into_iter().find(|it| (1..=USED_PERCENT_MAX).contains(&it.host.state_percent))
}
