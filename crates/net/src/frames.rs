//! Frames: a length (u32, of what follows), a kind (u8), a body; little-endian. One table lists the allowed
//! kinds with their senders and longest bodies, and is checked before any byte of a body is stored.

use crate::names::PeerRole;
use std::fmt;
use thiserror::Error;

/// The longest frame, in bytes after the length: kind and body. For incoming frames the limit depends on the
/// kind and the sender: before a key is authenticated no kind may have more than a few hundred bytes.
pub const FRAME_BYTES_MAX: usize = 257 << 20;

/// Size of a frame's length and kind, in bytes.
pub const FRAME_HEADER_BYTES: usize = 5;

/// Frame kinds from this number on are reserved for this crate's own messages.
pub const FIRST_RESERVED_KIND: u8 = 0xf0;

/// The role of a connection's peer, which decides the kinds of frames that it may send.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(u8)]
pub enum FrameSender {
    Scheduler = 1,
    Node = 2,
    /// A user's command, by its key.
    Client = 4,
    /// A submit host, by its key.
    Submit = 8,
    /// A process of this host, as identified by the kernel.
    Local = 16,
    /// The holder of an unknown key, who may have a join token.
    Joiner = 32,
}

impl From<PeerRole> for FrameSender {
    fn from(role: PeerRole) -> Self {
        match role {
            PeerRole::Scheduler => Self::Scheduler,
            PeerRole::Node => Self::Node,
            PeerRole::Client => Self::Client,
            PeerRole::Submit => Self::Submit,
        }
    }
}

impl fmt::Display for FrameSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Scheduler => "scheduler",
            Self::Node => "node",
            Self::Client => "client",
            Self::Submit => "submit host",
            Self::Local => "local process",
            Self::Joiner => "joiner",
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct FrameSenderSet(u8);

impl FrameSenderSet {
    #[must_use]
    pub const fn new(parties: &[FrameSender]) -> Self {
        let (mut bits, mut i) = (0, 0);
        while i < parties.len() {
            bits |= parties[i] as u8;
            i += 1;
        }
        Self(bits)
    }

    #[must_use]
    pub const fn contains(self, party: FrameSender) -> bool {
        self.0 & party as u8 != 0
    }
}

/// The rule for one kind of frame: who may send it, and how long its body may be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameRule {
    pub kind: u8,
    pub from: FrameSenderSet,
    /// Maximum body size, below [`FRAME_BYTES_MAX`].
    pub body_bytes_max: usize,
}

/// A contradictory table of rules: a bug in the program.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("frame kind {kind:#04x} cannot have this rule: {why}")]
pub struct FrameRuleError {
    pub kind: u8,
    pub why: &'static str,
}

/// Malformed or forbidden frames. Nothing after one is read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum FrameError {
    /// A length of 0, or above the limit of all frames.
    #[error("a frame of {0} bytes: this is not dc's protocol")]
    Length(u32),
    #[error("a frame of unknown kind {0:#04x}")]
    Kind(u8),
    #[error("a frame of kind {kind:#04x}, which a {party} may not send")]
    FrameSender { kind: u8, party: FrameSender },
    /// Longer than its kind allows.
    #[error("a frame of kind {kind:#04x} with {bytes} bytes; the limit is {bytes_max}")]
    TooLong {
        kind: u8,
        /// Size of the frame's body.
        bytes: u32,
        bytes_max: u32,
    },
}

/// The accepted frames, by kind and sender.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FrameRules {
    by_kind: Vec<Option<(FrameSenderSet, u32)>>,
}

impl FrameRules {
    /// Builds the lookup table from a list of frame rules, and checks that they are consistent.
    ///
    /// # Errors
    /// [`FrameRuleError`] for a repeated kind, one reserved for this crate, or a limit above that of all frames.
    pub fn new(rules: &[FrameRule]) -> Result<Self, FrameRuleError> {
        let mut by_kind = vec![None; usize::from(FIRST_RESERVED_KIND)];
        for rule in rules {
            let bad = |why| FrameRuleError { kind: rule.kind, why };
            let place =
                by_kind.get_mut(usize::from(rule.kind)).ok_or(bad("its number is taken by the link"))?;
            let cap = u32::try_from(rule.body_bytes_max).ok().filter(|cap| (*cap as usize) < FRAME_BYTES_MAX);
            let cap = cap.ok_or(bad("its body is longer than any frame"))?;
            if place.replace((rule.from, cap)).is_some() {
                return Err(bad("it has one already"));
            }
        }
        Ok(Self { by_kind })
    }

