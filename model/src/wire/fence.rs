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

/// One node's part of an exchange, or the parts of all.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fence {
    pub id: FenceId,
    /// How many nodes take part.
    pub nodes: u32,
    pub bytes: Vec<u8>,
}

impl Fence {
    /// The group of all ranks.
    pub const ALL: u64 = 0;
    /// The most bytes of all nodes together, which must fit into one message.
    pub const BYTES_MAX: usize = 14 << 20;
}
