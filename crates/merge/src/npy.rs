//! NumPy's `.npy` files, as far as dc writes and reads them: one array of plain numbers in C order, little-endian.
//! This module only converts bytes; callers choose the file and put it in place.

mod header;
mod reader;

pub use header::{HEADER_ALIGN_BYTES, NpyArrayHeader, encode, try_decode};
pub use reader::NpyReader;

use crate::Dtype;
use thiserror::Error;

/// Why bytes are not an `.npy` array that dc reads.
#[derive(Debug, Error)]
pub enum NpyError {
    #[error("cannot be read: {0}")]
    Io(#[from] std::io::Error),
    /// The header does not describe an array.
    #[error(transparent)]
    Header(#[from] dc_domain::npy::NpyHeaderError),
    /// A type of value that dc's results do not have.
    #[error("holds values of type '{}', which are not read (u1 to u8, i1 to i8, f4 and f8, little-endian, are)", .0.escape_default())]
    Type(String),
    #[error("is in Fortran order; only C order is read")]
    FortranOrder,
    /// The array has this many dimensions instead of a grid's two.
    #[error("has {0} dimensions; a grid has 2")]
    Dimensions(usize),
    /// The array has an axis of length 0.
    #[error("has no cells")]
    Empty,
    /// The file ends before its last value, or continues after it.
    #[error("is {0} than its header says")]
    Length(&'static str),
}

/// Bytes of an array of this shape; `None` if the number overflows.
#[must_use]
pub fn data_bytes(dtype: Dtype, shape: &[u64]) -> Option<u64> {
    shape.iter().try_fold(dtype.bytes() as u64, |all, n| all.checked_mul(*n))
}

#[cfg(test)]
#[path = "npy_tests.rs"]
mod tests;
