//! Merges results that are arrays of one shape into one: the sum, mean, minimum or maximum of each element.
//! Results are read one after another in the order of the parts, so that the same results give the same bits.

mod array;
mod fold;

use crate::{Dtype, MergeError, Part, npy};
use array::{Array, Rest};
use dc_spool::result::{Reader, Results};
use dc_sys::files::NewFile;
use fold::Fold;
use std::collections::VecDeque;
use std::io::{self, BufReader, Read};
use std::path::Path;

/// The most elements that are combined at a time, each in 16 bytes. Larger arrays are read in several passes.
const BLOCK_VALUES: u64 = 8 << 20;
const READ_BYTES: usize = 256 << 10;

/// How the elements of results are combined.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reduction {
    Sum,
    Mean,
    Min,
    Max,
}

impl Reduction {
    /// The output type for results of type `of`: integers are summed in the widest integer type, and averaged as
    /// floats.
    fn dtype(self, of: Dtype) -> Dtype {
        match (self, of) {
            (Self::Min | Self::Max, _) | (_, Dtype::F4 | Dtype::F8) => of,
            (Self::Mean, _) => Dtype::F8,
            (Self::Sum, Dtype::U1 | Dtype::U2 | Dtype::U4 | Dtype::U8) => Dtype::U8,
            (Self::Sum, _) => Dtype::I8,
        }
    }
}

/// The type and shape of the merged array.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReductionReport {
    pub dtype: Dtype,
    /// Length of each axis, the slowest first.
    pub shape: Vec<u64>,
}

/// Writes the array into `target`: as numpy's file, or without its header if `is_raw`.
///
/// # Errors
/// When a result is missing, not what was committed, no array or not like the first one, when a sum of integers
/// is too large, or writing fails; the target is then unchanged.
pub fn reduce(
    target: &Path,
    how: Reduction,
    is_raw: bool,
    parts: &[Part],
    results: &Results,
) -> Result<ReductionReport, MergeError> {
    reduce_into(NewFile::at_target(target)?, how, is_raw, parts, results, BLOCK_VALUES)
}

/// Like [`reduce`], into a file that the caller has created, with at most `block_values` elements at a time.
fn reduce_into(
    mut file: NewFile,
    how: Reduction,
    is_raw: bool,
    parts: &[Part],
    results: &Results,
    block_values: u64,
) -> Result<ReductionReport, MergeError> {
    let first = parts.first().ok_or(MergeError::Nothing)?;
    let array = Array::of(first, &first.try_open(results)?)?;
    // Compared before anything is added: the headers are read quickly.
    for part in parts {
        array.try_same(first, part, &Array::of(part, &part.try_open(results)?)?)?;
    }
    let dtype = how.dtype(array.dtype);
    let header = npy::Header { dtype, shape: array.shape.clone() };
    let no_array =
        |error: npy::NpyError| MergeError::NoArray { subtask: first.shown(), why: error.to_string() };
    let header = if is_raw { Vec::new() } else { npy::encode(&header).map_err(no_array)? };
    let bytes = array.values.saturating_mul(dtype.bytes() as u64).saturating_add(header.len() as u64);
    // Detects a full disk early.
    file.allocate(bytes)?;
    file.append(&header)?;
    let mut checksums = vec![VecDeque::new(); parts.len()];
    let mut begin = 0;
    loop {
        let count = block_values.min(array.values - begin);
        let mut fold = Fold::new(how, array.dtype, count as usize);
        let block_bytes = block_values.saturating_mul(array.dtype.bytes() as u64);
        for (part, checksums) in parts.iter().zip(&mut checksums) {
            let reader = part.try_open(results)?;
            match begin {
                0 => add_first(&mut fold, part, &reader, block_bytes, checksums)?,
                _ => add_later(&mut fold, part, &reader, begin, checksums)?,
            }
        }
        fold.finish(dtype, parts.len(), begin, |bytes| Ok(file.append(bytes)?))?;
        begin += count;
        if begin == array.values {
            break;
        }
    }
    file.commit_target()?;
    Ok(ReductionReport { dtype, shape: array.shape })
}

/// Adds the first block of a part. Verifies the whole result, and records the checksums of the later blocks.
fn add_first(
    fold: &mut Fold,
    part: &Part,
    reader: &Reader,
    block_bytes: u64,
    checksums: &mut VecDeque<u32>,
) -> Result<(), MergeError> {
    let unusable = |error| part.unusable(error);
    let mut payload = BufReader::with_capacity(READ_BYTES, reader.payload());
    let data_at = Array::of(part, reader)?.data_at;
    io::copy(&mut payload.by_ref().take(data_at), &mut io::sink()).map_err(unusable)?;
    fold.add(part, &mut payload)?;
    loop {
        let mut block = Summed { input: payload.by_ref().take(block_bytes), crc: 0 };
        if io::copy(&mut block, &mut io::sink()).map_err(unusable)? == 0 {
            return Ok(());
        }
        checksums.push_back(block.crc);
    }
}

/// Adds the block that starts at element `begin`.
fn add_later(
    fold: &mut Fold,
    part: &Part,
    reader: &Reader,
    begin: u64,
    checksums: &mut VecDeque<u32>,
) -> Result<(), MergeError> {
    let array = Array::of(part, reader)?;
    let at = array.data_at + begin * array.dtype.bytes() as u64;
    let mut block = Summed { input: Rest { reader, at }, crc: 0 };
    fold.add(part, &mut block)?;
    if checksums.pop_front() == Some(block.crc) {
        return Ok(());
    }
    Err(part.unusable(io::Error::new(io::ErrorKind::InvalidData, "it changed while it was read")))
}

/// A reader that computes the CRC-32C of the bytes read.
struct Summed<R> {
    input: R,
    crc: u32,
}

impl<R: Read> Read for Summed<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let len = self.input.read(out)?;
        self.crc = crc32c::crc32c_append(self.crc, out.get(..len).unwrap_or_default());
        Ok(len)
    }
}

#[cfg(test)]
#[path = "reduce_tests.rs"]
mod tests;
