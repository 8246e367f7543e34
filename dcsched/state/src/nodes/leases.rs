//! Leases: until when a node may run its work without contact to the scheduler.
//!
//! A node counts its lease from sending the heartbeat that is answered, by its own clock; the scheduler
//! counts from its answer, which is later. So a node has paused or killed all it ran before the scheduler reassigns
//! that work, as long as its clock is slower by no more than the allowed drift.
//!
//! A lease belongs to a node, so one heartbeat serves all its jobs. dcd passes the lease on to each starter.

use crate::config::ClusterConfig;
use crate::tables::Tables;
use dc_job::job::JobPhase;
use dc_model::{JobId, NodeId, Tick};
use std::collections::{BTreeMap, BTreeSet};

/// The nodes' leases: for each node, when its work is reassigned unless a heartbeat comes first.
#[derive(Clone, Default, Debug)]
pub struct NodeLeases {
    by_expiry: BTreeSet<(Tick, NodeId)>,
    expiry_of: BTreeMap<NodeId, Tick>,
    /// When any lease was granted last.
    last_granted: Tick,
    /// When any node was heard last.
    last_contact: Tick,
    leases_at_last_contact: usize,
}

impl NodeLeases {
    pub fn next_expiry(&self) -> Option<Tick> {
        self.by_expiry.first().map(|(due, _)| *due)
    }

    /// Removes and returns a node whose lease has certainly ended.
    pub fn pop_expired(&mut self, now: Tick) -> Option<NodeId> {
        let (due, node) = *self.by_expiry.first()?;
        if now < due {
            return None;
        }
        self.by_expiry.remove(&(due, node));
        self.expiry_of.remove(&node);
        Some(node)
    }

    /// Grants a lease of this length from `now`. A longer one that was granted before stays valid until its
    /// own end: the node relies on it.
    pub fn grant_lease(&mut self, now: Tick, node: NodeId, lease_ns: u64, config: &ClusterConfig) {
        let drift = u128::from(lease_ns) * u128::from(config.drift_permille) / 1000;
        let wait = lease_ns.saturating_add(drift as u64).saturating_add(config.lease_margin_ns);
        let due = now.saturating_add(wait).max(self.expiry_of(node).unwrap_or(0));
        self.last_granted = now;
        self.revoke_lease(node);
        self.by_expiry.insert((due, node));
        self.expiry_of.insert(node, due);
    }

    /// Renews all leases if the nodes can be suspended together and none was heard for a third of a lease.
    pub fn renew_after_suspension(&mut self, now: Tick, config: &ClusterConfig) {
        if config.is_suspendable && now.saturating_sub(self.last_granted) > config.lease_ns / 3 {
            // Starters that wake up take a whole lease, up to a third of a lease later.
            self.renew_all(now, config.lease_ns + config.lease_ns / 3, config);
        }
    }

    pub fn renew_all(&mut self, now: Tick, lease_ns: u64, config: &ClusterConfig) {
        for node in self.expiry_of.keys().copied().collect::<Vec<_>>() {
            self.grant_lease(now, node, lease_ns, config);
        }
    }

    pub fn on_contact(&mut self, now: Tick) {
        self.last_contact = now;
        self.leases_at_last_contact = self.expiry_of.len();
    }

    /// Notes that a dcd has reached the scheduler and was refused. The silence of the others is then their own fault.
    pub fn on_refused_contact(&mut self, now: Tick) {
        self.last_contact = now;
        self.leases_at_last_contact = 0;
    }

    /// The time in ns since any node was heard; `None` unless several nodes had a lease then.
    pub fn common_silence_ns(&self, now: Tick) -> Option<u64> {
        if self.leases_at_last_contact > 1 { Some(now.saturating_sub(self.last_contact)) } else { None }
    }

    pub fn revoke_lease(&mut self, node: NodeId) {
        if let Some(due) = self.expiry_of.remove(&node) {
            self.by_expiry.remove(&(due, node));
        }
    }

    /// When the node's lease has certainly ended.
    pub fn expiry_of(&self, node: NodeId) -> Option<Tick> {
        self.expiry_of.get(&node).copied()
    }
}