    /// Checks whether this party may send a frame with this kind and length of body.
    pub fn check(&self, party: FrameSender, kind: u8, body_bytes: u32) -> Result<(), FrameError> {
        let rule = self.by_kind.get(usize::from(kind)).copied().flatten();
        let (from, bytes_max) = rule.ok_or(FrameError::Kind(kind))?;
        if !from.contains(party) {
            return Err(FrameError::FrameSender { kind, party });
        }
        check_body_length(kind, body_bytes, bytes_max)
    }
}

/// Checks a body's length against the limit of its kind.
pub(crate) fn check_body_length(kind: u8, bytes: u32, bytes_max: u32) -> Result<(), FrameError> {
    if bytes > bytes_max { Err(FrameError::TooLong { kind, bytes, bytes_max }) } else { Ok(()) }
}

/// Takes frames off the front of a byte stream. It stores only bytes that were received and not yet consumed:
/// an announced length allocates nothing.
#[derive(Default, Debug)]
pub struct FrameReader {
    bytes: Vec<u8>,
    start: usize,
}

/// The header of the first frame in a [`FrameReader`]: its kind and length.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameHeader {
    pub kind: u8,
    pub body_bytes: u32,
    /// Whether the whole frame has been received.
    pub is_complete: bool,
}

impl FrameReader {
    pub fn push(&mut self, bytes: &[u8]) {
        self.compact(bytes.len());
        self.bytes.extend_from_slice(bytes);
    }

    /// Returns a buffer to read into. Report the number of bytes read with [`FrameReader::commit_read`].
    pub(crate) fn spare_capacity(&mut self, bytes: usize) -> &mut [u8] {
        self.compact(bytes);
        let at = self.bytes.len();
        self.bytes.resize(at + bytes, 0);
        &mut self.bytes[at..]
    }

    /// Records that `filled` bytes were read into the buffer from [`FrameReader::spare_capacity`], which had `room`
    /// bytes.
    pub(crate) fn commit_read(&mut self, room: usize, filled: usize) {
        let unused = room.saturating_sub(filled);
        self.bytes.truncate(self.bytes.len().saturating_sub(unused));
    }

    /// Moves the remaining bytes to the front when that is cheap, or when it avoids growing the buffer.
    fn compact(&mut self, more: usize) {
        let left = self.len();
        if left == 0 || (self.bytes.len() + more > self.bytes.capacity() && self.start >= left) {
            self.bytes.drain(..self.start);
            self.start = 0;
        }
        // Frees the memory of an exceptionally long frame.
        if left == 0 && self.bytes.capacity() > (1 << 20) {
            self.bytes = Vec::new();
        }
    }

    /// Bytes that were received and not yet consumed.
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes.len() - self.start
    }

    /// Whether the buffer is empty. If not, a frame has started.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The head of the next frame, once its five bytes have been received. Check kind and length before
    /// waiting for the body.
    pub fn peek_header(&self) -> Result<Option<FrameHeader>, FrameError> {
        let rest = &self.bytes[self.start..];
        let Some((len, rest)) = rest.split_first_chunk::<4>() else { return Ok(None) };
        let len = u32::from_le_bytes(*len);
        if len == 0 || len as usize > FRAME_BYTES_MAX {
            return Err(FrameError::Length(len));
        }
        let Some(kind) = rest.first() else { return Ok(None) };
        Ok(Some(FrameHeader { kind: *kind, body_bytes: len - 1, is_complete: rest.len() >= len as usize }))
    }

    /// Consumes the frame that `head` describes, which must be complete, and returns its body.
    #[must_use]
    pub fn take(&mut self, head: FrameHeader) -> &[u8] {
        let at = (self.start + FRAME_HEADER_BYTES).min(self.bytes.len());
        let end = (at + head.body_bytes as usize).min(self.bytes.len());
        self.start = end;
        &self.bytes[at..end]
    }
}

/// Appends one frame; `false`, and nothing appended, if its body is too long for a frame.
#[must_use]
pub fn put_frame(out: &mut Vec<u8>, kind: u8, body: &[u8]) -> bool {
    let Some(len) = u32::try_from(body.len() + 1).ok().filter(|len| *len as usize <= FRAME_BYTES_MAX) else {
        return false;
    };
    out.extend_from_slice(&len.to_le_bytes());
    out.push(kind);
    out.extend_from_slice(body);
    true
}

#[cfg(test)]
#[path = "frames_tests.rs"]
mod tests;
