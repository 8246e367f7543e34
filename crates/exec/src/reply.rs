//! The reply, on standard output: one record of 256 bytes, or two.
//!
//! ```text
//! at  0  4 bytes    magic "DCXA"
//!     4  u16        version, 1
//!     6  u8         what: 0 done, 1 refused, 2 about to execute the starter
//!     7  u8         the step that failed, or 0
//!     8  i32        errno, or 0
//!    12  u32        length of the text
//!    16  240 bytes  text for people, then zeroes
//! ```
//!
//! A start replies "about to execute"; then the end of the file, which the exec causes, means success, and a
//! "refused" means that the exec failed. The end of the file alone means that dc-exec itself died.

use crate::stage::{DcExecRefusal, Stage};
use nix::errno::Errno;

pub const REPLY_BYTES: usize = 256;
pub(crate) const REPLY_TEXT_OFFSET: usize = 16;
pub(crate) const REPLY_MAGIC: &[u8; 4] = b"DCXA";
pub(crate) const REPLY_VERSION: u16 = 1;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DcExecReplyStatus {
    Done,
    /// Nothing was done, or only a part; with the step that failed.
    Refused(Stage),
    /// The exec of the starter comes next.
    AboutToExec,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DcExecReply {
    pub status: DcExecReplyStatus,
    /// The system's error; 0 is none.
    pub errno: i32,
    /// A message for people, in printable ASCII.
    pub text: String,
}

impl From<&DcExecRefusal> for DcExecReply {
    fn from(refused: &DcExecRefusal) -> Self {
        let mut text = refused.printable_line();
        text.truncate(REPLY_BYTES - REPLY_TEXT_OFFSET);
        Self {
            status: DcExecReplyStatus::Refused(refused.stage),
            errno: refused.errno.map_or(0, |errno: Errno| errno as i32),
            text,
        }
    }
}

impl DcExecReply {
    /// A reply without error or text.
    #[must_use]
    pub fn from_status(status: DcExecReplyStatus) -> Self {
        Self { status, errno: 0, text: String::new() }
    }

    /// Encodes the reply; a text that is too long is cut.
    #[must_use]
    pub fn encode(&self) -> [u8; REPLY_BYTES] {
        let mut bytes = [0; REPLY_BYTES];
        bytes[..4].copy_from_slice(REPLY_MAGIC);
        bytes[4..6].copy_from_slice(&REPLY_VERSION.to_le_bytes());
        (bytes[6], bytes[7]) = match self.status {
            DcExecReplyStatus::Done => (0, 0),
            DcExecReplyStatus::Refused(stage) => (1, stage as u8),
            DcExecReplyStatus::AboutToExec => (2, 0),
        };
        bytes[8..12].copy_from_slice(&self.errno.to_le_bytes());
        let text = &self.text.as_bytes()[..self.text.len().min(REPLY_BYTES - REPLY_TEXT_OFFSET)];
        bytes[12..16].copy_from_slice(&(text.len() as u32).to_le_bytes());
        bytes[REPLY_TEXT_OFFSET..REPLY_TEXT_OFFSET + text.len()].copy_from_slice(text);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::DcExecReplyError;

    #[test]
    fn reply_matches_golden_bytes_and_round_trips() {
        let refused = DcExecRefusal { stage: Stage::Gid, errno: Some(Errno::EPERM), why: "x\n".into() };
        let reply = DcExecReply::from(&refused);
        let bytes = reply.encode();
        assert_eq!(bytes[..16], *b"DCXA\x01\x00\x01\x0c\x01\x00\x00\x00\x26\x00\x00\x00");
        assert_eq!(bytes[16..54], *b"setresgid: x?: Operation not permitted");
        assert!(bytes[54..].iter().all(|byte| *byte == 0));
        assert_eq!(DcExecReply::decode(&bytes), Ok(reply));
        for status in [DcExecReplyStatus::Done, DcExecReplyStatus::AboutToExec] {
            assert_eq!(
                DcExecReply::decode(&DcExecReply::from_status(status).encode()),
                Ok(DcExecReply::from_status(status))
            );
        }
    }

    #[test]
    fn long_text_is_truncated_and_invalid_bytes_rejected() {
        let refused = DcExecRefusal::by_policy(Stage::Config, "ö".repeat(500));
        assert_eq!(DcExecReply::from(&refused).text.len(), 240);
        let good = DcExecReply::from_status(DcExecReplyStatus::Done).encode();
        for (at, value) in [(0, b'X'), (4, 2), (6, 3), (7, 1), (12, 241), (255, 1), (15, 1)] {
            let mut bytes = good;
            bytes[at] = value;
            assert_eq!(DcExecReply::decode(&bytes), Err(DcExecReplyError), "byte {at}");
        }
        assert_eq!(DcExecReply::decode(&good[..255]), Err(DcExecReplyError));
    }
}