impl Tables {
    /// Whether a node may be down without the scheduler knowing.
    pub fn is_node_silent(&self, now: Tick, node: NodeId) -> bool {
        let Some(live) = self.nodes.live(node) else { return false };
        let allowed_ns = live.lease_ns.min(self.config.silence_ns);
        live.connection.is_none() || now.saturating_sub(live.last_heard) > allowed_ns
    }

    /// Whether the job may be paused, dead or done without the scheduler knowing.
    pub fn is_awaiting_node_reports(&self, now: Tick, id: JobId) -> bool {
        if self.jobs.is_unreconciled(id) {
            return true;
        }
        let Some(live) = self.jobs.live(id) else { return false };
        for &node in &live.starter_nodes {
            let Some(live_node) = self.nodes.live(node) else { continue };
            if self.is_node_silent(now, node)
                || !live_node.has_listed_attempts()
                || live_node.outstanding_ends.contains_key(&id)
            {
                return true;
            }
        }
        false
    }

    /// Whether the job is suspended, or may be paused without the scheduler knowing.
    pub fn may_be_paused(&self, now: Tick, id: JobId) -> bool {
        self.is_suspended(id)
            || self.config.lease_terms.keeps_ranks() && self.is_awaiting_node_reports(now, id)
    }

    /// Whether several nodes have fallen silent and none is heard: the fault is then more likely the scheduler's.
    pub fn is_scheduler_isolated(&self, now: Tick) -> bool {
        let terms = self.config.lease_terms;
        let lease_ns = self.config.lease_ns;
        let Some(silence_ns) = self.nodes.leases().common_silence_ns(now) else { return false };
        terms.keeps_ranks()
            && lease_ns / 2 <= silence_ns
            && silence_ns < lease_ns.saturating_add(terms.outage_max_ns)
    }

    /// Whether expired leases are extended because the scheduler seems isolated while jobs run. Idle nodes stay up too:
    /// a restarted scheduler needs several silent nodes to see that it is still isolated.
    pub fn should_extend_expired_leases(&self, now: Tick) -> bool {
        if !self.is_scheduler_isolated(now) {
            return false;
        }
        let runs = |id: &JobId| match self.job(*id) {
            Some(view) => view.phase() == JobPhase::Running,
            None => false,
        };
        let mut on_nodes = self.nodes.all_live().values().flat_map(|node| &node.jobs);
        on_nodes.any(runs) || self.jobs.unreconciled().iter().any(runs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suspendable_node_is_lost_only_while_others_are_heard() {
        let config = ClusterConfig {
            is_suspendable: true,
            lease_ns: 15,
            lease_margin_ns: 2,
            ..ClusterConfig::default()
        };
        let mut leases = NodeLeases::default();
        [NodeId(1), NodeId(2)].into_iter().for_each(|node| leases.grant_lease(0, node, 15, &config));
        let lost = (1000..2000).find_map(|now| {
            leases.renew_after_suspension(now, &config);
            leases.grant_lease(now, NodeId(1), 15, &config);
            Some((now, leases.pop_expired(now)?))
        });
        assert_eq!(lost, Some((1022, NodeId(2))));
    }

    #[test]
    fn shorter_lease_does_not_cut_a_granted_longer_one() {
        let config = ClusterConfig::default();
        let mut leases = NodeLeases::default();
        leases.grant_lease(0, NodeId(7), 60_000_000_000, &config);
        let long = leases.expiry_of(NodeId(7)).unwrap();
        assert!(long >= 60_000_000_000 + config.lease_margin_ns);
        leases.grant_lease(1_000_000_000, NodeId(7), 3_000_000_000, &config);
        assert_eq!(leases.expiry_of(NodeId(7)), Some(long));
        leases.grant_lease(long, NodeId(7), 3_000_000_000, &config);
        assert!(
            leases.expiry_of(NodeId(7)).unwrap() > long
                && leases.next_expiry() == leases.expiry_of(NodeId(7))
        );
    }
}
