//! The format of the answer log (docs/formats/item-log.md), and an index of which segment answers which items.

use crate::batch::ItemBatch;
use std::collections::BTreeMap;
pub use xxhash_rust::xxh3::Xxh3Default as Hasher;

const ANSWER_LOG_MAGIC: &[u8; 8] = b"dcitems1";
pub const SEGMENT_HEADER_BYTES: usize = 24;
pub const RECORD_HEADER_BYTES: usize = 32;

/// Encodes the header of a segment of this job's answer log.
#[must_use]
pub fn segment_header(job: [u8; 16]) -> Vec<u8> {
    [&ANSWER_LOG_MAGIC[..], &job].concat()
}

/// Appends to `out` an answer log record that holds the answers to `items`.
pub fn append_record(out: &mut Vec<u8>, items: &ItemBatch, answers: &[u8]) {
    let at = out.len();
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&(answers.len() as u32).to_le_bytes());
    for number in [items.first, items.count, xxhash_rust::xxh3::xxh3_64(items.bytes())] {
        out.extend_from_slice(&number.to_le_bytes());
    }
    out.extend_from_slice(answers);
    let crc = crc32c::crc32c(&out[at + 4..]);
    out[at..at + 4].copy_from_slice(&crc.to_le_bytes());
}

/// The header of a record in the answer log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AnswerRecordHeader {
    crc: u32,
    header_crc: u32,
    /// The length of the answers that follow.
    pub bytes: u32,
    pub first: u64,
    pub count: u64,
    /// The hash of the items' bytes.
    pub hash: u64,
}

impl AnswerRecordHeader {
    /// Parses a record header. Returns `None` if its values are impossible.
    #[must_use]
    pub fn parse(head: &[u8; RECORD_HEADER_BYTES]) -> Option<Self> {
        let word = |at: usize| Some(u64::from_le_bytes(*head[at..].first_chunk()?));
        let (crc, bytes) = (word(0)? as u32, (word(0)? >> 32) as u32);
        let (first, count, hash) = (word(8)?, word(16)?, word(24)?);
        let is_possible = (1..=u64::from(bytes)).contains(&count)
            && bytes as usize <= crate::frame::INTERNAL_FRAME_BYTES_MAX
            && first.checked_add(count).is_some();
        is_possible.then(|| Self { crc, header_crc: crc32c::crc32c(&head[4..]), bytes, first, count, hash })
    }

    /// Whether a log record's checksum matches its header and these answers.
    #[must_use]
    pub fn is_intact(&self, answers: &[u8]) -> bool {
        crc32c::crc32c_append(self.header_crc, answers) == self.crc
    }
}

/// An index of the answer log: the ranges of logged items, each with the segment that holds its answers.
#[derive(Default, Debug)]
pub struct AnswerLogIndex {
    ranges: BTreeMap<u64, (u64, usize)>,
    count: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AnswerLogLookup {
    Segment(usize),
    /// The item is not logged. Holds the next logged item, if there is one.
    MissingUntil(Option<u64>),
}

impl AnswerLogIndex {
    /// Adds a log record to the index, unless one of its items already has an answer: the first in the log counts.
    pub fn add(&mut self, head: &AnswerRecordHeader, segment: usize) {
        let (mut first, mut end) = (head.first, head.first + head.count);
        match self.ranges.range(..end).next_back() {
            Some((_, (before_end, _))) if *before_end > first => return,
            Some((before, range)) if *range == (first, segment) => first = *before,
            _ => {}
        }
        if let Some((after_end, _)) = self.ranges.get(&end).copied().filter(|(_, of)| *of == segment) {
            self.ranges.remove(&end);
            end = after_end;
        }
        self.ranges.insert(first, (end, segment));
        self.count += head.count;
    }

    #[must_use]
    pub fn find(&self, item: u64) -> AnswerLogLookup {
        match self.ranges.range(..=item).next_back() {
            Some((_, (end, segment))) if item < *end => AnswerLogLookup::Segment(*segment),
            _ => AnswerLogLookup::MissingUntil(self.ranges.range(item..).next().map(|(first, _)| *first)),
        }
    }

    #[must_use]
    pub fn count(&self) -> u64 {
        self.count
    }
}
