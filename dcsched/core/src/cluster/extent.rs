//! The size of each queue, cached so that a submission does not look up every node.

use super::Cluster;

#[derive(Debug)]
pub(super) struct Extent {
    /// Number of nodes, including those that have not registered since the scheduler's start.
    pub nodes: usize,
    /// Cores and memory in bytes of each registered node.
    pub sizes: Vec<(u32, u64)>,
    pub cores: u64,
    /// Cores of the smallest node; at least 1.
    pub smallest: u32,
}

impl Cluster {
    pub(super) fn extent(&self, queue: usize) -> &Extent {
        let all = || (0..self.order.policy.queues.len()).map(|queue| self.count_extent(queue)).collect();
        &self.order.extents.get_or_init(all)[queue]
    }

    fn count_extent(&self, queue: usize) -> Extent {
        let pools = self.nodes_of(queue).filter_map(|id| self.nodes.get(&id)).map(|node| &node.cores);
        let sizes: Vec<_> = pools.filter(|it| it.all() > 0).map(|it| (it.all(), it.memory_bytes())).collect();
        Extent {
            nodes: self.nodes_of(queue).count(),
            cores: sizes.iter().map(|it| u64::from(it.0)).sum(),
            smallest: sizes.iter().map(|it| it.0).min().unwrap_or(1),
            sizes,
        }
    }
}
