//! From which core pool a job takes its cores.

use super::table::{AllocationKey, NodePools, PoolCopy, PoolsKey};
use crate::cluster::{JobId, NodeId, Tables};
use dc_job::node_pool::NodeCorePool;

impl Tables {
    fn pools_key(&self, id: JobId, allocation: JobId) -> PoolsKey {
        if let Some(copy) = self.pool_copy_of_step(id) {
            return PoolsKey::Copy(copy);
        }
        if let Some(key) = self.allocations.key_of_parent_task(id) {
            return PoolsKey::Jobs(key);
        }
        if id == allocation {
            PoolsKey::Script(id)
        } else if self.gathers.has_gather_of(allocation) {
            PoolsKey::Copy(PoolCopy::GatherOf(allocation))
        } else {
            PoolsKey::Jobs(AllocationKey::own(allocation))
        }
    }

    /// The core pools from which a job in an allocation takes its cores.
    pub(crate) fn allocation_pools(&self, id: JobId, allocation: JobId) -> Option<&NodePools> {
        self.allocations.pools(self.pools_key(id, allocation))
    }

    /// The pool on a node that a job takes cores from: its allocation's, or the node's own.
    pub(crate) fn core_pool_for_job(&self, id: JobId, node: NodeId) -> Option<&NodeCorePool> {
        match self.allocation_of(id) {
            Some(allocation) => self.allocation_pools(id, allocation)?.get(&node),
            None => self.nodes.live(node).map(|node| &node.cores),
        }
    }

    pub(crate) fn core_pool_for_job_mut(&mut self, id: JobId, node: NodeId) -> Option<&mut NodeCorePool> {
        match self.allocation_of(id) {
            Some(allocation) => {
                let key = self.pools_key(id, allocation);
                self.allocations.pools_mut(key)?.get_mut(&node)
            }
            // The core of a task's script is one of the task's allocation.
            None if self.has_task_allocations(id) => None,
            None => self.nodes.live_mut(node).map(|node| &mut node.cores),
        }
    }
}
