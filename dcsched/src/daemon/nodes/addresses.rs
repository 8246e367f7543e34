//! Sends nodes the addresses of the other nodes, so that data passes directly between them.

use super::NodeLinks;
use crate::daemon::clock;
use crate::daemon::net::connections::Connections;
use crate::daemon::net::listeners::SchedulerListeners;
use crate::daemon::node_names::node_name;
use dc_model::cluster::ToNode;
use dc_model::cluster::data::NodeAddress;
use dc_model::cluster::node_jobs::JobOnNode;
use dc_model::{Attempt, Tick};
use dcsched_core::cluster::{Cluster, NodeId};

/// Delay between a node connecting or disconnecting and the broadcast of node addresses, so that a thousand nodes that
/// register together cause one broadcast.
const ADDRESS_BROADCAST_DELAY_NS: u64 = 200_000_000;

/// The most addresses in a list of a node's jobs. Each node may ask for its list every second.
const JOB_ADDRESSES_MAX: usize = 1024;

impl NodeLinks {
    pub fn address_broadcast_due(&self) -> Option<Tick> {
        self.address_broadcast_due
    }

    /// Schedules an address broadcast after a node has connected or disconnected.
    pub(super) fn schedule_address_broadcast(&mut self) {
        self.address_broadcast_due.get_or_insert(clock::now().saturating_add(ADDRESS_BROADCAST_DELAY_NS));
    }

    pub fn schedule_address_broadcast_at(&mut self, due: Tick) {
        self.address_broadcast_due = Some(due);
    }

    /// Replaces the address that a node has announced. Returns whether it has changed.
    pub fn set_address(&mut self, node: NodeId, address: String) -> bool {
        match self.node_facts.get_mut(&node) {
            Some(facts) if facts.address != address => {
                facts.address = address;
                true
            }
            _ => false,
        }
    }

    /// Sends all nodes each other's addresses, if that is due.
    pub fn broadcast_addresses_if_due(
        &mut self,
        connections: &mut Connections,
        core: &Cluster,
        listeners: &SchedulerListeners,
    ) {
        if matches!(self.address_broadcast_due, Some(due) if due <= clock::now()) {
            self.broadcast_addresses_now(connections, core, listeners);
        }
    }

    /// Sends a pending broadcast of node addresses without the usual delay, because a job needs checkpoints from nodes
    /// that may have just registered.
    pub fn broadcast_addresses_now(
        &mut self,
        connections: &mut Connections,
        core: &Cluster,
        listeners: &SchedulerListeners,
    ) {
        if self.address_broadcast_due.take().is_some() {
            self.send_to_all_nodes(connections, &self.node_address_list(core, listeners));
        }
    }

    /// Sends a node the other nodes' addresses ahead of a pending broadcast, if it is about to restart a subtask: a
    /// node that has just come back needs them to find the checkpoints. Call before a launch.
    pub fn send_addresses_before_restart(
        &mut self,
        connections: &mut Connections,
        core: &Cluster,
        listeners: &SchedulerListeners,
        node: NodeId,
        attempt: Attempt,
    ) {
        if attempt > Attempt(1)
            && let Some(due) = self.address_broadcast_due
            && let Some(facts) = self.node_facts.get_mut(&node)
            && facts.early_peers != Some(due)
        {
            facts.early_peers = Some(due);
            self.send_to_node(connections, node, &self.node_address_list(core, listeners));
        }
    }

    /// Fills in [`JobOnNode::addresses`] of each of a node's jobs.
    pub fn add_job_addresses(&self, core: &Cluster, node: NodeId, jobs: &mut [JobOnNode]) {
        let address = |node: &NodeId| match self.node_facts.get(node) {
            Some(facts) => facts.address.clone(),
            None => String::new(),
        };
        for at in 0..jobs.len() {
            if jobs.iter().filter(|other| other.uid == jobs[at].uid).nth(1).is_some() {
                let nodes = core.tables().nodes_of_listed_job(&jobs[at], node);
                jobs[at].addresses =
                    nodes.iter().take(JOB_ADDRESSES_MAX.div_ceil(jobs.len())).map(address).collect();
            }
        }
    }

    fn node_address_list(&self, core: &Cluster, listeners: &SchedulerListeners) -> ToNode {
        let mut nodes = Vec::new();
        for node in self.node_connections.keys() {
            let Some(facts) = self.node_facts.get(node) else { continue };
            let name = node_name(core, *node);
            let fingerprint = listeners.node_fingerprint(&name, &facts.fingerprint).unwrap_or_default();
            nodes.push(NodeAddress { name, address: facts.address.clone(), fingerprint });
        }
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        ToNode::Peers { nodes }
    }
}
