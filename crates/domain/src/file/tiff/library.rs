//! The tags and the values of one image of a TIFF file, by libtiff.
//!
//! Unsafe because it calls a C library by pointers.
#![allow(unsafe_code)]

use super::tiff_error;
use crate::DomainError;
use crate::dtype::Dtype;
use crate::file::datasets::{SlabSource, to_big_endian, try_alloc_buffer, unreadable};
use crate::geotiff::{DOUBLE_TAGS, GEO_KEYS_TAG, GEO_TEXT_TAG, TiffTag, TiffTagValues};
use crate::netcdf::NetCdfHeader;
use dc_sys::library::LibrarySpec;
use nix::libc::{c_char, c_int, c_void};
use std::ffi::CStr;
use std::fs::File;
use std::io::Seek;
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

const SUBFILE_TYPE_TAG: u32 = 254;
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
const EXTRA_SAMPLES_TAG: u16 = 338;
/// TIFF's numbers for the types of a tag's values.
const TEXT_TYPE: c_int = 2;
const SHORT_TYPE: c_int = 3;
const DOUBLE_TYPE: c_int = 12;
/// The subfile type of a mask of full size.
const MASK_SUBFILE: u32 = 4;
/// How many images are searched for a mask. GDAL writes it before or after the overviews.
const IMAGES_SEARCHED_MAX: usize = 64;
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
        TIFFReadDirectory: unsafe extern "C" fn(TiffHandle) -> c_int,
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
    pub fn open(file: &File) -> Result<Self, DomainError> {
        let (api, mut file) = (TiffApi::load(&TIFF_LIBRARY)?, file.try_clone().map_err(unreadable)?);
        file.rewind().map_err(unreadable)?;
        // SAFETY: an open file, and C strings. Without "m" a file that shrinks would end the process.
        let handle = api.with_messages_silenced(|| unsafe {
            (api.TIFFFdOpen)(file.as_raw_fd(), c"domain".as_ptr(), c"rm".as_ptr())
        });
        if handle.is_null() {
            return Err(tiff_error("is damaged or truncated: copy or download it again"));
        }
        // libtiff closes the descriptor.
        let _ = file.into_raw_fd();
        Ok(Self { api, handle, shape: TiffGeometry::default() })
    }

    /// Goes on to the image that is the first one's mask, if there is one.
    pub fn into_internal_mask(self) -> Option<Self> {
        // SAFETY: the file is open.
        let has_next =
            || self.api.with_messages_silenced(|| unsafe { (self.api.TIFFReadDirectory)(self.handle) } == 1);
        let mut types =
            (0..IMAGES_SEARCHED_MAX).map_while(|_| has_next().then(|| self.long(SUBFILE_TYPE_TAG)));
        // A further page has a mask of its own.
        let found = types.find(|kind| kind.is_none_or(|kind| kind & 1 == 0))?;
        (found == Some(MASK_SUBFILE.into())).then_some(self)
    }

    /// The band that GDAL takes for a mask.
    pub fn alpha_band(&self) -> Option<u64> {
        let bands = self.short(SAMPLES_PER_PIXEL_TAG);
        let is_alpha = matches!(self.list::<u16>(EXTRA_SAMPLES_TAG, SHORT_TYPE).last(), Some(1 | 2));
        (is_alpha && matches!(bands, 2 | 4) && matches!(self.dtype(), Some(Dtype::U1 | Dtype::U2)))
            .then(|| bands - 1)
    }

    /// The type of the values; `None` for a rare one.
    pub fn dtype(&self) -> Option<Dtype> {
        let (bits, format) = (self.short(BITS_PER_SAMPLE_TAG), self.short(SAMPLE_FORMAT_TAG));
        let letter = ["", "u", "i", "f"].get(format as usize).copied().unwrap_or_default();
        let is_plain = bits.is_power_of_two()
            && (bits >= 8 || letter == "u")
            && self.number(PHOTOMETRIC_TAG) != Some(PHOTOMETRIC_YCBCR);
        Dtype::parse(&format!("{letter}{}", bits.div_ceil(8))).filter(|_| is_plain)
    }

    /// The numbers of bands, rows and columns.
    pub fn shape(&self) -> Result<[u64; 3], DomainError> {
        let [ny, nx] = [HEIGHT_TAG, WIDTH_TAG].map(|tag| self.long(tag).unwrap_or(0));
        Some([self.short(SAMPLES_PER_PIXEL_TAG), ny, nx])
            .filter(|it| !it.contains(&0))
            .ok_or_else(|| tiff_error("has no cells"))
    }

    /// Prepares to read the values. Tiles that the file leaves out hold `nodata`.
    pub fn into_slabs(mut self, dtype: Dtype, nodata: Option<f64>) -> Result<Self, DomainError> {
        let ([bands, ny, nx], tile) =
            (self.shape()?, self.long(TILE_WIDTH_TAG).zip(self.long(TILE_HEIGHT_TAG)));
        let (width, height) =
            tile.unwrap_or_else(|| (nx, self.long(ROWS_PER_STRIP_TAG).unwrap_or(ny).min(ny)));
        if width == 0 || height == 0 {
            return Err(tiff_error("has no cells"));
        }
        self.shape = TiffGeometry {
            nx,
            ny,
            width,
            height,
            is_tiled: tile.is_some(),
            bits: self.short(BITS_PER_SAMPLE_TAG),
            interleaved: if self.short(PLANAR_CONFIG_TAG) == 2 { 1 } else { bands },
            fill_value: to_native_bytes(dtype, nodata.unwrap_or(0.0)),
        };
        Ok(self)
    }

    pub fn georeferencing_tags(&self) -> Vec<TiffTag> {
        let tag = |number, is_empty: bool, values| (!is_empty).then_some(TiffTag { number, values });
        let doubles = DOUBLE_TAGS.map(|number| {
            let all = self.list(number, DOUBLE_TYPE);
            tag(number, all.is_empty(), TiffTagValues::Doubles(all))
        });
        // Keys point into the text by byte, so its length must stay.
        let text = self.list::<u8>(GEO_TEXT_TAG, TEXT_TYPE);
        let text = String::from_utf8(text).unwrap_or_else(|error| {
            error
                .as_bytes()
                .iter()
                .map(|byte| if byte.is_ascii() { char::from(*byte) } else { '?' })
                .collect()
        });
        let keys = self.list(GEO_KEYS_TAG, SHORT_TYPE);
        let keys = tag(GEO_KEYS_TAG, keys.is_empty(), TiffTagValues::Shorts(keys));
        let text =
            tag(GEO_TEXT_TAG, text.is_empty(), TiffTagValues::Text(text.trim_end_matches('\0').to_owned()));
        doubles.into_iter().chain([keys, text]).flatten().collect()
    }

    fn long(&self, tag: u32) -> Option<u64> {
        self.number::<u32>(tag).map(u64::from)
    }

    /// Reads a tag of 16 bits whose default is 1.
    fn short(&self, tag: u32) -> u64 {
        self.number::<u16>(tag).map_or(1, u64::from)
    }

    /// Reads a scalar tag. `T` must be libtiff's type for the tag.
    fn number<T: Default>(&self, tag: u32) -> Option<T> {
        let mut value = T::default();
        // SAFETY: each of this file's calls names the tag's type.
        (unsafe { (self.api.TIFFGetField)(self.handle, tag, &raw mut value) } == 1).then_some(value)
    }

    /// Reads a list tag, empty if absent. `T` must be the type `kind`.
    fn list<T: Copy>(&self, tag: u16, kind: c_int) -> Vec<T> {
        let tag = u32::from(tag);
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

    pub fn text(&self, tag: u16) -> String {
        String::from_utf8_lossy(&self.list::<u8>(tag, TEXT_TYPE)).trim_end_matches('\0').to_owned()
    }

    /// Decodes a tile or strip; `false` if the file leaves it out.
    fn decode_tile_or_strip(&self, number: u64, to: &mut [u8]) -> Result<bool, DomainError> {
        let (api, number) = (&self.api, u32::try_from(number).unwrap_or(u32::MAX));
        let decode = if self.shape.is_tiled { api.TIFFReadEncodedTile } else { api.TIFFReadEncodedStrip };
        api.with_messages_silenced(|| {
            // SAFETY: the number is below that of all tiles. For one of no bytes the library returns an error.
            if matches!(unsafe { (api.TIFFRawStripSize64)(self.handle, number) }, 0 | u64::MAX) {
                return Ok(false);
            }
            // SAFETY: the library writes no more than the length.
            if unsafe { decode(self.handle, number, to.as_mut_ptr().cast(), to.len() as isize) } > 0 {
                return Ok(true);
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
