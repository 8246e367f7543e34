//! Combines elements one array after another: integers exactly, floats in double precision with the error of each
//! addition kept (Neumaier's sum). NaN wins, as in numpy's sum, min and max.

use super::ReductionOp;
use crate::{Dtype, MergeError, MergePart, value};
use std::io::Read;

/// How many bytes of a result are read at a time: a multiple of every value type's size.
const CHUNK_BYTES: usize = 256 << 10;

/// Accumulates the sum, mean, minimum or maximum of a block of array elements over the subtasks' results.
pub(super) struct ElementReducer {
    how: ReductionOp,
    dtype: Dtype,
    all: ReductionAccumulators,
    chunk: Vec<u8>,
    is_first: bool,
}

enum ReductionAccumulators {
    Integers(Vec<i128>),
    /// Each sum with its accumulated rounding error.
    Floats(Vec<(f64, f64)>),
}

/// Decodes the values of a chunk into one of the two accumulator types.
macro_rules! values {
    ($dtype:expr, $bytes:expr, $as:ty, $($name:ident: $of:ty),*; $each:expr) => {
        match $dtype {
            $(Dtype::$name => $bytes.as_chunks().0.iter().map(|v| <$of>::from_le_bytes(*v) as $as).for_each($each),)*
            _ => {}
        }
    };
}

impl ElementReducer {
    /// Creates accumulators for `count` elements of this type.
    pub(super) fn new(how: ReductionOp, dtype: Dtype, count: usize) -> Self {
        let all = match dtype.is_float() {
            true => ReductionAccumulators::Floats(vec![(0.0, 0.0); count]),
            false => ReductionAccumulators::Integers(vec![0; count]),
        };
        Self { how, dtype, all, chunk: vec![0; CHUNK_BYTES], is_first: true }
    }

    /// Reads one more subtask's elements from `input`, and combines them with the accumulators.
    pub(super) fn add(&mut self, part: &MergePart, input: &mut impl Read) -> Result<(), MergeError> {
        let Self { how, dtype, all, chunk, is_first } = self;
        let (how, is_first) = (*how, std::mem::take(is_first));
        let step = CHUNK_BYTES / dtype.bytes();
        let mut read = |chunk: &mut [u8]| input.read_exact(chunk).map_err(|error| part.read_error(error));
        match all {
            ReductionAccumulators::Integers(all) => {
                for all in all.chunks_mut(step) {
                    let chunk = &mut chunk[..all.len() * dtype.bytes()];
                    read(chunk)?;
                    let mut all = all.iter_mut();
                    let each = |v: i128| {
                        if let Some(one) = all.next() {
                            *one = if is_first { v } else { combine_integers(how, *one, v) };
                        }
                    };
                    values!(dtype, chunk, i128, U1: u8, U2: u16, U4: u32, U8: u64, I1: i8, I2: i16, I4: i32, I8: i64; each);
                }
            }
            ReductionAccumulators::Floats(all) => {
                for all in all.chunks_mut(step) {
                    let chunk = &mut chunk[..all.len() * dtype.bytes()];
                    read(chunk)?;
                    let mut all = all.iter_mut();
                    let each = |v: f64| {
                        if let Some(one) = all.next() {
                            *one = if is_first { (v, 0.0) } else { combine_floats(how, *one, v) };
                        }
                    };
                    values!(dtype, chunk, f64, F4: f32, F8: f64; each);
                }
            }
        }
        Ok(())
    }

    /// Passes the reduced elements, encoded as `dtype`, to `take`. `begin` is the index of the first one in the array.
    pub(super) fn finish(
        self,
        dtype: Dtype,
        parts: usize,
        begin: u64,
        mut take: impl FnMut(&[u8]) -> Result<(), MergeError>,
    ) -> Result<(), MergeError> {
        let is_mean = self.how == ReductionOp::Mean;
        let mut out = self.chunk;
        out.clear();
        let mut put = |bytes: &[u8]| -> Result<(), MergeError> {
            out.extend_from_slice(bytes);
            if out.len() < CHUNK_BYTES {
                return Ok(());
            }
            take(&out)?;
            out.clear();
            Ok(())
        };
        match self.all {
            ReductionAccumulators::Integers(all) if is_mean => {
                all.iter().try_for_each(|sum| put(&(*sum as f64 / parts as f64).to_le_bytes()))?;
            }
            ReductionAccumulators::Integers(all) => {
                for (at, sum) in (begin..).zip(all) {
                    let bytes =
                        value::encode_exact(dtype, sum).ok_or(MergeError::SumRange { at, sum, dtype })?;
                    put(&bytes[..dtype.bytes()])?;
                }
            }
            ReductionAccumulators::Floats(all) => {
                for (sum, lost) in all {
                    // An infinite sum has lost nothing that could be added. 0 is not added: it would turn -0 into 0.
                    let sum = if lost == 0.0 || !sum.is_finite() { sum } else { sum + lost };
                    let real = if is_mean { sum / parts as f64 } else { sum };
                    // The bits of a NaN depend on the processor.
                    let real = if real.is_nan() { f64::NAN } else { real };
                    match dtype {
                        Dtype::F4 => put(&(real as f32).to_le_bytes())?,
                        _ => put(&real.to_le_bytes())?,
                    }
                }
            }
        }
        take(&out)
    }
}

fn combine_integers(how: ReductionOp, one: i128, v: i128) -> i128 {
    match how {
        // 2^24 integers of 64 bits fit.
        ReductionOp::Sum | ReductionOp::Mean => one + v,
        ReductionOp::Min => one.min(v),
        ReductionOp::Max => one.max(v),
    }
}

fn combine_floats(how: ReductionOp, (one, lost): (f64, f64), v: f64) -> (f64, f64) {
    match how {
        ReductionOp::Sum | ReductionOp::Mean => {
            let sum = one + v;
            let error = if one.abs() >= v.abs() { (one - sum) + v } else { (v - sum) + one };
            (sum, lost + error)
        }
        _ if one.is_nan() => (one, 0.0),
        ReductionOp::Min if v < one || v.is_nan() => (v, 0.0),
        ReductionOp::Max if v > one || v.is_nan() => (v, 0.0),
        _ => (one, 0.0),
    }
}
