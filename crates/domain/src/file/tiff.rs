//! Reads the first image of a TIFF file through libtiff, with GDAL's missing value and scale, and GeoTIFF's
//! georeferencing.
//!
//! Unsafe because it calls a C library by pointers.
#![allow(unsafe_code)]

use super::datasets::{SlabDataset, SlabSource, to_big_endian, try_alloc_buffer};
use crate::dtype::Dtype;
use crate::netcdf::{NetCdfAttribute, NetCdfHeader, NetCdfVariable};
use crate::{DomainError, GeoReference};
use dc_sys::library::LibrarySpec;
use nix::libc::{c_char, c_int, c_void};
use std::ffi::CStr;
use std::fs::File;
use std::os::fd::{AsRawFd, IntoRawFd};
use std::ptr::null;
use std::sync::{Mutex, PoisonError};

const TIFF_LIBRARY: LibrarySpec = LibrarySpec {
    purpose: "a TIFF file",
    name: "libtiff",
    versions: &[6, 5],
    variable: "DC_TIFF_LIBRARY",
    dependency: None,
    install: "apt install libtiff-tools, dnf install libtiff, conda install libtiff",
};
const TIFF_VARIABLE_NAME: &str = "values";

const WIDTH_TAG: u32 = 256;
const HEIGHT_TAG: u32 = 257;
const BITS_PER_SAMPLE_TAG: u32 = 258;
const PHOTOMETRIC_TAG: u32 = 262;
const SAMPLES_PER_PIXEL_TAG: u32 = 277;
const ROWS_PER_STRIP_TAG: u32 = 278;
const PLANAR_CONFIG_TAG: u32 = 284;
const TILE_WIDTH_TAG: u32 = 322;
const TILE_HEIGHT_TAG: u32 = 323;
const SAMPLE_FORMAT_TAG: u32 = 339;
/// Tags whose values libtiff returns as lists, each with TIFF's number for the values' type.
const PIXEL_SCALE_TAG: (u32, c_int) = (33550, 12);
const TIE_POINTS_TAG: (u32, c_int) = (33922, 12);
const TRANSFORMATION_TAG: (u32, c_int) = (34264, 12);
const GEO_KEYS_TAG: (u32, c_int) = (34735, 3);
const GDAL_METADATA_TAG: (u32, c_int) = (42112, 2);
const GDAL_NODATA_TAG: (u32, c_int) = (42113, 2);
const PHOTOMETRIC_YCBCR: u16 = 6;
/// The read count by which libtiff says that a field's length is passed in 32 bits, not in 16.
const READ_COUNT_32_BIT: c_int = -3;

type TiffHandle = *mut c_void;
type GetFieldFn = unsafe extern "C" fn(TiffHandle, u32, ...) -> c_int;
type FieldQueryFn = unsafe extern "C" fn(*const c_void) -> c_int;
type SetHandler = unsafe extern "C" fn(*const c_void) -> *const c_void;
type DecodeFn = unsafe extern "C" fn(TiffHandle, u32, *mut c_void, isize) -> isize;

dc_sys::functions! {
    struct TiffApi {
        TIFFFdOpen: unsafe extern "C" fn(c_int, *const c_char, *const c_char) -> TiffHandle,
        TIFFClose: unsafe extern "C" fn(TiffHandle),
        TIFFSetWarningHandler: SetHandler,
        TIFFSetErrorHandler: SetHandler,
        TIFFGetField: GetFieldFn,
        TIFFFindField: unsafe extern "C" fn(TiffHandle, u32, c_int) -> *const c_void,
        TIFFFieldPassCount: FieldQueryFn,
        TIFFFieldReadCount: FieldQueryFn,
        TIFFRawStripSize64: unsafe extern "C" fn(TiffHandle, u32) -> u64,
        TIFFReadEncodedStrip: DecodeFn,
        TIFFReadEncodedTile: DecodeFn,
    }
}

