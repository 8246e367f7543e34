//! Leases: until when a node may run its work without contact to the scheduler.
//!
//! A node counts its lease from sending the heartbeat that is answered, by its own clock; the scheduler
//! counts from its answer, which is later. So a node has paused or killed all it ran before the scheduler reassigns
//! that work, as long as its clock is slower by no more than the allowed drift.
//!
//! A lease belongs to a node, so one heartbeat serves all its jobs. dcd passes the lease on to each starter.

use crate::cluster::allocations::node_cores;
use crate::cluster::occupancy::listing;
use crate::cluster::{Cluster, ClusterAction, ClusterConfig, NodeId};
use dc_model::cluster::ClusterRecord;
use dc_model::{GiveUp, Tick};
use std::collections::{BTreeMap, BTreeSet};

/// The nodes' leases: for each node, when its work is reassigned unless a heartbeat comes first.
#[derive(Clone, Default, Debug)]
pub(crate) struct NodeLeases {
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

impl Cluster {
    /// Renews a node's lease on its heartbeat, unless the node's work was already reassigned.
    pub(crate) fn on_heartbeat(&mut self, now: Tick, id: NodeId, number: u64, out: &mut Vec<ClusterAction>) {
        let Some(node) = self.tables.nodes.live_mut(id) else { return };
        let Some(link) = node.connection.as_mut() else { return };
        link.heartbeats += 1;
        node.last_heard = now;
        // A shorter lease from a changed configuration applies only to nodes that register after the change.
        let lease_ns = node.lease_ns.max(self.tables.config.lease_ns);
        self.tables.nodes.grant_lease(now, id, lease_ns, &self.tables.config);
        out.push(ClusterAction::RenewLease { node: id, number });
        self.maybe_change_topology(now, id, out);
    }

    /// Handles a lost connection: nothing new starts on the node. Running work continues until the lease ends.
    pub(crate) fn on_node_disconnected(&mut self, now: Tick, id: NodeId, out: &mut Vec<ClusterAction>) {
        let Some(node) = self.tables.nodes.live_mut(id) else { return };
        node.connection = None;
        self.update_node(now, id, out);
        self.lose_node_if_going_down(now, id, out);
    }

    /// Marks a node as lost at the end of its lease, and reassigns its work.
    pub(crate) fn on_lease_ended(&mut self, now: Tick, id: NodeId, out: &mut Vec<ClusterAction>) {
        self.process_deferred_ends(now, Some(id), out);
        if let Some(node_record) = self.tables.durable.nodes.get(&id)
            && node_record.is_up
        {
            self.tables.commit_record(ClusterRecord::NodeLost { node: id }, out);
        }
        listing::suspend_occupancies(&mut self.tables, id);
        self.held_launches.drop_node(id);
        // A node that a provider has failed to start has never registered.
        let Some(node) = self.tables.nodes.live_mut(id) else { return };
        if node.connection.take().is_some() {
            out.push(ClusterAction::Disconnect { node: id });
        }
        node.outstanding_ends.clear();
        node.lease_ns = 0;
        let jobs: BTreeSet<_> = node.jobs.union(&node.starter_jobs).copied().collect();
        let since = self.downtime.last_node_contact(&self.tables, now, id);
        for job in jobs.union(self.tables.jobs.unreconciled()).copied().collect::<Vec<_>>() {
            self.downtime.credit_downtime(&mut self.tables.effects(out), now, job, id, since);
        }
        for job in jobs {
            self.tables.set_has_starter(job, id, false);
            self.lose_node_shares(now, job, id, GiveUp::NodeLost, out);
        }
        node_cores::drop_node(&mut self.tables, id);
        for occupant in self.tables.occupancies.finish_listing(id) {
            self.dependencies.on_occupancy_over(&self.tables, occupant.job);
            self.held_launches.release_launches(&mut self.tables.effects(out), occupant);
        }
        for script in self.tables.durable.allocations_on(id) {
            self.tables.jobs.request_script_check(script);
        }
        self.tables.update_free_node(id);
        self.mark_node_reported(now, id, out);
    }

    pub(crate) fn lose_node_if_going_down(&mut self, now: Tick, node: NodeId, out: &mut Vec<ClusterAction>) {
        if self.tables.is_node_going_down(node) {
            self.tables.nodes.revoke_lease(node);
            self.on_lease_ended(now, node, out);
        }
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
