//! Data that the nodes of an MPI job exchange before their ranks can communicate: each node sends bytes, and
//! gets those of all nodes.

use crate::Attempt;
use serde::{Deserialize, Serialize};

/// Identifies a fence: an exchange between the nodes of a gang.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct MpiFenceId {
    /// The gang's attempt.
    pub attempt: Attempt,
    /// Identifies the group of ranks that wait in the fence. Fences of different groups are independent.
    pub group: u64,
    /// The exchange's number within attempt and group, from 1.
    pub number: u32,
}

/// One node's contribution to a fence, or the reply: all contributions, or a chunk of them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MpiFence {
    pub id: MpiFenceId,
    /// How many nodes take part.
    pub nodes: u32,
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
    /// In a chunk: how many bytes of the reply precede it, and how many follow.
    pub bytes_before: u32,
    pub bytes_after: u32,
}

impl MpiFence {
    pub const ALL_RANKS_GROUP: u64 = 0;
    /// The maximum size of one node's contribution to a fence, in bytes: it must fit into a starter's report.
    pub const NODE_BYTES_MAX: usize = 7 << 20;
    /// The maximum size of all nodes' contributions to a fence together, in bytes.
    pub const BYTES_MAX: usize = 32 << 20;

    #[must_use]
    pub fn unchunked(id: MpiFenceId, nodes: u32, bytes: Vec<u8>) -> Self {
        Self { id, nodes, bytes, bytes_before: 0, bytes_after: 0 }
    }
}
