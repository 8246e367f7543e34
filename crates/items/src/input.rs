//! Parses dcrun's input into batches of items.

use crate::batch::{ItemBatch, measure_items};
use crate::frame::{
    ITEM_KIND, ItemByteQueue, ItemFrame, ItemProtocolError, KILL_KIND, NOTE_KIND, OPEN_KIND, RANKS_KIND,
    START_KIND,
};
use crate::{ITEM_BYTES_MAX, ItemFormat};

#[derive(Debug)]
pub enum ItemInputChunk {
    Items(ItemBatch),
    /// The input comes from a calling program, which exchanges messages (notes) with workers and handles failed items
    /// itself. One that `directs` workers learns of each process, and may start and kill them.
    Open {
        directs: bool,
    },
    /// Starts an extra worker in the rank of this process.
    Start(u64),
    Kill(u64),
    Ranks(RankLimitRequest),
    Note {
        process: u64,
        bytes: Vec<u8>,
    },
    End,
}

/// How many ranks a calling program wants at most, and the subtasks whose ranks it gives back.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct RankLimitRequest {
    pub ranks_max: u32,
    pub released: Vec<u32>,
}

#[derive(Debug)]
pub struct ItemInputParser {
    format: ItemFormat,
    buffer: ItemByteQueue,
    next: u64,
    is_open: bool,
    has_ended: bool,
}

impl ItemInputParser {
    #[must_use]
    pub fn new(format: ItemFormat) -> Self {
        Self { format, buffer: ItemByteQueue::default(), next: 0, is_open: false, has_ended: false }
    }

    /// Appends bytes that were read. An empty slice marks the end of the input.
    pub fn push(&mut self, bytes: &[u8]) {
        self.has_ended |= bytes.is_empty();
        self.buffer.push(bytes);
        let is_unended = self.buffer.front().last().is_some_and(|last| *last != b'\n');
        if self.has_ended && self.format == ItemFormat::Lines && is_unended {
            self.buffer.push(b"\n");
        }
    }

    /// The number of the next item.
    #[must_use]
    pub fn next_item_number(&self) -> u64 {
        self.next
    }

    /// Parses the next chunk, with at most `count_max` items. Returns `None` if more input is needed.
    ///
    /// # Errors
    /// When the input is not in the job's format.
    pub fn next_chunk(&mut self, count_max: u64) -> Result<Option<ItemInputChunk>, ItemProtocolError> {
        let whole = match self.format {
            ItemFormat::Lines => self.buffer.complete_lines_len()?,
            ItemFormat::Frames => self.buffer.front().len(),
        };
        let (count, length) =
            measure_items(self.format, &self.buffer.front()[..whole], ITEM_KIND, self.next, count_max);
        if count > 0 {
            let run = ItemBatch::new(self.format, self.next, count, self.buffer.take(length));
            self.next += count;
            return Ok(Some(ItemInputChunk::Items(run)));
        }
        let Some(frame) = ItemFrame::parse_first(&self.buffer.front()[..whole], ITEM_BYTES_MAX)? else {
            return match self.buffer.front() {
                _ if !self.has_ended => Ok(None),
                [] => Ok(Some(ItemInputChunk::End)),
                _ => Err(ItemProtocolError::Truncated),
            };
        };
        let piece = match frame.kind {
            ITEM_KIND => return Err(ItemProtocolError::Number { found: frame.number, wanted: self.next }),
            OPEN_KIND if self.next == 0 && !self.is_open => {
                ItemInputChunk::Open { directs: frame.number == 1 }
            }
            START_KIND if self.is_open => ItemInputChunk::Start(frame.number),
            KILL_KIND if self.is_open => ItemInputChunk::Kill(frame.number),
            RANKS_KIND if self.is_open => ItemInputChunk::Ranks(RankLimitRequest {
                ranks_max: frame.number.clamp(1, u32::MAX.into()) as u32,
                released: frame.bytes.as_chunks().0.iter().map(|it| u32::from_le_bytes(*it)).collect(),
            }),
            NOTE_KIND if self.is_open => {
                ItemInputChunk::Note { process: frame.number, bytes: frame.bytes.to_vec() }
            }
            kind => return Err(ItemProtocolError::Kind(kind)),
        };
        self.is_open = true;
        self.buffer.take(frame.size());
        Ok(Some(piece))
    }
}
