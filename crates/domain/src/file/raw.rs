//! Raw values without a header, as MITgcm writes them. The shape and type replace the variable name:
//! `COLUMNSxROWS[xLEVELS…],TYPE`, as in `90x40,f4be`.

use super::datasets::{SlabDataset, SlabSource, try_alloc_buffer, unreadable};
use crate::DomainError;
use crate::dtype::Dtype;
use crate::netcdf::{NetCdfHeader, NetCdfVariable};
use std::fs::File;
use std::os::unix::fs::FileExt;

const SLAB_BYTES: u64 = 1 << 20;
const AXIS_NAMES: [&str; 4] = ["x", "y", "level", "record"];

#[derive(Debug)]
pub(super) struct RawArrayShape<'a> {
    text: &'a str,
    /// The length of each axis, the fastest-varying first.
    lengths: Vec<u64>,
    dtype: Dtype,
    is_little_endian: bool,
}

#[derive(Debug)]
pub(super) struct RawArrayFile {
    file: File,
    is_little_endian: bool,
}

impl<'a> RawArrayShape<'a> {
    /// Parses the shape and type of raw values, such as `90x40,f4be`; `None` if the text does not begin with a shape
    /// and a comma.
    pub(super) fn parse(text: &'a str) -> Option<Result<Self, DomainError>> {
        let (shape, kind) = text.split_once(',')?;
        let lengths: Vec<u64> = shape.split('x').map(|length| length.parse().ok()).collect::<Option<_>>()?;
        let (code, order) = kind.split_at_checked(2).unwrap_or_default();
        let dtype = Dtype::parse(code)
            .filter(|it| matches!(order, "be" | "le") || order.is_empty() && it.bytes() == 1);
        Some(match dtype.filter(|_| (2..=AXIS_NAMES.len()).contains(&lengths.len()) && !lengths.contains(&0)) {
            Some(dtype) => Ok(Self { text, lengths, dtype, is_little_endian: order == "le" }),
            None => Err(DomainError::Unreadable(
                "raw values are given as FILE:COLUMNSxROWS[xLEVELS],TYPE; a type is u1 or i1, or one of u2 i2 u4 i4 u8 \
                 i8 f4 f8 and its byte order, be or le, as in 90x40,f4be"
                    .to_owned(),
            )),
        })
    }

    pub(super) fn open(self, file: File) -> Result<SlabDataset<RawArrayFile>, DomainError> {
        let mut header = NetCdfHeader::new(AXIS_NAMES.into_iter().zip(self.lengths.iter().copied()));
        let axes = (0..self.lengths.len()).rev().collect();
        let variable = NetCdfVariable::new(self.text, self.dtype.netcdf_type(), axes, Vec::new());
        let (expected, found) = (header.value_bytes(&variable), file.metadata().map_err(unreadable)?.len());
        if expected != found {
            return Err(DomainError::Unreadable(format!(
                "{} takes {expected} bytes, the file has {found}: check shape and type",
                self.text
            )));
        }
        header.variables.push(variable);
        Ok(SlabDataset::new(header, RawArrayFile { file, is_little_endian: self.is_little_endian }))
    }
}

impl SlabSource for RawArrayFile {
    fn read_slab(
        &mut self,
        header: &NetCdfHeader,
        variable: usize,
        at: u64,
    ) -> Result<(u64, Vec<u8>), DomainError> {
        let (variable, start) = (&header.variables[variable], at - at % SLAB_BYTES);
        let mut values = try_alloc_buffer((header.value_bytes(variable) - start).min(SLAB_BYTES))?;
        self.file.read_exact_at(&mut values, start).map_err(unreadable)?;
        if self.is_little_endian {
            values.chunks_exact_mut(variable.kind.bytes().into()).for_each(<[u8]>::reverse);
        }
        Ok((start, values))
    }
}
