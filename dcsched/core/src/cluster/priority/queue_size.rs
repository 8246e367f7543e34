//! The size of each queue, cached so that a submission does not look up every node.

use crate::cluster::Queues;
use dc_model::cluster::NodeSize;
use std::collections::BTreeMap;

/// The nodes of a queue. Those that are away count with their last known size.
#[derive(Debug)]
pub(crate) struct QueueSize {
    /// Number of nodes, including those whose size is unknown.
    pub node_count: usize,
    /// Cores and memory in bytes of each node.
    pub node_sizes: Vec<(u32, u64)>,
    /// How many nodes have each size.
    pub distinct_sizes: BTreeMap<NodeSize, usize>,
    pub cores: u64,
    /// Cores of the smallest node; at least 1.
    pub smallest_node_cores: u32,
}

impl<'a> Queues<'a> {
    pub(crate) fn queue_size(self, queue: usize) -> &'a QueueSize {
        let index = &self.tables.queue_index;
        let compute_all =
            || (0..index.policy().queues.len()).map(|queue| self.compute_queue_size(queue)).collect();
        &index.site.queue_sizes(compute_all)[queue]
    }

    fn compute_queue_size(self, queue: usize) -> QueueSize {
        let mut node_sizes = Vec::new();
        let mut counts = BTreeMap::new();
        for size in self.nodes_in_queue(queue).filter_map(|id| self.tables.nodes().node_size(id)) {
            node_sizes.push((size.cores, size.mem_bytes));
            *counts.entry(size).or_insert(0) += 1;
        }
        QueueSize {
            node_count: self.nodes_in_queue(queue).count(),
            cores: node_sizes.iter().map(|(cores, _)| u64::from(*cores)).sum(),
            smallest_node_cores: node_sizes.iter().map(|(cores, _)| *cores).min().unwrap_or(1),
            distinct_sizes: counts.into_iter().map(|(size, count)| (size.clone(), count)).collect(),
            node_sizes,
        }
    }
}
