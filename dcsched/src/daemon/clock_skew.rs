//! Compares the clocks of this host and the nodes. Maintains the cluster's date, passes the nodes' boot times to the
//! core, and journals the time while jobs run. The core's `wall_clock` decides; see docs/design/time-states.md.

use crate::daemon::clock;
use crate::daemon::error::DaemonError;
use crate::daemon::journal::SchedulerJournal;
use dc_model::cluster::NodeState;
use dc_model::{Tick, TimeSpec};
use dcsched_accounting::record::{AccountingRecord, TickAndUnixTime};
use dcsched_core::cluster::{Cluster, ClusterEvent, NodeId};
use dcsched_core::wall_clock;
use std::collections::BTreeMap;
use tracing::{info, warn};

const SECOND_NS: u64 = 1_000_000_000;
/// The cluster's date follows this host's clock in steps of at least this many ns, so that it does not jitter.
const DATE_STEP_NS_MIN: u64 = 1_000_000;
/// How often the nodes' clocks are compared to decide the cluster's date, while this host's clock disagrees with that
/// date.
const DATE_VOTE_INTERVAL_NS: u64 = SECOND_NS / 10;
/// Interval at which a node's boot time is given to the core again, since clocks drift.
const BOOT_TIME_REFRESH_NS: u64 = 600 * SECOND_NS;
/// How many clock readings are journalled per lease period while jobs run. At most one interval between them goes
/// uncharged if a node and the scheduler die together.
const CLOCK_RECORDS_PER_LEASE: u64 = 12;

#[derive(Debug)]
struct NodeClock {
    /// The node's wall clock as an offset from the time axis; `None` until the node has told it.
    offset_ns: Option<i64>,
    /// The earliest boot time derived from the node's recent messages; message delay only makes it later.
    booted: Tick,
    booted_due: Tick,
}

#[derive(Default, Debug)]
pub struct ClockSkewMonitor {
    nodes: BTreeMap<NodeId, NodeClock>,
    vote_due: Tick,
    /// This host's clock was logged as wrong.
    is_host_clock_wrong: bool,
}

/// How far each clock is ahead of the right time, in ns.
pub struct ClockErrors {
    pub host_ns: i64,
    /// The error of the cluster's date, by which cron entries and begin times fall due.
    pub date_ns: i64,
    pub nodes_ns: BTreeMap<NodeId, i64>,
}

/// Formats a clock error, such as "02:00:00 ahead of".
pub fn format_clock_skew(ahead_ns: i64) -> String {
    let rounded = TimeSpec { ms: (ahead_ns.unsigned_abs() + SECOND_NS / 2) / SECOND_NS * 1000 };
    format!("{rounded} {}", if ahead_ns < 0 { "behind" } else { "ahead of" })
}

fn is_up(core: &Cluster, node: NodeId) -> bool {
    matches!(core.tables().node(node), Some(view) if view.state != NodeState::Lost)
}

impl ClockSkewMonitor {
    pub fn on_registered(&mut self, node: NodeId, up_ns: u64) {
        let offset_ns = self.nodes.get(&node).and_then(|node_clock| node_clock.offset_ns);
        let booted = clock::now().saturating_sub(up_ns);
        self.nodes.insert(node, NodeClock { offset_ns, booted, booted_due: 0 });
    }

    pub fn on_forgotten(&mut self, node: NodeId) {
        self.nodes.remove(&node);
    }

    /// Records the uptime and wall clock from a node's heartbeat. Returns its boot time if the core is to get that.
    pub fn on_heartbeat(
        &mut self,
        core: &Cluster,
        node: NodeId,
        up_ns: u64,
        unix_ms: u64,
    ) -> Option<ClusterEvent> {
        let now = clock::now();
        let node_clock = self.nodes.get_mut(&node)?;
        node_clock.offset_ns = match unix_ms {
            0 => None,
            _ => Some(clock::recorded_offset_ns(TickAndUnixTime { tick: now, unix_ms })),
        };
        let booted = if up_ns > 0 { now.saturating_sub(up_ns) } else { node_clock.booted };
        node_clock.booted = node_clock.booted.min(booted);
        if now < node_clock.booted_due && !core.tables().needs_boot_time(node) {
            return None;
        }
        node_clock.booted_due = now + BOOT_TIME_REFRESH_NS;
        let at = std::mem::replace(&mut node_clock.booted, booted);
        Some(ClusterEvent::Booted { node, at })
    }

