//! Job records, with their common bytes stored once. Most of a record is its environment and its script, which many
//! jobs share except for a few variables. So records are cut into chunks at places that depend on their content alone.

use dc_model::codec::{DecodeError, Reader};
use dc_model::pieces::Pieces;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Shorter records gain nothing; longer ones are lists of subtasks, and would take long to join.
const CHUNKED_BYTES: std::ops::RangeInclusive<usize> = 1024..=256 << 10;
const CHUNK_BYTES_MIN: usize = 128;
const CHUNK_BYTES_MAX: usize = 1024;
/// One place in 2^this ends a chunk.
const BOUNDARY_BITS: u32 = 7;

/// Each is counted in its chunks until [`Records::remove`].
#[derive(Clone, Debug)]
pub(super) enum Stored {
    Whole(Arc<[u8]>),
    Chunked { len: u32, chunks: Box<[u32]> },
}

impl Stored {
    pub fn len(&self) -> usize {
        match self {
            Self::Whole(bytes) => bytes.len(),
            Self::Chunked { len, .. } => *len as usize,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Records {
    /// Each with the number of its uses.
    chunks: Vec<(Arc<[u8]>, u64)>,
    by_content: BTreeMap<Arc<[u8]>, u32>,
    unused: Vec<u32>,
}

fn first_chunk(bytes: &[u8]) -> &[u8] {
    let bytes = &bytes[..bytes.len().min(CHUNK_BYTES_MAX)];
    let is_boundary = |end: &usize| {
        let window = bytes[..*end].last_chunk().map_or(0, |last| u64::from_le_bytes(*last));
        window.wrapping_mul(0x9e37_79b9_7f4a_7c15).leading_zeros() >= BOUNDARY_BITS
    };
    &bytes[..(CHUNK_BYTES_MIN..bytes.len()).find(is_boundary).unwrap_or(bytes.len())]
}

impl Records {
    pub fn insert(&mut self, record: Arc<[u8]>) -> Stored {
        if !CHUNKED_BYTES.contains(&record.len()) {
            return Stored::Whole(record);
        }
        let (mut rest, mut chunks) = (&record[..], Vec::new());
        while !rest.is_empty() {
            let chunk = first_chunk(rest);
            let index = self.index_of(chunk);
            self.chunks[index as usize].1 += 1;
            chunks.push(index);
            rest = &rest[chunk.len()..];
        }
        Stored::Chunked { len: record.len() as u32, chunks: chunks.into() }
    }

    /// Finds or adds a chunk.
    fn index_of(&mut self, chunk: &[u8]) -> u32 {
        if let Some(index) = self.by_content.get(chunk) {
            return *index;
        }
        let index = self.unused.pop().unwrap_or_else(|| {
            self.chunks.push(Default::default());
            self.chunks.len() as u32 - 1
        });
        let chunk: Arc<[u8]> = chunk.into();
        self.by_content.insert(Arc::clone(&chunk), index);
        self.chunks[index as usize] = (chunk, 0);
        index
    }

    pub fn remove(&mut self, record: Stored) {
        let Stored::Chunked { chunks, .. } = record else { return };
        for index in chunks {
            let (chunk, uses) = &mut self.chunks[index as usize];
            *uses -= 1;
            if *uses == 0 {
                self.by_content.remove(&std::mem::take(chunk));
                self.unused.push(index);
            }
        }
    }

    /// Replaces a record by the result of `edit`, if there is one.
    pub fn edit(&mut self, record: &mut Stored, edit: impl FnOnce(&[u8]) -> Option<Vec<u8>>) {
        if let Some(edited) = edit(&self.get(record)) {
            let old = std::mem::replace(record, self.insert(edited.into()));
            self.remove(old);
        }
    }

    pub fn get(&self, record: &Stored) -> Arc<[u8]> {
        match record {
            Stored::Whole(bytes) => Arc::clone(bytes),
            Stored::Chunked { len, chunks } => {
                let mut bytes = Vec::with_capacity(*len as usize);
                chunks.iter().for_each(|index| bytes.extend_from_slice(&self.chunks[*index as usize].0));
                bytes.into()
            }
        }
    }

    /// Writes records into a snapshot. Chunks are numbered in the order of their first use, which has their bytes.
    pub fn encoder(&self) -> impl FnMut(&mut Pieces, &Stored) {
        let (mut numbers, mut count) = (vec![None; self.chunks.len()], 0);
        move |state, record| match record {
            Stored::Whole(bytes) => {
                state.writer().u32(0);
                state.writer().u32(bytes.len() as u32);
                state.push(bytes);
            }
            Stored::Chunked { chunks, .. } => {
                let w = state.writer();
                w.u32(chunks.len() as u32);
                for index in chunks.iter().map(|index| *index as usize) {
                    let number = *numbers[index].get_or_insert(count);
                    w.u32(number);
                    if number == count {
                        w.bytes(&self.chunks[index].0);
                        count += 1;
                    }
                }
            }
        }
    }

    /// Reads a snapshot's next record into a store that has only its earlier ones.
    pub fn decode(&mut self, r: &mut Reader<'_>) -> Result<Stored, DecodeError> {
        let (mut len, mut chunks) = (0, Vec::new());
        for _ in 0..r.count(4)? {
            let index = r.u32()?;
            if index as usize == self.chunks.len() {
                self.index_of(r.bytes()?);
            }
            let (chunk, uses) =
                self.chunks.get_mut(index as usize).ok_or(DecodeError::Impossible("chunk"))?;
            *uses += 1;
            len += chunk.len();
            chunks.push(index);
        }
        match len {
            _ if chunks.is_empty() => Ok(Stored::Whole(r.bytes()?.into())),
            len if CHUNKED_BYTES.contains(&len) => {
                Ok(Stored::Chunked { len: len as u32, chunks: chunks.into() })
            }
            _ => Err(DecodeError::Impossible("length of a job record")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(job: u32) -> Arc<[u8]> {
        let variable =
            |n| if n == 200 { format!("SAMPLE={job}\0") } else { format!("VARIABLE_{n}=/opt/{}\0", n * n) };
        (format!("job {job}") + &(0..400).map(variable).collect::<String>()).into_bytes().into()
    }

    #[test]
    fn similar_records_share_their_bytes_in_memory_and_in_a_snapshot() {
        let mut records = Records::default();
        let stored: Vec<_> = (0..200).map(|job| records.insert(record(job))).collect();
        let mut state = Pieces::new();
        let mut encode = records.encoder();
        stored.iter().for_each(|record| encode(&mut state, record));
        assert!(state.len() < 200 * record(0).len() / 5, "{}", state.len());

        let (bytes, mut read) = (state.to_vec(), Records::default());
        let r = &mut Reader::new(&bytes);
        let again: Vec<_> = (0..200).map(|_| read.decode(r).unwrap()).collect();
        for (job, stored) in (0..).zip(again) {
            assert_eq!(read.get(&stored), record(job));
            read.remove(stored);
        }
        assert!(read.by_content.is_empty());
    }
}
