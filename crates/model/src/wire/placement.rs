//! A starter's placement in a cluster: the job and node details that go into ranks' variables and file names.

use serde::{Deserialize, Serialize};

/// The job and node that a starter serves. A starter on a single machine has none: there the job is known by its UUID
/// alone, and the host is its only node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StarterPlacement {
    /// The job's number in the cluster.
    pub job: u64,
    /// The node's name in the cluster.
    #[serde(with = "serde_bytes")]
    pub host: Vec<u8>,
    /// The node's index among the job's nodes, from 0. Constant while the job lasts.
    pub node: u32,
    /// The most ranks of the job on this node at once.
    pub ranks_max: u32,
}
