//! Frames: length u32, kind u8, number u64, bytes (docs/formats/item-frames.md).

use crate::ITEM_BYTES_MAX;
use thiserror::Error;

pub const FRAME_HEADER_BYTES: usize = 13;
/// The longest frame between dispatcher and node: one item of the largest size, plus what was read with it.
pub(crate) const INTERNAL_FRAME_BYTES_MAX: usize = 2 * ITEM_BYTES_MAX;

pub const ITEM_KIND: u8 = 1;
pub const ANSWER_KIND: u8 = 2;
pub const FAILED_KIND: u8 = 3;
pub const OPEN_KIND: u8 = 4;
pub const NOTE_KIND: u8 = 5;
pub const GONE_KIND: u8 = 6;
pub const PROCESS_KIND: u8 = 7;
pub const START_KIND: u8 = 8;
pub const KILL_KIND: u8 = 9;
pub const RANKS_KIND: u8 = 10;

// Only from the dispatcher to a node.
pub(crate) const BATCH_KIND: u8 = 0x80;
pub(crate) const FLUSH_KIND: u8 = 0x81;
pub(crate) const END_KIND: u8 = 0x82;
pub(crate) const RELEASE_KIND: u8 = 0x83;
/// The item number in a `FLUSH_KIND` that waits for all items.
pub(crate) const FLUSH_ALL_ITEMS: u64 = u64::MAX;
// Only from a node to the dispatcher.
pub(crate) const REQUEST_KIND: u8 = 0x90;
pub(crate) const ANSWERS_KIND: u8 = 0x91;
pub(crate) const SET_ASIDE_KIND: u8 = 0x92;
pub(crate) const STARTED_KIND: u8 = 0x93;
pub(crate) const FAULT_KIND: u8 = 0x94;
pub(crate) const MISCOUNT_KIND: u8 = 0x95;
pub(crate) const ENDED_KIND: u8 = 0x96;
pub(crate) const RETURN_KIND: u8 = 0x97;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ItemFrame<'a> {
    pub kind: u8,
    pub number: u64,
    pub bytes: &'a [u8],
}

/// A violation of the item protocol. The message is worded to follow the name of whoever wrote the bytes.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ItemProtocolError {
    #[error("has a frame of {0} bytes; the limit is 64 MiB, and with --frames all output must be frames")]
    LongFrame(u32),
    #[error("has a line of more than 64 MiB, which is the limit")]
    LongLine,
    #[error("has a frame of kind {0}, which is not allowed there; see dc-items(7)")]
    Kind(u8),
    #[error("has item {found} where item {wanted} is due: items are numbered 0, 1, 2 and so on")]
    Number { found: u64, wanted: u64 },
    #[error("ends inside a frame")]
    Truncated,
}

impl<'a> ItemFrame<'a> {
    /// Parses the frame at the front of `bytes`, if it is complete.
    ///
    /// # Errors
    /// If the frame announces more than `bytes_max` bytes.
    #[inline]
    pub fn parse_first(bytes: &'a [u8], bytes_max: usize) -> Result<Option<Self>, ItemProtocolError> {
        let Some((&[a, b, c, d, kind, ref number @ ..], rest)) =
            bytes.split_first_chunk::<FRAME_HEADER_BYTES>()
        else {
            return Ok(None);
        };
        let length = u32::from_le_bytes([a, b, c, d]);
        if length as usize > bytes_max {
            return Err(ItemProtocolError::LongFrame(length));
        }
        Ok(rest.get(..length as usize).map(|bytes| Self { kind, number: u64::from_le_bytes(*number), bytes }))
    }

    /// The frame's length including its header.
    #[must_use]
    pub fn size(&self) -> usize {
        FRAME_HEADER_BYTES + self.bytes.len()
    }
}

pub fn write_frame(out: &mut Vec<u8>, kind: u8, number: u64, bytes: &[u8]) {
    out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    out.push(kind);
    out.extend_from_slice(&number.to_le_bytes());
    out.extend_from_slice(bytes);
}

/// Returns the count and byte length of the consecutive frames of one kind at the front of `bytes`, numbered from
/// `first`.
pub(crate) fn measure_consecutive_frames(bytes: &[u8], kind: u8, first: u64, count_max: u64) -> (u64, usize) {
    let (mut count, mut length) = (0, 0);
    while count < count_max
        && let Ok(Some(frame)) = ItemFrame::parse_first(&bytes[length..], ITEM_BYTES_MAX)
        && (frame.kind, Some(frame.number)) == (kind, first.checked_add(count))
    {
        (count, length) = (count + 1, length + frame.size());
    }
    (count, length)
}

/// A FIFO byte buffer.
#[derive(Default, Debug)]
pub struct ItemByteQueue {
    bytes: Vec<u8>,
    start: usize,
    /// This many bytes at the front are known to contain no newline.
    searched: usize,
}

impl ItemByteQueue {
    pub fn push(&mut self, bytes: &[u8]) {
        if self.start >= self.bytes.len() - self.start {
            self.bytes.drain(..self.start);
            self.start = 0;
            // Free the capacity that one large item left behind.
            self.bytes.shrink_to((2 * self.bytes.len()).max(4 << 20));
        }
        self.bytes.extend_from_slice(bytes);
    }

    #[must_use]
    pub fn front(&self) -> &[u8] {
        &self.bytes[self.start..]
    }

    /// Removes bytes from the front, and returns them.
    pub fn take(&mut self, length: usize) -> &[u8] {
        self.searched = self.searched.saturating_sub(length);
        self.start += length;
        &self.bytes[self.start - length..self.start]
    }

    /// The total length of the complete lines at the front.
    pub(crate) fn complete_lines_len(&mut self) -> Result<usize, ItemProtocolError> {
        let front = &self.bytes[self.start..];
        let first = memchr::memchr(b'\n', &front[self.searched..]).map(|at| self.searched + at);
        self.searched = first.unwrap_or(front.len());
        if self.searched > ITEM_BYTES_MAX {
            return Err(ItemProtocolError::LongLine);
        }
        Ok(first.and_then(|_| memchr::memrchr(b'\n', front)).map_or(0, |last| last + 1))
    }
}
