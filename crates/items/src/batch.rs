//! A batch: items or answers with consecutive numbers, as the bytes in which they are read and written.

use crate::ItemFormat;
use crate::frame::{self, ItemFrame};
use std::ops::Range;
use std::rc::Rc;

/// The size of the blocks in which lines are counted, which is faster than finding each line's end.
const LINE_COUNT_BLOCK_BYTES: usize = 512;

/// Consecutively numbered items or answers. Batches split from one another share a buffer.
#[derive(Clone, Debug)]
pub struct ItemBatch {
    pub first: u64,
    pub count: u64,
    format: ItemFormat,
    buffer: Rc<[u8]>,
    range: Range<usize>,
}

impl ItemBatch {
    /// Creates a batch of items numbered from `first`. `bytes` must be `count` whole lines or frames.
    pub(crate) fn new(format: ItemFormat, first: u64, count: u64, bytes: &[u8]) -> Self {
        Self { first, count, format, buffer: bytes.into(), range: 0..bytes.len() }
    }

    /// Parses a batch of items; `None` unless `bytes` are one or more whole lines, or frames of this kind that are
    /// numbered from `first`.
    pub(crate) fn parse(format: ItemFormat, kind: u8, first: u64, bytes: &[u8]) -> Option<Self> {
        let (count, length) = measure_items(format, bytes, kind, first, u64::MAX);
        let is_whole = count > 0 && length == bytes.len() && first.checked_add(count).is_some();
        is_whole.then(|| Self::new(format, first, count, bytes))
    }

    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.buffer[self.range.clone()]
    }

    /// The number after the batch's last item.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.first + self.count
    }

    /// Splits off the first `count` items, or all if there are fewer.
    pub(crate) fn take(&mut self, count: u64) -> Self {
        let (count, length) = match count < self.count {
            true => {
                let kind = self.bytes().get(4).copied().unwrap_or_default();
                measure_items(self.format, self.bytes(), kind, self.first, count)
            }
            false => (self.count, self.range.len()),
        };
        let front = Self { count, range: self.range.start..self.range.start + length, ..self.clone() };
        (self.first, self.count, self.range.start) = (front.end(), self.count - count, front.range.end);
        front
    }

    /// The content of the first item, without frame header or newline.
    pub(crate) fn first_item_content(&self) -> &[u8] {
        match self.format {
            ItemFormat::Lines => self.bytes().split(|byte| *byte == b'\n').next(),
            ItemFormat::Frames => {
                ItemFrame::parse_first(self.bytes(), usize::MAX).ok().flatten().map(|frame| frame.bytes)
            }
        }
        .unwrap_or_default()
    }
}

/// Returns the count and byte length of the complete items at the front of `bytes`, at most `count_max`.
pub(crate) fn measure_items(
    format: ItemFormat,
    bytes: &[u8],
    kind: u8,
    first: u64,
    count_max: u64,
) -> (u64, usize) {
    if format == ItemFormat::Frames {
        return frame::measure_consecutive_frames(bytes, kind, first, count_max);
    }
    if count_max == 0 {
        return (0, 0);
    }
    let mut count = 0;
    for (index, block) in bytes.chunks(LINE_COUNT_BLOCK_BYTES).enumerate() {
        let here = memchr::memchr_iter(b'\n', block).count() as u64;
        if count + here >= count_max
            && let Some(at) = memchr::memchr_iter(b'\n', block).nth((count_max - count - 1) as usize)
        {
            return (count_max, index * LINE_COUNT_BLOCK_BYTES + at + 1);
        }
        count += here;
    }
    (count, memchr::memrchr(b'\n', bytes).map_or(0, |at| at + 1))
}

/// A queue of item batches, sorted by their first item number.
#[derive(Default, Debug)]
pub(crate) struct ItemBatchQueue {
    batches: std::collections::BTreeMap<u64, ItemBatch>,
    pub count: u64,
    pub bytes: usize,
}

impl ItemBatchQueue {
    pub fn insert(&mut self, run: ItemBatch) {
        if run.count > 0 {
            (self.count, self.bytes) = (self.count + run.count, self.bytes + run.range.len());
            self.batches.insert(run.first, run);
        }
    }

    /// The lowest item number.
    pub fn first(&self) -> Option<u64> {
        self.batches.first_key_value().map(|(first, _)| *first)
    }

    /// Removes at most `count_max` items from `first` on, within one batch.
    pub fn take_at(&mut self, first: u64, count_max: u64) -> Option<ItemBatch> {
        let key = *self.batches.range(..=first).next_back().filter(|(_, run)| first < run.end())?.0;
        let mut run = self.batches.remove(&key)?;
        (self.count, self.bytes) = (self.count - run.count, self.bytes - run.range.len());
        self.insert(run.take(first - key));
        let taken = run.take(count_max);
        self.insert(run);
        Some(taken)
    }

    /// Removes at most `count_max` of the lowest-numbered items, within one batch.
    pub fn take(&mut self, count_max: u64) -> Option<ItemBatch> {
        self.take_at(self.first().filter(|_| count_max > 0)?, count_max)
    }
}
