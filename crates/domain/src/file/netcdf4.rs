//! NetCDF-4 and HDF5 files, by libnetcdf. A variable in a group is called `GROUP/NAME`.
//!
//! Unsafe because it calls a C library by pointers.
#![allow(unsafe_code)]

use super::datasets::{
    SlabDataset, SlabSource, read_first_bytes, to_big_endian, try_alloc_buffer, unreadable,
};
use crate::DomainError;
use crate::netcdf::{NetCdfAttribute, NetCdfDimension, NetCdfHeader, NetCdfType, NetCdfVariable, pad_texts};
use dc_sys::library::LibrarySpec;
use nix::libc::{c_char, c_int, c_void};
use std::collections::BTreeMap;
use std::ffi::{CStr, CString};
use std::fs::File;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::ptr::null_mut;
use std::sync::{Mutex, MutexGuard, PoisonError};

const NETCDF_LIBRARY: LibrarySpec = LibrarySpec {
    purpose: "a NetCDF-4 file",
    name: "libnetcdf",
    versions: &[23, 22, 19, 18, 15, 13, 11, 7],
    variable: "DC_NETCDF_LIBRARY",
    dependency: None,
    install: "apt install netcdf-bin, dnf install netcdf, conda install libnetcdf",
};
const NC_GLOBAL: c_int = -1;
const NC_STRING: c_int = 12;
const NC_ENUM: c_int = 15;
const NC_CHUNKED: c_int = 0;
/// The size of a buffer for a NetCDF name: `NC_MAX_NAME`, and the zero after it.
const NAME_BUFFER_BYTES: usize = 257;
/// A variable of more strings than this is left out.
const LABELS_MAX: u64 = 1 << 20;
const SLAB_BYTES: u64 = 32 << 20;
/// The size of libnetcdf's chunk cache, which holds the compressed chunks that successive slabs share.
const CHUNK_CACHE_BYTES: usize = 256 << 20;
/// Nesting limit for groups, which may contain each other.
const GROUP_DEPTH_MAX: usize = 16;

/// Takes the lock under which every call of libnetcdf is made: it is not thread-safe, even for different files.
fn lock_library() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}

type ListIdsFn = unsafe extern "C" fn(c_int, *mut c_int, *mut c_int) -> c_int;

dc_sys::functions! {
    struct NetCdfApi {
        nc_open: unsafe extern "C" fn(*const c_char, c_int, *mut c_int) -> c_int,
        nc_open_mem: unsafe extern "C" fn(*const c_char, c_int, usize, *mut c_void, *mut c_int) -> c_int,
        nc_close: unsafe extern "C" fn(c_int) -> c_int,
        nc_strerror: unsafe extern "C" fn(c_int) -> *const c_char,
        nc_inq_grps: ListIdsFn,
        nc_inq_varids: ListIdsFn,
        nc_inq_grpname: unsafe extern "C" fn(c_int, *mut c_char) -> c_int,
        nc_inq_dim: unsafe extern "C" fn(c_int, c_int, *mut c_char, *mut usize) -> c_int,
        nc_inq_var: unsafe extern "C" fn(c_int, c_int, *mut c_char, *mut c_int, *mut c_int, *mut c_int, *mut c_int) -> c_int,
        nc_inq_varnatts: unsafe extern "C" fn(c_int, c_int, *mut c_int) -> c_int,
        nc_inq_user_type: unsafe extern "C" fn(c_int, c_int, *mut c_char, *mut usize, *mut c_int, *mut usize, *mut c_int) -> c_int,
        nc_inq_attname: unsafe extern "C" fn(c_int, c_int, c_int, *mut c_char) -> c_int,
        nc_inq_att: unsafe extern "C" fn(c_int, c_int, *const c_char, *mut c_int, *mut usize) -> c_int,
        nc_get_att: unsafe extern "C" fn(c_int, c_int, *const c_char, *mut c_void) -> c_int,
        nc_free_string: unsafe extern "C" fn(usize, *mut *mut c_char) -> c_int,
        nc_inq_var_chunking: unsafe extern "C" fn(c_int, c_int, *mut c_int, *mut usize) -> c_int,
        nc_set_var_chunk_cache: unsafe extern "C" fn(c_int, c_int, usize, usize, f32) -> c_int,
        nc_get_vara: unsafe extern "C" fn(c_int, c_int, *const usize, *const usize, *mut c_void) -> c_int,
    }
}