impl TiffApi {
    /// Runs `call` with libtiff's messages kept off standard error. A kernel's own handlers are put back afterwards.
    fn with_messages_silenced<T>(&self, call: impl FnOnce() -> T) -> T {
        // The handlers are global: a second thread would save the first one's null, and restore that.
        static HANDLERS: Mutex<()> = Mutex::new(());
        let _lock = HANDLERS.lock().unwrap_or_else(PoisonError::into_inner);
        let setters = [self.TIFFSetWarningHandler, self.TIFFSetErrorHandler];
        // SAFETY: null means no handler.
        let before = setters.map(|set| unsafe { set(null()) });
        let done = call();
        for (set, handler) in setters.into_iter().zip(before) {
            // SAFETY: the handler that was there.
            unsafe { set(handler) };
        }
        done
    }
}

#[derive(Debug)]
pub(super) struct TiffFile {
    api: TiffApi,
    handle: TiffHandle,
    shape: TiffGeometry,
}

#[derive(Clone, Copy, Debug, Default)]
struct TiffGeometry {
    nx: u64,
    ny: u64,
    /// Columns and rows of a tile or strip.
    width: u64,
    height: u64,
    is_tiled: bool,
    bits: u64,
    /// Number of bands interleaved in one tile.
    interleaved: u64,
    /// The value of tiles that the file leaves out.
    fill_value: [u8; 8],
}

impl Drop for TiffFile {
    fn drop(&mut self) {
        // SAFETY: it is open.
        unsafe { (self.api.TIFFClose)(self.handle) }
    }
}

fn tiff_error(why: &str) -> DomainError {
    DomainError::Unreadable(format!("this TIFF file {why}"))
}

/// Opens a TIFF file as a dataset, with its georeference. `band` is the band whose scale applies.
pub(super) fn open(file: File, band: u64) -> Result<(SlabDataset<TiffFile>, GeoReference), DomainError> {
    let api = TiffApi::load(&TIFF_LIBRARY)?;
    // SAFETY: an open file, and C strings. Without "m" a file that shrinks would end the process.
    let handle = api.with_messages_silenced(|| unsafe {
        (api.TIFFFdOpen)(file.as_raw_fd(), c"domain".as_ptr(), c"rm".as_ptr())
    });
    if handle.is_null() {
        return Err(tiff_error("is damaged or truncated: copy or download it again"));
    }
    // The library closes it.
    let _ = file.into_raw_fd();
    let mut it = TiffFile { api, handle, shape: TiffGeometry::default() };
    let long = |tag| it.number::<u32>(tag).map(u64::from);
    let short = |tag| it.number::<u16>(tag).map_or(1, u64::from);
    let (nx, ny, bands, bits) = (
        long(WIDTH_TAG).unwrap_or(0),
        long(HEIGHT_TAG).unwrap_or(0),
        short(SAMPLES_PER_PIXEL_TAG),
        short(BITS_PER_SAMPLE_TAG),
    );
    let letter = ["", "u", "i", "f"].get(short(SAMPLE_FORMAT_TAG) as usize).copied().unwrap_or_default();
    let dtype = Dtype::parse(&format!("{letter}{}", bits.div_ceil(8)));
    let is_plain = bits.is_power_of_two()
        && (bits >= 8 || letter == "u")
        && it.number(PHOTOMETRIC_TAG) != Some(PHOTOMETRIC_YCBCR);
    let dtype = dtype.filter(|_| is_plain).ok_or_else(|| {
        tiff_error("has values of a rare type; gdal_translate -ot Float32 FILE OUT.tif converts them")
    })?;
    let (width, height) = match (long(TILE_WIDTH_TAG), long(TILE_HEIGHT_TAG)) {
        (Some(width), Some(height)) => (width, height),
        _ => (nx, long(ROWS_PER_STRIP_TAG).unwrap_or(ny).min(ny)),
    };
    if [nx, ny, bands, width, height].contains(&0) {
        return Err(tiff_error("has no cells"));
    }
    let nodata = it.text(GDAL_NODATA_TAG).trim().parse().ok();
    let (is_tiled, interleaved) =
        (long(TILE_WIDTH_TAG).is_some(), if short(PLANAR_CONFIG_TAG) == 2 { 1 } else { bands });
    let fill_value = to_native_bytes(dtype, nodata.unwrap_or(0.0));
    it.shape = TiffGeometry { nx, ny, width, height, is_tiled, bits, interleaved, fill_value };
    // Without a declared value none is missing, whatever NetCDF's default is.
    let mut attributes = vec![NetCdfAttribute::from_numbers("_FillValue", [nodata.unwrap_or(f64::NAN)])];
    let metadata = it.text(GDAL_METADATA_TAG);
    for (role, name) in [("scale", "scale_factor"), ("offset", "add_offset")] {
        let item = metadata.split_once(&format!("sample=\"{band}\" role=\"{role}\">"));
        let number = item.and_then(|(_, rest)| rest.split('<').next()?.parse().ok());
        attributes.extend(number.map(|number| NetCdfAttribute::from_numbers(name, [number])));
    }
    let mut header = NetCdfHeader::new([("band", bands), ("y", ny), ("x", nx)]);
    header.variables.push(NetCdfVariable::new(
        TIFF_VARIABLE_NAME,
        dtype.netcdf_type(),
        vec![0, 1, 2],
        attributes,
    ));
    let map = it.map().unwrap_or_else(|| GeoReference::for_plain_image(ny as u32));
    Ok((SlabDataset::new(header, it), map))
}

