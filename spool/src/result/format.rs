//! The header fields specific to results: type, layout, counts.

use super::{Dtype, Layout};
use crate::header::HeaderError;
use dc_model::codec::{ByteReader, ByteWriter, DecodeError};
use thiserror::Error;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ResultFormat {
    /// The type of a value.
    pub dtype: Dtype,
    /// The order of the values.
    pub layout: Layout,
    /// Values per cell; at least 1.
    pub values_per_cell: u32,
    /// Total number of values; a multiple of [`ResultFormat::values_per_cell`].
    pub values: u64,
}

/// An invalid combination of type, layout and counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum ResultFormatError {
    /// A cell must have at least one value.
    #[error("a result needs at least one value a cell")]
    NoValues,
    /// Opaque bytes must have type `u1` and one value per cell.
    #[error("the layout bytes goes with type u1 and one value a cell")]
    BytesLayoutNeedsU1,
    /// The data do not divide evenly into values.
    #[error("{bytes} bytes are not a whole number of {dtype} values")]
    PartialValue { bytes: u64, dtype: Dtype },
    /// The values do not divide evenly among cells.
    #[error("{values} values are not a whole number of cells with {values_per_cell} values each")]
    PartialCell { values: u64, values_per_cell: u32 },
}

impl ResultFormat {
    /// Validates and builds the format of a result of `bytes` bytes.
    pub fn new(
        dtype: Dtype,
        layout: Layout,
        values_per_cell: u32,
        bytes: u64,
    ) -> Result<Self, ResultFormatError> {
        let value_bytes = dtype.bytes() as u64;
        if values_per_cell == 0 {
            return Err(ResultFormatError::NoValues);
        }
        if layout == Layout::Bytes && (dtype != Dtype::U1 || values_per_cell != 1) {
            return Err(ResultFormatError::BytesLayoutNeedsU1);
        }
        if !bytes.is_multiple_of(value_bytes) {
            return Err(ResultFormatError::PartialValue { bytes, dtype });
        }
        let values = bytes / value_bytes;
        if !values.is_multiple_of(u64::from(values_per_cell)) {
            return Err(ResultFormatError::PartialCell { values, values_per_cell });
        }
        Ok(Self { dtype, layout, values_per_cell, values })
    }

    /// Number of cells in the result; for [`Layout::Bytes`], the number of bytes.
    #[must_use]
    pub fn cells(&self) -> u64 {
        self.values / u64::from(self.values_per_cell.max(1))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut w = ByteWriter::new();
        w.u8(self.dtype as u8);
        w.u8(self.layout as u8);
        w.u16(0);
        w.u32(self.values_per_cell);
        w.u64(self.values);
        w.bytes
    }

    /// Decodes a result's format from its header fields; the counts must agree with `payload_bytes`.
    pub(super) fn decode(extension: &[u8], payload_bytes: u64) -> Result<Self, HeaderError> {
        let fields = || {
            let r = &mut ByteReader::new(extension);
            let dtype = Dtype::from_number(r.u8()?).ok_or(DecodeError::Unknown("type of values"))?;
            let layout = Layout::from_number(r.u8()?).ok_or(DecodeError::Unknown("layout"))?;
            let zero = r.u16()?;
            let (values_per_cell, values) = (r.u32()?, r.u64()?);
            r.expect_end()?;
            let format = Self::new(dtype, layout, values_per_cell, payload_bytes);
            match format {
                Ok(format) if zero == 0 && format.values == values => Ok(format),
                _ => Err(DecodeError::Invalid("number of values")),
            }
        };
        fields().map_err(HeaderError::Content)
    }
}
