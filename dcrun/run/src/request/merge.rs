//! Reads the values of `--merge`: `KIND:FILE`, or `exec:COMMAND`.

use super::RequestError;
use dc_model::job::{MergeKind, MergeTarget};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// File extensions of array formats that `--merge` cannot write. Any other extension except .raw and a grid's means
/// NumPy's format.
const UNSUPPORTED_ARRAY_EXTENSIONS: [&str; 32] = [
    "asc", "bmp", "cdf", "csv", "fits", "geotiff", "gif", "grb", "grb2", "grib", "grib2", "gz", "h5", "hdf",
    "hdf5", "jpeg", "jpg", "json", "mat", "nc", "nc4", "npz", "parquet", "pbm", "png", "pnm", "ppm", "tif",
    "tiff", "tsv", "txt", "zarr",
];

/// A target of the kind `Grid` with one of these extensions is a GeoTIFF file.
pub(crate) const GEOTIFF_EXTENSIONS: [&str; 2] = ["tif", "tiff"];

/// Extensions of binary table formats, which dc cannot write.
const UNSUPPORTED_TABLE_EXTENSIONS: [&str; 7] = ["feather", "gz", "json", "ods", "parquet", "xls", "xlsx"];

/// Reads one value of `--merge`, with the file as it was typed. The format follows from the file's name.
pub(super) fn parse_merge_target(given: &OsStr) -> Result<MergeTarget, RequestError> {
    let bad = || RequestError::MergeKind { given: given.to_string_lossy().into_owned() };
    let mut parts = given.as_bytes().splitn(2, |b| *b == b':');
    let (Some(kind), Some(target)) = (parts.next(), parts.next()) else { return Err(bad()) };
    let is_stdout = target == b"-" && kind != b"exec";
    let path = if is_stdout { Path::new("/dev/stdout") } else { Path::new(OsStr::from_bytes(target)) };
    let (path, variable) = match kind {
        b"grid" => split_netcdf_variables(path).map_err(|name| RequestError::MergeVariable { name })?,
        _ => (path, None),
    };
    let ending = path.extension().map(|ending| ending.to_string_lossy().to_ascii_lowercase());
    let kind = match (kind, ending.as_deref()) {
        (b"concat", _) => MergeKind::Concat,
        (b"grid", Some("raw")) => MergeKind::GridRaw,
        (b"grid", Some("pgm")) => MergeKind::GridPgm,
        (b"grid", Some("nc")) => MergeKind::GridNetCdf,
        (b"grid", _) => MergeKind::Grid,
        (b"exec", _) => MergeKind::Exec,
        (b"table", _) => MergeKind::Table,
        (b"sum", _) => MergeKind::Sum,
        (b"mean", _) => MergeKind::Mean,
        (b"min", _) => MergeKind::Min,
        (b"max", _) => MergeKind::Max,
        _ => return Err(bad()),
    };
    let ending = ending.as_deref().unwrap_or_default();
    let other = match kind {
        MergeKind::Grid
            if !GEOTIFF_EXTENSIONS.contains(&ending) && UNSUPPORTED_ARRAY_EXTENSIONS.contains(&ending) =>
        {
            Some(("a grid", ".npy (numpy), .nc (NetCDF), .tif (GeoTIFF), .raw or .pgm"))
        }
        kind if kind.is_reduction()
            && (ending == "pgm" || UNSUPPORTED_ARRAY_EXTENSIONS.contains(&ending)) =>
        {
            Some(("an array", ".npy (numpy) or .raw"))
        }
        MergeKind::Table if UNSUPPORTED_TABLE_EXTENSIONS.contains(&ending) => {
            Some(("a table", ".csv or .tsv"))
        }
        _ => None,
    };
    if let Some((what, formats)) = other {
        return Err(RequestError::MergeFormat { given: given.to_string_lossy().into_owned(), what, formats });
    }
    let is_file = kind != MergeKind::Exec;
    if target.trim_ascii().is_empty() || (is_file && target.ends_with(b"/")) {
        return Err(bad());
    }
    Ok(MergeTarget { variable, ..MergeTarget::new(kind, path) })
}

/// Splits a merge target `FILE.nc:NAME[UNITS],…` into the file and its NetCDF variable names. A suffix with its own
/// extension, as in `a.nc:b.npy`, is part of the file name.
///
/// # Errors
/// The text after the colon, if it is not a valid list of variables.
fn split_netcdf_variables(path: &Path) -> Result<(&Path, Option<String>), String> {
    let bytes = path.as_os_str().as_bytes();
    let Some(at) = bytes.windows(4).rposition(|end| end.eq_ignore_ascii_case(b".nc:")).filter(|at| *at > 0)
    else {
        return Ok((path, None));
    };
    let (file, names) =
        (Path::new(OsStr::from_bytes(&bytes[..at + 3])), String::from_utf8_lossy(&bytes[at + 4..]));
    match dc_merge::NetCdfOutput::parse_variable_names(&names) {
        Some(_) => Ok((file, Some(names.into_owned()))),
        None if names.split('[').next().is_some_and(|name| name.contains(['.', '/'])) => Ok((path, None)),
        None => Err(names.into_owned()),
    }
}

/// Checks the merge targets in combination.
///
/// # Errors
/// If a target is impossible for such a job, or is given twice.
pub(crate) fn check_merges(
    merges: &[MergeTarget],
    has_domain: bool,
    has_fill: bool,
) -> Result<(), RequestError> {
    let has_grid = merges.iter().any(|merge| merge.kind.is_grid());
    if has_grid && !has_domain {
        return Err(RequestError::GridWithoutDomain);
    }
    if has_fill && !has_grid {
        return Err(RequestError::FillWithoutGrid);
    }
    let mut files = merges.iter().filter(|merge| !merge.kind.is_command()).map(|merge| &merge.path);
    while let Some(file) = files.next() {
        if files.clone().any(|other| other == file) {
            return Err(RequestError::MergeTwice { file: file.clone() });
        }
    }
    Ok(())
}
