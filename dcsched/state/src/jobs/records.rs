//! Job records, with their common bytes stored once. Most of a record is its environment and its script, which a user's
//! jobs share except for a few variables. So a record is kept as its differences from an earlier one, its *base*.

use dc_model::codec::segmented_buffer::SegmentedBuffer;
use dc_model::codec::{ByteReader, ByteWriter, DecodeError};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Sizes of job records that are stored as a delta. Shorter records gain nothing; longer ones are lists of subtasks,
/// and would take long to rebuild.
const DELTA_RECORD_SIZES: std::ops::RangeInclusive<usize> = 512..=1 << 20;
/// Maximum number of a user's base records that a new record is compared with.
const BASE_RECORDS_MAX: usize = 16;
/// When a job record is compared with its base, this many equal bytes end a difference.
const DELTA_MATCH_BYTES: usize = 16;
/// Maximum length of a single difference between a job record and its base.
const DELTA_GAP_BYTES_MAX: usize = 512;
const BAD_DELTA_ERROR: DecodeError = DecodeError::Invalid("differences of a job record");

#[derive(Clone, Debug)]
pub struct StoredJobRecord {
    base: Arc<[u8]>,
    /// The record's differences from its base: pairs of own bytes and a range of the base. Empty if the record equals
    /// the base.
    delta: Box<[u8]>,
}

impl StoredJobRecord {
    pub fn without_delta(base: Arc<[u8]>) -> Self {
        Self { base, delta: Box::default() }
    }

    fn for_each_piece(&self, mut take: impl FnMut(&[u8])) -> Result<(), DecodeError> {
        let r = &mut ByteReader::new(&self.delta);
        if self.delta.is_empty() {
            take(&self.base);
        }
        while !r.rest().is_empty() {
            take(r.bytes()?);
            take(self.base.get(r.u32()? as usize..r.u32()? as usize).ok_or(BAD_DELTA_ERROR)?);
        }
        Ok(())
    }

    pub fn len_bytes(&self) -> usize {
        let mut len = 0;
        self.for_each_piece(|piece| len += piece.len()).map_or(0, |()| len)
    }

    pub fn bytes(&self) -> Cow<'_, [u8]> {
        if self.delta.is_empty() {
            return Cow::Borrowed(&self.base);
        }
        let mut bytes = Vec::with_capacity(self.len_bytes());
        // The delta was checked when it was read.
        let _ = self.for_each_piece(|piece| bytes.extend_from_slice(piece));
        bytes.into()
    }
}

/// The number of equal bytes at the start of both slices.
fn common_prefix_len(a: &[u8], b: &[u8]) -> usize {
    let blocks = a.as_chunks::<DELTA_MATCH_BYTES>().0.iter().zip(b.as_chunks::<DELTA_MATCH_BYTES>().0);
    let at = blocks.take_while(|(a, b)| a == b).count() * DELTA_MATCH_BYTES;
    at + a[at..].iter().zip(&b[at..]).take_while(|(a, b)| a == b).count()
}

/// Encodes `record` as a delta from `base`. `None` if they differ in more than a quarter of the bytes, or in a long
/// stretch.
fn encode_delta(base: &[u8], record: &[u8]) -> Option<Box<[u8]>> {
    let (mut w, mut rest, mut at) = (ByteWriter::new(), record, 0);
    while !rest.is_empty() {
        let found = rest
            .chunks(DELTA_MATCH_BYTES)
            .take(DELTA_GAP_BYTES_MAX / DELTA_MATCH_BYTES)
            .enumerate()
            .find_map(|(count, wanted)| {
                let wanted = wanted.first_chunk::<DELTA_MATCH_BYTES>()?;
                let mut near = base[at..].windows(DELTA_MATCH_BYTES).take(DELTA_GAP_BYTES_MAX);
                Some((count * DELTA_MATCH_BYTES, at + near.position(|it| it.first_chunk() == Some(wanted))?))
            });
        let (own, from) = found.or((rest.len() <= DELTA_GAP_BYTES_MAX).then_some((rest.len(), at)))?;
        let common = common_prefix_len(&rest[own..], &base[from..]);
        w.bytes(&rest[..own]);
        (rest, at) = (&rest[own + common..], from + common);
        w.u32(from as u32);
        w.u32(at as u32);
        if w.bytes.len() > record.len() / 4 {
            return None;
        }
    }
    Some(w.bytes[..].into())
}

