//! The session's control frames: greeting, joining, goodbye.

use super::{LinkError, NotLeaderReason};
use crate::frames::{FrameError, FrameHeader, FrameSender, check_body_length};
use crate::join::{JOIN_ANSWER_BYTES_MAX, JOIN_REQUEST_BYTES_MAX};

pub(super) const HELLO_FRAME: u8 = 0xf0;
pub(super) const JOIN_FRAME: u8 = 0xf1;
pub(super) const JOINED_FRAME: u8 = 0xf2;
pub(super) const JOIN_REFUSED_FRAME: u8 = 0xf3;
pub(super) const BYE_FRAME: u8 = 0xf4;
pub(super) const REFUSED_FRAME: u8 = 0xf5;

const GREETING_MAGIC: &[u8; 4] = b"dc\0\x01";
/// Size limit of a greeting's body, in bytes. It leaves room for a later version's longer greeting.
const HELLO_BYTES_MAX: u32 = 64;
/// The longest goodbye text, in bytes.
pub(super) const GOODBYE_TEXT_BYTES_MAX: usize = 256;

/// Checks whether a control frame (greeting, join, goodbye) is allowed from this sender at this point. `joins`: this
/// side waits for the answer to its own join request.
pub(super) fn check_control_frame(
    head: FrameHeader,
    party: FrameSender,
    joins: bool,
) -> Result<(), FrameError> {
    let wrong = FrameError::FrameSender { kind: head.kind, party };
    let bytes_max = match head.kind {
        HELLO_FRAME => HELLO_BYTES_MAX,
        // A peer may ask again if it lost the answer to its join request; it is told that it is a member.
        JOIN_FRAME
            if matches!(
                party,
                FrameSender::Joiner | FrameSender::Node | FrameSender::Client | FrameSender::Submit
            ) =>
        {
            JOIN_REQUEST_BYTES_MAX as u32
        }
        JOINED_FRAME if joins => JOIN_ANSWER_BYTES_MAX as u32,
        JOIN_REFUSED_FRAME if joins => 1,
        BYE_FRAME => GOODBYE_TEXT_BYTES_MAX as u32,
        REFUSED_FRAME if party != FrameSender::Joiner => 0,
        JOIN_FRAME | JOINED_FRAME | JOIN_REFUSED_FRAME | REFUSED_FRAME => return Err(wrong),
        kind => return Err(FrameError::Kind(kind)),
    };
    check_body_length(head.kind, head.body_bytes, bytes_max)
}

/// The first frame of each side: its protocol and, for a scheduler, whether it leads.
#[derive(Clone, Copy, Debug)]
pub(super) struct SessionGreeting {
    pub protocol: u16,
    /// A leading scheduler's epoch; else 0.
    pub epoch: u32,
    pub not_leader: Option<NotLeaderReason>,
}

impl SessionGreeting {
    pub(super) fn write(self, out: &mut Vec<u8>) {
        out.extend_from_slice(GREETING_MAGIC);
        // An earlier release expects a range of protocols, by which it names the cause of its refusal.
        out.extend_from_slice(&self.protocol.to_le_bytes().repeat(2));
        if self.epoch > 0 || self.not_leader.is_some() {
            out.extend_from_slice(&self.epoch.to_le_bytes());
            out.push(self.not_leader.map_or(0, |why| why as u8));
        }
    }

    pub(super) fn read(body: &[u8], ours: u16) -> Result<Self, LinkError> {
        let rest = body.strip_prefix(GREETING_MAGIC).ok_or(LinkError::Hello)?;
        let (protocol, rest) = rest.split_first_chunk::<2>().ok_or(LinkError::Hello)?;
        let protocol = u16::from_le_bytes(*protocol);
        if protocol != ours {
            return Err(LinkError::Version { ours, theirs: protocol });
        }
        let rest = rest.get(2..).ok_or(LinkError::Hello)?;
        let (epoch, rest) = rest.split_first_chunk::<4>().unwrap_or((&[0; 4], &[]));
        let not_leader = [NotLeaderReason::Standby, NotLeaderReason::NoQuorum]
            .into_iter()
            .find(|why| rest.first() == Some(&(*why as u8)));
        Ok(Self { protocol, epoch: u32::from_le_bytes(*epoch), not_leader })
    }
}
