//! The header of an `.npy` file for results: little-endian, in C order. `dc_model::npy` parses it.

use super::{NpyError, data_bytes};
use crate::{Dtype, value};
use dc_domain::npy as bytes;
use dc_domain::npy::{DIMENSIONS_MAX, MAGIC_AND_VERSION_BYTES, NPY_MAGIC, NpyHeaderError};
use std::fmt::Write as _;
use std::io::Read;

/// The alignment of the array data in an `.npy` file: the header is padded to a multiple of this.
pub const HEADER_ALIGN_BYTES: usize = 64;

/// The array's type and shape.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NpyArrayHeader {
    pub dtype: Dtype,
    /// Length of each axis, the slowest first.
    pub shape: Vec<u64>,
}

/// Encodes an `.npy` header of version 1.0, padded so that the data after it is aligned.
///
/// # Errors
/// [`HeaderError::Shape`] when the array's size overflows, or there are too many axes.
pub fn encode(header: &NpyArrayHeader) -> Result<Vec<u8>, NpyError> {
    if header.shape.len() > DIMENSIONS_MAX || data_bytes(header.dtype, &header.shape).is_none() {
        return Err(NpyHeaderError::ShapeTooLarge.into());
    }
    let mut shape = String::new();
    for (i, n) in header.shape.iter().enumerate() {
        let _ = write!(shape, "{}{n}", if i == 0 { "" } else { ", " });
    }
    if header.shape.len() == 1 {
        shape.push(',');
    }
    let text = format!(
        "{{'descr': '{}', 'fortran_order': False, 'shape': ({shape}), }}",
        value::numpy_type_string(header.dtype)
    );
    const NPY_PREFIX_BYTES: usize = NPY_MAGIC.len() + 2 + 2;
    let total = (NPY_PREFIX_BYTES + text.len() + 1).next_multiple_of(HEADER_ALIGN_BYTES);
    let length = u16::try_from(total - NPY_PREFIX_BYTES).map_err(|_| NpyHeaderError::ShapeTooLarge)?;

    let mut bytes = Vec::with_capacity(total);
    bytes.extend_from_slice(NPY_MAGIC);
    bytes.extend_from_slice(&[1, 0]);
    bytes.extend_from_slice(&length.to_le_bytes());
    bytes.extend_from_slice(text.as_bytes());
    bytes.resize(total - 1, b' ');
    bytes.push(b'\n');
    Ok(bytes)
}

/// Reads a header from the front of `input`, which is then at the array's data.
pub fn try_decode(input: &mut impl Read) -> Result<NpyArrayHeader, NpyError> {
    let mut first = [0; MAGIC_AND_VERSION_BYTES];
    read_exact(input, &mut first)?;
    let mut prefix = first.to_vec();
    prefix.resize(bytes::prefix_bytes(&first)?, 0);
    read_exact(input, &mut prefix[MAGIC_AND_VERSION_BYTES..])?;
    let mut text = vec![0; bytes::dictionary_bytes(&prefix)?];
    read_exact(input, &mut text)?;
    let header = bytes::NpyHeader::parse(&text)?;
    if header.fortran_order {
        return Err(NpyError::FortranOrder);
    }
    let dtype =
        value::parse_numpy_type_string(&header.descr_text).ok_or(NpyError::Type(header.descr_text))?;
    data_bytes(dtype, &header.shape).ok_or(NpyHeaderError::ShapeTooLarge)?;
    Ok(NpyArrayHeader { dtype, shape: header.shape })
}

fn read_exact(input: &mut impl Read, bytes: &mut [u8]) -> Result<(), NpyError> {
    input.read_exact(bytes).map_err(|e| match e.kind() {
        std::io::ErrorKind::UnexpectedEof => NpyError::Length("shorter"),
        _ => NpyError::Io(e),
    })
}
