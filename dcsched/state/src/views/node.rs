//! Read-only views of nodes, for the daemon.

use crate::nodes::live::LiveNode;
use crate::nodes::record::NodeRecord;
use crate::tables::Tables;
use dc_model::cluster::node::NodeIncarnation;
use dc_model::cluster::{NodeSize, NodeState};
use dc_model::{GresCounts, JobId, NodeId, Tick, Topology};
use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug)]
pub struct NodeView<'a> {
    pub id: NodeId,
    pub state: NodeState,
    node_record: &'a NodeRecord,
    live: Option<&'a LiveNode>,
    tables: &'a Tables,
}

impl<'a> NodeView<'a> {
    #[must_use]
    pub fn name(&self) -> &'a str {
        &self.node_record.name
    }

    /// Why the node is drained, if it is.
    #[must_use]
    pub fn drain_reason(&self) -> Option<&'a str> {
        self.node_record.drain_reason.as_deref()
    }

    /// Why nothing new starts on the node: its drain reason, or a change of its CPUs.
    #[must_use]
    pub fn closed_reason(&self) -> Option<&'a str> {
        if let Some(reason) = self.drain_reason() {
            return Some(reason);
        }
        if self.live?.next_topology.is_some() {
            return Some("its CPUs have changed: it resumes when its jobs have ended");
        }
        None
    }

    /// Whether the node has not been given up as lost. It need not be connected.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.node_record.is_up
    }

    #[must_use]
    pub fn is_connected(&self) -> bool {
        matches!(self.live, Some(node) if node.connection.is_some())
    }

    /// Identifies the run of the node's dcd that registered last.
    #[must_use]
    pub fn incarnation(&self) -> Option<NodeIncarnation> {
        self.live.map(|node| node.incarnation).filter(|incarnation| incarnation.start_count > 0)
    }

    /// Whether an exclusive job keeps all others off the node, also off the cores and devices that it does not use.
    fn is_held_whole(&self) -> bool {
        matches!(self.tables.sole_job_on(self.id), Some(job) if self.tables.holds_whole_nodes(job))
    }

    /// The node's total number of cores, and how many are allocated.
    #[must_use]
    pub fn total_and_used_cores(&self) -> (u32, u32) {
        let total = match self.size() {
            Some(size) => size.cores,
            None => 0,
        };
        let Some(node) = self.live else { return (total, 0) };
        if self.is_held_whole() {
            return (total, total);
        }
        (total, node.cores.core_count() - node.cores.free_count())
    }

    /// The node's hardware when it last registered.
    #[must_use]
    pub fn size(&self) -> Option<&'a NodeSize> {
        self.node_record.size.as_ref()
    }

    /// The memory that is given to jobs, in bytes.
    #[must_use]
    pub fn memory_used_bytes(&self) -> u64 {
        let Some(node) = self.live else { return 0 };
        node.cores.memory_bytes() - node.cores.memory_free_bytes()
    }

    #[must_use]
    pub fn topology(&self) -> Option<&'a Topology> {
        self.live?.cores.topology()
    }

    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        let Some(size) = self.size() else { return 0 };
        size.mem_bytes
    }

    /// The node's counted resources: all of them, and those assigned to jobs.
    #[must_use]
    pub fn resources(&self) -> (GresCounts, GresCounts) {
        let all = GresCounts::from_devices(self.size().into_iter().flat_map(|size| &size.devices));
        if self.is_held_whole() {
            return (all.clone(), all);
        }
        let used = self.live.into_iter().flat_map(|node| node.cores.device_pool.used_devices());
        (all, GresCounts::from_devices(used))
    }

    /// Subtasks finished on the node since this scheduler started.
    #[must_use]
    pub fn subtasks_done(&self) -> u64 {
        let Some(node) = self.live else { return 0 };
        node.subtasks_done
    }

    /// Number of heartbeats on the node's connection, and when the last one came.
    #[must_use]
    pub fn heartbeats(&self) -> (u64, Option<Tick>) {
        if let Some(node) = self.live
            && let Some(connection) = &node.connection
        {
            return (connection.heartbeats, Some(node.last_heard));
        }
        (0, None)
    }

    /// The node's speed, in thousandths of a typical node's.
    #[must_use]
    pub fn speed_permille(&self) -> u32 {
        let Some(node) = self.live else { return 0 };
        node.effective_speed_permille()
    }

    /// Jobs that have cores on the node.
    #[must_use]
    pub fn jobs(&self) -> Vec<JobId> {
        let Some(node) = self.live else { return Vec::new() };
        node.jobs.iter().copied().collect()
    }
}

impl Tables {
    /// All nodes that were ever seen, by number.
    pub fn all_nodes(&self) -> impl Iterator<Item = NodeView<'_>> {
        self.durable.nodes.keys().filter_map(move |id| self.node(*id))
    }

    /// The nodes that were up before the scheduler's restart, and have neither reported nor been lost since.
    #[must_use]
    pub fn unreported_nodes(&self) -> &BTreeSet<NodeId> {
        self.nodes.unreported()
    }

    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<NodeView<'_>> {
        let node_record = self.durable.nodes.get(&id)?;
        Some(NodeView {
            id,
            state: self.node_state(id),
            node_record,
            live: self.nodes.live(id),
            tables: self,
        })
    }

    #[must_use]
    pub fn node_by_name(&self, name: &str) -> Option<NodeId> {
        self.durable.node_by_name.get(name).copied()
    }

    /// When a node's work is reassigned, unless a heartbeat comes first.
    #[must_use]
    pub fn lease_expiry(&self, id: NodeId) -> Option<Tick> {
        self.nodes.leases().expiry_of(id)
    }

    /// A node's name, for messages.
    pub fn node_name(&self, node: NodeId) -> &str {
        match self.durable.nodes.get(&node) {
            Some(node_record) => &node_record.name,
            None => "a node",
        }
    }
}