    /// The wall-clock offsets of the nodes that are not lost.
    fn node_offsets(&self, core: &Cluster) -> BTreeMap<NodeId, i64> {
        let mut offsets = BTreeMap::new();
        for (node, node_clock) in &self.nodes {
            if let Some(offset_ns) = node_clock.offset_ns
                && is_up(core, *node)
            {
                offsets.insert(*node, offset_ns);
            }
        }
        offsets
    }

    /// Updates the cluster's date. If the date jumps, returns what it was before, in seconds since 1970.
    pub fn update_date(&mut self, core: &Cluster, now: Tick) -> Option<u64> {
        let date_offset = clock::date_offset_ns();
        let host_offset = clock::host_offset_ns(now);
        if wall_clock::clocks_agree(date_offset, host_offset) {
            if date_offset.abs_diff(host_offset) >= DATE_STEP_NS_MIN {
                clock::set_date_offset(host_offset);
            }
            if std::mem::take(&mut self.is_host_clock_wrong) {
                info!("this host's clock agrees with the cluster's time again");
            }
            return None;
        }
        if now < self.vote_due || self.awaits_node_clocks(core) {
            return None;
        }
        self.vote_due = now + DATE_VOTE_INTERVAL_NS;
        self.vote_on_date(core, date_offset, host_offset)
    }

    /// Whether a node that is not lost has yet to report after the scheduler's start, or to send its first heartbeat.
    fn awaits_node_clocks(&self, core: &Cluster) -> bool {
        !core.tables().unreported_nodes().is_empty()
            || self.nodes.iter().any(|(node, node_clock)| node_clock.booted_due == 0 && is_up(core, *node))
    }

    fn vote_on_date(&mut self, core: &Cluster, date_offset: i64, host_offset: i64) -> Option<u64> {
        let mut votes: Vec<i64> = self.node_offsets(core).into_values().collect();
        if votes.is_empty() {
            votes.extend(self.nodes.values().filter_map(|node_clock| node_clock.offset_ns));
        }
        let error = format_clock_skew(host_offset.saturating_sub(date_offset));
        if !wall_clock::should_follow_own_clock(date_offset, host_offset, &votes) {
            if !std::mem::replace(&mut self.is_host_clock_wrong, true) {
                warn!("this host's clock is {error} the cluster's time, and is ignored: set it");
            }
            return None;
        }
        warn!("this host's clock is {error} the cluster's time, which follows it");
        let before_s = clock::unix_ms() / 1000;
        clock::set_date_offset(host_offset);
        Some(before_s)
    }

    /// Returns the error of every clock, or `None` while nodes have yet to report after a restart.
    pub fn clock_errors(&self, core: &Cluster) -> Option<ClockErrors> {
        if !core.tables().unreported_nodes().is_empty() {
            return None;
        }
        let date_offset = clock::date_offset_ns();
        let mut nodes_ns = self.node_offsets(core);
        let mut votes: Vec<i64> = nodes_ns.values().copied().collect();
        let right = wall_clock::reference_clock(date_offset, &mut votes);
        for ns in nodes_ns.values_mut() {
            *ns = ns.saturating_sub(right);
        }
        Some(ClockErrors {
            host_ns: clock::host_offset_ns(clock::now()).saturating_sub(right),
            date_ns: date_offset.saturating_sub(right),
            nodes_ns,
        })
    }
}

/// Journals the time if the date has moved, and at intervals while jobs run.
pub fn record_time_if_due(
    journal: &mut SchedulerJournal,
    core: &Cluster,
    lease_ns: u64,
    now: Tick,
) -> Result<(), DaemonError> {
    let ledger = &journal.aux_state().ledger;
    let last_recorded = ledger.clock();
    let has_moved = clock::recorded_offset_ns(last_recorded).abs_diff(clock::date_offset_ns()) > SECOND_NS;
    let interval_ns = (lease_ns / CLOCK_RECORDS_PER_LEASE).max(SECOND_NS / 2);
    // The clock record also marks the last contact with every node.
    let is_old = now.saturating_sub(last_recorded.tick) >= interval_ns
        && ledger.has_running_jobs()
        && core.tables().unreported_nodes().is_empty();
    if (has_moved || is_old) && !journal.is_full() {
        let time = TickAndUnixTime { tick: now, unix_ms: clock::unix_ms_at_tick(now) };
        journal.append_aux_record(AccountingRecord::Clock(time).encode())?;
    }
    Ok(())
}

/// Corrects the cluster's date after the core has learnt that the scheduler's last outage was shorter or longer than
/// this host's clock said.
pub fn correct_date(error_ns: i64) {
    info!(
        "by a node's uptime, this host's clock was {} the cluster's time at the start",
        format_clock_skew(error_ns)
    );
    clock::set_date_offset(clock::date_offset_ns().saturating_sub(error_ns));
}
