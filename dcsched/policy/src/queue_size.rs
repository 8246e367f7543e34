//! The size of each queue, cached so that a submission does not look up every node.

use dc_model::GresCounts;
use dc_model::cluster::NodeSize;
use std::collections::BTreeMap;

/// The nodes of a queue. Those that are away count with their last known size.
#[derive(Debug)]
pub struct QueueSize {
    /// Number of nodes, including those whose size is unknown.
    pub node_count: usize,
    /// The cores that the queue may use of each node, and its memory in bytes.
    pub node_sizes: Vec<(u32, u64)>,
    /// How many nodes have each size.
    pub distinct_sizes: BTreeMap<NodeSize, usize>,
    pub cores: u64,
    /// Cores of the smallest node; at least 1.
    pub smallest_node_cores: u32,
}

impl QueueSize {
    /// The fewest nodes that have so much together, or one more than all; 1 while a node's size is unknown.
    fn fewest_nodes(&self, wanted: u64, amount_of: impl Fn(&NodeSize) -> u64) -> u64 {
        if self.node_sizes.len() < self.node_count || self.node_count == 0 {
            return 1;
        }
        let mut kinds: Vec<(u64, u64)> = Vec::new();
        for (size, count) in &self.distinct_sizes {
            kinds.push((amount_of(size).max(1), *count as u64));
        }
        kinds.sort_unstable();
        let mut nodes = 0;
        let mut left = wanted;
        for (amount, count) in kinds.into_iter().rev() {
            let taken = count.min(left.div_ceil(amount));
            nodes += taken;
            left = left.saturating_sub(taken.saturating_mul(amount));
        }
        nodes + u64::from(left > 0)
    }

    /// A lower bound on the number of nodes that have so many cores together.
    pub fn fewest_nodes_with(&self, cores: u64) -> u64 {
        self.fewest_nodes(cores, |size| size.cores.into())
    }

    /// The fewest nodes that have the memory and the devices for so many ranks; 1 while a node's size is unknown.
    pub fn fewest_nodes_for_ranks(&self, ranks: u64, mem_bytes: u64, devices: &GresCounts) -> u64 {
        let ranks_on = |size: &NodeSize| {
            let by_memory =
                size.mem_bytes.checked_div(mem_bytes).filter(|_| size.mem_bytes > 0).unwrap_or(u64::MAX);
            if devices.is_empty() {
                by_memory
            } else {
                by_memory.min(devices.times_fitting_in(&size.devices).into())
            }
        };
        self.fewest_nodes(ranks, ranks_on)
    }
}
