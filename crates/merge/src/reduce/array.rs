//! Interprets a result as an array: a kernel's typed values, or an `.npy` file stored as opaque bytes.

use crate::npy::{self, NpyError};
use crate::{Dtype, Layout, MergeError, MergePart};
use dc_domain::npy::NpyHeaderError;
use dc_spool::result::ResultReader;
use std::fmt;
use std::io::{self, Read};

/// The type, shape and data offset of an array in a result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ResultArray {
    pub(super) dtype: Dtype,
    pub(super) shape: Vec<u64>,
    /// The number of elements.
    pub(super) values: u64,
    /// The offset of the elements in the payload.
    pub(super) data_offset: u64,
}

impl ResultArray {
    pub(crate) fn from_result(part: &MergePart, reader: &ResultReader) -> Result<Self, MergeError> {
        let head = reader.format();
        if head.layout != Layout::Bytes {
            let mut shape = vec![head.cells()];
            shape.extend((head.values_per_cell > 1).then_some(u64::from(head.values_per_cell)));
            return Ok(Self { dtype: head.dtype, shape, values: head.values, data_offset: 0 });
        }
        let mut input = UnverifiedPayloadReader { reader, at: 0 };
        let header = npy::try_decode(&mut input).and_then(|header| {
            let data_bytes =
                npy::data_bytes(header.dtype, &header.shape).ok_or(NpyHeaderError::ShapeTooLarge)?;
            match input.remaining().cmp(&data_bytes) {
                std::cmp::Ordering::Equal => Ok((header, data_bytes)),
                std::cmp::Ordering::Less => Err(NpyError::Length("shorter")),
                std::cmp::Ordering::Greater => Err(NpyError::Length("longer")),
            }
        });
        let (header, data_bytes) = header.map_err(|error| match error {
            NpyError::Io(error) => part.read_error(error),
            NpyError::Header(NpyHeaderError::BadMagic) => not_an_array_error(part, "is opaque bytes"),
            _ if reader.meta().len < dc_domain::npy::MAGIC_AND_VERSION_BYTES as u64 => {
                not_an_array_error(part, "is opaque bytes")
            }
            error => not_an_array_error(part, error),
        })?;
        let values = data_bytes / header.dtype.bytes() as u64;
        Ok(Self { dtype: header.dtype, shape: header.shape, values, data_offset: input.at })
    }

    /// Checks that another part's array has the type and shape of this one, which belongs to `first`.
    pub(super) fn check_same_shape(
        &self,
        first: &MergePart,
        part: &MergePart,
        other: &Self,
    ) -> Result<(), MergeError> {
        if (self.dtype, &self.shape) == (other.dtype, &other.shape) {
            return Ok(());
        }
        Err(MergeError::ArrayMismatch {
            subtask: part.label(),
            array: other.to_string(),
            first: first.label(),
            first_array: self.to_string(),
        })
    }
}

fn not_an_array_error(part: &MergePart, why: impl ToString) -> MergeError {
    MergeError::NoArray { subtask: part.label(), why: why.to_string() }
}

/// As numpy shows it: `f8 of shape (3, 4)`.
impl fmt::Display for ResultArray {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let axes: Vec<String> = self.shape.iter().map(u64::to_string).collect();
        let comma = if axes.len() == 1 { "," } else { "" };
        write!(f, "{} of shape ({}{comma})", self.dtype, axes.join(", "))
    }
}

/// Reads a result's payload from an offset on, without verifying it.
pub(super) struct UnverifiedPayloadReader<'a> {
    pub(super) reader: &'a ResultReader,
    pub(super) at: u64,
}

impl UnverifiedPayloadReader<'_> {
    fn remaining(&self) -> u64 {
        self.reader.meta().len.saturating_sub(self.at)
    }
}

impl Read for UnverifiedPayloadReader<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let len = usize::try_from(self.remaining()).unwrap_or(usize::MAX).min(out.len());
        let out = out.get_mut(..len).unwrap_or_default();
        self.reader.read_at(self.at, out).map_err(io::Error::other)?;
        self.at += len as u64;
        Ok(len)
    }
}
