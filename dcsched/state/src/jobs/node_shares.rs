//! A job's cores, as node shares, with totals so that nothing iterates over all shares.

use dc_job::cost::mul_div;
use dc_model::{NodeId, Tick};
use std::collections::BTreeMap;

/// Cores that one job has on one node.
#[derive(Clone, Debug)]
pub struct NodeShare {
    pub node: NodeId,
    /// The node's core index for each of the share's core indices; `None` once released.
    cores: Vec<Option<u32>>,
    /// Number of cores that are not released.
    pub core_count: u32,
    /// Time of the last launch in this share.
    pub last_launch: Option<Tick>,
    pub memory_bytes: u64,
    /// Whether each released core takes its part of the memory with it. Otherwise the last one takes all.
    pub has_memory_per_core: bool,
    gpus: u64,
    /// Thousandths of GPUs, with shards.
    pub gpus_milli: u64,
}

impl NodeShare {
    pub fn new(node: NodeId, cores: &[u32], memory_bytes: u64, gpus: u64) -> Self {
        let (core_count, cores) = (cores.len() as u32, cores.iter().copied().map(Some).collect());
        Self {
            node,
            cores,
            core_count,
            last_launch: None,
            memory_bytes,
            has_memory_per_core: false,
            gpus,
            gpus_milli: 0,
        }
    }

    /// Converts a core index of the share to the node's core index.
    pub fn node_core_index(&self, index: u32) -> Option<u32> {
        *self.cores.get(index as usize)?
    }

    pub fn held_cores(&self) -> Vec<u32> {
        self.cores.iter().flatten().copied().collect()
    }
}

/// The cores and memory that were released from a node share.
#[derive(Debug)]
pub struct ReleasedCores {
    pub node: NodeId,
    pub cores: Vec<u32>,
    pub memory_bytes: u64,
    /// The job has no core of that node any more.
    pub has_left_node: bool,
}

/// All node shares of a job.
#[derive(Clone, Default, Debug)]
pub struct JobNodeShares {
    /// The shares, by their number within the job.
    by_number: BTreeMap<u32, NodeShare>,
    next_number: u32,
    /// Number of the job's cores on each node.
    cores_by_node: BTreeMap<NodeId, u32>,
    cores: u32,
    gpus: u64,
    gpus_milli: u64,
    memory_bytes: u64,
}

impl JobNodeShares {
    pub fn is_empty(&self) -> bool {
        self.by_number.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (u32, &NodeShare)> {
        self.by_number.iter().map(|(number, node_share)| (*number, node_share))
    }

    pub fn on_launch(&mut self, number: u32, now: Tick) {
        self.by_number.entry(number).and_modify(|node_share| node_share.last_launch = Some(now));
    }

    pub fn get(&self, number: u32) -> Option<&NodeShare> {
        self.by_number.get(&number)
    }

    pub fn node_of(&self, number: u32) -> Option<NodeId> {
        self.by_number.get(&number).map(|node_share| node_share.node)
    }

    pub fn cores(&self) -> u32 {
        self.cores
    }

    pub fn gpus(&self) -> u64 {
        self.gpus
    }

    pub fn gpus_milli(&self) -> u64 {
        self.gpus_milli
    }

    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    pub fn cores_on(&self, node: NodeId) -> u32 {
        self.cores_by_node.get(&node).copied().unwrap_or(0)
    }

    pub fn cores_by_node(&self) -> &BTreeMap<NodeId, u32> {
        &self.cores_by_node
    }

    /// Number of nodes on which the job has cores.
    pub fn node_count(&self) -> u32 {
        self.cores_by_node.len() as u32
    }

    /// Adds a node share and returns its number.
    pub fn add(&mut self, node_share: NodeShare) -> u32 {
        let number = self.next_number;
        self.next_number += 1;
        self.cores += node_share.core_count;
        self.gpus += node_share.gpus;
        self.gpus_milli += node_share.gpus_milli;
        self.memory_bytes += node_share.memory_bytes;
        *self.cores_by_node.entry(node_share.node).or_insert(0) += node_share.core_count;
        self.by_number.insert(number, node_share);
        number
    }

    /// Releases these cores of a node share, given by the share's indices.
    pub fn release(&mut self, number: u32, released: &[u32]) -> Option<ReleasedCores> {
        let node_share = self.by_number.get_mut(&number)?;
        let taken = released.iter().filter_map(|core| node_share.cores.get_mut(*core as usize)?.take());
        let cores: Vec<u32> = taken.collect();
        let (node, before) = (node_share.node, node_share.core_count);
        node_share.core_count -= cores.len() as u32;
        let memory_bytes = match node_share.core_count {
            0 => node_share.memory_bytes,
            _ if node_share.has_memory_per_core => {
                mul_div(node_share.memory_bytes, cores.len() as u64, before.into())
            }
            _ => 0,
        };
        node_share.memory_bytes -= memory_bytes;
        self.memory_bytes -= memory_bytes;
        if node_share.core_count == 0 {
            self.remove(number);
        }
        self.subtract_cores(node, cores.len() as u32);
        Some(ReleasedCores {
            node,
            cores,
            memory_bytes,
            has_left_node: !self.cores_by_node.contains_key(&node),
        })
    }

    /// Removes and returns all shares on a node.
    pub fn remove_on_node(&mut self, node: NodeId) -> Vec<(u32, NodeShare)> {
        if !self.cores_by_node.contains_key(&node) {
            return Vec::new();
        }
        let there = self
            .by_number
            .iter()
            .filter(|(_, node_share)| node_share.node == node)
            .map(|(number, _)| *number);
        let there: Vec<u32> = there.collect();
        let lost = there.into_iter().filter_map(|number| Some((number, self.remove(number)?)));
        let lost: Vec<(u32, NodeShare)> = lost.collect();
        lost.iter().for_each(|(_, node_share)| self.subtract_cores(node, node_share.core_count));
        lost
    }

    pub fn take_all(&mut self) -> Vec<NodeShare> {
        (self.cores, self.gpus, self.cores_by_node) = (0, 0, BTreeMap::new());
        (self.gpus_milli, self.memory_bytes) = (0, 0);
        std::mem::take(&mut self.by_number).into_values().collect()
    }

    fn remove(&mut self, number: u32) -> Option<NodeShare> {
        let node_share = self.by_number.remove(&number)?;
        self.gpus -= node_share.gpus;
        self.gpus_milli -= node_share.gpus_milli;
        self.memory_bytes -= node_share.memory_bytes;
        Some(node_share)
    }

    fn subtract_cores(&mut self, node: NodeId, cores: u32) {
        self.cores -= cores;
        if let Some(there) = self.cores_by_node.get_mut(&node) {
            *there -= cores;
            if *there == 0 {
                self.cores_by_node.remove(&node);
            }
        }
    }
}
