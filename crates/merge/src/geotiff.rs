//! A grid as a GeoTIFF file: a band for each value of a cell, uncompressed. Beyond 4 GiB it is a BigTIFF file.

use crate::content::ResultContent;
use crate::fill::FillValue;
use crate::grid_file::GridFileWriter;
use crate::planes::PlaneEncoder;
use crate::reorder::PlaneStack;
use crate::{Dtype, MergeError, value};
use dc_domain::geotiff::{GDAL_METADATA_TAG, GDAL_NODATA_TAG, TiffTag, TiffTagValues};
use dc_domain::{Domain, GeoReference, GridOrientation};
use dc_spool::result::ResultVariable;
use dc_sys::files::AtomicFile;
use std::fmt::Write;

const STRIP_BYTES: u64 = 256 << 10;
const STRIP_OFFSETS_TAG: u16 = 273;
const STRIP_BYTES_TAG: u16 = 279;

/// Where the image of a GeoTIFF file lies, and how the grid is turned for it.
#[derive(Debug)]
pub struct GeoTiffOutput {
    pub map: GeoReference,
    pub orientation: GridOrientation,
}

/// The type of all bands, and the value that GDAL takes for a missing one.
pub(crate) struct BandType {
    dtype: Dtype,
    nodata: Option<FillValue>,
}

impl BandType {
    /// Without `--fill`, integers get an end of their range that no result has, or else a wider type. `range` has the
    /// least and the greatest value.
    pub(crate) fn choose(
        variables: &[ResultVariable],
        fill: Option<&FillValue>,
        (has_gaps, range): (bool, (f64, f64)),
    ) -> Result<Self, MergeError> {
        let dtype = Some(variables[0].dtype).filter(|first| variables.iter().all(|it| it.dtype == *first));
        let dtype = dtype.unwrap_or(Dtype::F8);
        let (bits, is_signed) = (8 * dtype.bytes() as u32, dtype.code().starts_with('i'));
        let least = if is_signed { -(1i128 << (bits - 1)) } else { 0 };
        let greatest = least + (1i128 << bits) - 1;
        let (dtype, nodata) = match dtype {
            _ if fill.is_some() => return Ok(Self { dtype, nodata: fill.cloned() }),
            Dtype::F4 | Dtype::F8 => (dtype, "nan".to_owned()),
            _ if !has_gaps => return Ok(Self { dtype, nodata: None }),
            _ if is_signed && range.0 > least as f64 => (dtype, least.to_string()),
            _ if range.1 < greatest as f64 => (dtype, greatest.to_string()),
            _ if range.0 > least as f64 => (dtype, least.to_string()),
            Dtype::U1 | Dtype::I1 => (Dtype::I2, i16::MIN.to_string()),
            Dtype::U2 | Dtype::I2 => (Dtype::I4, i32::MIN.to_string()),
            Dtype::U4 | Dtype::I4 => (Dtype::F8, "nan".to_owned()),
            Dtype::U8 | Dtype::I8 => return Err(crate::FillValueError::Needed(dtype).into()),
        };
        Ok(Self { dtype, nodata: Some(nodata.parse()?) })
    }
}

impl GeoTiffOutput {
    /// Writes all of the file but its bands.
    pub(crate) fn write_skeleton(
        &self,
        file: AtomicFile,
        domain: &Domain,
        content: &ResultContent,
        BandType { dtype, nodata }: BandType,
    ) -> Result<(GridFileWriter, PlaneEncoder), MergeError> {
        let values = content.value_offsets().count();
        let bands = u16::try_from(values).map_err(|_| MergeError::Bands { values })?;
        let mut fill = nodata.as_ref().map_or(Ok(vec![0; dtype.bytes()]), |it| it.encode(dtype))?;
        let nodata = nodata.map(|_| match dtype.is_float() {
            true => format!("{:?}", value::to_f64(dtype, &fill)).to_lowercase(),
            false => value::format_value(dtype, &fill),
        });
        fill.reverse();
        let (width, height) = self.orientation.image_size((domain.nx(), domain.ny()));
        let mut tags = image_tags([width, height].map(u64::from), bands, dtype);
        tags.extend(self.map.to_tiff_tags());
        let texts = [(GDAL_METADATA_TAG, band_metadata(content.variables())), (GDAL_NODATA_TAG, nodata)];
        tags.extend(
            texts
                .into_iter()
                .filter_map(|(number, it)| Some(TiffTag { number, values: TiffTagValues::Text(it?) })),
        );
        let data_bytes = domain.full_block().area().checked_mul(u64::from(bands) * dtype.bytes() as u64);
        let header = encode_header(tags, data_bytes.unwrap_or(u64::MAX));
        let file_bytes = data_bytes.and_then(|bytes| bytes.checked_add(header.len() as u64));
        let mut out = GridFileWriter::try_new(file, domain, file_bytes, values * dtype.bytes())?;
        out.write_at(0, &header)?;
        let mut planes = PlaneEncoder::default();
        planes.add(PlaneStack { offset: header.len() as u64, planes: values, fill }, dtype);
        Ok((out, planes))
    }
}

