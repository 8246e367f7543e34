//! The cores, memory and devices that a job may use, on this machine or in a cluster.

pub(super) mod auto_cores;
pub(super) mod claim;
pub(super) mod fit;
pub(super) mod machine;
pub(super) mod offer;
pub(super) mod small_pool;
