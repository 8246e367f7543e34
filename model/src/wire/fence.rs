//! Data that the nodes of an MPI job exchange before their ranks can communicate: each node sends bytes, and
//! gets those of all nodes.

use crate::Attempt;
use crate::codec::{DecodeError, Reader, Writer};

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

impl FenceId {
    pub(super) fn encode(&self, w: &mut Writer) {
        w.u32(self.attempt.0);
        w.u64(self.group);
        w.u32(self.number);
    }

    pub(super) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { attempt: Attempt(r.u32()?), group: r.u64()?, number: r.u32()? })
    }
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
    pub(super) const FROM_STARTER: u8 = 0x64;
    pub(super) const TO_STARTER: u8 = 0x25;
    pub(super) const WANTED: u8 = 0x2e;
    pub(super) const TOO_LARGE: u8 = 0x2f;

    pub(super) fn encode(&self, w: &mut Writer) {
        self.id.encode(w);
        w.u32(self.nodes);
        w.bytes(&self.bytes);
    }

    pub(super) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { id: FenceId::decode(r)?, nodes: r.u32()?, bytes: r.bytes()?.to_vec() })
    }
}
