//! Time during an outage: pauses of ranks are credited, and deadlines wait for the nodes' reports.

use crate::cluster::Effects;
use crate::cluster::Nodes;
use crate::cluster::Tables;
use crate::cluster::nodes::downtime::JobDowntimes;
use crate::cluster::priority::limits::JobLoad;
use crate::cluster::{ClusterAction, JobId, JobKind, NodeId};
use dc_job::job::JobPhase;
use dc_model::Tick;
use dc_model::cluster::ClusterRecord;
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
        let has_cores = effects.jobs.live.get(&id).is_some_and(|live| live.node_shares.cores_on(node) > 0);
        if !has_cores && !effects.jobs.unreconciled.contains(&id) {
            return;
        }
        let until = now.saturating_sub(age_ns);
        let pause = until.saturating_sub(length_ns)..until;
        if effects.jobs().is_outage_length_estimated() {
            // A credit now would exempt the job from the correction of the estimated outage.
            return self.deferred_pauses.push((id, pause));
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
        if self.credit_time(effects, now, id, pause, effects.queues().charged_load(id)) {
            for step in effects.allocations().jobs_in(id).collect::<Vec<_>>() {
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
        load: JobLoad,
    ) -> bool {
        let Some(entry) = effects.durable.jobs.get(&id) else { return false };
        // A crash may have lost the record of a script's launch.
        let Some(started_at) = entry.started_at.or_else(|| effects.durable.allocations.get(&id)?.started_at)
        else {
            return false;
        };
        let (since, until) = (time.start.max(started_at).max(entry.incidents().paused_until), time.end);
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
        tables.jobs().is_outage_length_estimated()
            || tables.jobs().is_suspended(id)
            || self.has_stall(id)
            || tables.nodes().is_awaiting_node_reports(now, id)
    }
}

impl Nodes<'_> {
    /// Whether a node may be down without the scheduler knowing.
    pub(crate) fn is_node_silent(self, now: Tick, node: NodeId) -> bool {
        self.tables.nodes.live.get(&node).is_some_and(|node| {
            node.connection.is_none()
                || now.saturating_sub(node.last_heard) > node.lease_ns.min(self.tables.config.silence_ns)
        })
    }

    /// Whether the job may be paused, dead or done without the scheduler knowing.
    pub(crate) fn is_awaiting_node_reports(self, now: Tick, id: JobId) -> bool {
        let is_unreported = |node: &crate::cluster::LiveNode| {
            !node.has_listed_attempts() || node.outstanding_ends.contains_key(&id)
        };
        let is_away = |node: &NodeId| {
            self.is_node_silent(now, *node) || self.tables.nodes.live.get(node).is_some_and(is_unreported)
        };
        self.tables.jobs.unreconciled.contains(&id)
            || self.tables.jobs.live.get(&id).is_some_and(|live| live.starter_nodes.iter().any(is_away))
    }

    /// Whether the job is suspended, or may be paused without the scheduler knowing.
    pub(crate) fn may_be_paused(self, now: Tick, id: JobId) -> bool {
        self.tables.jobs().is_suspended(id)
            || self.tables.config.lease_terms.keeps_ranks() && self.is_awaiting_node_reports(now, id)
    }

    /// Whether several nodes have fallen silent and none is heard: the fault is then more likely the scheduler's.
    pub(crate) fn is_scheduler_isolated(self, now: Tick) -> bool {
        let (terms, lease_ns) = (self.tables.config.lease_terms, self.tables.config.lease_ns);
        let silence = lease_ns / 2..lease_ns.saturating_add(terms.outage_max_ns);
        terms.keeps_ranks()
            && self.tables.nodes.leases.common_silence_ns(now).is_some_and(|ns| silence.contains(&ns))
    }

    /// Whether expired leases are extended because the scheduler seems isolated while jobs run. Idle nodes stay up too:
    /// a restarted scheduler needs several silent nodes to see that it is still isolated.
    pub(crate) fn should_extend_expired_leases(self, now: Tick) -> bool {
        let runs =
            |id: &JobId| self.tables.jobs().get(*id).is_some_and(|job| job.phase() == JobPhase::Running);
        self.is_scheduler_isolated(now)
            && self
                .tables
                .nodes
                .live
                .values()
                .flat_map(|node| &node.jobs)
                .chain(&self.tables.jobs.unreconciled)
                .any(runs)
    }
}

impl Tables {
    pub(crate) fn restart_orphan_deadline(&mut self, now: Tick, id: JobId) {
        let due = now.saturating_add(self.config.client_lost_ns);
        self.update_job_deadline(id, |live| live.orphan_deadline = live.orphan_deadline.and(Some(due)));
    }
}

/// Credits a script for the time between the start of its allocation and its launch. Its time limit counts from the
/// launch, which an outage may have delayed or lost.
pub(crate) fn credit_delayed_launch(tables: &mut Tables, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
    let started_at = tables.durable.allocations.get(&id).and_then(|held| held.started_at);
    let ns = started_at.map_or(0, |started_at| now.saturating_sub(started_at));
    if ns >= TIME_LIMIT_DEFERRAL_NS
        && tables.jobs().decoded_kind(id) != Some(JobKind::Array)
        && !tables.allocations().has_moved_placeholder(id)
    {
        tables.commit_record(ClusterRecord::Paused { job: id, until: now, ns }, out);
        tables.set_allocation_deadline(id);
    }
}

/// Restarts the timeouts of nodes and clients after the scheduler was stalled or isolated.
pub(crate) fn on_outage_over(tables: &mut Tables, now: Tick) {
    if !tables.config.lease_terms.keeps_ranks() {
        return;
    }
    tables.nodes.leases.renew_all(now, tables.config.lease_ns, &tables.config);
    for (_, id) in tables.jobs.deadlines.clone() {
        tables.restart_orphan_deadline(now, id);
    }
}
