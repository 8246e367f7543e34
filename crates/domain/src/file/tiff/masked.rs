//! Presents an image and its mask as floats, with NaN where the mask is 0.

use super::library::TiffFile;
use super::{raster_header, tiff_error};
use crate::file::datasets::{SlabDataset, SlabSource, try_alloc_buffer};
use crate::netcdf::{NetCdfHeader, NetCdfType};
use crate::{ArrayDataset, DomainError};

#[derive(Debug)]
pub(super) struct MaskedImage {
    values: SlabDataset<TiffFile>,
    mask: SlabDataset<TiffFile>,
    mask_band: u64,
}

impl MaskedImage {
    pub fn dataset(
        values: SlabDataset<TiffFile>,
        mask: TiffFile,
        mask_band: u64,
    ) -> Result<SlabDataset<Self>, DomainError> {
        let (mut header, shape) = (values.header().clone(), mask.shape()?);
        let fits = shape[1..].iter().eq(header.dimensions[1..].iter().map(|it| &it.length));
        let dtype =
            mask.dtype().filter(|_| fits).ok_or_else(|| tiff_error("has a mask that does not fit it"))?;
        let mask =
            SlabDataset::new(raster_header(shape, dtype.netcdf_type(), 0.0), mask.into_slabs(dtype, None)?);
        if header.variables[0].kind != NetCdfType::Float {
            header.variables[0].kind = NetCdfType::Double;
        }
        Ok(SlabDataset::new(header, Self { values, mask, mask_band }))
    }
}

/// Reads a row. Rows are counted through all bands.
fn read_row(image: &mut SlabDataset<TiffFile>, row: u64) -> Result<Vec<f64>, DomainError> {
    let (variable, nx) = (&image.header().variables[0], image.header().dimensions[2].length);
    let (kind, begin) = (variable.kind, variable.begin);
    let mut bytes = try_alloc_buffer(nx * u64::from(kind.bytes()))?;
    image.read_at(begin + row * bytes.len() as u64, &mut bytes)?;
    Ok(bytes.chunks_exact(kind.bytes().into()).map(|value| kind.decode_number(value)).collect())
}

impl SlabSource for MaskedImage {
    fn chunk_lengths(&self, _: &NetCdfHeader, variable: usize) -> Option<Vec<u64>> {
        self.values.chunk_lengths(variable)
    }

    fn read_slab(&mut self, header: &NetCdfHeader, _: usize, at: u64) -> Result<(u64, Vec<u8>), DomainError> {
        let (kind, ny) = (header.variables[0].kind, header.dimensions[1].length);
        let row_bytes = header.dimensions[2].length * u64::from(kind.bytes());
        let (row, mut slab) = (at / row_bytes, Vec::new());
        let mask = read_row(&mut self.mask, self.mask_band * ny + row % ny)?;
        for (value, mask) in read_row(&mut self.values, row)?.into_iter().zip(mask) {
            kind.encode_number(if mask == 0.0 { f64::NAN } else { value }, &mut slab);
        }
        Ok((row * row_bytes, slab))
    }
}
