//! A job's cores, as node shares, with totals so that nothing iterates over all shares.

use super::NodeId;
use dc_model::Tick;
use std::collections::BTreeMap;

/// Cores that one job has on one node.
#[derive(Clone, Debug)]
pub(super) struct Part {
    pub node: NodeId,
    /// The node's core index for each of the share's core indices; `None` once released.
    cores: Vec<Option<u32>>,
    /// Number of cores that are not released.
    pub left: u32,
    /// Time of the last launch in this share.
    pub launched: Option<Tick>,
    pub memory_bytes: u64,
    gpus: u64,
}

impl Part {
    pub fn new(node: NodeId, cores: &[u32], memory_bytes: u64, gpus: u64) -> Self {
        let (left, cores) = (cores.len() as u32, cores.iter().copied().map(Some).collect());
        Self { node, cores, left, launched: None, memory_bytes, gpus }
    }

    /// Converts a core index of the share to the node's core index.
    pub fn core(&self, index: u32) -> Option<u32> {
        *self.cores.get(index as usize)?
    }

    pub fn has(&self) -> Vec<u32> {
        self.cores.iter().flatten().copied().collect()
    }
}

/// The cores and memory that were released from a node share.
#[derive(Debug)]
pub(super) struct Released {
    pub node: NodeId,
    pub cores: Vec<u32>,
    /// The share's memory once none of its cores is left, else 0.
    pub memory_bytes: u64,
    /// The job has no core of that node any more.
    pub has_left: bool,
}

/// All node shares of a job.
#[derive(Clone, Default, Debug)]
pub(super) struct Parts {
    /// The shares, by their number within the job.
    all: BTreeMap<u32, Part>,
    next: u32,
    /// Number of the job's cores on each node.
    by_node: BTreeMap<NodeId, u32>,
    cores: u32,
    gpus: u64,
}

impl Parts {
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (u32, &Part)> {
        self.all.iter().map(|(number, part)| (*number, part))
    }

    pub fn on_launch(&mut self, number: u32, now: Tick) {
        self.all.entry(number).and_modify(|part| part.launched = Some(now));
    }

    pub fn node_of(&self, number: u32) -> Option<NodeId> {
        self.all.get(&number).map(|part| part.node)
    }

    pub fn cores(&self) -> u32 {
        self.cores
    }

    pub fn gpus(&self) -> u64 {
        self.gpus
    }

    pub fn cores_on(&self, node: NodeId) -> u32 {
        self.by_node.get(&node).copied().unwrap_or(0)
    }

    /// Number of nodes on which the job has cores.
    pub fn nodes(&self) -> u32 {
        self.by_node.len() as u32
    }

    /// Adds a node share and returns its number.
    pub fn join(&mut self, part: Part) -> u32 {
        let number = self.next;
        self.next += 1;
        self.cores += part.left;
        self.gpus += part.gpus;
        *self.by_node.entry(part.node).or_insert(0) += part.left;
        self.all.insert(number, part);
        number
    }

    /// Releases these cores of a node share, given by the share's indices.
    pub fn release(&mut self, number: u32, released: &[u32]) -> Option<Released> {
        let part = self.all.get_mut(&number)?;
        let taken = released.iter().filter_map(|core| part.cores.get_mut(*core as usize)?.take());
        let cores: Vec<u32> = taken.collect();
        part.left -= cores.len() as u32;
        let (node, memory_bytes) = (part.node, if part.left == 0 { part.memory_bytes } else { 0 });
        if part.left == 0 {
            self.gpus -= part.gpus;
            self.all.remove(&number);
        }
        self.uncount(node, cores.len() as u32);
        Some(Released { node, cores, memory_bytes, has_left: !self.by_node.contains_key(&node) })
    }

    /// Removes and returns all shares on a node.
    pub fn lose(&mut self, node: NodeId) -> Vec<(u32, Part)> {
        if !self.by_node.contains_key(&node) {
            return Vec::new();
        }
        let there = self.all.iter().filter(|(_, part)| part.node == node).map(|(number, _)| *number);
        let there: Vec<u32> = there.collect();
        let lost = there.into_iter().filter_map(|number| Some((number, self.all.remove(&number)?)));
        let lost: Vec<(u32, Part)> = lost.collect();
        lost.iter().for_each(|(_, part)| self.uncount(node, part.left));
        self.gpus -= lost.iter().map(|(_, part)| part.gpus).sum::<u64>();
        lost
    }

    pub fn take_all(&mut self) -> Vec<Part> {
        (self.cores, self.gpus, self.by_node) = (0, 0, BTreeMap::new());
        std::mem::take(&mut self.all).into_values().collect()
    }

    fn uncount(&mut self, node: NodeId, cores: u32) {
        self.cores -= cores;
        if let Some(there) = self.by_node.get_mut(&node) {
            *there -= cores;
            if *there == 0 {
                self.by_node.remove(&node);
            }
        }
    }
}
