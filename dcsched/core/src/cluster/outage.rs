//! Time during an outage: pauses of ranks are credited, and deadlines wait for the nodes' reports.

use super::{Action, Cluster, JobId, NodeId};
use crate::job::JobPhase;
use dc_model::Tick;
use dc_model::cluster::ClusterRecord;

/// A repeated report of a pause differs by its time in transit; less than this is not a new pause.
const PAUSE_MIN_NS: u64 = 50_000_000;
/// Delay of a time limit that cannot be judged.
pub(super) const DEFERRAL_NS: u64 = 1_000_000_000;

impl Cluster {
    /// A starter reports a pause. Overlapping pauses on several nodes count once.
    pub(super) fn on_paused(
        &mut self,
        now: Tick,
        node: NodeId,
        id: JobId,
        (length_ns, age_ns): (u64, u64),
        out: &mut Vec<Action>,
    ) {
        let (Some(kept), Some(live)) = (self.durable.jobs.get(&id), self.jobs.get(&id)) else { return };
        let has_cores = live.parts.cores_on(node) > 0;
        // A crash may have lost the record of a script's launch.
        let began = kept.began.or_else(|| self.durable.allocations.get(&id)?.began);
        let Some(began) = began.filter(|_| has_cores || self.uncertain.contains(&id)) else { return };
        let until = now.saturating_sub(age_ns);
        let ns = length_ns.min(until.saturating_sub(began.max(kept.incidents().paused_until)));
        if ns < PAUSE_MIN_NS {
            return;
        }
        // Cores are charged from the time at which this run of the scheduler gave them.
        let charged_ns = live.began.map_or(0, |since| ns.min(until.saturating_sub(since)));
        self.commit(ClusterRecord::Paused { job: id, until, ns }, out);
        self.refund(id, charged_ns, out);
        self.limit_time(now, id);
        self.limit_allocation(id);
        for step in self.allocations.get(&id).map(|held| held.jobs.clone()).unwrap_or_default() {
            self.await_follower_anew(now, step);
        }
    }

    /// A script's time limit counts from its launch, which an outage may have delayed or lost.
    pub(super) fn credit_delayed_launch(&mut self, now: Tick, id: JobId, out: &mut Vec<Action>) {
        let began = self.durable.allocations.get(&id).and_then(|held| held.began);
        let ns = began.map_or(0, |began| now.saturating_sub(began));
        if ns >= DEFERRAL_NS && !self.is_array(id) {
            self.commit(ClusterRecord::Paused { job: id, until: now, ns }, out);
            self.limit_allocation(id);
        }
    }

    /// Whether the job may be paused, or may have ended, without the scheduler knowing.
    pub(super) fn is_out_of_touch(&self, now: Tick, id: JobId) -> bool {
        let is_away = |node: &NodeId| {
            self.nodes.get(node).is_some_and(|node| {
                !node.is_settled()
                    || node.outstanding.contains_key(&id)
                    || now.saturating_sub(node.heard) > node.lease_ns
            })
        };
        let has_node_away = || self.jobs.get(&id).is_some_and(|live| live.opened.iter().any(is_away));
        self.config.terms.keeps_ranks() && (self.uncertain.contains(&id) || has_node_away())
    }

    /// Whether several nodes have fallen silent and none is heard: the fault is then more likely the scheduler's.
    pub(super) fn is_isolated(&self, now: Tick) -> bool {
        let (terms, lease_ns) = (self.config.terms, self.config.lease_ns);
        let silence = lease_ns / 2..lease_ns.saturating_add(terms.outage_max_ns);
        terms.keeps_ranks() && self.leases.common_silence_ns(now).is_some_and(|ns| silence.contains(&ns))
    }

    /// Whether nodes stay up although their leases have ended. Idle ones do too: a restarted scheduler needs several
    /// silent nodes to see that it is still isolated.
    pub(super) fn are_nodes_reprieved(&self, now: Tick) -> bool {
        let runs = |id: &JobId| self.job(*id).is_some_and(|job| job.phase() == JobPhase::Running);
        self.is_isolated(now)
            && self.nodes.values().flat_map(|node| &node.jobs).chain(&self.uncertain).any(runs)
    }

    /// The scheduler was stalled or isolated: nodes and commands get their whole time to come back.
    pub(super) fn on_outage_over(&mut self, now: Tick) {
        if !self.config.terms.keeps_ranks() {
            return;
        }
        self.leases.renew_all(now, self.config.lease_ns, &self.config);
        for (_, id) in self.due_jobs.clone() {
            self.await_follower_anew(now, id);
        }
    }

    fn await_follower_anew(&mut self, now: Tick, id: JobId) {
        let due = now.saturating_add(self.config.client_lost_ns);
        self.set_due(id, |live| live.orphan_due = live.orphan_due.and(Some(due)));
    }
}
