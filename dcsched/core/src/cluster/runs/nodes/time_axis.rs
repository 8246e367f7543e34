//! Keeps the journal's time axis continuous over a reboot or a fail-over. The new host's time of day only estimates how
//! long no scheduler ran; the uptime of a node that stayed up measures it. docs/design/time-states.md has the table.

use crate::cluster::Cluster;
use crate::cluster::planning::effects::Effects;
use crate::cluster::planning::priority::refresh::rebuild_queue_index;
use dc_model::cluster::{ClusterRecord, correct_for_axis_gap};
use dc_model::{NodeId, Tick};
use dcsched_state::{ClusterAction, NodeRegistration, Tables, TimeAxisCheck};

/// A node's boot time is journalled again once it has drifted by this many ns.
const BOOT_TIME_DRIFT_NS_MAX: u64 = 1_000_000_000;
/// The smallest error in the estimated length of a scheduler outage that is corrected, in ns. A smaller one may be
/// clock drift plus a message's time in transit.
const GAP_ERROR_NS_MIN: u64 = 2 * BOOT_TIME_DRIFT_NS_MAX;

pub(crate) fn on_scheduler_resumed(
    tables: &mut Tables,
    now: Tick,
    last: Tick,
    is_guessed: bool,
    out: &mut Vec<ClusterAction>,
) {
    if is_guessed && !tables.durable.axis_check.boots.is_empty() {
        let from = tables.confirmed_time(last).min(now);
        tables.commit_record(ClusterRecord::AxisGap { from, until: now, error_ns: None }, out);
    }
}

pub(crate) fn on_node_booted(tables: &mut Tables, node: NodeId, at: Tick, out: &mut Vec<ClusterAction>) {
    let Some(live) = tables.nodes.live(node) else { return };
    if live.connection.is_none() {
        return;
    }
    let boot = live.incarnation.boot_id;
    let is_noted = match tables.durable.axis_check.boots.get(&node) {
        Some((noted_boot, noted_at)) => {
            *noted_boot == boot && noted_at.abs_diff(at) <= BOOT_TIME_DRIFT_NS_MAX
        }
        None => false,
    };
    if !is_noted && tables.journal.has_disk_space() && !tables.is_outage_length_estimated() {
        tables.commit_record(ClusterRecord::NodeBooted { node, boot, at }, out);
    }
}

/// Measures the scheduler's outage by the uptime of a registering node, before any of its reports is handled.
/// Returns the error of its estimated length.
pub(crate) fn measure_outage(
    tables: &Tables,
    now: Tick,
    node: NodeId,
    registration: &NodeRegistration,
) -> Option<i64> {
    let TimeAxisCheck { boots, gap: Some((from, until)) } = &tables.durable.axis_check else { return None };
    let (boot, booted) = boots.get(&node)?;
    if *boot != registration.incarnation.boot_id {
        return None;
    }
    let error_ns = now.wrapping_sub(booted.saturating_add(registration.uptime_ns)).cast_signed();
    // An outage cannot be negative: the clock of such a node has stood still, as in a stopped virtual machine.
    if error_ns > until.saturating_sub(*from).saturating_add(GAP_ERROR_NS_MIN).cast_signed() {
        return None;
    }
    Some(if error_ns.unsigned_abs() < GAP_ERROR_NS_MIN { 0 } else { error_ns })
}

/// Whether the estimated length of the outage is accepted: no node is awaited that could measure it, and a job could
/// start.
pub(crate) fn accepts_outage_estimate(tables: &Tables, has_power_providers: bool) -> bool {
    let boots = &tables.durable.axis_check.boots;
    tables.is_outage_length_estimated()
        && !tables.nodes.unreported().iter().any(|node| boots.contains_key(node))
        && (!tables.nodes.on_demand().sizes().is_empty()
            || has_power_providers
            || tables.durable.nodes.values().any(|node| node.is_up))
}

impl Cluster {
    fn correct_live_times(&mut self, now: Tick, until: Tick, error_ns: i64) {
        let correct = |at| correct_for_axis_gap(at, until, error_ns);
        self.tables.jobs.correct_end_times(correct);
        let mut timed_jobs = Vec::new();
        for (id, entry) in self.tables.jobs.iter() {
            if entry.end.is_none() && (entry.started_at.is_some() || !entry.resource_request.waits.is_empty())
            {
                timed_jobs.push(id);
            }
        }
        for id in timed_jobs {
            self.tables.set_time_limit_deadline(now, id);
            if self.tables.is_held_back(id) {
                self.hold_back_if_waiting(id);
            }
        }
        let allocations: Vec<_> = self.tables.durable.allocations.keys().copied().collect();
        for id in allocations {
            self.tables.set_allocation_deadline(id);
        }
    }

    pub(crate) fn close_axis_gap(&mut self, now: Tick, error_ns: i64, out: &mut Vec<ClusterAction>) {
        let Some((from, until)) = self.tables.durable.axis_check.gap else { return };
        self.tables.commit_record(ClusterRecord::AxisGap { from, until, error_ns: Some(error_ns) }, out);
        if error_ns != 0 {
            self.downtime.correct_times(|at| correct_for_axis_gap(at, until, error_ns));
            self.correct_live_times(now, until, error_ns);
            rebuild_queue_index(&mut self.tables, out);
        }
        self.downtime.credit_deferred_pauses(&mut Effects::new(&mut self.tables, out), now);
    }
}
