//! A byte buffer that shares long pieces with their owner instead of copying them, so that it is built
//! quickly and another thread can read it.

use crate::codec::ByteWriter;
use std::sync::Arc;

/// The minimum length of a piece that the buffer shares. Shorter pieces are copied, which is faster than sharing them.
const SHARED_BYTES_MIN: usize = 256;
/// Written bytes become a segment at this length. One growing vector would be in memory twice while it moves.
const SEGMENT_BYTES: usize = 64 << 10;

/// A byte sequence made of copied and shared segments.
#[derive(Default, Debug)]
pub struct SegmentedBuffer {
    segments: Vec<Arc<[u8]>>,
    /// The bytes after the last segment.
    tail: ByteWriter,
}

impl SegmentedBuffer {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a writer that appends to the buffer. The caller must not remove existing bytes.
    pub fn writer(&mut self) -> &mut ByteWriter {
        if self.tail.bytes.len() >= SEGMENT_BYTES {
            self.end_segment();
        }
        &mut self.tail
    }

    pub fn push(&mut self, bytes: &Arc<[u8]>) {
        if bytes.len() < SHARED_BYTES_MIN {
            return self.writer().raw(bytes);
        }
        self.end_segment();
        self.segments.push(Arc::clone(bytes));
    }

    fn end_segment(&mut self) {
        self.segments.push(Arc::from(self.tail.bytes.as_slice()));
        self.tail.bytes.clear();
    }

    /// The number of bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.iter().map(<[u8]>::len).sum()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The contents, piece by piece.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let segments = self.segments.iter().map(|segment| &**segment);
        segments.chain([self.tail.bytes.as_slice()])
    }

    /// Copies the contents into one vector.
    #[must_use]
    pub fn to_vec(&self) -> Vec<u8> {
        let mut all = Vec::with_capacity(self.len());
        self.iter().for_each(|piece| all.extend_from_slice(piece));
        all
    }
}

impl From<Vec<u8>> for SegmentedBuffer {
    fn from(bytes: Vec<u8>) -> Self {
        Self { segments: Vec::new(), tail: ByteWriter { bytes } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_keep_insertion_order() {
        let (long, short): (Arc<[u8]>, Arc<[u8]>) = (vec![7; 1000].into(), vec![8; 3].into());
        let mut pieces = SegmentedBuffer::new();
        assert!(pieces.is_empty() && pieces.to_vec().is_empty());
        let mut expected = Vec::new();
        for round in 0..3 {
            pieces.push(&long);
            pieces.push(&short);
            pieces.writer().u8(round);
            pieces.push(&long);
            expected.extend([&*long, &short, &[round], &long].concat());
        }
        assert_eq!((pieces.len(), pieces.to_vec() == expected), (expected.len(), true));
        assert_eq!(Arc::strong_count(&long), 7, "long ones are shared");
        assert_eq!(SegmentedBuffer::from(expected.clone()).to_vec(), expected);
    }

    #[test]
    fn many_writes_give_short_segments() {
        let mut buffer = SegmentedBuffer::new();
        let mut expected = ByteWriter::new();
        for number in 0..100_000 {
            buffer.writer().u32(number);
            expected.u32(number);
        }
        assert!(buffer.to_vec() == expected.bytes);
        assert!(buffer.iter().all(|segment| segment.len() <= SEGMENT_BYTES));
    }
}
