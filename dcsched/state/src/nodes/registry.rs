//! The live half of all nodes: their connections, cores and leases. The durable half is in the journalled state.

use super::free::{FreeNode, FreeNodes};
use super::leases::NodeLeases;
use super::live::LiveNode;
use super::on_demand::OnDemandNodes;
use crate::config::ClusterConfig;
use crate::tables::Tables;
use dc_model::cluster::NodeSize;
use dc_model::{JobId, JobUuid, NodeId, Tick};
use dcsched_fit::NodeMap;
use dcsched_policy::ProviderRules;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Index, IndexMut};
use std::sync::Arc;

#[derive(Default, Debug)]
pub struct NodeRegistry {
    live: BTreeMap<NodeId, LiveNode>,
    free: FreeNodes,
    /// Nodes that may still run attempts launched before the scheduler's restart.
    unreported: BTreeSet<NodeId>,
    leases: NodeLeases,
    held_reports: HeldReports,
    host_order: HostOrder,
    on_demand: OnDemandNodes,
}

/// Finds a node that has registered with this process, or whose report it awaits.
impl Index<NodeId> for NodeRegistry {
    type Output = LiveNode;

    #[inline]
    #[track_caller]
    fn index(&self, id: NodeId) -> &LiveNode {
        match self.live(id) {
            Some(node) => node,
            None => panic!("node {id} is missing"),
        }
    }
}

impl IndexMut<NodeId> for NodeRegistry {
    #[inline]
    #[track_caller]
    fn index_mut(&mut self, id: NodeId) -> &mut LiveNode {
        match self.live_mut(id) {
            Some(node) => node,
            None => panic!("node {id} is missing"),
        }
    }
}

// The nodes' own entries.
impl NodeRegistry {
    #[inline]
    pub fn live(&self, id: NodeId) -> Option<&LiveNode> {
        self.live.get(&id)
    }

    #[inline]
    pub fn live_mut(&mut self, id: NodeId) -> Option<&mut LiveNode> {
        self.live.get_mut(&id)
    }

    #[inline]
    pub fn all_live(&self) -> &BTreeMap<NodeId, LiveNode> {
        &self.live
    }

    /// Finds a node's entry, or adds one that has not registered.
    pub fn ensure_live(&mut self, id: NodeId) -> &mut LiveNode {
        self.live.entry(id).or_insert_with(LiveNode::unregistered)
    }

    pub fn remove(&mut self, id: NodeId) {
        if let Some(live) = self.live.remove(&id)
            && let Some(key) = live.free_node_key
        {
            self.free.remove(&key);
        }
    }

    #[inline]
    pub fn free(&self) -> &FreeNodes {
        &self.free
    }

    /// Updates a node's entry among the free nodes. `position` is its place in the host order.
    pub fn update_free(&mut self, id: NodeId, is_usable: bool, position: u32) {
        // A node that has not registered has no free cores.
        let Some(node) = self.live.get_mut(&id) else { return };
        let key = if is_usable { FreeNode::of(id, node, position) } else { None };
        // A change of the measured speed alone takes effect with the next change of free cores.
        if node.free_node_key.map(FreeNode::group) == key.map(FreeNode::group) {
            return;
        }
        if let Some(old) = std::mem::replace(&mut node.free_node_key, key) {
            self.free.remove(&old);
        }
        if let Some(new) = key {
            self.free.insert(new);
        }
    }

    #[inline]
    pub fn host_order(&self) -> &HostOrder {
        &self.host_order
    }

    #[inline]
    pub fn set_host_order(&mut self, host_order: HostOrder) {
        self.host_order = host_order;
    }

    #[inline]
    pub fn on_demand(&self) -> &OnDemandNodes {
        &self.on_demand
    }

    #[inline]
    pub fn add_provider(&mut self, rules: &ProviderRules) {
        self.on_demand.add_provider(rules);
    }

    #[inline]
    pub fn set_on_demand_expiries(&mut self, now: Tick, ends: BTreeMap<NodeId, Tick>) {
        self.on_demand.set_expiries(now, ends);
    }
}

// Reports that the scheduler awaits or holds back.
impl NodeRegistry {
    #[inline]
    pub fn unreported(&self) -> &BTreeSet<NodeId> {
        &self.unreported
    }

    #[inline]
    pub fn is_unreported(&self, id: NodeId) -> bool {
        self.unreported.contains(&id)
    }

