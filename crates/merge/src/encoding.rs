//! The file formats of a grid: numpy's array, raw values, a PGM image, NetCDF or GeoTIFF; and how each encodes values.

use crate::content::ResultContent;
use crate::fill::{FillValue, encode_fill_value};
use crate::{Dtype, FillValueError, GeoTiffOutput, NetCdfOutput, npy, value};

/// The file format of a grid.
#[derive(Clone, Copy, Debug)]
pub enum GridFormat<'a> {
    /// Numpy's format, of shape (ny, nx), or (ny, nx, k) with k values per cell.
    Npy,
    /// The same values without a header: little-endian, row by row, the values of a cell together.
    Raw,
    /// An image: integers as they are, floats scaled onto 1 to 65535.
    Pgm,
    /// Variables of NetCDF's classic formats, with coordinates.
    NetCdf(&'a NetCdfOutput),
    GeoTiff(&'a GeoTiffOutput),
}

/// The range of result values that a PGM image maps onto its gray levels.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct ImageScale {
    /// The value shown as 1 in the image.
    pub min: f64,
    /// The value shown as 65535 in the image.
    pub max: f64,
}

/// The gray value of cells without a finite value in a scaled image.
const NO_VALUE_GRAY_LEVEL: u16 = 0;
const GRAY_LEVEL_MAX: u16 = u16::MAX;

/// How the values of a merged grid are encoded in its output file.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct GridEncoding {
    dtype: Dtype,
    /// Bytes of a cell in the file.
    pub(crate) cell_bytes: usize,
    /// The bytes written for a cell that has no result.
    pub(crate) fill: Vec<u8>,
    pub(crate) header: Vec<u8>,
    conversion: ValueConversion,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum ValueConversion {
    AsIs,
    /// Integers are written as 16-bit big-endian gray values.
    Gray,
    Scaled(ImageScale),
}

impl GridEncoding {
    /// Creates the encoding for an `.npy` or raw output file.
    pub(crate) fn for_array(
        format: GridFormat<'_>,
        cells: &[u64],
        values: u32,
        dtype: Dtype,
        fill: Option<&FillValue>,
    ) -> Result<Option<Self>, FillValueError> {
        let shape = cells.iter().copied().chain((values != 1).then_some(values.into())).collect();
        let values = values as usize;
        let fill = encode_fill_value(fill, dtype)?.repeat(values);
        let header = match format {
            GridFormat::Npy => npy::encode(&npy::NpyArrayHeader { dtype, shape }).ok(),
            _ => Some(Vec::new()),
        };
        Ok(header.map(|header| Self {
            dtype,
            cell_bytes: dtype.bytes() * values,
            fill,
            header,
            conversion: ValueConversion::AsIs,
        }))
    }

    /// Creates the encoding for a PGM image with one value per cell. With `scale`, the fill value is ignored.
    pub(crate) fn for_image(
        nx: u32,
        ny: u32,
        dtype: Dtype,
        fill: Option<&FillValue>,
        scale: Option<ImageScale>,
    ) -> Result<Self, FillValueError> {
        let gray = if dtype == Dtype::U1 { Dtype::U1 } else { Dtype::U2 };
        let zero: FillValue = "0".parse()?;
        let fill = match scale {
            Some(_) => NO_VALUE_GRAY_LEVEL.to_be_bytes().to_vec(),
            None => {
                let mut bytes = fill.unwrap_or(&zero).encode(gray)?;
                bytes.reverse();
                bytes
            }
        };
        let (maxval, conversion) = match (scale, gray) {
            (Some(scale), _) => (GRAY_LEVEL_MAX, ValueConversion::Scaled(scale)),
            (None, Dtype::U1) => (u8::MAX.into(), ValueConversion::AsIs),
            (None, _) => (GRAY_LEVEL_MAX, ValueConversion::Gray),
        };
        let comment = scale.map_or_else(String::new, |ImageScale { min, max }| {
            format!(
                "# {dtype}: 1 is {min:e}, {GRAY_LEVEL_MAX} is {max:e}, linear between; {NO_VALUE_GRAY_LEVEL} is no value\n"
            )
        });
        let header = format!("P5\n{comment}{nx} {ny}\n{maxval}\n").into_bytes();
        Ok(Self { dtype, cell_bytes: gray.bytes(), fill, header, conversion })
    }