/// Encodes a number as `dtype` in native byte order, in the leading bytes.
fn to_native_bytes(dtype: Dtype, number: f64) -> [u8; 8] {
    let bits = match dtype {
        Dtype::F4 => (number as f32).to_bits().into(),
        Dtype::F8 => number.to_bits(),
        _ => number as i128 as u64,
    };
    (if cfg!(target_endian = "big") { bits << (64 - 8 * dtype.bytes()) } else { bits }).to_ne_bytes()
}

impl TiffFile {
    /// Reads a scalar tag. `T` must be libtiff's type for the tag.
    fn number<T: Default>(&self, tag: u32) -> Option<T> {
        let mut value = T::default();
        // SAFETY: each of this file's calls names the tag's type.
        (unsafe { (self.api.TIFFGetField)(self.handle, tag, &raw mut value) } == 1).then_some(value)
    }

    /// Reads a list tag, empty if absent. `T` must be the tag's type.
    fn list<T: Copy>(&self, (tag, kind): (u32, c_int)) -> Vec<T> {
        let (api, mut values, mut long, mut short) = (&self.api, null::<T>(), 0u32, 0u16);
        // SAFETY: a field is found only if it has this type, and says how its length is passed.
        unsafe {
            let field = (api.TIFFFindField)(self.handle, tag, kind);
            if field.is_null() {
                return Vec::new();
            }
            match ((api.TIFFFieldPassCount)(field) != 0, (api.TIFFFieldReadCount)(field)) {
                (true, READ_COUNT_32_BIT) => {
                    (api.TIFFGetField)(self.handle, tag, &raw mut long, &raw mut values)
                }
                (true, _) => (api.TIFFGetField)(self.handle, tag, &raw mut short, &raw mut values),
                (false, _) if size_of::<T>() == 1 => (api.TIFFGetField)(self.handle, tag, &raw mut values),
                (false, _) => 0,
            };
            let len = match long.max(short.into()) as usize {
                _ if values.is_null() => return Vec::new(),
                0 if (api.TIFFFieldPassCount)(field) == 0 => CStr::from_ptr(values.cast()).count_bytes(),
                len => len,
            };
            std::slice::from_raw_parts(values, len).to_vec()
        }
    }

    fn text(&self, tag: (u32, c_int)) -> String {
        String::from_utf8_lossy(&self.list::<u8>(tag)).trim_end_matches('\0').to_owned()
    }

