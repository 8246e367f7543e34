//! Heartbeats, and the end of a node's lease.

use super::listing;
use crate::cluster::Cluster;
use crate::cluster::planning::effects::Effects;
use crate::cluster::runs::occupancy::node_cores;
use dc_model::cluster::ClusterRecord;
use dc_model::{GiveUp, NodeId, Tick};
use dcsched_state::ClusterAction;
use std::collections::BTreeSet;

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
            self.downtime.credit_downtime(&mut Effects::new(&mut self.tables, out), now, job, id, since);
        }
        for job in jobs {
            self.tables.set_has_starter(job, id, false);
            self.lose_node_shares(now, job, id, GiveUp::NodeLost, out);
        }
        node_cores::drop_node(&mut self.tables, id);
        for occupant in self.tables.occupancies.finish_listing(id) {
            self.dependencies.on_occupancy_over(&self.tables, occupant.job);
            self.held_launches.release_launches(&mut Effects::new(&mut self.tables, out), occupant);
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
