//! Reads the first image of a TIFF file as GDAL does: with its missing value, scale, mask and georeference.
//!
//! libtiff decodes the usual types, so that nodes without GDAL find the same cells.

mod library;
mod masked;

use super::datasets::{SlabDataset, unreadable};
use super::gdal::GdalRaster;
use crate::geotiff::{GDAL_METADATA_TAG, GDAL_NODATA_TAG};
use crate::netcdf::{NetCdfAttribute, NetCdfHeader, NetCdfType, NetCdfVariable};
use crate::{ArrayDataset, DomainError, GeoReference};
use library::TiffFile;
use masked::MaskedImage;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

const TIFF_VARIABLE_NAME: &str = "values";

/// Opens a TIFF file as a dataset, with the georeference of its tags. `band` is the band whose scale and mask apply.
pub(super) fn open(
    file: &File,
    path: Option<&Path>,
    band: u64,
) -> Result<(Box<dyn ArrayDataset>, GeoReference), DomainError> {
    let image = TiffFile::open(file)?;
    let map = GeoReference::from_tiff_tags(image.georeferencing_tags());
    let metadata = image.text(GDAL_METADATA_TAG);
    let Some(dtype) = image.dtype().filter(|_| !metadata.contains("\"NODATA_VALUES\"")) else {
        let name = path.map_or_else(|| format!("/proc/self/fd/{}", file.as_raw_fd()).into(), Path::to_owned);
        let raster = open_with_gdal(&name)
            .map_err(|why| tiff_error(&format!("has a rare type of values or of mask; {why}")))?;
        return Ok((Box::new(raster.into_dataset()), map));
    };
    let auxiliary = path.map(auxiliary_xml).unwrap_or_default();
    let of_band = auxiliary.split(&format!("<PAMRasterBand band=\"{}\"", band.saturating_add(1))).nth(1);
    let auxiliary = of_band.and_then(|rest| rest.split("</PAMRasterBand").next()).unwrap_or_default();
    let in_auxiliary = auxiliary.split("<NoDataValue").nth(1).and_then(|rest| number_after(rest, ">"));
    let nodata = in_auxiliary.or_else(|| image.text(GDAL_NODATA_TAG).trim().parse().ok());
    let mask = find_mask(file, path, &image, nodata.is_none().then_some(band))?;
    let shape = image.shape()?;
    // Without a declared value none is missing, whatever NetCDF's default is. A mask replaces the value.
    let missing = nodata.filter(|_| mask.is_none()).unwrap_or(f64::NAN);
    let mut header = raster_header(shape, dtype.netcdf_type(), missing);
    for (element, role, name) in [("<Scale>", "scale", "scale_factor"), ("<Offset>", "offset", "add_offset")]
    {
        let in_tag = || number_after(&metadata, &format!("sample=\"{band}\" role=\"{role}\">"));
        let number = number_after(auxiliary, element).or_else(in_tag);
        header.variables[0]
            .attributes
            .extend(number.map(|number| NetCdfAttribute::from_numbers(name, [number])));
    }
    let values = SlabDataset::new(header, image.into_slabs(dtype, nodata)?);
    Ok(match mask {
        Some((mask, mask_band)) => (Box::new(MaskedImage::dataset(values, mask, mask_band)?), map),
        None => (Box::new(values), map),
    })
}

/// The image and the band that mask the values: an internal mask, a `.msk` file, or the alpha band if `band` is another.
fn find_mask(
    file: &File,
    path: Option<&Path>,
    image: &TiffFile,
    band: Option<u64>,
) -> Result<Option<(TiffFile, u64)>, DomainError> {
    if let Some(mask) = TiffFile::open(file)?.into_internal_mask() {
        return Ok(Some((mask, 0)));
    }
    if let Some(beside) = path.map(|path| with_suffix(path, ".msk")).filter(|it| it.is_file()) {
        return Ok(Some((TiffFile::open(&File::open(beside).map_err(unreadable)?)?, 0)));
    }
    let alpha = image.alpha_band().filter(|alpha| band.is_some_and(|band| band != *alpha));
    alpha.map(|alpha| Ok((TiffFile::open(file)?, alpha))).transpose()
}

/// Adds what GDAL knows of a file to the georeference of its tags: the reference system, and what files beside it say.
pub(super) fn complete_georeference(path: &Path, of_tags: GeoReference) -> GeoReference {
    let auxiliary = auxiliary_xml(path);
    let is_overridden = ["<SRS", "<GeoTransform", "<GCPList"].iter().any(|it| auxiliary.contains(it));
    let is_placed = of_tags.transform.is_some() || !of_tags.control_points.is_empty();
    let has_world_file = !is_placed && ["tfw", "wld"].iter().any(|it| path.with_extension(it).is_file());
    let has_system = of_tags.has_tiff_system();
    if !has_system && !is_overridden && !has_world_file {
        return of_tags;
    }
    match open_with_gdal(path).map(|raster| raster.georeference()) {
        Ok(found) if is_overridden || has_world_file => GeoReference { dropped: of_tags.dropped, ..found },
        Ok(found) => GeoReference { wkt: found.wkt, epsg: of_tags.epsg.or(found.epsg), ..of_tags },
        Err(why) => {
            let what = match of_tags.epsg {
                _ if is_overridden || has_world_file => "the georeference in the files beside the domain",
                None => "the reference system",
                Some(_) => return of_tags,
            };
            GeoReference { dropped: [of_tags.dropped, vec![format!("{what} ({why})")]].concat(), ..of_tags }
        }
    }
}

fn open_with_gdal(path: &Path) -> Result<GdalRaster, String> {
    // GDAL takes some relative paths for addresses.
    GdalRaster::open(std::path::absolute(path).map_err(|error| error.to_string())?.as_os_str(), c"GTiff")
}

/// The header of a raster of these bands, rows and columns.
pub(super) fn raster_header([bands, ny, nx]: [u64; 3], kind: NetCdfType, missing: f64) -> NetCdfHeader {
    let mut header = NetCdfHeader::new([("band", bands), ("y", ny), ("x", nx)]);
    let attributes = vec![NetCdfAttribute::from_numbers("_FillValue", [missing])];
    header.variables.push(NetCdfVariable::new(TIFF_VARIABLE_NAME, kind, vec![0, 1, 2], attributes));
    header
}

fn tiff_error(why: &str) -> DomainError {
    DomainError::Unreadable(format!("this TIFF file {why}"))
}

/// The text of the file in which GDAL keeps what it could not write into this one; empty if there is none.
fn auxiliary_xml(path: &Path) -> String {
    let beside = Some(with_suffix(path, ".aux.xml")).filter(|it| it.is_file());
    beside.and_then(|it| dc_sys::files::read_input_text(it).ok()).unwrap_or_default()
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn number_after(xml: &str, marker: &str) -> Option<f64> {
    xml.split_once(marker)?.1.split('<').next()?.trim().parse().ok()
}