/// The tags of an image whose bands follow each other, without the strips' offsets.
fn image_tags([width, height]: [u64; 2], bands: u16, dtype: Dtype) -> Vec<TiffTag> {
    use TiffTagValues::{Longs, Shorts};
    let row_bytes = width * dtype.bytes() as u64;
    let rows = (STRIP_BYTES / row_bytes).clamp(1, height);
    let strips: Vec<u64> =
        (0..height).step_by(rows as usize).map(|top| rows.min(height - top) * row_bytes).collect();
    let format = 1 + "uif".find(&dtype.code()[..1]).unwrap_or(0) as u16;
    let tags = [
        (256, Longs(vec![width])),
        (257, Longs(vec![height])),
        (258, Shorts(vec![8 * dtype.bytes() as u16; bands.into()])),
        // No compression, and gray values.
        (259, Shorts(vec![1])),
        (262, Shorts(vec![1])),
        (277, Shorts(vec![bands])),
        (278, Longs(vec![rows])),
        (STRIP_BYTES_TAG, Longs(strips.repeat(bands.into()))),
        // Separate planes, of which those after the first have no special meaning.
        (284, Shorts(vec![2])),
        (338, Shorts(vec![0; usize::from(bands) - 1])),
        (339, Shorts(vec![format; bands.into()])),
    ];
    tags.into_iter()
        .filter(|it| it.1 != Shorts(Vec::new()))
        .map(|(number, values)| TiffTag { number, values })
        .collect()
}

/// GDAL's XML with the names, units and scales of the bands; `None` if they have none.
fn band_metadata(variables: &[ResultVariable]) -> Option<String> {
    // GDAL unescapes twice.
    let escape = |text: &str| text.replace('&', "&amp;amp;").replace('<', "&amp;lt;").replace('\0', "");
    let (bands, mut items) =
        (variables.iter().flat_map(|it| (0..it.values).map(move |at| (it, at))), String::new());
    for (band, (variable, at)) in bands.enumerate() {
        let name = variable
            .name
            .as_ref()
            .map(|it| if variable.values > 1 { format!("{it}[{at}]") } else { it.clone() });
        let units = variable.attributes.iter().find(|it| it.name == "units").and_then(|it| it.text());
        let number =
            |name| Some(variable.attributes.iter().find(|it| it.name == name)?.numbers().next()?.to_string());
        let all = [
            ("description", name),
            ("unittype", units),
            ("scale", number("scale_factor")),
            ("offset", number("add_offset")),
        ];
        for (role, text) in all.iter().filter_map(|it| Some((it.0, it.1.as_ref()?))) {
            let (name, text) = (role.to_uppercase(), escape(text));
            let _ = write!(items, r#"<Item name="{name}" sample="{band}" role="{role}">{text}</Item>"#);
        }
    }
    (!items.is_empty()).then(|| format!("<GDALMetadata>{items}</GDALMetadata>"))
}

/// Everything before the strips, which follow each other and take `data_bytes`.
fn encode_header(mut tags: Vec<TiffTag>, data_bytes: u64) -> Vec<u8> {
    let strips = tags.iter().find_map(|tag| match &tag.values {
        TiffTagValues::Longs(lengths) if tag.number == STRIP_BYTES_TAG => Some(lengths.clone()),
        _ => None,
    });
    tags.push(TiffTag { number: STRIP_OFFSETS_TAG, values: TiffTagValues::Longs(Vec::new()) });
    tags.sort_by_key(|tag| tag.number);
    let mut encode = |is_big: bool, begin: u64| {
        let offsets = strips
            .iter()
            .flatten()
            .scan(begin, |at, bytes| Some(std::mem::replace(at, at.saturating_add(*bytes))));
        let values = TiffTagValues::Longs(offsets.collect());
        tags.iter_mut()
            .filter(|tag| tag.number == STRIP_OFFSETS_TAG)
            .for_each(|tag| tag.values = values.clone());
        encode_directory(&tags, is_big)
    };
    let is_big = data_bytes.saturating_add(encode(false, 0).len() as u64) > u32::MAX.into();
    let length = encode(is_big, 0).len();
    encode(is_big, length as u64)
}

fn encode_directory(tags: &[TiffTag], is_big: bool) -> Vec<u8> {
    let (size, count_size) = if is_big { (8, 8) } else { (4, 2) };
    let number = |value: u64, bytes: usize| value.to_be_bytes()[8 - bytes..].to_vec();
    let mut head = if is_big { b"MM\0+\0\x08\0\0".to_vec() } else { b"MM\0*".to_vec() };
    head.extend(number(2 * size as u64, size));
    head.extend(number(tags.len() as u64, count_size));
    let (values_at, mut values) = (head.len() + tags.len() * (4 + 2 * size) + size, Vec::new());
    for tag in tags {
        let (kind, width, mut bytes): (u16, usize, Vec<u8>) = match &tag.values {
            TiffTagValues::Text(text) => (2, 1, text.bytes().chain([0]).collect()),
            TiffTagValues::Shorts(all) => (3, 2, all.iter().flat_map(|it| it.to_be_bytes()).collect()),
            TiffTagValues::Longs(all) => {
                (if is_big { 16 } else { 4 }, size, all.iter().flat_map(|it| number(*it, size)).collect())
            }
            TiffTagValues::Doubles(all) => (12, 8, all.iter().flat_map(|it| it.to_be_bytes()).collect()),
        };
        head.extend([tag.number, kind].map(u16::to_be_bytes).concat());
        head.extend(number((bytes.len() / width) as u64, size));
        if bytes.len() > size {
            head.extend(number((values_at + values.len()) as u64, size));
            bytes.resize(bytes.len().next_multiple_of(2), 0);
            values.extend(bytes);
        } else {
            bytes.resize(size, 0);
            head.extend(bytes);
        }
    }
    [head, number(0, size), values].concat()
}
