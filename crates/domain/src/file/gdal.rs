//! Asks GDAL for a file's georeference, and for the values of TIFF files that libtiff does not decode.
//!
//! Unsafe because it calls a C library by pointers.
#![allow(unsafe_code)]

use super::datasets::{SlabDataset, SlabSource, to_big_endian, try_alloc_buffer};
use crate::netcdf::{NetCdfHeader, NetCdfType};
use crate::{ControlPoint, DomainError, GeoReference};
use dc_sys::library::LibrarySpec;
use nix::libc::{c_char, c_int, c_uint, c_void};
use std::ffi::{CStr, CString, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::ptr::{null, null_mut};
use std::sync::Once;

const GDAL_LIBRARY: LibrarySpec = LibrarySpec {
    purpose: "it",
    name: "libgdal",
    versions: &[40, 39, 38, 37, 36, 35, 34, 33, 32, 31, 30, 29, 28, 27, 26],
    variable: "DC_GDAL_LIBRARY",
    dependency: None,
    install: "apt install gdal-bin, dnf install gdal-libs, conda install libgdal",
};
const OPEN_RASTER_FLAG: c_uint = 2;
const READ_FLAG: c_int = 0;
const FLOAT64_TYPE: c_int = 7;
const SLAB_BYTES: u64 = 32 << 20;

type Handle = *mut c_void;
type NameList = *const *const c_char;
type ErrorHandler = unsafe extern "C" fn(c_int, c_int, *const c_char);
type CountFn = unsafe extern "C" fn(Handle) -> c_int;
type TextFn = unsafe extern "C" fn(Handle) -> *const c_char;
type BandNumberFn = unsafe extern "C" fn(Handle, *mut c_int) -> f64;

#[repr(C)]
struct GdalControlPoint {
    id: *const c_char,
    info: *const c_char,
    column: f64,
    row: f64,
    xyz: [f64; 3],
}

dc_sys::functions! {
    struct GdalApi {
        GDALAllRegister: unsafe extern "C" fn(),
        CPLQuietErrorHandler: ErrorHandler,
        CPLPushErrorHandler: unsafe extern "C" fn(ErrorHandler),
        CPLPopErrorHandler: unsafe extern "C" fn(),
        GDALOpenEx: unsafe extern "C" fn(*const c_char, c_uint, NameList, NameList, NameList) -> Handle,
        GDALClose: unsafe extern "C" fn(Handle),
        GDALGetProjectionRef: TextFn,
        GDALGetGCPProjection: TextFn,
        GDALGetGeoTransform: unsafe extern "C" fn(Handle, *mut f64) -> c_int,
        GDALGetGCPCount: CountFn,
        GDALGetGCPs: unsafe extern "C" fn(Handle) -> *const GdalControlPoint,
        GDALGetRasterXSize: CountFn,
        GDALGetRasterYSize: CountFn,
        GDALGetRasterCount: CountFn,
        GDALGetRasterBand: unsafe extern "C" fn(Handle, c_int) -> Handle,
        GDALGetMaskBand: unsafe extern "C" fn(Handle) -> Handle,
        GDALGetRasterScale: BandNumberFn,
        GDALGetRasterOffset: BandNumberFn,
        GDALRasterIO:
            unsafe extern "C" fn(Handle, c_int, c_int, c_int, c_int, c_int, *mut c_void, c_int, c_int, c_int, c_int, c_int) -> c_int,
    }
}

impl GdalApi {
    /// Runs `call` with GDAL's messages kept off standard error.
    fn quietly<T>(&self, call: impl FnOnce() -> T) -> T {
        // SAFETY: the library's own handler, for this thread.
        unsafe { (self.CPLPushErrorHandler)(self.CPLQuietErrorHandler) };
        let done = call();
        // SAFETY: removes that handler.
        unsafe { (self.CPLPopErrorHandler)() };
        done
    }
}

#[derive(Debug)]
pub(super) struct GdalRaster {
    api: GdalApi,
    handle: Handle,
}

impl Drop for GdalRaster {
    fn drop(&mut self) {
        // SAFETY: it is open.
        self.api.quietly(|| unsafe { (self.api.GDALClose)(self.handle) });
    }
}

impl GdalRaster {
    /// Opens a raster by GDAL's name for it. Only this driver is allowed, since others follow links in a file.
    ///
    /// # Errors
    /// A clause that begins with "it needs", or says that GDAL cannot read the file.
    pub fn open(name: &OsStr, driver: &CStr) -> Result<Self, String> {
        static REGISTERED: Once = Once::new();
        let api = GdalApi::load(&GDAL_LIBRARY).map_err(|error| error.0)?;
        let (name, drivers) = (CString::new(name.as_bytes()).unwrap_or_default(), [driver.as_ptr(), null()]);
        // SAFETY: a C string, and a list that ends with null.
        let handle = api.quietly(|| unsafe {
            REGISTERED.call_once(|| (api.GDALAllRegister)());
            (api.GDALOpenEx)(name.as_ptr(), OPEN_RASTER_FLAG, drivers.as_ptr(), null(), null())
        });
        if handle.is_null() { Err("GDAL cannot read it".to_owned()) } else { Ok(Self { api, handle }) }
    }

    pub fn georeference(&self) -> GeoReference {
        let (api, mut map, mut transform) = (&self.api, GeoReference::default(), [0.0; 6]);
        // SAFETY: the raster is open, and owns the texts and the counted points; the transform has room.
        api.quietly(|| unsafe {
            let is_placed = (api.GDALGetGeoTransform)(self.handle, transform.as_mut_ptr()) == 0;
            map.transform = is_placed.then_some(transform);
            for at in 0..(api.GDALGetGCPCount)(self.handle).max(0) as usize {
                let GdalControlPoint { column, row, xyz, .. } = *(api.GDALGetGCPs)(self.handle).add(at);
                map.control_points.push(ControlPoint { column, row, xyz });
            }
            let texts = [api.GDALGetProjectionRef, api.GDALGetGCPProjection].map(|get| get(self.handle));
            let mut texts = texts.into_iter().filter(|it| !it.is_null()).map(|it| CStr::from_ptr(it));
            texts.find(|wkt| !wkt.is_empty()).iter().for_each(|wkt| map.set_wkt(&wkt.to_string_lossy()));
        });
        map
    }

    /// Presents the bands as scaled doubles, with NaN where GDAL masks them.
    pub fn into_dataset(self) -> SlabDataset<Self> {
        let counts = [self.api.GDALGetRasterCount, self.api.GDALGetRasterYSize, self.api.GDALGetRasterXSize];
        // SAFETY: the raster is open.
        let shape = counts.map(|count| unsafe { count(self.handle) }.max(1) as u64);
        SlabDataset::new(super::tiff::raster_header(shape, NetCdfType::Double, f64::NAN), self)
    }
}

impl SlabSource for GdalRaster {
    fn read_slab(&mut self, header: &NetCdfHeader, _: usize, at: u64) -> Result<(u64, Vec<u8>), DomainError> {
        let (api, ny, nx) = (&self.api, header.dimensions[1].length, header.dimensions[2].length);
        let (row, damaged) =
            (at / 8 / nx, || DomainError::Unreadable("GDAL finds this file damaged".to_owned()));
        let rows = (SLAB_BYTES / 8 / nx).clamp(1, ny - row % ny);
        let [width, top, height] = [nx, row % ny, rows].map(|it| it as c_int);
        let read = |band: Handle| {
            let mut values = try_alloc_buffer(8 * nx * rows)?;
            let (to, kind) = (values.as_mut_ptr().cast(), FLOAT64_TYPE);
            // SAFETY: the buffer has room for these rows as doubles. GDAL refuses a null band.
            let status = unsafe {
                (api.GDALRasterIO)(band, READ_FLAG, 0, top, width, height, to, width, height, kind, 0, 0)
            };
            (status == 0).then_some(values).ok_or_else(damaged)
        };
        api.quietly(|| {
            // SAFETY: the raster is open, and owns its bands. Null pointers are not written.
            let (band, mask, [scale, offset]) = unsafe {
                let band = (api.GDALGetRasterBand)(self.handle, (row / ny) as c_int + 1);
                let packing =
                    [api.GDALGetRasterScale, api.GDALGetRasterOffset].map(|get| get(band, null_mut()));
                (band, (api.GDALGetMaskBand)(band), packing)
            };
            let (mut values, mask) = (read(band)?, read(mask)?);
            for (value, mask) in values.as_chunks_mut::<8>().0.iter_mut().zip(mask.as_chunks::<8>().0) {
                let number =
                    if *mask == [0; 8] { f64::NAN } else { f64::from_ne_bytes(*value) * scale + offset };
                *value = number.to_ne_bytes();
            }
            to_big_endian(&mut values, 8);
            Ok((8 * nx * row, values))
        })
    }
}
