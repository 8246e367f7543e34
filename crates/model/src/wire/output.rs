//! Output of ranks, sent as frames on a connection of its own.

use super::frames::{read_message, write_message};
use crate::codec::DecodeError;
use crate::{Attempt, Rank, SubtaskId};
use serde::{Deserialize, Serialize};

/// The longest piece of output in one frame, in bytes; longer lines are split.
pub const LINE_BYTES_MAX: usize = 64 << 10;

/// A chunk of a rank's output: whole lines, except where [`OutputFrame::is_last`] is set or a line is too long.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OutputFrame {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    pub rank: Rank,
    pub is_stderr: bool,
    /// Whether this is the stream's last chunk.
    pub is_last: bool,
    /// At most [`LINE_BYTES_MAX`] bytes.
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
}

impl OutputFrame {
    /// The message kind of an output frame.
    pub const KIND: u8 = 129;

    pub fn encode(&self, out: &mut Vec<u8>) {
        write_message(out, Self::KIND, self);
    }

    pub fn decode(kind: u8, body: &[u8]) -> Result<Self, DecodeError> {
        read_message(kind, body, |_| Self::KIND)
    }
}
