//! The client side, which dcd links.

use crate::reply::{self, DcExecReply, DcExecReplyStatus, REPLY_BYTES, REPLY_TEXT_OFFSET};
use crate::request::{self, DcExecRequest, DcExecVerb, NAME_BYTES_MAX, PROOF_NONE, REQUEST_BYTES};
use crate::stage::Stage;
use std::fmt;

impl DcExecRequest {
    /// Creates a request to dc-exec for a user's job, with no signal, digest, lease or name set.
    #[must_use]
    pub fn new(verb: DcExecVerb, uid: u32, job: [u8; 16]) -> Self {
        Self { verb, uid, signal: 0, job, digest: [0; 32], first_lease_ms: 0, name: String::new() }
    }

    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(REQUEST_BYTES + NAME_BYTES_MAX);
        bytes.extend(request::REQUEST_MAGIC);
        bytes.extend(request::REQUEST_VERSION.to_le_bytes());
        bytes.extend([self.verb as u8, PROOF_NONE]);
        bytes.extend(self.uid.to_le_bytes());
        bytes.extend(self.signal.to_le_bytes());
        bytes.extend(self.job);
        bytes.extend(self.digest);
        bytes.extend(u32::try_from(self.name.len()).unwrap_or(u32::MAX).to_le_bytes());
        bytes.extend(self.first_lease_ms.to_le_bytes());
        bytes.extend(self.name.as_bytes());
        bytes
    }
}

/// The error for bytes that are not a valid reply from this version of dc-exec.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DcExecReplyError;

impl fmt::Display for DcExecReplyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invalid reply from dc-exec: install the same version of dcd and dc-exec")
    }
}

impl std::error::Error for DcExecReplyError {}

impl DcExecReply {
    pub fn decode(bytes: &[u8]) -> Result<Self, DcExecReplyError> {
        let bytes: &[u8; REPLY_BYTES] = bytes.try_into().map_err(|_| DcExecReplyError)?;
        let word = |at: usize| [bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]];
        let status = match (bytes[6], bytes[7]) {
            (0, 0) => DcExecReplyStatus::Done,
            (1, stage) => DcExecReplyStatus::Refused(Stage::from_number(stage).ok_or(DcExecReplyError)?),
            (2, 0) => DcExecReplyStatus::AboutToExec,
            _ => return Err(DcExecReplyError),
        };
        let length = u32::from_le_bytes(word(12)) as usize;
        let (text, rest) = bytes[REPLY_TEXT_OFFSET..].split_at_checked(length).ok_or(DcExecReplyError)?;
        let is_text = text.iter().all(|byte| (b' '..=b'~').contains(byte));
        if bytes[..4] != reply::REPLY_MAGIC[..]
            || bytes[4..6] != reply::REPLY_VERSION.to_le_bytes()
            || !is_text
        {
            return Err(DcExecReplyError);
        }
        if rest.iter().any(|byte| *byte != 0) {
            return Err(DcExecReplyError);
        }
        let text = String::from_utf8_lossy(text).into_owned();
        Ok(Self { status, errno: i32::from_le_bytes(word(8)), text })
    }
}
