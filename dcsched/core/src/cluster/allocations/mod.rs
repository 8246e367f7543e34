//! Allocations: cores, memory and devices on several nodes that a script or an array's task holds, whether anything runs
//! there or not. Jobs that are submitted into one take their cores from it; every other job takes them from the cluster.
//! docs/design/cluster-states.md has the tables.

pub(super) mod allocation;
pub(super) mod holdings;
pub(super) mod node_cores;
mod pools;
pub(super) mod replacement;
mod table;
pub(super) mod task_allocations;
mod view;

pub(crate) use table::{AllocationTable, NodePools, PoolCopy};
pub(crate) use view::{AllocationView, Holding};
