//! Reads a domain file of any format, and computes the identity that a resume compares.

mod coordinates;
mod datasets;
mod gdal;
mod meshes;
mod netcdf4;
mod openfoam;
mod raw;
mod tiff;
mod zarr;

pub use coordinates::{DomainCoordinates, mesh_origin};
pub use meshes::{read_mesh, read_mesh_positions};
pub use openfoam::find_openfoam_mesh;

use super::{
    ArrayDataset, CellInterpretation, CutAxes, Domain, DomainError, DomainReader, DomainSelection,
    DomainSelectionError, check_packed_limits, grid_chunk, level_axis,
};
use crate::mesh::{MeshOrigin, NetCdfCells, PartitionedMesh};
use dc_model::format::format_count;
use dc_model::job::{DomainIdentity, DomainKind, FileIdentity};
use dc_model::syntax::escape::escaped;
use dc_sys::files::{FileError, INPUT_BYTES_MAX, read_open_input};
use dc_sys::hash::{hash_chunks, identify_file};
use nix::sys::memfd::{MFdFlags, memfd_create};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use thiserror::Error;

/// Why a file cannot be read as a domain.
#[derive(Debug, Error)]
pub enum DomainFileError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error(transparent)]
    Format(#[from] DomainError),
}

/// A domain, and where it came from.
#[derive(Clone, Debug)]
pub struct DomainFile {
    pub domain: Domain,
    pub file: FileIdentity,
    /// The selection, with the name of the variable that was read.
    pub selection: DomainSelection,
    /// The columns and rows of the chunks in which the file stores the grid.
    pub chunk: Option<(u32, u32)>,
    /// Notices for the user about how the file was read.
    pub notes: Vec<String>,
}

impl DomainFile {
    /// The domain's identity, as stored in the job record.
    #[must_use]
    pub fn identity(&self) -> DomainIdentity {
        DomainIdentity {
            file: self.file.clone(),
            nx: self.domain.nx(),
            ny: self.domain.ny(),
            kind: if self.domain.is_mask() { DomainKind::Mask } else { DomainKind::Weights },
            selection: self.selection.to_string(),
            blocks: None,
        }
    }
}

/// Whether a domain can be read from `path` again and again, as from a regular file or a Zarr store.
#[must_use]
pub fn is_stored(path: &Path) -> bool {
    path.is_file() || zarr::is_store(path)
}

/// Computes the identity of a domain's regular file or Zarr store.
///
/// # Errors
/// When it cannot be read, or is neither.
pub fn identify(path: &Path) -> Result<FileIdentity, FileError> {
    if zarr::is_store(path) { zarr::identify(path) } else { identify_file(path) }
}

/// Splits `FILE:SELECTION`. File names may contain colons, so the longest prefix that names an existing file wins. If
/// none exists, the whole argument is the file name.
///
/// # Errors
/// When the text after the file name is not a valid selection.
pub fn split_path_and_selection(given: &Path) -> Result<(PathBuf, DomainSelection), DomainSelectionError> {
    let bytes = given.as_os_str().as_bytes();
    let exists = |path: &Path| {
        std::fs::metadata(path).is_ok_and(|metadata| !metadata.is_dir() || zarr::is_store(path))
    };
    let colons = bytes.iter().enumerate().rev().filter(|(_, byte)| **byte == b':').map(|(at, _)| at);
    let colons = if exists(given) { None } else { Some(colons) };
    for at in colons.into_iter().flatten() {
        let (file, selection) = (&bytes[..at], &bytes[at + 1..]);
        let file = Path::new(OsStr::from_bytes(file));
        if exists(file) {
            // NetCDF names are UTF-8, so a name with other bytes matches nothing anyway.
            let selection = String::from_utf8_lossy(selection);
            if selection.is_empty() {
                return Err(DomainSelectionError::EmptyPart);
            }
            return Ok((file.to_owned(), DomainSelection::parse(&selection)?));
        }
    }
    Ok((given.to_owned(), DomainSelection::default()))
}

