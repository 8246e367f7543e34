//! Parses dcrun's input into batches of items.

use crate::frame::{Buffer, Frame, ITEM, Malformed, NOTE, OPEN};
use crate::run::{Run, measure};
use crate::{Format, ITEM_BYTES_MAX};

#[derive(Debug)]
pub enum Piece {
    Items(Run),
    /// The input comes from a program that exchanges notes and handles failed items itself.
    Open,
    Note {
        process: u64,
        bytes: Vec<u8>,
    },
    End,
}

#[derive(Debug)]
pub struct Input {
    format: Format,
    buffer: Buffer,
    next: u64,
    is_open: bool,
    has_ended: bool,
}

impl Input {
    #[must_use]
    pub fn new(format: Format) -> Self {
        Self { format, buffer: Buffer::default(), next: 0, is_open: false, has_ended: false }
    }

    /// Appends bytes that were read. An empty slice marks the end of the input.
    pub fn push(&mut self, bytes: &[u8]) {
        self.has_ended |= bytes.is_empty();
        self.buffer.push(bytes);
        let is_unended = self.buffer.front().last().is_some_and(|last| *last != b'\n');
        if self.has_ended && self.format == Format::Lines && is_unended {
            self.buffer.push(b"\n");
        }
    }

    /// The number of the next item.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.next
    }

    /// Parses the next chunk, with at most `count_max` items. Returns `None` if more input is needed.
    ///
    /// # Errors
    /// When the input is not in the job's format.
    pub fn cut(&mut self, count_max: u64) -> Result<Option<Piece>, Malformed> {
        let whole = match self.format {
            Format::Lines => self.buffer.lines()?,
            Format::Frames => self.buffer.front().len(),
        };
        let (count, length) = measure(self.format, &self.buffer.front()[..whole], ITEM, self.next, count_max);
        if count > 0 {
            let run = Run::new(self.format, self.next, count, self.buffer.take(length));
            self.next += count;
            return Ok(Some(Piece::Items(run)));
        }
        let Some(frame) = Frame::front(&self.buffer.front()[..whole], ITEM_BYTES_MAX)? else {
            return match self.buffer.front() {
                _ if !self.has_ended => Ok(None),
                [] => Ok(Some(Piece::End)),
                _ => Err(Malformed::Cut),
            };
        };
        let piece = match frame.kind {
            ITEM => return Err(Malformed::Number { found: frame.number, wanted: self.next }),
            OPEN if self.next == 0 && !self.is_open => Piece::Open,
            NOTE if self.is_open => Piece::Note { process: frame.number, bytes: frame.bytes.to_vec() },
            kind => return Err(Malformed::Kind(kind)),
        };
        self.is_open = true;
        self.buffer.take(frame.size());
        Ok(Some(piece))
    }
}
