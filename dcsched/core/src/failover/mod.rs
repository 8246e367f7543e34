//! Fail-over: the rules by which several schedulers share one log and elect a leader. The log's store only needs
//! compare-and-swap. States and rules are in docs/design/failover-states.md.

mod leader;
mod retention;
mod standby;
#[cfg(test)]
mod tests;

pub use leader::{IsolationDetector, IsolationVerdict, LeaderLease};
pub use retention::{LogRetentionLimits, LogRetentionPlan, plan_log_retention};
pub use standby::{LocalJournalState, Standby, StandbyFault, StandbyStep};

use dc_model::Tick;
use dc_model::cluster::query::members::{FailoverMemberRow, HeadHostStatus};

/// Fail-over intervals, all derived from the time after which a standby replaces a silent leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FailoverTiming {
    pub takeover_ns: u64,
}

impl FailoverTiming {
    /// The longest time between two commits of a leader, two reports of a member, and two heartbeats of a node.
    #[must_use]
    pub fn heartbeat_ns(self) -> u64 {
        self.takeover_ns / 6
    }

    /// How long a confirmed commit to the shared log lets the leader act, in ns. The rest of the takeover time allows
    /// for clock drift and one turn of the event loop.
    #[must_use]
    pub fn lease_ns(self) -> u64 {
        self.takeover_ns / 3 * 2
    }

    /// The time between two reads of the shared log by a standby that has caught up, in ns.
    #[must_use]
    pub fn poll_ns(self) -> u64 {
        self.takeover_ns / 30
    }
}

/// A position in the journal. Two journals are equal up to a position if the same process wrote its epoch in both.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct JournalPosition {
    pub epoch: u32,
    pub record: u64,
}

/// A journal position, with the log's size and time at that position.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct LogPoint {
    pub position: JournalPosition,
    /// Total bytes ever appended to the log.
    pub bytes: u64,
    /// The time, on the scheduler's time axis.
    pub tick: Tick,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LeaderTerm {
    Held,
    /// The leader has stopped acting. The named member may take over at once; without a name, any member.
    Released {
        to: String,
    },
    /// Fail-over was turned off.
    Ended,
}

/// The head of the shared fail-over log, which every commit replaces: it names the current leader and the end of the
/// log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogHead {
    pub cluster: [u8; 16],
    pub member: String,
    /// A random id of the leader's process. Together with `commits` it makes each value unique, so a member that reads
    /// back the value it tried to write knows that its commit was applied.
    pub run_id: u64,
    pub commits: u64,
    pub end: LogPoint,
    pub term: LeaderTerm,
    /// The leader's own takeover time, in case a standby is configured with a shorter one.
    pub takeover_ns: u64,
    /// Members that resigned the leadership because they could not reach the nodes.
    pub isolated_members: Vec<String>,
}

impl LogHead {
    /// Returns the log head after a commit of this many records and bytes, which may be zero.
    #[must_use]
    pub fn after_commit(&self, records: u64, bytes: u64, tick: Tick) -> Self {
        let position = JournalPosition { record: self.end.position.record + records, ..self.end.position };
        let end = LogPoint { position, bytes: self.end.bytes + bytes, tick: tick.max(self.end.tick) };
        Self { commits: self.commits + 1, end, ..self.clone() }
    }
}

/// The range of journal records in one commit to the shared log. They all belong to the epoch of its end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CommitSpan {
    pub before: JournalPosition,
    /// The [`LogHead::run_id`] that wrote the epoch of `before`; 0 at the start of the log.
    pub before_run_id: u64,
    pub end: LogPoint,
    pub run_id: u64,
}

impl CommitSpan {
    /// Describes the commit that replaces the head `old`, or with `None` starts a log after `before`.
    #[must_use]
    pub fn new(old: Option<&LogHead>, before: JournalPosition, new: &LogHead) -> Self {
        Self { before, before_run_id: old.map_or(0, |old| old.run_id), end: new.end, run_id: new.run_id }
    }
}

/// The status that a fail-over member publishes about itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FailoverMemberReport {
    pub member: String,
    /// The end of the member's journal on disk.
    pub journal_end: LogPoint,
    /// The time in the newest log head that the member has read.
    pub last_seen_tick: Tick,
    pub version: String,
    /// A digest of the settings that all members must share.
    pub settings_digest: u64,
    pub host: HeadHostStatus,
}

/// Returns the members' status rows for operators, sorted by name. All times are the leader's, so no clocks are
/// compared.
#[must_use]
pub fn member_statuses(head: &LogHead, reports: &[FailoverMemberReport]) -> Vec<FailoverMemberRow> {
    let ms_since = |tick: Tick| head.end.tick.saturating_sub(tick) / 1_000_000;
    let of_leader = reports.iter().find(|report| report.member == head.member);
    let row = |report: &FailoverMemberReport| {
        let is_leader = report.member == head.member && head.term == LeaderTerm::Held;
        let (has, seen) =
            if is_leader { (head.end, head.end.tick) } else { (report.journal_end, report.last_seen_tick) };
        FailoverMemberRow {
            name: report.member.clone(),
            is_leader,
            is_lost: head.end.tick.saturating_sub(seen) > head.takeover_ns,
            last_record: has.position.record,
            records_behind: head.end.position.record.saturating_sub(has.position.record),
            lag_ms: ms_since(has.tick),
            version: report.version.clone(),
            has_other_settings: of_leader
                .is_some_and(|leader| leader.settings_digest != report.settings_digest),
            host: report.host,
        }
    };
    let mut rows: Vec<_> = reports.iter().map(row).collect();
    rows.sort_by(|a, b| a.name.cmp(&b.name));
    rows
}

/// The standbys that could take over at once, the best first.
#[must_use]
pub fn ready_successors(
    member_statuses: &[FailoverMemberRow],
    timing: FailoverTiming,
) -> Vec<&FailoverMemberRow> {
    let is_ready =
        |it: &&FailoverMemberRow| !it.is_leader && !it.is_lost && it.lag_ms <= timing.takeover_ns / 1_000_000;
    let mut ready: Vec<_> = member_statuses.iter().filter(is_ready).collect();
    ready.sort_by_key(|it| (it.has_other_settings, it.lag_ms));
    ready
}

/// Picks a successor with free disk space, for a leader whose disk is full.
#[must_use]
pub fn successor_with_disk_space(
    member_statuses: &[FailoverMemberRow],
    timing: FailoverTiming,
) -> Option<&FailoverMemberRow> {
    const USED_PERCENT_MAX: u8 = 95;
    ready_successors(member_statuses, timing)
        .into_iter()
        .find(|it| (1..=USED_PERCENT_MAX).contains(&it.host.state_percent))
}
