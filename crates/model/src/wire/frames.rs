//! Framing: splits a byte stream into messages.

use super::encoding::{decode_body, encode};
use crate::PROTOCOL;
use crate::codec::{ByteReader, ByteWriter, DecodeError};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The longest frame accepted, in bytes: room for the largest argument list and environment that Linux takes.
pub const FRAME_BYTES_MAX: usize = 16 << 20;

/// Takes whole frames off the front of a byte stream.
#[derive(Default, Debug)]
pub struct FrameBuffer {
    bytes: Vec<u8>,
    start: usize,
}

impl FrameBuffer {
    pub fn push(&mut self, bytes: &[u8]) {
        // Never moves more bytes than were consumed, so that a flood is copied only once and needs little
        // memory.
        if self.start > 0 && self.start >= self.bytes.len() - self.start {
            self.bytes.drain(..self.start);
            self.start = 0;
        }
        self.bytes.extend_from_slice(bytes);
    }

    /// The next whole frame: its kind and body.
    ///
    /// # Errors
    /// The frame's length is 0 or above [`FRAME_BYTES_MAX`]: the stream is invalid from there on.
    pub fn next_frame(&mut self) -> Result<Option<(u8, &[u8])>, DecodeError> {
        let rest = &self.bytes[self.start..];
        let Some((head, body)) = rest.split_at_checked(4) else { return Ok(None) };
        let len = u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize;
        if len == 0 || len > FRAME_BYTES_MAX {
            return Err(DecodeError::Invalid("frame length"));
        }
        if body.len() < len {
            return Ok(None);
        }
        let at = self.start + 4;
        self.start = at + len;
        Ok(Some((self.bytes[at], &self.bytes[at + 1..at + len])))
    }

    /// Whether the buffer ends within a frame.
    #[must_use]
    pub fn has_partial_frame(&self) -> bool {
        self.start < self.bytes.len()
    }
}

/// Appends one frame: `body` writes what follows the kind.
///
/// # Panics
/// When the body is above [`FRAME_BYTES_MAX`]; callers check what comes from users first.
pub fn write_frame(out: &mut Vec<u8>, kind: u8, body: impl FnOnce(&mut ByteWriter)) {
    let start = out.len();
    let mut w = ByteWriter { bytes: std::mem::take(out) };
    w.u32(0);
    w.u8(kind);
    body(&mut w);
    *out = w.bytes;
    let len = out.len() - start - 4;
    assert!(len <= FRAME_BYTES_MAX, "a frame of {len} bytes");
    out[start..start + 4].copy_from_slice(&(len as u32).to_le_bytes());
}

/// The kinds of the first message each way. Its body begins with the sender's protocol, which never changes its place. That
/// is written twice, because 1.0.0 expects a range, and can then name the cause of its refusal.
const GREETING_KINDS: [u8; 4] = [HELLO_KIND, OPEN_KIND, READY_KIND, STATE_KIND];
pub(super) const HELLO_KIND: u8 = 0x01;
pub(super) const OPEN_KIND: u8 = 0x20;
pub(super) const READY_KIND: u8 = 0x41;
pub(super) const STATE_KIND: u8 = 0x60;
/// The kinds of all other messages to a starter, and from it.
pub(super) const ORDER_KIND: u8 = 0x02;
pub(super) const REPORT_KIND: u8 = 0x42;

pub(super) fn write_message(out: &mut Vec<u8>, kind: u8, message: &impl Serialize) {
    write_frame(out, kind, |w| {
        if GREETING_KINDS.contains(&kind) {
            w.u16(PROTOCOL);
            w.u16(PROTOCOL);
        }
        encode(message, &mut w.bytes);
    });
}

pub(super) fn read_message<T: DeserializeOwned>(
    kind: u8,
    body: &[u8],
    kind_of: fn(&T) -> u8,
) -> Result<T, DecodeError> {
    let mut body = ByteReader::new(body);
    if GREETING_KINDS.contains(&kind) && [body.u16()?, body.u16()?] != [PROTOCOL; 2] {
        return Err(DecodeError::Unknown("version"));
    }
    decode_body(kind, body.rest(), kind_of)
}