#[derive(Debug)]
pub(super) struct NetCdf4File {
    api: NetCdfApi,
    root: Option<c_int>,
    /// The content of a file that has no path; the library reads it until it is closed.
    memory: Vec<u8>,
    /// Group and number of each variable of the header.
    ids: Vec<(c_int, c_int)>,
    /// The values of the variables of strings, by their index in the header, padded to one length.
    strings: BTreeMap<usize, Vec<u8>>,
    /// The variable that was read last.
    cached: Option<usize>,
}

pub(super) fn open(file: &File, path: Option<&Path>) -> Result<SlabDataset<NetCdf4File>, DomainError> {
    let mut it = NetCdf4File {
        api: NetCdfApi::load(&NETCDF_LIBRARY)?,
        root: None,
        memory: Vec::new(),
        ids: Vec::new(),
        strings: BTreeMap::new(),
        cached: None,
    };
    // Declared after `it`, so that an error releases the lock before `drop` takes it.
    let _lock = lock_library();
    silence_hdf5();
    let mut root = 0;
    let status = match path {
        Some(path) => {
            // The library takes some relative paths for addresses on the network.
            let path = std::fs::canonicalize(path).map_err(unreadable)?;
            let path = CString::new(path.into_os_string().into_vec()).unwrap_or_default();
            // SAFETY: a C string, and a place for the result.
            unsafe { (it.api.nc_open)(path.as_ptr(), 0, &raw mut root) }
        }
        None => {
            it.memory = read_first_bytes(file, u64::MAX)?;
            let (len, bytes) = (it.memory.len(), it.memory.as_mut_ptr().cast());
            // SAFETY: the bytes stay in place until the file is closed.
            unsafe { (it.api.nc_open_mem)(c"pipe".as_ptr(), 0, len, bytes, &raw mut root) }
        }
    };
    it.check_status(status)?;
    it.root = Some(root);
    let mut header = NetCdfHeader::new([]);
    header.attributes = it.attributes(root, NC_GLOBAL)?;
    it.add_group(root, "", &mut header, &mut BTreeMap::new())?;
    Ok(SlabDataset::new(header, it))
}

/// Stops HDF5 from printing errors in this thread. It prints them, also those that libnetcdf expects, in every thread
/// but the first that libnetcdf ran in.
fn silence_hdf5() {
    type SetHandler = unsafe extern "C" fn(i64, *mut c_void, *mut c_void) -> c_int;
    // SAFETY: the function's type in HDF5's header; 0 is the thread's own list of errors, and null no handler.
    unsafe {
        if let Ok(set) =
            NETCDF_LIBRARY.load().and_then(|library| library.function::<SetHandler>("H5Eset_auto2"))
        {
            set(0, null_mut(), null_mut());
        }
    }
}

impl Drop for NetCdf4File {
    fn drop(&mut self) {
        let _lock = lock_library();
        // SAFETY: the file is open; nothing was written that could be lost.
        self.root.map(|root| unsafe { (self.api.nc_close)(root) });
    }
}

fn text(name: &[u8]) -> String {
    CStr::from_bytes_until_nul(name).unwrap_or_default().to_string_lossy().into_owned()
}

impl NetCdf4File {
    fn check_status(&self, status: c_int) -> Result<(), DomainError> {
        if status == 0 {
            return Ok(());
        }
        // SAFETY: the library returns a static text for every number.
        let why = unsafe { CStr::from_ptr((self.api.nc_strerror)(status)) }.to_string_lossy();
        Err(DomainError::Unreadable(format!(
            "libnetcdf cannot read this NetCDF-4 or HDF5 file ({why}): it may be truncated, open for writing, or on a \
             file system that needs HDF5_USE_FILE_LOCKING=FALSE"
        )))
    }

    fn list_ids(&self, inquire: ListIdsFn, group: c_int) -> Result<Vec<c_int>, DomainError> {
        let mut count = 0;
        // SAFETY: without a list the library only counts.
        self.check_status(unsafe { inquire(group, &raw mut count, null_mut()) })?;
        let mut ids = vec![0; count.max(0) as usize];
        // SAFETY: there is room for as many as it has counted.
        self.check_status(unsafe { inquire(group, &raw mut count, ids.as_mut_ptr()) }).map(|()| ids)
    }

