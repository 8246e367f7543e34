//! The session's control frames: greeting, joining, goodbye.

use super::{Away, LinkError};
use crate::frames::{FrameError, Head, Party, cap};
use crate::join::{ANSWER_BYTES_MAX, REQUEST_BYTES_MAX};
use dc_model::Versions;

pub(super) const HELLO: u8 = 0xf0;
pub(super) const JOIN: u8 = 0xf1;
pub(super) const JOINED: u8 = 0xf2;
pub(super) const JOIN_REFUSED: u8 = 0xf3;
pub(super) const BYE: u8 = 0xf4;
pub(super) const REFUSED: u8 = 0xf5;

const MAGIC: &[u8; 4] = b"dc\0\x01";
/// A later version's greeting may be longer than ours.
const HELLO_BYTES_MAX: u32 = 64;
/// The longest goodbye text, in bytes.
pub(super) const BYE_BYTES_MAX: usize = 256;

/// Checks whether one of the link's own frames is allowed from this party at this point. `joins`: this side
/// waits for the answer to its own join request.
pub(super) fn check(head: Head, party: Party, joins: bool) -> Result<(), FrameError> {
    let wrong = FrameError::Party { kind: head.kind, party };
    let bytes_max = match head.kind {
        HELLO => HELLO_BYTES_MAX,
        // A peer may ask again if it lost the answer to its join request; it is told that it is a member.
        JOIN if matches!(party, Party::Joiner | Party::Node | Party::Client | Party::Submit) => {
            REQUEST_BYTES_MAX as u32
        }
        JOINED if joins => ANSWER_BYTES_MAX as u32,
        JOIN_REFUSED if joins => 1,
        BYE => BYE_BYTES_MAX as u32,
        REFUSED if party != Party::Joiner => 0,
        JOIN | JOINED | JOIN_REFUSED | REFUSED => return Err(wrong),
        kind => return Err(FrameError::Kind(kind)),
    };
    cap(head.kind, head.body_bytes, bytes_max)
}

/// The first frame of each side: its protocol versions and, for a scheduler, whether it leads.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hello {
    pub versions: Versions,
    /// A leading scheduler's epoch; else 0.
    pub epoch: u32,
    pub away: Option<Away>,
}

impl Hello {
    pub(super) fn write(self, out: &mut Vec<u8>) {
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&self.versions.newest.to_le_bytes());
        out.extend_from_slice(&self.versions.oldest.to_le_bytes());
        if self.epoch > 0 || self.away.is_some() {
            out.extend_from_slice(&self.epoch.to_le_bytes());
            out.push(self.away.map_or(0, |why| why as u8));
        }
    }

    /// Decodes a greeting. Later versions may append fields; the first release has no `oldest`.
    pub(super) fn read(body: &[u8], ours: Versions) -> Result<Self, LinkError> {
        let rest = body.strip_prefix(MAGIC).ok_or(LinkError::Hello)?;
        let (newest, rest) = rest.split_first_chunk::<2>().ok_or(LinkError::Hello)?;
        let (oldest, rest) = rest.split_first_chunk::<2>().unwrap_or((newest, &[]));
        let versions = Versions { newest: u16::from_le_bytes(*newest), oldest: u16::from_le_bytes(*oldest) };
        if !ours.can_talk_to(versions) {
            return Err(LinkError::Version { ours: ours.newest, theirs: versions.newest });
        }
        let (epoch, rest) = rest.split_first_chunk::<4>().unwrap_or((&[0; 4], &[]));
        let away =
            [Away::Standby, Away::NoQuorum].into_iter().find(|why| rest.first() == Some(&(*why as u8)));
        Ok(Self { versions, epoch: u32::from_le_bytes(*epoch), away })
    }
}
