//! Leases: until when a node may run its work without contact to the scheduler.
//!
//! A node counts its lease from sending the heartbeat that is answered, by its own clock; the scheduler
//! counts from its answer, which is later. So a node has paused or killed all it ran before the scheduler reassigns
//! that work, as long as its clock is slower by no more than the allowed drift.

use super::{Action, Cluster, Config, NodeId};
use dc_model::Tick;
use dc_model::cluster::ClusterRecord;
use std::collections::{BTreeMap, BTreeSet};

/// When each node's work is reassigned, unless a heartbeat comes first.
#[derive(Clone, Default, Debug)]
pub(super) struct Leases {
    order: BTreeSet<(Tick, NodeId)>,
    of: BTreeMap<NodeId, Tick>,
    /// When any lease was granted last.
    granted: Tick,
    /// When any node was heard last, and how many had a lease then.
    contact: (Tick, usize),
}

impl Leases {
    pub fn due(&self) -> Option<Tick> {
        self.order.first().map(|(due, _)| *due)
    }

    /// Removes and returns a node whose lease has certainly ended.
    pub fn take_due(&mut self, now: Tick) -> Option<NodeId> {
        let (due, node) = self.order.first().copied().filter(|(due, _)| *due <= now)?;
        self.order.remove(&(due, node));
        self.of.remove(&node);
        Some(node)
    }

    /// Grants a lease of this length from `now`. A longer one that was granted before stays valid until its
    /// own end: the node relies on it.
    pub fn grant(&mut self, now: Tick, node: NodeId, lease_ns: u64, config: &Config) {
        let drift = u128::from(lease_ns) * u128::from(config.drift_permille) / 1000;
        let wait = lease_ns.saturating_add(drift as u64).saturating_add(config.margin_ns);
        let due = now.saturating_add(wait).max(self.of(node).unwrap_or(0));
        self.granted = now;
        self.end(node);
        self.order.insert((due, node));
        self.of.insert(node, due);
    }

    /// Renews all leases if the nodes can be suspended together and none was heard for a third of a lease.
    pub fn outlast_suspension(&mut self, now: Tick, config: &Config) {
        if config.is_suspendable && now.saturating_sub(self.granted) > config.lease_ns / 3 {
            // Starters that wake up take a whole lease, up to a third of a lease later.
            self.renew_all(now, config.lease_ns + config.lease_ns / 3, config);
        }
    }

    pub fn renew_all(&mut self, now: Tick, lease_ns: u64, config: &Config) {
        for node in self.of.keys().copied().collect::<Vec<_>>() {
            self.grant(now, node, lease_ns, config);
        }
    }

    pub fn on_contact(&mut self, now: Tick) {
        self.contact = (now, self.of.len());
    }

    /// For how long all nodes have been silent, if they were several.
    pub fn common_silence_ns(&self, now: Tick) -> Option<u64> {
        (self.contact.1 > 1).then(|| now.saturating_sub(self.contact.0))
    }

    pub fn end(&mut self, node: NodeId) {
        if let Some(due) = self.of.remove(&node) {
            self.order.remove(&(due, node));
        }
    }

    /// When the node's lease has certainly ended.
    pub fn of(&self, node: NodeId) -> Option<Tick> {
        self.of.get(&node).copied()
    }
}

impl Cluster {
    /// A heartbeat renews the lease, unless the node's work was already reassigned.
    pub(super) fn on_heard(&mut self, now: Tick, id: NodeId, number: u64, out: &mut Vec<Action>) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let Some(link) = node.link.as_mut() else { return };
        link.heartbeats += 1;
        node.heard = now;
        // A shorter lease from a changed configuration applies only to nodes that register after the change.
        let lease_ns = node.lease_ns.max(self.config.lease_ns);
        self.leases.grant(now, id, lease_ns, &self.config);
        out.push(Action::Lease { node: id, number });
    }

    /// Handles a lost connection: nothing new starts on the node. Running work continues until the lease ends.
    pub(super) fn on_gone(&mut self, now: Tick, id: NodeId, out: &mut Vec<Action>) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.link = None;
            self.tell_withdrawn(now, id, out);
        }
    }

    /// Marks a node as lost at the end of its lease, and reassigns its work.
    pub(super) fn on_lease_ended(&mut self, now: Tick, id: NodeId, out: &mut Vec<Action>) {
        if self.durable.nodes.get(&id).is_some_and(|seen| seen.up) {
            self.commit(ClusterRecord::NodeLost { node: id }, out);
        }
        let Some(node) = self.nodes.get_mut(&id) else { return };
        if node.link.take().is_some() {
            out.push(Action::Disconnect { node: id });
        }
        node.outstanding.clear();
        node.lease_ns = 0;
        let jobs: BTreeSet<_> = node.jobs.union(&node.opened).copied().collect();
        let since = self.last_contact(now, id);
        for job in jobs.union(&self.uncertain).copied().collect::<Vec<_>>() {
            self.credit_downtime(now, job, id, since, out);
        }
        for job in jobs {
            self.lose_parts(now, job, id, dc_model::GiveUp::NodeLost, out);
        }
        self.lose_holds(id);
        let holders = self.durable.allocations.iter().filter(|(_, held)| held.holds.contains_key(&id));
        self.unsettled_scripts.extend(holders.map(|(script, _)| script));
        self.note_room(id);
        self.account_for(now, id, out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suspendable_node_is_lost_only_while_others_are_heard() {
        let config = Config { is_suspendable: true, lease_ns: 15, margin_ns: 2, ..Config::default() };
        let mut leases = Leases::default();
        [1, 2].into_iter().for_each(|node| leases.grant(0, node, 15, &config));
        let lost = (1000..2000).find_map(|now| {
            leases.outlast_suspension(now, &config);
            leases.grant(now, 1, 15, &config);
            Some((now, leases.take_due(now)?))
        });
        assert_eq!(lost, Some((1022, 2)));
    }

    #[test]
    fn a_shorter_lease_ends_no_longer_one_that_was_granted() {
        let config = Config::default();
        let mut leases = Leases::default();
        leases.grant(0, 7, 60_000_000_000, &config);
        let long = leases.of(7).unwrap();
        assert!(long >= 60_000_000_000 + config.margin_ns);
        leases.grant(1_000_000_000, 7, 3_000_000_000, &config);
        assert_eq!(leases.of(7), Some(long));
        leases.grant(long, 7, 3_000_000_000, &config);
        assert!(leases.of(7).unwrap() > long && leases.due() == leases.of(7));
    }
}
