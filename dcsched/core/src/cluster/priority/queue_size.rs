//! The size of each queue, cached so that a submission does not look up every node.

use crate::cluster::Cluster;

#[derive(Debug)]
pub(crate) struct QueueSize {
    /// Number of nodes, including those that have not registered since the scheduler's start.
    pub node_count: usize,
    /// Cores and memory in bytes of each registered node.
    pub node_sizes: Vec<(u32, u64)>,
    pub cores: u64,
    /// Cores of the smallest node; at least 1.
    pub smallest_node_cores: u32,
}

impl Cluster {
    pub(crate) fn queue_size(&self, queue: usize) -> &QueueSize {
        let all = || {
            (0..self.queue_index.policy.queues.len()).map(|queue| self.compute_queue_size(queue)).collect()
        };
        &self.queue_index.queue_sizes.get_or_init(all)[queue]
    }

    fn compute_queue_size(&self, queue: usize) -> QueueSize {
        let pools = self.nodes_in_queue(queue).filter_map(|id| self.nodes.get(&id)).map(|node| &node.cores);
        let node_sizes: Vec<_> =
            pools.filter(|it| it.core_count() > 0).map(|it| (it.core_count(), it.memory_bytes())).collect();
        QueueSize {
            node_count: self.nodes_in_queue(queue).count(),
            cores: node_sizes.iter().map(|it| u64::from(it.0)).sum(),
            smallest_node_cores: node_sizes.iter().map(|it| it.0).min().unwrap_or(1),
            node_sizes,
        }
    }
}
