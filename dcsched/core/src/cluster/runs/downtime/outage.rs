//! Time during an outage: pauses of ranks are credited, and deadlines wait for the nodes' reports.

use super::stalls::JobDowntimes;
use crate::cluster::planning::effects::Effects;
use crate::cluster::planning::priority::fair_share::{ChargedLoad, charged_load};
use dc_model::cluster::ClusterRecord;
use dc_model::{JobId, NodeId, Tick};
use dcsched_state::{ClusterAction, Tables};
use std::ops::Range;

/// The shortest pause of a job that is credited, in ns. Repeated reports of one pause differ by their time in transit,
/// and that difference is not a new pause.
const PAUSE_MIN_NS: u64 = 50_000_000;
/// Delay before a time limit is checked again while the job's run time is uncertain.
pub(crate) const TIME_LIMIT_DEFERRAL_NS: u64 = 1_000_000_000;

impl JobDowntimes {
    /// Handles a pause that a starter reports. Overlapping pauses on several nodes count once.
    pub(crate) fn on_pause_reported(
        &mut self,
        effects: &mut Effects<'_>,
        now: Tick,
        node: NodeId,
        id: JobId,
        (length_ns, age_ns): (u64, u64),
    ) {
        if effects.cores_on(id, node) == 0 && !effects.jobs.is_unreconciled(id) {
            return;
        }
        let until = now.saturating_sub(age_ns);
        let pause = until.saturating_sub(length_ns)..until;
        if effects.is_outage_length_estimated() {
            // A credit now would exempt the job from the correction of the estimated outage.
            self.deferred_pauses.push((id, pause));
            return;
        }
        self.credit_pause(effects, now, id, pause);
    }

    pub(crate) fn credit_pause(
        &mut self,
        effects: &mut Effects<'_>,
        now: Tick,
        id: JobId,
        pause: Range<Tick>,
    ) {
        if self.credit_time(effects, now, id, pause, charged_load(effects, id)) {
            for step in effects.jobs_in(id).collect::<Vec<_>>() {
                effects.restart_orphan_deadline(now, step);
            }
        }
    }

    /// Credits the pauses that nodes have reported while the outage's length was an estimate.
    pub(crate) fn credit_deferred_pauses(&mut self, effects: &mut Effects<'_>, now: Tick) {
        for (id, pause) in std::mem::take(&mut self.deferred_pauses) {
            self.credit_pause(effects, now, id, pause);
        }
    }

    /// Takes a period off a job's run time, as far as it is not yet credited, and refunds the usage of `load` for it.
    /// Returns whether anything was credited.
    pub(crate) fn credit_time(
        &mut self,
        effects: &mut Effects<'_>,
        now: Tick,
        id: JobId,
        time: Range<Tick>,
        load: ChargedLoad,
    ) -> bool {
        let Some(entry) = effects.jobs.get(id) else { return false };
        // A crash may have lost the record of a script's launch.
        let Some(started_at) = entry.started_at.or_else(|| effects.durable.allocations.get(&id)?.started_at)
        else {
            return false;
        };
        let since = time.start.max(started_at).max(entry.incidents().paused_until);
        let until = time.end;
        let ns = until.saturating_sub(since);
        if ns < PAUSE_MIN_NS {
            return false;
        }
        effects.pause_job(now, id, load, since..until);
        self.on_credit(id, since..until);
        true
    }

    /// Whether a job's run time is uncertain, so that its time limit cannot be enforced yet.
    pub(crate) fn is_run_time_uncertain(&self, tables: &Tables, now: Tick, id: JobId) -> bool {
        tables.is_outage_length_estimated()
            || tables.is_suspended(id)
            // A gather gets no credit for a stall, because only its time limit ends its wait for a lost node.
            || self.has_stall(id) && !tables.is_gather(id)
            || tables.is_awaiting_node_reports(now, id)
    }
}

/// Credits a script for the time between the start of its allocation and its launch. Its time limit counts from the
/// launch, which an outage may have delayed or lost.
pub(crate) fn credit_delayed_launch(tables: &mut Tables, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
    let Some(held) = tables.durable.allocations.get(&id) else { return };
    let Some(started_at) = held.started_at else { return };
    let ns = now.saturating_sub(started_at);
    if ns >= TIME_LIMIT_DEFERRAL_NS && !tables.has_moved_placeholder(id) {
        tables.commit_record(ClusterRecord::Paused { job: id, until: now, ns }, out);
        tables.set_allocation_deadline(id);
    }
}

/// Restarts the timeouts of nodes and clients after the scheduler was stalled or isolated.
pub(crate) fn on_outage_over(tables: &mut Tables, now: Tick) {
    if !tables.config.lease_terms.keeps_ranks() {
        return;
    }
    tables.nodes.renew_all_leases(now, &tables.config);
    for (_, id) in tables.jobs.deadlines().clone() {
        tables.restart_orphan_deadline(now, id);
    }
}
