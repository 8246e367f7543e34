//! The structs and constants of libpmix's server interface that a launcher needs. They are the same since version 3.
//!
//! Unsafe because it reads the unions and pointers of a C library.
#![allow(unsafe_code)]

use super::protocol::{JOB_WORLD_NUMBER, Member};
use nix::libc::{c_char, c_int, c_void};
use std::ffi::CStr;

pub const SUCCESS: c_int = 0;
/// The PMIx status for an operation that completed at once: libpmix does not wait for a callback.
pub const SUCCEEDED: c_int = -157;
pub const ERROR: c_int = -1;
pub const EXISTS: c_int = -11;
pub const NOT_FOUND: c_int = -46;
pub const NOT_SUPPORTED: c_int = -47;

pub const STRING: u16 = 3;
pub const SIZE: u16 = 4;
pub const UINT16: u16 = 13;
pub const UINT32: u16 = 14;
pub const PROC: u16 = 22;
pub const INFO: u16 = 24;
pub const BYTES: u16 = 27;
pub const DATA_ARRAY: u16 = 39;
pub const PROC_RANK: u16 = 40;

const NAMESPACE_BYTES: usize = 256;
const KEY_BYTES: usize = 512;

#[repr(C)]
#[derive(Clone, Copy)]
pub struct PmixProc {
    pub nspace: [c_char; NAMESPACE_BYTES],
    pub rank: u32,
}

#[repr(C)]
#[derive(Clone, Copy)]
pub struct PmixByteObject {
    pub start: *const u8,
    pub len: usize,
}

#[repr(C)]
pub union PmixValueData {
    pub text: *const c_char,
    pub byte: u8,
    pub short: u16,
    pub number: u32,
    pub size: usize,
    pub bytes: PmixByteObject,
    pub array: *const PmixDataArray,
    /// Makes the union as large as its largest member in C.
    all: [u64; 3],
}

#[repr(C)]
pub struct PmixValue {
    pub kind: u16,
    pub data: PmixValueData,
}

#[repr(C)]
pub struct PmixInfo {
    key: [c_char; KEY_BYTES],
    flags: u32,
    pub value: PmixValue,
}

#[repr(C)]
pub struct PmixDataArray {
    pub kind: u16,
    pub size: usize,
    pub items: *const c_void,
}

/// A published name with its value and publisher: the result of a PMIx lookup.
#[repr(C)]
pub struct PmixPublishedData {
    pub by: PmixProc,
    pub key: [c_char; KEY_BYTES],
    pub value: PmixValue,
}

#[repr(C)]
pub struct PmixApp {
    pub cmd: *const c_char,
    pub argv: *const *const c_char,
    pub env: *const *const c_char,
    pub cwd: *const c_char,
    pub maxprocs: c_int,
    pub infos: *const PmixInfo,
    pub info_count: usize,
}

pub type PmixReleaseCallback = extern "C" fn(*mut c_void);
pub type PmixOpCallback = extern "C" fn(c_int, *mut c_void);
pub type PmixModexCallback =
    extern "C" fn(c_int, *const u8, usize, *mut c_void, Option<PmixReleaseCallback>, *mut c_void);
pub type PmixInfoCallback =
    extern "C" fn(c_int, *const PmixInfo, usize, *mut c_void, Option<PmixReleaseCallback>, *mut c_void);
pub type PmixLookupCallback = extern "C" fn(c_int, *const PmixPublishedData, usize, *mut c_void);
pub type PmixSpawnCallback = extern "C" fn(c_int, *const c_char, *mut c_void);

/// Copies a C string into a fixed-size array, truncating it if necessary.
pub fn to_c_array<const N: usize>(text: &[u8]) -> [c_char; N] {
    let mut all = [0; N];
    for (place, byte) in all.iter_mut().take(N - 1).zip(text) {
        *place = *byte as c_char;
    }
    all
}

fn from_c_array(characters: &[c_char]) -> Vec<u8> {
    characters.iter().take_while(|byte| **byte != 0).map(|byte| *byte as u8).collect()
}

