//! Interprets a result as an array: a kernel's typed values, or an `.npy` file stored as opaque bytes.

use crate::npy::{self, NpyError};
use crate::{Dtype, Layout, MergeError, Part};
use dc_domain::npy::HeaderError;
use dc_spool::result::Reader;
use std::fmt;
use std::io::{self, Read};

/// The type, shape and data offset of an array in a result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Array {
    pub(super) dtype: Dtype,
    pub(super) shape: Vec<u64>,
    /// The number of elements.
    pub(super) values: u64,
    /// The offset of the elements in the payload.
    pub(super) data_at: u64,
}

impl Array {
    pub(super) fn of(part: &Part, reader: &Reader) -> Result<Self, MergeError> {
        let head = reader.head();
        if head.layout != Layout::Bytes {
            let mut shape = vec![head.cells()];
            shape.extend((head.values_per_cell > 1).then_some(u64::from(head.values_per_cell)));
            return Ok(Self { dtype: head.dtype, shape, values: head.values, data_at: 0 });
        }
        let mut input = Rest { reader, at: 0 };
        let header = npy::try_decode(&mut input).and_then(|header| {
            let data_bytes = npy::data_bytes(header.dtype, &header.shape).ok_or(HeaderError::Shape)?;
            match input.left().cmp(&data_bytes) {
                std::cmp::Ordering::Equal => Ok((header, data_bytes)),
                std::cmp::Ordering::Less => Err(NpyError::Length("shorter")),
                std::cmp::Ordering::Greater => Err(NpyError::Length("longer")),
            }
        });
        let (header, data_bytes) = header.map_err(|error| match error {
            NpyError::Io(error) => part.unusable(error),
            NpyError::Header(HeaderError::Magic) => no_array(part, "is opaque bytes"),
            _ if reader.meta().len < dc_domain::npy::FIRST_BYTES as u64 => no_array(part, "is opaque bytes"),
            error => no_array(part, error),
        })?;
        let values = data_bytes / header.dtype.bytes() as u64;
        Ok(Self { dtype: header.dtype, shape: header.shape, values, data_at: input.at })
    }

    /// Checks that another part's array has the type and shape of this one, which belongs to `first`.
    pub(super) fn try_same(&self, first: &Part, part: &Part, other: &Self) -> Result<(), MergeError> {
        if (self.dtype, &self.shape) == (other.dtype, &other.shape) {
            return Ok(());
        }
        Err(MergeError::Arrays {
            subtask: part.shown(),
            array: other.to_string(),
            first: first.shown(),
            first_array: self.to_string(),
        })
    }
}

fn no_array(part: &Part, why: impl ToString) -> MergeError {
    MergeError::NoArray { subtask: part.shown(), why: why.to_string() }
}

/// As numpy shows it: `f8 of shape (3, 4)`.
impl fmt::Display for Array {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let axes: Vec<String> = self.shape.iter().map(u64::to_string).collect();
        let comma = if axes.len() == 1 { "," } else { "" };
        write!(f, "{} of shape ({}{comma})", self.dtype, axes.join(", "))
    }
}

/// Reads a result's payload from an offset on, without verifying it.
pub(super) struct Rest<'a> {
    pub(super) reader: &'a Reader,
    pub(super) at: u64,
}

impl Rest<'_> {
    fn left(&self) -> u64 {
        self.reader.meta().len.saturating_sub(self.at)
    }
}

impl Read for Rest<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let len = usize::try_from(self.left()).unwrap_or(usize::MAX).min(out.len());
        let out = out.get_mut(..len).unwrap_or_default();
        self.reader.read_at(self.at, out).map_err(io::Error::other)?;
        self.at += len as u64;
        Ok(len)
    }
}