    /// The georeferencing; `None` if there is none, or if rows do not run along x.
    fn map(&self) -> Option<GeoReference> {
        let keys = self.list::<u16>(GEO_KEYS_TAG);
        let key = |id| keys.chunks_exact(4).skip(1).find(|key| key[0] == id && key[1] == 0).map(|key| key[3]);
        let [scale, ties, matrix] =
            [PIXEL_SCALE_TAG, TIE_POINTS_TAG, TRANSFORMATION_TAG].map(|tag| self.list::<f64>(tag));
        let ([x, y], step) = match (&scale[..], &ties[..], &matrix[..]) {
            (&[dx, dy, ..], &[i, j, _, x, y, ..], _) => ([x - i * dx, y + j * dy], [dx, -dy]),
            (_, _, &[dx, 0.0, _, x, 0.0, dy, _, y, ..]) => ([x, y], [dx, dy]),
            _ => return None,
        };
        // Keys: 1024 the kind of system, 1025 whether points are the cells' centres, 2048 and 3072 the system.
        let half = if key(1025) == Some(2) { 0.0 } else { 0.5 };
        let is_geographic = key(1024) == Some(2);
        let epsg = key(if is_geographic { 2048 } else { 3072 }).filter(|code| (1..32767).contains(code));
        Some(GeoReference {
            first_centre: [x + half * step[0], y + half * step[1]],
            step,
            is_geographic,
            wkt: None,
            epsg,
        })
    }

    /// Decodes a tile or strip; `false` if the file leaves it out.
    fn decode_tile_or_strip(&self, number: u64, to: &mut [u8]) -> Result<bool, DomainError> {
        let (api, number) = (&self.api, u32::try_from(number).unwrap_or(u32::MAX));
        let decode = if self.shape.is_tiled { api.TIFFReadEncodedTile } else { api.TIFFReadEncodedStrip };
        api.with_messages_silenced(|| {
            // SAFETY: the library writes no more than the length.
            if unsafe { decode(self.handle, number, to.as_mut_ptr().cast(), to.len() as isize) } > 0 {
                return Ok(true);
            }
            // SAFETY: the number is below that of all tiles. For one of no bytes the library returns an error.
            if matches!(unsafe { (api.TIFFRawStripSize64)(self.handle, number) }, 0 | u64::MAX) {
                return Ok(false);
            }
            Err(tiff_error("is damaged or truncated, or this libtiff lacks its compression: try gdal_translate FILE OUT.tif"))
        })
    }
}

impl SlabSource for TiffFile {
    fn chunk_lengths(&self, _: &NetCdfHeader, _: usize) -> Option<Vec<u64>> {
        Some(vec![self.shape.height, self.shape.width])
    }

    /// Reads a strip, or a row of tiles, of one band.
    fn read_slab(&mut self, _: &NetCdfHeader, _: usize, at: u64) -> Result<(u64, Vec<u8>), DomainError> {
        let TiffGeometry { nx, ny, width, height, bits, interleaved, fill_value, .. } = self.shape;
        let size = bits.div_ceil(8);
        let (band, y) = (at / size / nx / ny, at / size / nx % ny);
        let (across, top) = (nx.div_ceil(width), y - y % height);
        let (plane, sample) = (band / interleaved, band % interleaved);
        let line_bytes = (width * interleaved * bits).div_ceil(8);
        let mut tile = try_alloc_buffer(line_bytes.saturating_mul(height))?;
        let mut values = try_alloc_buffer((nx * size).saturating_mul(height.min(ny - top)))?;
        for column in 0..across {
            let is_present = self.decode_tile_or_strip(
                (plane * ny.div_ceil(height) + y / height) * across + column,
                &mut tile,
            )?;
            for (row, line) in
                values.chunks_exact_mut((nx * size) as usize).zip(tile.chunks_exact(line_bytes as usize))
            {
                let cells = row[(column * width * size) as usize..].chunks_exact_mut(size as usize);
                for (x, value) in (0..width).zip(cells) {
                    let bit = (x * interleaved + sample) * bits;
                    let from = if is_present { &line[(bit / 8) as usize..] } else { &fill_value };
                    value.copy_from_slice(&from[..size as usize]);
                    if is_present && bits < 8 {
                        value[0] = value[0] << (bit % 8) >> (8 - bits);
                    }
                }
            }
        }
        to_big_endian(&mut values, size as usize);
        Ok(((band * ny + top) * nx * size, values))
    }
}
