//! Time during an outage: pauses of ranks are credited, and deadlines wait for the nodes' reports.

use crate::cluster::priority::limits::JobLoad;
use crate::cluster::{Cluster, ClusterAction, JobId, NodeId};
use dc_job::job::JobPhase;
use dc_model::Tick;
use dc_model::cluster::ClusterRecord;
use std::ops::Range;

/// The shortest pause of a job that is credited, in ns. Repeated reports of one pause differ by their time in transit,
/// and that difference is not a new pause.
const PAUSE_MIN_NS: u64 = 50_000_000;
/// Delay before a time limit is checked again while the job's run time is uncertain.
pub(crate) const TIME_LIMIT_DEFERRAL_NS: u64 = 1_000_000_000;

impl Cluster {
    /// Handles a pause that a starter reports. Overlapping pauses on several nodes count once.
    pub(crate) fn on_pause_reported(
        &mut self,
        now: Tick,
        node: NodeId,
        id: JobId,
        (length_ns, age_ns): (u64, u64),
        out: &mut Vec<ClusterAction>,
    ) {
        let has_cores = self.jobs.get(&id).is_some_and(|live| live.node_shares.cores_on(node) > 0);
        if !has_cores && !self.unreconciled_jobs.contains(&id) {
            return;
        }
        let until = now.saturating_sub(age_ns);
        let pause = until.saturating_sub(length_ns)..until;
        if self.is_outage_length_estimated() {
            // A credit now would exempt the job from the correction of the estimated outage.
            return self.downtime.deferred_pauses.push((id, pause));
        }
        self.credit_pause(now, id, pause, out);
    }

    pub(crate) fn credit_pause(
        &mut self,
        now: Tick,
        id: JobId,
        pause: Range<Tick>,
        out: &mut Vec<ClusterAction>,
    ) {
        if self.credit_time(now, id, pause, self.charged_load(id), out) {
            for step in self.allocations.get(&id).map(|held| held.jobs.clone()).unwrap_or_default() {
                self.restart_orphan_deadline(now, step);
            }
        }
    }

    /// Takes a period off a job's run time, as far as it is not yet credited, and refunds the usage of `load` for it.
    /// Returns whether anything was credited.
    pub(crate) fn credit_time(
        &mut self,
        now: Tick,
        id: JobId,
        time: Range<Tick>,
        load: JobLoad,
        out: &mut Vec<ClusterAction>,
    ) -> bool {
        let Some(entry) = self.durable.jobs.get(&id) else { return false };
        // A crash may have lost the record of a script's launch.
        let Some(started_at) = entry.started_at.or_else(|| self.durable.allocations.get(&id)?.started_at)
        else {
            return false;
        };
        let (since, until) = (time.start.max(started_at).max(entry.incidents().paused_until), time.end);
        let ns = until.saturating_sub(since);
        if ns < PAUSE_MIN_NS {
            return false;
        }
        self.commit_record(ClusterRecord::Paused { job: id, until, ns }, out);
        self.downtime.on_credit(id, since..until);
        self.refund_usage(id, load, since..until, out);
        self.set_time_limit_deadline(now, id);
        self.set_allocation_deadline(id);
        true
    }

    /// Credits a script for the time between the start of its allocation and its launch. Its time limit counts from the
    /// launch, which an outage may have delayed or lost.
    pub(crate) fn credit_delayed_launch(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        let started_at = self.durable.allocations.get(&id).and_then(|held| held.started_at);
        let ns = started_at.map_or(0, |started_at| now.saturating_sub(started_at));
        if ns >= TIME_LIMIT_DEFERRAL_NS && !self.is_array(id) && !self.has_moved_placeholder(id) {
            self.commit_record(ClusterRecord::Paused { job: id, until: now, ns }, out);
            self.set_allocation_deadline(id);
        }
    }

    /// Whether a node may be down without the scheduler knowing.
    pub(crate) fn is_node_silent(&self, now: Tick, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| {
            node.connection.is_none()
                || now.saturating_sub(node.last_heard) > node.lease_ns.min(self.config.silence_ns)
        })
    }

    /// Whether the job may be paused, dead or done without the scheduler knowing.
    pub(crate) fn is_awaiting_node_reports(&self, now: Tick, id: JobId) -> bool {
        let is_unreported = |node: &crate::cluster::LiveNode| {
            !node.has_listed_attempts() || node.outstanding_ends.contains_key(&id)
        };
        let is_away = |node: &NodeId| {
            self.is_node_silent(now, *node) || self.nodes.get(node).is_some_and(is_unreported)
        };
        self.unreconciled_jobs.contains(&id)
            || self.jobs.get(&id).is_some_and(|live| live.starter_nodes.iter().any(is_away))
    }

    /// Whether a job's run time is uncertain, so that its time limit cannot be enforced yet.
    pub(crate) fn is_run_time_uncertain(&self, now: Tick, id: JobId) -> bool {
        self.is_outage_length_estimated()
            || self.is_suspended(id)
            || self.downtime.has_stall(id)
            || self.is_awaiting_node_reports(now, id)
    }

    /// Whether the job is suspended, or may be paused without the scheduler knowing.
    pub(crate) fn may_be_paused(&self, now: Tick, id: JobId) -> bool {
        self.is_suspended(id)
            || self.config.lease_terms.keeps_ranks() && self.is_awaiting_node_reports(now, id)
    }

    /// Whether several nodes have fallen silent and none is heard: the fault is then more likely the scheduler's.
    pub(crate) fn is_scheduler_isolated(&self, now: Tick) -> bool {
        let (terms, lease_ns) = (self.config.lease_terms, self.config.lease_ns);
        let silence = lease_ns / 2..lease_ns.saturating_add(terms.outage_max_ns);
        terms.keeps_ranks() && self.leases.common_silence_ns(now).is_some_and(|ns| silence.contains(&ns))
    }

    /// Whether expired leases are extended because the scheduler seems isolated while jobs run. Idle nodes stay up too:
    /// a restarted scheduler needs several silent nodes to see that it is still isolated.
    pub(crate) fn should_extend_expired_leases(&self, now: Tick) -> bool {
        let runs = |id: &JobId| self.job(*id).is_some_and(|job| job.phase() == JobPhase::Running);
        self.is_scheduler_isolated(now)
            && self.nodes.values().flat_map(|node| &node.jobs).chain(&self.unreconciled_jobs).any(runs)
    }

    /// Restarts the timeouts of nodes and clients after the scheduler was stalled or isolated.
    pub(crate) fn on_outage_over(&mut self, now: Tick) {
        if !self.config.lease_terms.keeps_ranks() {
            return;
        }
        self.leases.renew_all(now, self.config.lease_ns, &self.config);
        for (_, id) in self.job_deadlines.clone() {
            self.restart_orphan_deadline(now, id);
        }
    }

    pub(crate) fn restart_orphan_deadline(&mut self, now: Tick, id: JobId) {
        let due = now.saturating_add(self.config.client_lost_ns);
        self.update_job_deadline(id, |live| live.orphan_deadline = live.orphan_deadline.and(Some(due)));
    }
}
