//! Data that the nodes of an MPI job exchange before their ranks can communicate: each node sends bytes, and
//! gets those of all nodes.

use crate::Attempt;
use crate::codec::{DecodeError, Reader, Writer};

/// One exchange between the nodes of a gang.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fence {
    /// The gang's attempt.
    pub attempt: Attempt,
    /// Names the ranks that wait. Exchanges of different groups are independent.
    pub group: u64,
    /// The exchange's number within attempt and group, from 1; a repeated exchange is answered again.
    pub number: u32,
    /// How many nodes take part.
    pub nodes: u32,
    pub bytes: Vec<u8>,
}

impl Fence {
    /// The group of all ranks.
    pub const ALL: u64 = 0;
    pub(super) const FROM_STARTER: u8 = 0x64;
    pub(super) const TO_STARTER: u8 = 0x25;

    pub(super) fn encode(&self, w: &mut Writer) {
        w.u32(self.attempt.0);
        w.u64(self.group);
        w.u32(self.number);
        w.u32(self.nodes);
        w.bytes(&self.bytes);
    }

    pub(super) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            attempt: Attempt(r.u32()?),
            group: r.u64()?,
            number: r.u32()?,
            nodes: r.u32()?,
            bytes: r.bytes()?.to_vec(),
        })
    }
}