/// The axes along which a new job cuts a NetCDF file; `None` for other formats. `piped` is the content, if the file is
/// not a regular one.
///
/// # Errors
/// When the file cannot be read, an axis would be cut that must stay whole, or the valid range is ambiguous.
pub fn cut_axes(
    path: &Path,
    piped: Option<&[u8]>,
    selection: &DomainSelection,
) -> Result<Option<CutAxes>, DomainFileError> {
    let opened = match piped {
        Some(bytes) => datasets::open(&memfd_with(bytes)?, None, selection)?,
        None => datasets::open(&File::open(path)?, Some(path), selection)?,
    };
    match opened {
        Some(opened) if opened.is_netcdf => {
            check_packed_limits(opened.data.header(), selection)?;
            Ok(CutAxes::find(opened.data.header(), selection)?)
        }
        _ => Ok(None),
    }
}

/// Reads a domain. A pipe or similar file is buffered in memory, because its length is known only at its end.
///
/// # Errors
/// When the file cannot be read or holds no domain.
pub fn read(
    path: &Path,
    meaning: CellInterpretation,
    selection: DomainSelection,
) -> Result<DomainFile, DomainFileError> {
    let file = File::open(path)?;
    if is_stored(path) {
        return read_with_identity(file, path, Some(path), meaning, selection);
    }
    from_bytes(path, &read_open_input(&file, INPUT_BYTES_MAX)?, meaning, selection)
}

/// Reads a domain like [`read`], from a file's content in memory.
pub fn from_bytes(
    path: &Path,
    bytes: &[u8],
    meaning: CellInterpretation,
    selection: DomainSelection,
) -> Result<DomainFile, DomainFileError> {
    read_with_identity(memfd_with(bytes)?, path, None, meaning, selection)
}

/// Reads a domain from an open file, and computes the file's identity. `on_disk` is the path at which the file can be
/// opened again.
fn read_with_identity(
    file: File,
    path: &Path,
    on_disk: Option<&Path>,
    meaning: CellInterpretation,
    selection: DomainSelection,
) -> Result<DomainFile, DomainFileError> {
    let identity = |(len_bytes, hash)| FileIdentity { path: path.to_owned(), len_bytes, hash };
    let Some(mut opened) = datasets::open(&file, on_disk, &selection)? else {
        let mut reader = DomainReader::new(meaning, selection, file.metadata()?.len());
        let file = identity(hash_chunks(file, |chunk| reader.push(chunk).map_err(DomainFileError::from))?);
        let (domain, selection) = reader.finish()?;
        let notes = ineffective_zeros_note(&domain).into_iter().collect();
        return Ok(DomainFile { domain, file, selection, chunk: None, notes });
    };
    let is_named = selection.variable.is_some() || !opened.is_netcdf;
    let (domain, selection) = domain_from_dataset(&mut *opened.data, meaning, selection)?;
    let (header, name) = (opened.data.header(), selection.variable.as_deref().unwrap_or_default());
    let notes = [
        (!is_named).then(|| format!("the domain is its variable {}", escaped(name))),
        level_axis(header, &selection)
            .map(|axis| format!("a cell costs the number of its effective levels along {}", escaped(axis))),
        ineffective_zeros_note(&domain),
    ];
    let file = if file.metadata()?.is_dir() {
        zarr::identify(path).map_err(io::Error::other)?
    } else {
        (&file).rewind()?;
        identity(hash_chunks(file, |_| io::Result::Ok(()))?)
    };
    let chunk = grid_chunk(&*opened.data, &selection);
    Ok(DomainFile { domain, file, selection, chunk, notes: notes.into_iter().flatten().collect() })
}

fn ineffective_zeros_note(domain: &Domain) -> Option<String> {
    let (effective, all) = (domain.effective_cells(), domain.full_block().area());
    domain.has_ineffective_zeros().then(|| {
        let ([effective_text, all_text], percent) = ([effective, all].map(format_count), 1000 * u128::from(effective) / u128::from(all));
        format!(
            "cells of value 0 are left out, and {effective_text} of {all_text} ({:.1} %) are effective; the condition :valid keeps them",
            percent as f64 / 10.0
        )
    })
}