    #[inline]
    pub fn have_all_reported(&self) -> bool {
        self.unreported.is_empty()
    }

    /// Adds a node that was up before the scheduler's restart, and waits for its report for the length of a lease.
    pub fn await_report(&mut self, now: Tick, id: NodeId, lease_ns: u64, config: &ClusterConfig) {
        self.live.insert(id, LiveNode::unregistered());
        self.unreported.insert(id);
        self.leases.grant_lease(now, id, lease_ns, config);
    }

    /// Returns whether the node's report was awaited.
    #[inline]
    pub fn mark_reported(&mut self, id: NodeId) -> bool {
        self.unreported.remove(&id)
    }

    #[inline]
    pub fn held_reports(&self) -> &HeldReports {
        &self.held_reports
    }

    #[inline]
    pub fn hold_report(&mut self, job: JobId, starter: StarterKey, number: u64) {
        self.held_reports.hold(job, starter, number);
    }

    #[inline]
    pub fn release_reports(&mut self, job: JobId) -> BTreeMap<StarterKey, u64> {
        self.held_reports.release(job)
    }
}

// Leases, whose rules are in `NodeLeases`.
impl NodeRegistry {
    #[inline]
    pub fn leases(&self) -> &NodeLeases {
        &self.leases
    }

    #[inline]
    pub fn grant_lease(&mut self, now: Tick, id: NodeId, lease_ns: u64, config: &ClusterConfig) {
        self.leases.grant_lease(now, id, lease_ns, config);
    }

    #[inline]
    pub fn revoke_lease(&mut self, id: NodeId) {
        self.leases.revoke_lease(id);
    }

    #[inline]
    pub fn pop_expired_lease(&mut self, now: Tick) -> Option<NodeId> {
        self.leases.pop_expired(now)
    }

    #[inline]
    pub fn renew_all_leases(&mut self, now: Tick, config: &ClusterConfig) {
        self.leases.renew_all(now, config.lease_ns, config);
    }

    #[inline]
    pub fn renew_leases_after_suspension(&mut self, now: Tick, config: &ClusterConfig) {
        self.leases.renew_after_suspension(now, config);
    }

    #[inline]
    pub fn on_contact(&mut self, now: Tick) {
        self.leases.on_contact(now);
    }

    #[inline]
    pub fn on_refused_contact(&mut self, now: Tick) {
        self.leases.on_refused_contact(now);
    }
}

/// A node, a job, and the node's number for that job's starter.
pub type StarterKey = (NodeId, JobUuid, u64);

/// The last report of each starter of a gang whose first ranks have ended. The starters keep these ends for a scheduler
/// that restarts before the last rank's end.
#[derive(Default, Debug)]
pub struct HeldReports {
    by_job: BTreeMap<JobId, BTreeMap<StarterKey, u64>>,
}

impl HeldReports {
    pub fn hold(&mut self, job: JobId, starter: StarterKey, number: u64) {
        self.by_job.entry(job).or_default().insert(starter, number);
    }

    pub fn has_job(&self, job: JobId) -> bool {
        self.by_job.contains_key(&job)
    }

    pub fn has_node(&self, node: NodeId) -> bool {
        let on_node = (node, JobUuid([0; 16]), 0)..=(node, JobUuid([u8::MAX; 16]), u64::MAX);
        self.by_job.values().any(|starters| starters.range(on_node.clone()).next().is_some())
    }

    pub fn release(&mut self, job: JobId) -> BTreeMap<StarterKey, u64> {
        self.by_job.remove(&job).unwrap_or_default()
    }
}

/// The position of each node in the host file or allocation of a private scheduler; empty in a site's cluster.
#[derive(Default, Debug)]
pub struct HostOrder {
    pub positions: BTreeMap<String, u32>,
}

impl HostOrder {
    pub fn position(&self, name: &str) -> u32 {
        self.positions.get(name).copied().unwrap_or(u32::MAX)
    }
}

impl Tables {
    pub fn node_map(&self) -> &Arc<NodeMap> {
        let index = &self.queue_index;
        index.node_map(|| {
            let nodes = self.durable.nodes.iter().map(|(node, record)| (&*record.name, *node));
            Arc::new(NodeMap::new(nodes.collect(), &index.policy().switches))
        })
    }

    pub fn node_size(&self, node: NodeId) -> Option<&NodeSize> {
        self.durable.nodes.get(&node)?.size.as_ref()
    }
}
