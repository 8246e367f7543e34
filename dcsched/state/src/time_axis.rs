//! What is known of a gap in the journal's time axis, during which no scheduler ran.

use crate::tables::Tables;
use dc_model::cluster::correct_for_axis_gap;
use dc_model::stored::StoredFormat;
use dc_model::{NodeId, Tick, layouts};
use std::collections::BTreeMap;

/// Durable data for checking the time axis against the uptimes of nodes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct TimeAxisCheck {
    /// Boot ID and boot time of each node that is up.
    pub boots: BTreeMap<NodeId, ([u8; 16], Tick)>,
    /// Start and end of a scheduler outage whose length no node has confirmed yet.
    pub gap: Option<(Tick, Tick)>,
}

layouts! { StoredFormat; struct TimeAxisCheck { boots, gap } }

impl Tables {
    pub fn on_axis_gap(&mut self, from: Tick, until: Tick, error_ns: Option<i64>) {
        let Some(error_ns) = error_ns else {
            self.durable.axis_check.gap = Some((from, until));
            return;
        };
        self.durable.axis_check.gap = None;
        if error_ns == 0 {
            return;
        }
        let correct = |at: &mut Tick| *at = correct_for_axis_gap(*at, until, error_ns);
        // The next outage may come before any node has reported its boot time again.
        for (_, booted) in self.durable.axis_check.boots.values_mut() {
            *booted = booted.saturating_add_signed(error_ns);
        }
        // A job that was credited with the outage has had the error removed with it.
        for (id, held) in &mut self.durable.allocations {
            let was_credited =
                matches!(self.jobs.get(*id), Some(entry) if entry.incidents().paused_until >= until);
            if !was_credited && let Some(started_at) = &mut held.started_at {
                correct(started_at);
            }
        }
        for entry in self.jobs.values_mut() {
            let was_credited = entry.incidents().paused_until >= until;
            if !was_credited && let Some(started_at) = &mut entry.started_at {
                correct(started_at);
            }
            if let Some(end) = &mut entry.end {
                correct(&mut end.at);
            }
            correct(&mut entry.resource_request.scheduling.submitted);
            if let Some(begin) = &mut entry.resource_request.waits.begin_ns
                && *begin > 0
            {
                *begin = begin.saturating_add_signed(error_ns);
            }
            if let Some(incidents) = &mut entry.incidents {
                correct(&mut incidents.paused_until);
                correct(&mut incidents.preemptions.at);
            }
        }
        for since in
            self.durable.control.suspended.values_mut().flatten().chain(self.durable.tasks.times_mut())
        {
            correct(since);
        }
        for consumed in self.durable.history.consumed.values_mut() {
            correct(&mut consumed.at);
        }
    }

    /// Whether the length of the scheduler's last outage is still an estimate. Time limits, start times and ages do not
    /// count meanwhile.
    #[must_use]
    pub fn is_outage_length_estimated(&self) -> bool {
        self.durable.axis_check.gap.is_some()
    }

    /// The latest time that has certainly passed, even if the last outage's length is an estimate.
    pub fn confirmed_time(&self, now: Tick) -> Tick {
        match self.durable.axis_check.gap {
            Some((from, _)) => from,
            None => now,
        }
    }

    /// Whether [`ClusterEvent::Booted`](crate::cluster::ClusterEvent::Booted) is needed for a node although its clock
    /// has not drifted.
    #[must_use]
    pub fn needs_boot_time(&self, node: NodeId) -> bool {
        let noted = self.durable.axis_check.boots.get(&node).map(|(boot, _)| *boot);
        noted != self.nodes.live(node).map(|live| live.incarnation.boot_id)
    }
}