    /// Adds the group's numeric and character variables. `known`: the header's index of each dimension seen so far.
    fn add_group(
        &mut self,
        group: c_int,
        prefix: &str,
        header: &mut NetCdfHeader,
        known: &mut BTreeMap<c_int, usize>,
    ) -> Result<(), DomainError> {
        let mut name = [0u8; NAME_BUFFER_BYTES];
        for id in self.list_ids(self.api.nc_inq_varids, group)? {
            let (mut kind, mut count, inquire) = (0, 0, self.api.nc_inq_var);
            // SAFETY: the name has room, and null pointers are not written.
            self.check_status(unsafe {
                inquire(
                    group,
                    id,
                    name.as_mut_ptr().cast(),
                    &raw mut kind,
                    &raw mut count,
                    null_mut(),
                    null_mut(),
                )
            })?;
            let is_label = kind == NC_STRING && count <= 1;
            let Some(kind) = self.value_type(group, kind).or(is_label.then_some(NetCdfType::Char)) else {
                continue;
            };
            let mut axes = vec![0; count.max(0) as usize];
            // SAFETY: there is room for as many as it has counted.
            self.check_status(unsafe {
                inquire(group, id, null_mut(), null_mut(), null_mut(), axes.as_mut_ptr(), null_mut())
            })?;
            let attributes = self.attributes(group, id)?;
            let mut variable =
                NetCdfVariable::new(&format!("{prefix}{}", text(&name)), kind, Vec::new(), attributes);
            for axis in axes {
                let mut length = 0;
                // SAFETY: the name has room.
                self.check_status(unsafe {
                    (self.api.nc_inq_dim)(group, axis, name.as_mut_ptr().cast(), &raw mut length)
                })?;
                variable.dimensions.push(*known.entry(axis).or_insert_with(|| {
                    header.dimensions.push(NetCdfDimension { name: text(&name), length: length as u64 });
                    header.dimensions.len() - 1
                }));
            }
            let length = header.shape(&variable).fold(1, |all: u64, (_, length)| all.saturating_mul(length));
            if length > 0 && (!is_label || length <= LABELS_MAX) {
                if is_label {
                    let Ok(texts) = self.read_strings((group, id), length as usize) else { continue };
                    let (bytes, width) = pad_texts(&texts);
                    variable.dimensions.push(header.dimensions.len());
                    variable.attributes.retain(|it| !it.name.starts_with('_'));
                    variable.attributes.push(NetCdfAttribute::text_encoding());
                    header.dimensions.push(NetCdfDimension { name: format!("string{width}"), length: width });
                    self.strings.insert(header.variables.len(), bytes);
                }
                header.variables.push(variable);
                self.ids.push((group, id));
            }
        }
        for inner in self.list_ids(self.api.nc_inq_grps, group)? {
            // SAFETY: the name has room.
            self.check_status(unsafe { (self.api.nc_inq_grpname)(inner, name.as_mut_ptr().cast()) })?;
            if prefix.matches('/').count() < GROUP_DEPTH_MAX {
                self.add_group(inner, &format!("{prefix}{}/", text(&name)), header, known)?;
            }
        }
        Ok(())
    }

    fn read_strings(&self, (group, id): (c_int, c_int), length: usize) -> Result<Vec<String>, DomainError> {
        // SAFETY: the variable has at most one axis, and there is room for its length.
        self.take_strings(length, |to| {
            self.check_status(unsafe { (self.api.nc_get_vara)(group, id, &0, &length, to) })
        })
    }

    /// Copies and frees the `count` strings to which `get` writes pointers.
    fn take_strings(
        &self,
        count: usize,
        get: impl FnOnce(*mut c_void) -> Result<(), DomainError>,
    ) -> Result<Vec<String>, DomainError> {
        let mut strings: Vec<*mut c_char> = vec![null_mut(); count];
        get(strings.as_mut_ptr().cast())?;
        // SAFETY: the library has made C strings.
        let read = |string: *mut c_char| unsafe { CStr::from_ptr(string) }.to_string_lossy().into_owned();
        let texts = strings.iter().map(|it| if it.is_null() { String::new() } else { read(*it) }).collect();
        // SAFETY: they are the library's, and not used again.
        unsafe { (self.api.nc_free_string)(count, strings.as_mut_ptr()) };
        Ok(texts)
    }

    /// Maps a NetCDF type id to a numeric or character type; an enumeration maps to its base type.
    fn value_type(&self, group: c_int, kind: c_int) -> Option<NetCdfType> {
        NetCdfType::from_code(kind as u32).or_else(|| {
            let (mut base, mut class, inquire) = (0, 0, self.api.nc_inq_user_type);
            // SAFETY: null pointers are not written.
            let status = unsafe {
                inquire(group, kind, null_mut(), null_mut(), &raw mut base, null_mut(), &raw mut class)
            };
            NetCdfType::from_code(base as u32).filter(|_| status == 0 && class == NC_ENUM)
        })
    }