/// For each user, the job records against which new records are stored as deltas, the most recently used last.
#[derive(Clone, Debug, Default)]
pub struct JobRecordBases(BTreeMap<u32, Vec<Arc<[u8]>>>);

impl JobRecordBases {
    pub fn store(&mut self, uid: u32, record: Arc<[u8]>) -> StoredJobRecord {
        if !DELTA_RECORD_SIZES.contains(&record.len()) {
            return StoredJobRecord::without_delta(record);
        }
        let bases = self.0.entry(uid).or_default();
        let found = (0..bases.len()).rev().find_map(|at| Some((at, encode_delta(&bases[at], &record)?)));
        let stored = found.map_or(StoredJobRecord::without_delta(record), |(at, delta)| StoredJobRecord {
            base: bases.remove(at),
            delta,
        });
        bases.push(Arc::clone(&stored.base));
        bases.drain(..bases.len().saturating_sub(BASE_RECORDS_MAX));
        stored
    }

    /// Drops a user's base records that no job uses, so that the environment of an ended job is not kept.
    pub fn drop_unused_bases(&mut self, uid: u32) {
        self.0.entry(uid).and_modify(|bases| bases.retain(|base| Arc::strong_count(base) > 1));
    }
}

/// Returns a function that writes job records into a snapshot. Base records are numbered in the order of their first
/// use, and their bytes are written only then.
pub(crate) fn job_record_encoder() -> impl FnMut(&mut SegmentedBuffer, &StoredJobRecord) {
    let mut numbers = BTreeMap::new();
    move |state, StoredJobRecord { base, delta }| {
        let count = numbers.len() as u32;
        let number = *numbers.entry(base.as_ptr()).or_insert(count);
        state.writer().u32(number);
        if number == count {
            state.writer().u32(base.len() as u32);
            state.push(base);
        }
        state.writer().bytes(delta);
    }
}

pub(crate) fn job_record_decoder() -> impl FnMut(&mut ByteReader<'_>) -> Result<StoredJobRecord, DecodeError>
{
    let mut bases: Vec<Arc<[u8]>> = Vec::new();
    move |r| {
        let number = r.u32()? as usize;
        if number == bases.len() {
            bases.push(r.bytes()?.into());
        }
        let stored = StoredJobRecord {
            base: bases.get(number).ok_or(BAD_DELTA_ERROR)?.clone(),
            delta: r.bytes()?.into(),
        };
        if stored.delta.is_empty() || DELTA_RECORD_SIZES.contains(&stored.len_bytes()) {
            Ok(stored)
        } else {
            Err(BAD_DELTA_ERROR)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three environments in turn, with a variable of changing length at a changing place.
    fn record(job: u32) -> Arc<[u8]> {
        let variable = |n| {
            if n == job {
                format!("SAMPLE={}\0", job * job)
            } else {
                format!("V{n}=/opt{}/{}\0", job % 3, n * n)
            }
        };
        (format!("job {job}") + &(0..400).map(variable).collect::<String>()).into_bytes().into()
    }

    #[test]
    fn common_prefix_length_is_exact_at_every_offset() {
        let same = [7; 3 * DELTA_MATCH_BYTES + 5];
        for at in 0..same.len() {
            let mut other = same;
            other[at] = 0;
            assert_eq!((common_prefix_len(&same, &other), common_prefix_len(&same[..at], &same)), (at, at));
        }
    }

    #[test]
    fn similar_records_share_their_bytes_in_memory_and_in_a_snapshot() {
        let (mut bases, mut state) = (JobRecordBases::default(), SegmentedBuffer::new());
        let stored: Vec<_> = (0..400).map(|job| bases.store(1, record(job))).collect();
        let (mut encode, mut decode) = (job_record_encoder(), job_record_decoder());
        stored.iter().for_each(|record| encode(&mut state, record));
        assert!(state.len() < 400 * record(0).len() / 25, "{}", state.len());
        let bytes = state.to_vec();
        let r = &mut ByteReader::new(&bytes);
        (0..400).for_each(|job| assert_eq!(*decode(r).unwrap().bytes(), *record(job)));

        assert!(bases.store(2, record(0)).delta.is_empty(), "users share nothing");
        drop((stored, state));
        bases.drop_unused_bases(1);
        assert!(bases.0[&1].is_empty());
    }
}