fn domain_from_dataset(
    data: &mut dyn ArrayDataset,
    meaning: CellInterpretation,
    selection: DomainSelection,
) -> Result<(Domain, DomainSelection), DomainError> {
    let (mut domain, selection) = Domain::from_dataset(data, meaning, selection)?;
    if selection == PartitionedMesh::selection() {
        PartitionedMesh::load_parts(data, &mut domain)?;
    }
    Ok((domain, selection))
}

fn memfd_with(bytes: &[u8]) -> io::Result<File> {
    let mut file = File::from(memfd_create(c"domain", MFdFlags::MFD_CLOEXEC)?);
    file.write_all(bytes)?;
    file.rewind().map(|()| file)
}

/// Reads a domain from a regular file, touching only what is needed, such as one variable of a large file. A mesh is
/// read as a single part.
///
/// # Errors
/// As [`read`].
pub fn read_domain(
    path: &Path,
    meaning: CellInterpretation,
    selection: DomainSelection,
) -> Result<Domain, DomainFileError> {
    let file = File::open(path)?;
    let mut opened = datasets::open(&file, Some(path), &selection)?;
    // Only a job states the meaning, and a job keeps a list as its parts. So this is a stored job that has cut a
    // variable with series as a grid.
    let cells = opened.as_ref().and_then(|opened| NetCdfCells::find(opened.data.header(), &selection));
    let is_stored_grid =
        meaning != CellInterpretation::Auto && matches!(cells, Some(NetCdfCells { has_series: true, .. }));
    if !is_stored_grid
        && let Some(mesh) = meshes::read_mesh_from((&file, path), opened.as_mut(), meaning, &selection)?
    {
        let parts = PartitionedMesh::new(&mesh, &vec![0; mesh.weights.len()], &MeshOrigin::default(), 0);
        return Ok(
            from_bytes(path, &parts.file, CellInterpretation::Weights, PartitionedMesh::selection())?.domain
        );
    }
    match opened {
        Some(mut opened) => Ok(domain_from_dataset(&mut *opened.data, meaning, selection)?.0),
        None => Ok(read_with_identity(file, path, Some(path), meaning, selection)?.domain),
    }
}

impl From<dc_sys::library::LibraryError> for DomainError {
    fn from(error: dc_sys::library::LibraryError) -> Self {
        Self::Unreadable(error.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunked_read_matches_whole_file_read() {
        let dir = tempfile::tempdir().unwrap();
        let (nx, ny) = (1000u32, 300u32);
        let mut bytes = format!("P5\n{nx} {ny}\n255\n").into_bytes();
        bytes.extend((0..nx * ny).map(|i| (i % 251) as u8));
        let path = dir.path().join("a.pgm");
        std::fs::write(&path, &bytes).unwrap();
        let found = read(&path, CellInterpretation::Auto, DomainSelection::default()).unwrap();
        assert_eq!(found.domain, Domain::read(&bytes).unwrap());
        assert_eq!(found.file, dc_sys::hash::identify_bytes(&path, &bytes));
        assert_eq!(
            read_domain(&path, CellInterpretation::Auto, DomainSelection::default()).unwrap(),
            found.domain
        );
        let of_directory = read(dir.path(), CellInterpretation::Auto, DomainSelection::default());
        assert!(matches!(of_directory, Err(DomainFileError::Read(_))));
    }

    /// A header that claims more than a short file holds is refused before anything is allocated.
    #[test]
    fn a_file_that_is_too_short_allocates_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.npy");
        let text = "{'descr': '|b1', 'fortran_order': False, 'shape': (2147483647, 2147483647), }";
        let length = [text.len() as u8, 0];
        std::fs::write(&path, [b"\x93NUMPY\x01\x00", &length[..], text.as_bytes(), &[1; 9]].concat())
            .unwrap();
        let error =
            read(&path, CellInterpretation::Auto, DomainSelection::default()).unwrap_err().to_string();
        assert!(error.starts_with("truncated: expected 4611686014132420609 bytes"), "{error}");
    }
}