    fn attributes(&self, group: c_int, id: c_int) -> Result<Vec<NetCdfAttribute>, DomainError> {
        let (mut all, mut count, api) = (Vec::new(), 0, &self.api);
        // SAFETY: a place for the result.
        self.check_status(unsafe { (api.nc_inq_varnatts)(group, id, &raw mut count) })?;
        for nth in 0..count {
            let (mut name, mut kind, mut len) = ([0u8; NAME_BUFFER_BYTES], 0, 0);
            // SAFETY: the name has room.
            self.check_status(unsafe { (api.nc_inq_attname)(group, id, nth, name.as_mut_ptr().cast()) })?;
            // SAFETY: the name is a C string.
            self.check_status(unsafe {
                (api.nc_inq_att)(group, id, name.as_ptr().cast(), &raw mut kind, &raw mut len)
            })?;
            // SAFETY: each caller has room for `len` values of the type.
            let get = |to: *mut c_void| {
                self.check_status(unsafe { (api.nc_get_att)(group, id, name.as_ptr().cast(), to) })
            };
            if kind == NC_STRING {
                let texts = self.take_strings(len, get)?;
                all.push(NetCdfAttribute::from_text(&text(&name), &texts.join(" ")));
            } else if let Some(kind) = self.value_type(group, kind) {
                let mut bytes = try_alloc_buffer((len as u64).saturating_mul(kind.bytes().into()))?;
                get(bytes.as_mut_ptr().cast())?;
                to_big_endian(&mut bytes, kind.bytes().into());
                all.push(NetCdfAttribute { name: text(&name), kind, bytes });
            }
        }
        Ok(all)
    }
}

impl SlabSource for NetCdf4File {
    const HAS_DEFAULT_FILL_VALUES: bool = true;

    fn chunk_lengths(&self, header: &NetCdfHeader, nth: usize) -> Option<Vec<u64>> {
        let ((group, id), _lock) = (self.ids[nth], lock_library());
        let (mut storage, mut lengths) = (0, vec![0; header.variables[nth].dimensions.len()]);
        // SAFETY: the list has an entry for each axis.
        let status =
            unsafe { (self.api.nc_inq_var_chunking)(group, id, &raw mut storage, lengths.as_mut_ptr()) };
        (status == 0 && storage == NC_CHUNKED).then(|| lengths.into_iter().map(|it| it as u64).collect())
    }

    /// Reads a slab of whole rows of the variable's last two axes.
    fn read_slab(
        &mut self,
        header: &NetCdfHeader,
        nth: usize,
        at: u64,
    ) -> Result<(u64, Vec<u8>), DomainError> {
        if let Some(bytes) = self.strings.get(&nth) {
            return Ok((0, bytes.clone()));
        }
        let (variable, (group, id)) = (&header.variables[nth], self.ids[nth]);
        let _lock = lock_library();
        if self.cached.replace(nth) != Some(nth) {
            // SAFETY: plain numbers. Without the cache reading is only slower.
            unsafe { (self.api.nc_set_var_chunk_cache)(group, id, CHUNK_CACHE_BYTES, 10_007, 0.75) };
        }
        let mut lengths: Vec<u64> = header.shape(variable).map(|(_, length)| length).collect();
        lengths.resize(lengths.len().max(1), 1);
        let (size, rows) = (variable.kind.bytes(), lengths.len().saturating_sub(2));
        let row_bytes = lengths.get(rows + 1).copied().unwrap_or(1).saturating_mul(size.into());
        let (mut starts, mut counts) = (vec![0; lengths.len()], vec![1; lengths.len()]);
        let mut row = at / row_bytes;
        for axis in (0..=rows).rev() {
            (starts[axis], row) = ((row % lengths[axis]) as usize, row / lengths[axis]);
        }
        let count = (SLAB_BYTES / row_bytes).clamp(1, lengths[rows] - starts[rows] as u64);
        counts[rows] = count as usize;
        counts.iter_mut().zip(&lengths).skip(rows + 1).for_each(|(count, length)| *count = *length as usize);
        let mut values = try_alloc_buffer(count * row_bytes)?;
        let to = values.as_mut_ptr().cast();
        // SAFETY: both lists have an entry for each axis, and the buffer has room for the product of the counts.
        self.check_status(unsafe {
            (self.api.nc_get_vara)(group, id, starts.as_ptr(), counts.as_ptr(), to)
        })?;
        to_big_endian(&mut values, size.into());
        Ok((at - at % row_bytes, values))
    }
}
