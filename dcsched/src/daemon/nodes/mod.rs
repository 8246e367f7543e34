//! The scheduler's links to its nodes. [`NodeLinks`] knows which connection each node has, what the node has said about
//! itself, and what its starters were sent. It decides nothing: the other files here build the messages for nodes from
//! the core's views.

mod addresses;
mod fences;
mod gang_nodes;
pub(super) mod hello;
pub(super) mod hook_variables;
pub(super) mod journal_position;
mod large_fences;
pub(super) mod launch;
mod node_lists;
pub(super) mod notices;
mod output_clocks;
pub(super) mod preemption;
pub(super) mod registration;
pub(super) mod self_drain;
pub(super) mod signal_delivery;
pub(super) mod silence;
pub(super) mod slurm_variables;
pub(super) mod starters;
pub(super) mod stop_signals;
mod unanswered_launches;

use crate::daemon::net::connections::{ConnectionId, Connections};
use crate::daemon::node_names::node_name;
use dc_model::JobUuid;
use dc_model::cluster::ToNode;
use dc_model::wire::EnforcedLimits;
use dc_sys::files::escaped;
use dcsched_core::cluster::{Cluster, ClusterEvent, JobId, NodeId};
use fences::MpiFences;
use node_lists::SentNodeLists;
use output_clocks::OutputClocks;
use self_drain::MissingHardware;
use std::collections::{BTreeMap, BTreeSet};
use stop_signals::StopSignals;
use tracing::info;
use unanswered_launches::UnansweredLaunches;

/// Data about a node that is kept outside the core, for listings and clients.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct NodeRuntimeInfo {
    /// The address of the node's peer port.
    pub address: String,
    /// Fingerprint of the node's authenticated key; empty for a local process.
    pub fingerprint: String,
    /// Load average over a minute, in hundredths.
    pub load_centi: u32,
    /// Available memory by the last heartbeat, in bytes; 0 if unknown.
    pub memory_free_bytes: u64,
    /// Number of running ranks that the node reports.
    pub ranks: u32,
    /// Usage of the disk with the node's job directories, in percent; 0 if unknown.
    pub spool_percent: u8,
    /// Hardware threads of the node's allowed cores.
    pub threads: u32,
    pub enforced: Option<EnforcedLimits>,
    /// The id of the state directory of the node's dcd.
    state_dir_id: [u8; 16],
    /// State directory ids of other dcds that were refused for using this node's name, and already logged.
    logged_duplicates: BTreeSet<[u8; 16]>,
    /// The journal position last sent to the node.
    sent_journal_record: u64,
    /// The due time of the last address broadcast that this node was sent early, ahead of the other nodes.
    early_peers: Option<u64>,
    missing_hardware: MissingHardware,
    /// Whether the node has listed all its jobs on its present connection.
    has_listed_jobs: bool,
}

#[derive(Default, Debug)]
pub struct NodeLinks {
    /// The connection of each node.
    node_connections: BTreeMap<NodeId, ConnectionId>,
    /// Connections of nodes that wait for their id, by node name.
    registering: BTreeMap<String, ConnectionId>,
    node_facts: BTreeMap<NodeId, NodeRuntimeInfo>,
    /// When the nodes are next sent each other's addresses.
    address_broadcast_due: Option<u64>,
    /// The nodes where a job has a starter.
    starter_nodes: BTreeMap<JobId, BTreeSet<NodeId>>,
    /// Frames for starters, sent together at the end of the loop iteration.
    starter_outbox: BTreeMap<(NodeId, JobUuid), Vec<u8>>,
    /// For each job, the journal record that must be durable before its launches are sent. Launches of reruns and
    /// `--no-requeue` jobs wait, because a launch that a crash erased would be repeated. So do those of tasks with
    /// an allocation, which are killed if a crash erases its record.
    launch_marks: BTreeMap<JobUuid, u64>,
    /// The jobs whose frames wait for all decisions of this loop iteration.
    jobs_to_hold: BTreeSet<JobUuid>,
    /// For each starter, the list of the job's nodes that it was sent.
    sent_node_lists: SentNodeLists,
    pub latest_gang: gang_nodes::LatestGang,
    /// The newest report of each starter that was forwarded, so that none is forwarded twice.
    last_forwarded_reports: BTreeMap<(JobUuid, NodeId, u64), u64>,
    fences: MpiFences,
    pub output_clocks: OutputClocks,
    pub stop_signals: StopSignals,
    pub unanswered_launches: UnansweredLaunches,
    /// The number of users' signals that this run of dcsched has accepted.
    signal_count: u64,
}

impl NodeLinks {
    pub fn is_connected(&self, node: NodeId) -> bool {
        self.node_connections.contains_key(&node)
    }

    pub fn connected_count(&self) -> usize {
        self.node_connections.len()
    }

    /// What a node has said about itself; `None` unless it has tried to register with this run of dcsched.
    pub fn facts(&self, node: NodeId) -> Option<&NodeRuntimeInfo> {
        self.node_facts.get(&node)
    }

    /// The hardware threads of a node's allowed cores; 0 if they are not known.
    pub fn threads(&self, node: NodeId) -> u32 {
        match self.facts(node) {
            Some(facts) => facts.threads,
            None => 0,
        }
    }

    pub fn record_load(&mut self, node: NodeId, load_centi: u32, ranks: u32, spool_percent: u8) {
        let facts = self.node_facts.entry(node).or_default();
        facts.load_centi = load_centi;
        facts.ranks = ranks;
        facts.spool_percent = spool_percent;
    }

    pub fn record_free_memory(&mut self, node: NodeId, bytes: u64) {
        self.node_facts.entry(node).or_default().memory_free_bytes = bytes;
    }

    pub fn forget_node(&mut self, node: NodeId) {
        self.node_facts.remove(&node);
    }

    /// Sends a message to a node, if it is connected.
    pub fn send_to_node(&self, connections: &mut Connections, node: NodeId, message: &ToNode) {
        if let Some(connection) = self.node_connections.get(&node) {
            connections.send_to_node(*connection, message);
        }
    }

    pub fn send_to_all_nodes(&self, connections: &mut Connections, message: &ToNode) {
        for connection in self.node_connections.values() {
            connections.send_to_node(*connection, message);
        }
    }

    pub fn disconnect(&self, connections: &mut Connections, node: NodeId, why: &str) {
        if let Some(connection) = self.node_connections.get(&node) {
            connections.close_later(*connection, why);
        }
    }

    /// Disconnects all nodes so that they register again. Running work continues.
    pub fn force_nodes_to_reregister(&self, connections: &mut Connections, why: &str) {
        for connection in self.node_connections.values() {
            connections.close_later(*connection, why);
        }
    }

    /// Forgets a node's closed connection. Returns the event for the core, unless the node has a newer connection.
    pub fn on_connection_closed(
        &mut self,
        core: &Cluster,
        node: NodeId,
        connection: ConnectionId,
        why: Option<&str>,
    ) -> Option<ClusterEvent> {
        if self.node_connections.get(&node) != Some(&connection) {
            return None;
        }
        self.node_connections.remove(&node);
        if let Some(facts) = self.node_facts.get_mut(&node) {
            facts.has_listed_jobs = false;
        }
        self.schedule_address_broadcast();
        self.output_clocks.give_up_on_node(node);
        self.starter_outbox.retain(|(receiver, _), _| *receiver != node);
        let why = why.unwrap_or("it has ended the connection");
        info!(node = node_name(core, node), "disconnected: {}", escaped(why));
        Some(ClusterEvent::NodeDisconnected { node })
    }
}
