//! Keeps the journal's time axis continuous over a reboot or a fail-over. The new host's time of day only estimates how
//! long no scheduler ran; the uptime of a node that stayed up measures it. docs/design/time-states.md has the table.

use super::durable::DurableClusterState;
use crate::cluster::{Cluster, ClusterAction, NodeId, NodeRegistration};
use dc_model::cluster::{ClusterRecord, correct_for_axis_gap};
use dc_model::stored::StoredFormat;
use dc_model::{Tick, layouts};
use std::collections::BTreeMap;

/// A node's boot time is journalled again once it has drifted by this many ns.
const BOOT_TIME_DRIFT_NS_MAX: u64 = 1_000_000_000;
/// The smallest error in the estimated length of a scheduler outage that is corrected, in ns. A smaller one may be
/// clock drift plus a message's time in transit.
const GAP_ERROR_NS_MIN: u64 = 2 * BOOT_TIME_DRIFT_NS_MAX;

/// Durable data for checking the time axis against the uptimes of nodes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct TimeAxisCheck {
    /// Boot ID and boot time of each node that is up.
    pub boots: BTreeMap<NodeId, ([u8; 16], Tick)>,
    /// Start and end of a scheduler outage whose length no node has confirmed yet.
    pub gap: Option<(Tick, Tick)>,
}

layouts! { StoredFormat; struct TimeAxisCheck { boots, gap } }

impl DurableClusterState {
    pub(crate) fn on_axis_gap(&mut self, from: Tick, until: Tick, error_ns: Option<i64>) {
        let Some(error_ns) = error_ns else {
            self.axis_check.gap = Some((from, until));
            return;
        };
        self.axis_check.gap = None;
        if error_ns == 0 {
            return;
        }
        let correct = |at: &mut Tick| *at = correct_for_axis_gap(*at, until, error_ns);
        // The next outage may come before any node has reported its boot time again.
        self.axis_check
            .boots
            .values_mut()
            .for_each(|(_, booted)| *booted = booted.saturating_add_signed(error_ns));
        for (id, held) in &mut self.allocations {
            if self.jobs.get(id).is_none_or(|entry| entry.incidents().paused_until < until) {
                held.started_at.iter_mut().for_each(correct);
            }
        }
        for entry in self.jobs.values_mut() {
            // A job that was credited with the outage has had the error removed with it.
            if entry.incidents().paused_until < until {
                entry.started_at.iter_mut().for_each(correct);
            }
            entry.end.iter_mut().for_each(|over| correct(&mut over.at));
            correct(&mut entry.resource_request.scheduling.submitted);
            if let Some(begin) = entry.resource_request.waits.begin_ns.as_mut().filter(|begin| **begin > 0) {
                *begin = begin.saturating_add_signed(error_ns);
            }
            if let Some(incidents) = &mut entry.incidents {
                correct(&mut incidents.paused_until);
                correct(&mut incidents.preemptions.at);
            }
        }
        self.control.suspended.values_mut().flatten().for_each(correct);
        self.history.consumed.values_mut().for_each(|consumed| correct(&mut consumed.at));
    }
}

impl Cluster {
    /// Whether the length of the scheduler's last outage is still an estimate. Time limits, start times and ages do not
    /// count meanwhile.
    #[must_use]
    pub fn is_outage_length_estimated(&self) -> bool {
        self.durable.axis_check.gap.is_some()
    }

    /// The latest time that has certainly passed, even if the last outage's length is an estimate.
    pub(crate) fn confirmed_time(&self, now: Tick) -> Tick {
        self.durable.axis_check.gap.map_or(now, |(from, _)| from)
    }

    /// Whether [`ClusterEvent::Booted`](crate::cluster::ClusterEvent::Booted) is needed for a node although its clock
    /// has not drifted.
    #[must_use]
    pub fn needs_boot_time(&self, node: NodeId) -> bool {
        let noted = self.durable.axis_check.boots.get(&node).map(|(boot, _)| *boot);
        noted != self.nodes.get(&node).map(|live| live.incarnation.boot_id)
    }

