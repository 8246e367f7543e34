//! Decompresses the chunks of a Zarr store, by libzstd, libblosc and flate2.
//!
//! Unsafe because it calls C libraries by pointers.
#![allow(unsafe_code)]

use super::ZarrError;
use crate::DomainError;
use crate::file::datasets::try_alloc_buffer;
use dc_sys::library::LibrarySpec;
use flate2::read::{MultiGzDecoder, ZlibDecoder};
use nix::libc::c_int;
use std::io::Read;

const ZSTD_LIBRARY: LibrarySpec = LibrarySpec {
    purpose: "this Zarr store",
    name: "libzstd",
    versions: &[1],
    variable: "DC_ZSTD_LIBRARY",
    dependency: None,
    install: "apt install libzstd1, dnf install libzstd, conda install zstd",
};
const BLOSC_LIBRARY: LibrarySpec = LibrarySpec {
    purpose: "this Zarr store",
    name: "libblosc",
    versions: &[1],
    variable: "DC_BLOSC_LIBRARY",
    dependency: None,
    install: "apt install libblosc1, dnf install blosc, conda install blosc",
};

dc_sys::functions! {
    struct ZstdApi {
        ZSTD_decompress: unsafe extern "C" fn(*mut u8, usize, *const u8, usize) -> usize,
    }
}

dc_sys::functions! {
    struct BloscApi {
        blosc_cbuffer_validate: unsafe extern "C" fn(*const u8, usize, *mut usize) -> c_int,
        blosc_decompress_ctx: unsafe extern "C" fn(*const u8, *mut u8, usize, c_int) -> c_int,
    }
}

/// Undoes one codec. A chunk that grows beyond `bytes_max` is damaged.
pub(super) fn decode(codec: &str, stored: Vec<u8>, bytes_max: u64) -> Result<Vec<u8>, ZarrError> {
    match codec.trim_start_matches("numcodecs.") {
        // These describe the values, which the array interprets.
        "bytes" | "vlen-utf8" => Ok(stored),
        "zstd" => decode_zstd(&stored, bytes_max),
        "blosc" => decode_blosc(&stored, bytes_max),
        "gzip" => inflate(MultiGzDecoder::new(&*stored), bytes_max),
        "zlib" => inflate(ZlibDecoder::new(&*stored), bytes_max),
        _ => Err(ZarrError::Codec(codec.to_owned())),
    }
}

fn inflate(decoder: impl Read, bytes_max: u64) -> Result<Vec<u8>, ZarrError> {
    let mut plain = Vec::new();
    match decoder.take(bytes_max.saturating_add(1)).read_to_end(&mut plain) {
        Ok(length) if length as u64 <= bytes_max => Ok(plain),
        _ => Err(ZarrError::DamagedChunk),
    }
}

fn decode_zstd(stored: &[u8], bytes_max: u64) -> Result<Vec<u8>, ZarrError> {
    let api = ZstdApi::load(&ZSTD_LIBRARY).map_err(DomainError::from)?;
    let mut plain = try_alloc_buffer(bytes_max)?;
    // SAFETY: each buffer is given with its length.
    let length =
        unsafe { (api.ZSTD_decompress)(plain.as_mut_ptr(), plain.len(), stored.as_ptr(), stored.len()) };
    // The codes of errors are larger than any buffer.
    if length > plain.len() {
        return Err(ZarrError::DamagedChunk);
    }
    plain.truncate(length);
    Ok(plain)
}

fn decode_blosc(stored: &[u8], bytes_max: u64) -> Result<Vec<u8>, ZarrError> {
    let api = BloscApi::load(&BLOSC_LIBRARY).map_err(DomainError::from)?;
    let mut length = 0;
    // SAFETY: the buffer is given with its length, and there is a place for the result.
    let status = unsafe { (api.blosc_cbuffer_validate)(stored.as_ptr(), stored.len(), &raw mut length) };
    if status != 0 || length as u64 > bytes_max {
        return Err(ZarrError::DamagedChunk);
    }
    let mut plain = try_alloc_buffer(length as u64)?;
    // SAFETY: the library has found the input safe to decompress, and the output is given with its length.
    let written = unsafe { (api.blosc_decompress_ctx)(stored.as_ptr(), plain.as_mut_ptr(), length, 1) };
    if usize::try_from(written) == Ok(length) { Ok(plain) } else { Err(ZarrError::DamagedChunk) }
}
