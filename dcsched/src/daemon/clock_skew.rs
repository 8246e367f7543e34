//! Compares the clocks of this host and the nodes. Maintains the cluster's date, passes the nodes' boot times to the
//! core, and journals the time while jobs run. The core's `date` module decides; see docs/design/time-states.md.

use super::{Daemon, DaemonError, clock};
use dc_model::cluster::NodeState;
use dc_model::{Tick, TimeSpec};
use dcsched_accounting::record::{AccountingRecord, TickAndUnixTime};
use dcsched_core::cluster::{ClusterEvent, NodeId};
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
    /// The node's wall clock as an offset from the time axis; `None` before protocol version 7.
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

impl ClockSkewMonitor {
    pub fn on_registered(&mut self, node: NodeId, up_ns: u64) {
        let offset_ns = self.nodes.get(&node).and_then(|it| it.offset_ns);
        self.nodes
            .insert(node, NodeClock { offset_ns, booted: clock::now().saturating_sub(up_ns), booted_due: 0 });
    }

    pub fn on_forgotten(&mut self, node: NodeId) {
        self.nodes.remove(&node);
    }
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

impl Daemon {
    /// Records the uptime and wall clock from a node's heartbeat.
    pub(super) fn on_node_clock(
        &mut self,
        node: NodeId,
        up_ns: u64,
        unix_ms: u64,
    ) -> Result<(), DaemonError> {
        let (now, Some(it)) = (clock::now(), self.clocks.nodes.get_mut(&node)) else { return Ok(()) };
        it.offset_ns =
            (unix_ms > 0).then(|| clock::recorded_offset_ns(TickAndUnixTime { tick: now, unix_ms }));
        let booted = if up_ns > 0 { now.saturating_sub(up_ns) } else { it.booted };
        it.booted = it.booted.min(booted);
        if now < it.booted_due && !self.core.nodes().needs_boot_time(node) {
            return Ok(());
        }
        it.booted_due = now + BOOT_TIME_REFRESH_NS;
        let at = std::mem::replace(&mut it.booted, booted);
        self.step_core(ClusterEvent::Booted { node, at })
    }

    /// The wall-clock offsets of the nodes that are not lost.
    fn node_clocks(&self) -> impl Iterator<Item = (NodeId, i64)> {
        let is_up =
            |node: &NodeId| self.core.nodes().get(*node).is_some_and(|view| view.state != NodeState::Lost);
        let sent = self.clocks.nodes.iter().filter_map(|(node, it)| Some((*node, it.offset_ns?)));
        sent.filter(move |(node, _)| is_up(node))
    }

    /// Updates the cluster's date. Call this before anything in a loop iteration reads the date.
    pub(super) fn update_cluster_date(&mut self) -> Result<(), DaemonError> {
        let now = clock::now();
        let (date_offset, host_offset) = (clock::date_offset_ns(), clock::host_offset_ns(now));
        if wall_clock::clocks_agree(date_offset, host_offset) {
            if date_offset.abs_diff(host_offset) >= DATE_STEP_NS_MIN {
                clock::set_date_offset(host_offset);
            }
            if std::mem::take(&mut self.clocks.is_host_clock_wrong) {
                info!("this host's clock agrees with the cluster's time again");
            }
        } else if now >= self.clocks.vote_due && !self.awaits_node_clocks() {
            self.clocks.vote_due = now + DATE_VOTE_INTERVAL_NS;
            self.vote_on_date(date_offset, host_offset)?;
        }
        let last_recorded = self.aux_state.ledger.clock();
        let has_moved =
            clock::recorded_offset_ns(last_recorded).abs_diff(clock::date_offset_ns()) > SECOND_NS;
        let interval_ns = (self.settings.core.lease_ns / CLOCK_RECORDS_PER_LEASE).max(SECOND_NS / 2);
        // The clock record also marks the last contact with every node.
        let is_old = now.saturating_sub(last_recorded.tick) >= interval_ns
            && self.aux_state.ledger.has_running_jobs()
            && self.core.nodes().unreported_nodes().is_empty();
        if (has_moved || is_old) && !self.journal.is_full() {
            self.append_aux_record(
                AccountingRecord::Clock(TickAndUnixTime { tick: now, unix_ms: clock::unix_ms_at_tick(now) })
                    .encode(),
            )?;
        }
        Ok(())
    }

    /// Whether a node that is not lost has yet to report after the scheduler's start, or to send its first heartbeat.
    fn awaits_node_clocks(&self) -> bool {
        let is_up =
            |node: NodeId| self.core.nodes().get(node).is_some_and(|view| view.state != NodeState::Lost);
        !self.core.nodes().unreported_nodes().is_empty()
            || self.clocks.nodes.iter().any(|(node, it)| it.booted_due == 0 && is_up(*node))
    }

    fn vote_on_date(&mut self, date_offset: i64, host_offset: i64) -> Result<(), DaemonError> {
        let mut nodes: Vec<_> = self.node_clocks().map(|(_, offset_ns)| offset_ns).collect();
        if nodes.is_empty() {
            nodes.extend(self.clocks.nodes.values().filter_map(|it| it.offset_ns));
        }
        let error = format_clock_skew(host_offset.saturating_sub(date_offset));
        if !wall_clock::should_follow_own_clock(date_offset, host_offset, &nodes) {
            if !std::mem::replace(&mut self.clocks.is_host_clock_wrong, true) {
                warn!("this host's clock is {error} the cluster's time, and is ignored: set it");
            }
            return Ok(());
        }
        warn!("this host's clock is {error} the cluster's time, which follows it");
        let before_s = clock::unix_ms() / 1000;
        clock::set_date_offset(host_offset);
        self.queues.calendar_due = 0;
        self.adjust_crontabs_to_new_date(before_s)
    }

    /// Corrects the cluster's date after the core has learnt that the scheduler's last outage was shorter or longer
    /// than this host's clock said.
    pub(super) fn on_time_axis_corrected(&mut self, error_ns: i64) {
        info!(
            "by a node's uptime, this host's clock was {} the cluster's time at the start",
            format_clock_skew(error_ns)
        );
        clock::set_date_offset(clock::date_offset_ns().saturating_sub(error_ns));
        self.queues.calendar_due = 0;
    }

    /// Returns the error of every clock, or `None` while nodes have yet to report after a restart.
    pub(super) fn clock_errors(&self) -> Option<ClockErrors> {
        if !self.core.nodes().unreported_nodes().is_empty() {
            return None;
        }
        let date_offset = clock::date_offset_ns();
        let nodes: Vec<_> = self.node_clocks().collect();
        let right = wall_clock::reference_clock(
            date_offset,
            &mut nodes.iter().map(|(_, it)| *it).collect::<Vec<_>>(),
        );
        Some(ClockErrors {
            host_ns: clock::host_offset_ns(clock::now()).saturating_sub(right),
            date_ns: date_offset.saturating_sub(right),
            nodes_ns: nodes.into_iter().map(|(node, it)| (node, it.saturating_sub(right))).collect(),
        })
    }
}
