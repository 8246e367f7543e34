//! Merges results that are arrays of one shape into one: the sum, mean, minimum or maximum of each element.
//! Results are read one after another in the order of the parts, so that the same results give the same bits.

pub(crate) mod array;
mod fold;

use crate::{Dtype, MergeError, MergePart, npy};
use array::{ResultArray, UnverifiedPayloadReader};
use dc_spool::result::{ResultReader, ResultStore};
use dc_sys::files::AtomicFile;
use fold::ElementReducer;
use std::collections::VecDeque;
use std::io::{self, BufReader, Read};
use std::path::Path;

/// The most array elements that a reduction combines at a time, each in 16 bytes. Larger arrays are read in several
/// passes.
const ELEMENTS_PER_PASS_MAX: u64 = 8 << 20;
const READ_BUFFER_BYTES: usize = 256 << 10;

/// How the elements of results are combined.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReductionOp {
    Sum,
    Mean,
    Min,
    Max,
}

impl ReductionOp {
    /// The output type for results of type `of`: integers are summed in the widest integer type, and averaged as
    /// floats.
    fn output_dtype(self, of: Dtype) -> Dtype {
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

/// Combines the subtasks' arrays element by element, and writes the outcome to `target`: as an `.npy` file, or without
/// its header if `is_raw`.
///
/// # Errors
/// When a result is missing, not what was committed, no array or not like the first one, when a sum of integers
/// is too large, or writing fails; the target is then unchanged.
pub fn reduce(
    target: &Path,
    how: ReductionOp,
    is_raw: bool,
    parts: &[MergePart],
    results: &ResultStore,
) -> Result<ReductionReport, MergeError> {
    reduce_into(AtomicFile::for_target(target)?, how, is_raw, parts, results, ELEMENTS_PER_PASS_MAX)
}

/// Like [`reduce`], into a file that the caller has created, with at most `block_values` elements at a time.
fn reduce_into(
    mut file: AtomicFile,
    how: ReductionOp,
    is_raw: bool,
    parts: &[MergePart],
    results: &ResultStore,
    block_values: u64,
) -> Result<ReductionReport, MergeError> {
    let first = parts.first().ok_or(MergeError::NoResults)?;
    let array = ResultArray::from_result(first, &first.open_result(results)?)?;
    // Compared before anything is added: the headers are read quickly.
    for part in parts {
        array.check_same_shape(first, part, &ResultArray::from_result(part, &part.open_result(results)?)?)?;
    }
    let dtype = how.output_dtype(array.dtype);
    let header = npy::NpyArrayHeader { dtype, shape: array.shape.clone() };
    let no_array =
        |error: npy::NpyError| MergeError::NoArray { subtask: first.label(), why: error.to_string() };
    let header = if is_raw { Vec::new() } else { npy::encode(&header).map_err(no_array)? };
    let bytes = array.values.saturating_mul(dtype.bytes() as u64).saturating_add(header.len() as u64);
    // Detects a full disk early.
    file.allocate(bytes)?;
    file.append(&header)?;
    let mut checksums = vec![VecDeque::new(); parts.len()];
    let mut begin = 0;
    loop {
        let count = block_values.min(array.values - begin);
        let mut fold = ElementReducer::new(how, array.dtype, count as usize);
        let block_bytes = block_values.saturating_mul(array.dtype.bytes() as u64);
        for (part, checksums) in parts.iter().zip(&mut checksums) {
            let reader = part.open_result(results)?;
            match begin {
                0 => add_first_block(&mut fold, part, &reader, block_bytes, checksums)?,
                _ => add_later_block(&mut fold, part, &reader, begin, checksums)?,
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

/// Adds the first block of elements of a subtask's array to the reduction. Verifies the whole result, and records the
/// checksums of the later blocks.
fn add_first_block(
    fold: &mut ElementReducer,
    part: &MergePart,
    reader: &ResultReader,
    block_bytes: u64,
    checksums: &mut VecDeque<u32>,
) -> Result<(), MergeError> {
    let unusable = |error| part.read_error(error);
    let mut payload = BufReader::with_capacity(READ_BUFFER_BYTES, reader.payload());
    let data_at = ResultArray::from_result(part, reader)?.data_offset;
    io::copy(&mut payload.by_ref().take(data_at), &mut io::sink()).map_err(unusable)?;
    fold.add(part, &mut payload)?;
    loop {
        let mut block = Crc32cReader { input: payload.by_ref().take(block_bytes), crc: 0 };
        if io::copy(&mut block, &mut io::sink()).map_err(unusable)? == 0 {
            return Ok(());
        }
        checksums.push_back(block.crc);
    }
}

/// Adds the block of a subtask's array that starts at element `begin` to the reduction, and checks it against its
/// recorded checksum.
fn add_later_block(
    fold: &mut ElementReducer,
    part: &MergePart,
    reader: &ResultReader,
    begin: u64,
    checksums: &mut VecDeque<u32>,
) -> Result<(), MergeError> {
    let array = ResultArray::from_result(part, reader)?;
    let at = array.data_offset + begin * array.dtype.bytes() as u64;
    let mut block = Crc32cReader { input: UnverifiedPayloadReader { reader, at }, crc: 0 };
    fold.add(part, &mut block)?;
    if checksums.pop_front() == Some(block.crc) {
        return Ok(());
    }
    Err(part.read_error(io::Error::new(io::ErrorKind::InvalidData, "it changed while it was read")))
}

/// A reader that computes the CRC-32C of the bytes read.
struct Crc32cReader<R> {
    input: R,
    crc: u32,
}

impl<R: Read> Read for Crc32cReader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let len = self.input.read(out)?;
        self.crc = crc32c::crc32c_append(self.crc, out.get(..len).unwrap_or_default());
        Ok(len)
    }
}

#[cfg(test)]
#[path = "reduce_tests.rs"]
mod tests;
