//! A byte buffer that shares long pieces with their owner instead of copying them, so that it is built
//! quickly and another thread can read it.

use crate::codec::ByteWriter;
use std::sync::Arc;

/// The minimum length of a piece that the buffer shares. Shorter pieces are copied, which is faster than sharing them.
const SHARED_BYTES_MIN: usize = 256;

/// A byte sequence made of copied and shared segments.
#[derive(Default, Debug)]
pub struct SegmentedBuffer {
    owned: ByteWriter,
    /// The shared segments, each with the number of owned bytes before it.
    shared: Vec<(usize, Arc<[u8]>)>,
    shared_bytes: usize,
}

impl SegmentedBuffer {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a writer that appends to the buffer. The caller must not remove existing bytes.
    pub fn writer(&mut self) -> &mut ByteWriter {
        &mut self.owned
    }

    pub fn push(&mut self, bytes: &Arc<[u8]>) {
        if bytes.len() < SHARED_BYTES_MIN {
            return self.owned.raw(bytes);
        }
        self.shared_bytes += bytes.len();
        self.shared.push((self.owned.bytes.len(), Arc::clone(bytes)));
    }

    /// The number of bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.owned.bytes.len() + self.shared_bytes
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The contents, piece by piece.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let ends = self.shared.iter().map(|(at, piece)| (*at, &**piece));
        let ends = ends.chain([(self.owned.bytes.len(), &[][..])]);
        let mut from = 0;
        ends.flat_map(move |(at, piece)| {
            let own = self.owned.bytes.get(from..at).unwrap_or_default();
            from = at;
            [own, piece]
        })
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
        Self { owned: ByteWriter { bytes }, ..Self::default() }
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
}
