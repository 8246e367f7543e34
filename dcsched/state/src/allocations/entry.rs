//! The journalled state of an allocation.

use dc_model::cluster::{AllocationRequest, HoldingShare};
use dc_model::codec::{ByteLayout, DecodeError};
use dc_model::stored::StoredFormat;
use dc_model::{CpuSet, NodeId, Tick, layout};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The journalled state of an allocation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AllocationEntry {
    pub key: [u8; 16],
    pub uid: u32,
    pub request: Arc<AllocationRequest>,
    /// When the allocation got all its cores.
    pub started_at: Option<Tick>,
    /// The allocation was released: nothing new starts in it.
    pub is_freed: bool,
    /// The allocation has dropped a node since it started.
    pub has_lost_node: bool,
    /// The allocation's CPUs, by node.
    pub cpus_by_node: BTreeMap<NodeId, CpuSet>,
    /// The allocation's devices, on the nodes where it has any.
    pub devices: BTreeMap<NodeId, Vec<dc_model::GresDevice>>,
    /// Tasks and memory, by node; empty for an allocation from an earlier release.
    pub shares: BTreeMap<NodeId, HoldingShare>,
    /// The number of nodes of the shape that the allocation got.
    pub shape_nodes: Option<u32>,
}

impl AllocationEntry {
    pub fn new(key: [u8; 16], uid: u32, request: Arc<AllocationRequest>) -> Self {
        Self {
            key,
            uid,
            request,
            started_at: None,
            is_freed: false,
            has_lost_node: false,
            cpus_by_node: BTreeMap::new(),
            devices: BTreeMap::new(),
            shares: BTreeMap::new(),
            shape_nodes: None,
        }
    }

    pub fn drop_node(&mut self, node: NodeId) {
        self.has_lost_node |= self.cpus_by_node.remove(&node).is_some() && self.started_at.is_some();
        self.devices.remove(&node);
        self.shares.remove(&node);
        self.shape_nodes.take_if(|_| self.started_at.is_none() && self.cpus_by_node.is_empty());
    }

    /// When the allocation's time limit ends.
    pub fn time_limit_deadline(&self) -> Option<Tick> {
        self.started_at.zip(self.request.time_limit_ns).map(|(started_at, ns)| started_at.saturating_add(ns))
    }

    /// How many nodes the allocation still needs.
    pub fn missing_node_count(&self) -> usize {
        if self.is_freed { 0 } else { self.node_count().saturating_sub(self.cpus_by_node.len()) }
    }

    /// The number of nodes of the complete allocation; before its start, the number that it is expected to get.
    pub fn node_count(&self) -> usize {
        self.shape_nodes.unwrap_or(self.request.nodes.nodes_min).max(1) as usize
    }
}

layout!(StoredFormat: AllocationEntry, 37 + <StoredFormat as ByteLayout<AllocationRequest>>::BYTES_MIN,
|AllocationEntry { key, uid, request, started_at, is_freed, has_lost_node, cpus_by_node, devices, shares, shape_nodes }, w| {
    StoredFormat::put(&(*key, *uid), w);
    StoredFormat::put(request, w);
    w.u8(u8::from(started_at.is_some())
        | u8::from(*is_freed) << 1
        | u8::from(*has_lost_node) << 2
        | u8::from(shape_nodes.is_some()) << 4);
    w.u64(started_at.unwrap_or(0));
    StoredFormat::put(cpus_by_node, w);
    StoredFormat::put(devices, w);
    if let Some(count) = shape_nodes {
        w.u32(*count);
        StoredFormat::put(shares, w);
    }
},
|r| {
    let ((key, uid), request) = StoredFormat::get(r)?;
    let (bits @ 0..=31, at) = (r.u8()?, r.u64()?) else { return Err(DecodeError::Invalid("allocation")) };
    let (started_at, is_freed, has_lost_node) = ((bits & 1 != 0).then_some(at), bits & 2 != 0, bits & 4 != 0);
    let (cpus_by_node, devices) = StoredFormat::get(r)?;
    if bits & 8 != 0 {
        // An earlier release has stored which lane of an array each node is in.
        let _: BTreeMap<NodeId, u32> = StoredFormat::get(r)?;
    }
    let (shape_nodes, shares) = if bits & 16 != 0 { (Some(r.u32()?), StoredFormat::get(r)?) } else { Default::default() };
    Ok(AllocationEntry { key, uid, request, started_at, is_freed, has_lost_node, cpus_by_node, devices, shares, shape_nodes })
});