    pub(crate) fn on_scheduler_resumed(
        &mut self,
        now: Tick,
        last: Tick,
        is_guessed: bool,
        out: &mut Vec<ClusterAction>,
    ) {
        self.downtime.previous_scheduler_seen = Some(last.min(now));
        if is_guessed && !self.durable.axis_check.boots.is_empty() {
            let from = self.confirmed_time(last).min(now);
            self.commit_record(ClusterRecord::AxisGap { from, until: now, error_ns: None }, out);
        }
    }

    pub(crate) fn on_node_booted(&mut self, node: NodeId, at: Tick, out: &mut Vec<ClusterAction>) {
        let Some(live) = self.nodes.get(&node).filter(|live| live.connection.is_some()) else { return };
        let (boot, noted) = (live.incarnation.boot_id, self.durable.axis_check.boots.get(&node));
        let is_noted =
            noted.is_some_and(|noted| noted.0 == boot && noted.1.abs_diff(at) <= BOOT_TIME_DRIFT_NS_MAX);
        if !is_noted && self.has_disk_space && !self.is_outage_length_estimated() {
            self.commit_record(ClusterRecord::NodeBooted { node, boot, at }, out);
        }
    }

    /// Measures the scheduler's outage by the uptime of a registering node, before any of its reports is handled.
    pub(crate) fn measure_outage(
        &mut self,
        now: Tick,
        node: NodeId,
        registration: &NodeRegistration,
        out: &mut Vec<ClusterAction>,
    ) {
        let TimeAxisCheck { boots, gap: Some((from, until)) } = &self.durable.axis_check else { return };
        let Some((_, booted)) =
            boots.get(&node).filter(|(boot, _)| *boot == registration.incarnation.boot_id)
        else {
            return;
        };
        let error_ns = now.wrapping_sub(booted.saturating_add(registration.uptime_ns)).cast_signed();
        // An outage cannot be negative: the clock of such a node has stood still, as in a stopped virtual machine.
        if error_ns <= until.saturating_sub(*from).saturating_add(GAP_ERROR_NS_MIN).cast_signed() {
            self.close_axis_gap(
                now,
                if error_ns.unsigned_abs() < GAP_ERROR_NS_MIN { 0 } else { error_ns },
                out,
            );
        }
    }

    /// Accepts the estimated length of the outage once no node is awaited that could measure it, and a job could start.
    pub(crate) fn maybe_accept_outage_estimate(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        let boots = &self.durable.axis_check.boots;
        if self.is_outage_length_estimated()
            && !self.unreported_nodes.iter().any(|node| boots.contains_key(node))
            && (!self.on_demand.sizes.is_empty()
                || self.power.has_providers()
                || self.durable.nodes.values().any(|node| node.is_up))
        {
            self.close_axis_gap(now, 0, out);
        }
    }

    fn close_axis_gap(&mut self, now: Tick, error_ns: i64, out: &mut Vec<ClusterAction>) {
        let Some((from, until)) = self.durable.axis_check.gap else { return };
        self.commit_record(ClusterRecord::AxisGap { from, until, error_ns: Some(error_ns) }, out);
        if error_ns != 0 {
            self.correct_live_times(now, until, error_ns, out);
        }
        for (id, pause) in std::mem::take(&mut self.downtime.deferred_pauses) {
            self.credit_pause(now, id, pause, out);
        }
    }

    fn correct_live_times(&mut self, now: Tick, until: Tick, error_ns: i64, out: &mut Vec<ClusterAction>) {
        let correct = |at| correct_for_axis_gap(at, until, error_ns);
        self.downtime.correct_times(correct);
        self.ended_jobs = self.ended_jobs.iter().map(|(at, id)| (correct(*at), *id)).collect();
        self.jobs.values_mut().for_each(|live| live.ended_at = live.ended_at.map(correct));
        let open = self.durable.jobs.iter().filter(|(_, entry)| entry.end.is_none());
        let timed =
            open.filter(|(_, entry)| entry.started_at.is_some() || !entry.resource_request.waits.is_empty());
        for id in timed.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.set_time_limit_deadline(now, id);
            if self.jobs.get(&id).is_some_and(|live| live.is_held_back) {
                self.hold_back_if_waiting(id);
            }
        }
        for id in self.durable.allocations.keys().copied().collect::<Vec<_>>() {
            self.set_allocation_deadline(id);
        }
        self.rebuild_queue_index(out);
    }
}
