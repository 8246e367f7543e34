//! Unsupported formats, recognised only to tell the user how to convert them.

use crate::DomainError;

/// First bytes of other formats, their names, and how to convert them.
const UNSUPPORTED_FORMATS: [(&[u8], &str, &str); 7] = [
    (b"GRIB", "a GRIB file", "cdo -f nc copy FILE OUT.nc makes a NetCDF file of it"),
    (b"PK\x03\x04", "a zip archive, as .npz is", "unzip it, and give one of its .npy files"),
    (b"\x1f\x8b", "compressed by gzip", "gunzip it first"),
    (b"BZh", "compressed by bzip2", "bunzip2 it first"),
    (b"\xfd7zXZ", "compressed by xz", "unxz it first"),
    (b"\x28\xb5\x2f\xfd", "compressed by zstd", "unzstd it first"),
    (b"\x89PNG", "a PNG image", IMAGE_ADVICE),
];
const IMAGE_ADVICE: &str =
    "gdal_translate -of PNM, or ImageMagick's convert FILE field.pgm, makes weights of it";

/// The error for a file of an unsupported or unknown format that starts with `bytes`.
pub(crate) fn unsupported_format_error(bytes: &[u8]) -> DomainError {
    match UNSUPPORTED_FORMATS.into_iter().find(|(begin, ..)| bytes.starts_with(begin)) {
        Some((_, what, remedy)) => DomainError::UnsupportedFormat { what, remedy },
        None => DomainError::UnknownFormat { begin: bytes.iter().take(4).copied().collect() },
    }
}
