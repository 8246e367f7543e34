//! Data that the nodes of an MPI job exchange before their ranks can communicate: each node sends bytes, and
//! gets those of all nodes.

use crate::Attempt;

/// Names an exchange between the nodes of a gang.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FenceId {
    /// The gang's attempt.
    pub attempt: Attempt,
    /// Names the ranks that wait. Exchanges of different groups are independent.
    pub group: u64,
    /// The exchange's number within attempt and group, from 1.
    pub number: u32,
}

/// One node's part of an exchange, or the answer: the parts of all, or a piece of them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fence {
    pub id: FenceId,
    /// How many nodes take part.
    pub nodes: u32,
    pub bytes: Vec<u8>,
    /// In a part: the answer may come in pieces. A dcd or starter of version 5 does not set or forward it.
    pub takes_pieces: bool,
    /// In a piece: how many bytes of the answer come before it, and how many after it.
    pub before: u32,
    pub after: u32,
}

impl Fence {
    /// The group of all ranks.
    pub const ALL: u64 = 0;
    /// The most bytes of one node, which must fit into a report.
    pub const PART_BYTES_MAX: usize = 7 << 20;
    /// The most bytes of all nodes together.
    pub const BYTES_MAX: usize = 32 << 20;
    /// The same if a node takes no pieces: they must fit into one message.
    pub const WHOLE_BYTES_MAX: usize = 14 << 20;

    #[must_use]
    pub fn whole(id: FenceId, nodes: u32, bytes: Vec<u8>) -> Self {
        Self { id, nodes, bytes, takes_pieces: false, before: 0, after: 0 }
    }
}