    /// Like [`GridEncoding::encode_values`], for whole cells: a value that the result declares as missing becomes the
    /// fill value.
    pub(crate) fn encode_cells(
        &self,
        cells: &[u8],
        content: &ResultContent,
        out: &mut Vec<u8>,
    ) -> Result<(), (usize, f64)> {
        let fill = &self.fill[..self.fill.len() / content.value_offsets().count()];
        for (nth, cell) in cells.chunks_exact(content.description.cell_bytes() as usize).enumerate() {
            for (value, (_, variable)) in cell.chunks_exact(self.dtype.bytes()).zip(content.value_offsets()) {
                match variable.missing.as_deref() == Some(value) {
                    true => out.extend_from_slice(fill),
                    false => self.encode_values(value, out).map_err(|(_, real)| (nth, real))?,
                }
            }
        }
        Ok(())
    }

    /// Appends values of the results' type to `out`, encoded for the file.
    ///
    /// # Errors
    /// The position and the value of the first one that the file cannot hold.
    pub(crate) fn encode_values(&self, values: &[u8], out: &mut Vec<u8>) -> Result<(), (usize, f64)> {
        if self.conversion == ValueConversion::AsIs {
            out.extend_from_slice(values);
            return Ok(());
        }
        for (at, bytes) in values.chunks_exact(self.dtype.bytes()).enumerate() {
            let real = value::to_f64(self.dtype, bytes);
            let gray = match self.conversion {
                ValueConversion::Scaled(scale) => scale_to_gray(real, scale),
                // No integer is rounded into the range of 16 bits: those beyond 2^53 are far away from it.
                _ if (0.0..=f64::from(GRAY_LEVEL_MAX)).contains(&real) => real as u16,
                _ => return Err((at, real)),
            };
            out.extend_from_slice(&gray.to_be_bytes());
        }
        Ok(())
    }
}

fn scale_to_gray(real: f64, ImageScale { min, max }: ImageScale) -> u16 {
    if !real.is_finite() {
        return NO_VALUE_GRAY_LEVEL;
    }
    // Halved first: the difference of two doubles may overflow.
    let (span, above) = (max / 2.0 - min / 2.0, real / 2.0 - min / 2.0);
    let share = if span > 0.0 { (above / span).clamp(0.0, 1.0) } else { 0.0 };
    1 + (share * f64::from(GRAY_LEVEL_MAX - 1)).round() as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floats_scale_to_full_range_and_non_finite_to_0() {
        let scale = ImageScale { min: -2.0, max: 30.0 };
        let grays: Vec<_> =
            [-2.0, 30.0, 14.0, f64::NAN, f64::INFINITY].iter().map(|v| scale_to_gray(*v, scale)).collect();
        assert_eq!(grays, [1, 65_535, 32_768, 0, 0]);
        assert_eq!(scale_to_gray(5.0, ImageScale { min: 5.0, max: 5.0 }), 1);
        let wide = ImageScale { min: -f64::MAX, max: f64::MAX };
        assert_eq!(
            (scale_to_gray(-f64::MAX, wide), scale_to_gray(0.0, wide), scale_to_gray(f64::MAX, wide)),
            (1, 32_768, 65_535)
        );
    }

    #[test]
    fn pgm_header_and_values_are_encoded() {
        let form = GridEncoding::for_image(3, 2, Dtype::F8, None, Some(ImageScale { min: -1.5, max: 20.0 }))
            .unwrap();
        assert_eq!(
            String::from_utf8(form.header).unwrap(),
            "P5\n# f8: 1 is -1.5e0, 65535 is 2e1, linear between; 0 is no value\n3 2\n65535\n"
        );
        let form = GridEncoding::for_image(3, 2, Dtype::I4, Some(&"7".parse().unwrap()), None).unwrap();
        assert_eq!(form.fill, [0, 7], "big-endian");
        let mut out = Vec::new();
        form.encode_values(&[1, 2, 0, 0], &mut out).unwrap();
        assert_eq!(out, [2, 1]);
        assert_eq!(form.encode_values(&(-3i32).to_le_bytes(), &mut out), Err((0, -3.0)));
        assert!(GridEncoding::for_image(3, 2, Dtype::U1, Some(&"256".parse().unwrap()), None).is_err());
    }
}