impl PmixProc {
    /// Builds the PMIx name of a process. `job` is the namespace of the job's own ranks; that of a spawned world has
    /// its number added.
    pub fn new(job: &str, Member { world, rank }: Member) -> Self {
        let nspace = if world == JOB_WORLD_NUMBER { job.to_owned() } else { format!("{job}-{world}") };
        Self { nspace: to_c_array(nspace.as_bytes()), rank }
    }

    /// Converts to a world and rank; `None` for a process of another job.
    pub fn member(&self, job: &str) -> Option<Member> {
        let world = match String::from_utf8(from_c_array(&self.nspace)).ok()?.strip_prefix(job)? {
            "" => JOB_WORLD_NUMBER,
            number => number.strip_prefix('-')?.parse().ok()?,
        };
        Some(Member { world, rank: self.rank })
    }
}

impl PmixValue {
    pub fn new(kind: u16, set: impl FnOnce(&mut PmixValueData)) -> Self {
        let mut data = PmixValueData { all: [0; 3] };
        set(&mut data);
        Self { kind, data }
    }

    /// Returns the content of a PMIx value that is a string or a byte object; `None` for other types.
    ///
    /// # Safety
    /// The value must come from libpmix.
    pub unsafe fn bytes(&self) -> Option<Vec<u8>> {
        // SAFETY: the kind names the member of the union.
        unsafe {
            match self.kind {
                STRING => Some(copy_c_string(self.data.text)),
                BYTES => Some(slice_or_empty(self.data.bytes.start, self.data.bytes.len).to_vec()),
                _ => None,
            }
        }
    }
}

impl PmixInfo {
    pub fn new(key: &str, kind: u16, set: impl FnOnce(&mut PmixValueData)) -> Self {
        Self { key: to_c_array(key.as_bytes()), flags: 0, value: PmixValue::new(kind, set) }
    }

    pub fn text(key: &str, text: &CStr) -> Self {
        Self::new(key, STRING, |data| data.text = text.as_ptr())
    }

    pub fn number(key: &str, number: u32) -> Self {
        Self::new(key, UINT32, |data| data.number = number)
    }

    pub fn key(&self) -> Vec<u8> {
        from_c_array(&self.key)
    }
}

pub fn find_info<'a>(infos: &'a [PmixInfo], key: &str) -> Option<&'a PmixValue> {
    infos.iter().find(|info| info.key() == key.as_bytes()).map(|info| &info.value)
}

/// # Safety
/// `start` is null, or points to `len` items that outlive the result.
pub unsafe fn slice_or_empty<'a, T>(start: *const T, len: usize) -> &'a [T] {
    // SAFETY: not null, so the caller guarantees `len` items.
    if start.is_null() { &[] } else { unsafe { std::slice::from_raw_parts(start, len) } }
}

/// # Safety
/// `text` is null or a C string.
pub unsafe fn copy_c_string(text: *const c_char) -> Vec<u8> {
    // SAFETY: not null, so the caller guarantees a C string.
    if text.is_null() { Vec::new() } else { unsafe { CStr::from_ptr(text) }.to_bytes().to_vec() }
}

/// # Safety
/// `list` is null, or a list of C strings that ends with null.
pub unsafe fn copy_c_string_list(mut list: *const *const c_char) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    // SAFETY: the loop stops at the null that the caller guarantees.
    unsafe {
        while !list.is_null() && !(*list).is_null() {
            all.push(copy_c_string(*list));
            list = list.add(1);
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn struct_layouts_match_pmix_headers() {
        assert_eq!((size_of::<PmixProc>(), size_of::<PmixValue>(), size_of::<PmixInfo>()), (260, 32, 552));
        assert_eq!((std::mem::offset_of!(PmixInfo, value), std::mem::offset_of!(PmixValue, data)), (520, 8));
        assert_eq!((size_of::<PmixPublishedData>(), size_of::<PmixApp>()), (808, 56));
    }

    #[test]
    fn namespace_round_trips_world_number() {
        for member in [Member { world: JOB_WORLD_NUMBER, rank: 3 }, Member { world: 12, rank: Member::ALL }] {
            assert_eq!(PmixProc::new("dc-1", member).member("dc-1"), Some(member));
        }
        assert_eq!(PmixProc::new("dc-12", Member { world: JOB_WORLD_NUMBER, rank: 0 }).member("dc-1"), None);
    }
}
