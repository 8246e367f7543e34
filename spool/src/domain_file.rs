//! A domain's file, read once and piece by piece: what it holds, and its identity for a resume to compare.

use crate::hash::{PIECE_BYTES, each_piece};
use dc_model::domain::{Domain, DomainError, DomainReader, Frame, Meaning, Selection, SelectionError};
use dc_model::job::{DomainIdentity, DomainKind, FileIdentity};
use dc_model::netcdf::Header;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use thiserror::Error;

/// Why a file is not a domain.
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
    /// With the name of the variable that was taken.
    pub selection: Selection,
}

impl DomainFile {
    /// As the job record has it.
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

/// Splits `FILE:SELECTION`. A file whose own name has colons is taken as it is, so the longest name of a file that
/// is there counts; without one, all of it is the file's name.
///
/// # Errors
/// When what follows the file's name selects nothing.
pub fn split(given: &Path) -> Result<(PathBuf, Selection), SelectionError> {
    let bytes = given.as_os_str().as_bytes();
    let is_there = |path: &Path| std::fs::metadata(path).is_ok_and(|metadata| !metadata.is_dir());
    let colons = bytes.iter().enumerate().rev().filter(|(_, byte)| **byte == b':').map(|(at, _)| at);
    let colons = if is_there(given) { None } else { Some(colons) };
    for at in colons.into_iter().flatten() {
        let (file, selection) = (&bytes[..at], &bytes[at + 1..]);
        let file = Path::new(OsStr::from_bytes(file));
        if is_there(file) {
            // A name of other bytes is in no file: NetCDF has names in UTF-8.
            let selection = String::from_utf8_lossy(selection);
            if selection.is_empty() {
                return Err(SelectionError::Nothing);
            }
            return Ok((file.to_owned(), Selection::parse(&selection)?));
        }
    }
    Ok((given.to_owned(), Selection::default()))
}

/// Reads a domain. A pipe or the like is held in memory: its length is known only at its end.
///
/// # Errors
/// When it cannot be read, or is no domain.
pub fn read(path: &Path, meaning: Meaning, selection: Selection) -> Result<DomainFile, DomainFileError> {
    let mut file = File::open(path)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        return Ok(of_bytes(path, &bytes, meaning, selection)?);
    }
    let mut reader = DomainReader::new(meaning, selection, metadata.len());
    let (len_bytes, hash) = each_piece(file, |piece| reader.push(piece).map_err(DomainFileError::from))?;
    let (domain, selection) = reader.finish()?;
    Ok(DomainFile { domain, file: FileIdentity { path: path.to_owned(), len_bytes, hash }, selection })
}

/// As [`read`], from the content of a file.
///
/// # Errors
/// When it is no domain.
pub fn of_bytes(
    path: &Path,
    bytes: &[u8],
    meaning: Meaning,
    selection: Selection,
) -> Result<DomainFile, DomainError> {
    let mut reader = DomainReader::new(meaning, selection, bytes.len() as u64);
    reader.push(bytes)?;
    let (domain, selection) = reader.finish()?;
    Ok(DomainFile { domain, file: crate::hash::identify_bytes(path, bytes), selection })
}

/// Reads a domain from a regular file, and no more of it than is needed: one variable of a large file.
///
/// # Errors
/// As [`read`].
pub fn read_domain(path: &Path, meaning: Meaning, selection: Selection) -> Result<Domain, DomainFileError> {
    let mut file = File::open(path)?;
    let mut reader = DomainReader::new(meaning, selection, file.metadata()?.len());
    let mut piece = vec![0; PIECE_BYTES];
    loop {
        let unused = reader.unused_bytes();
        // Nothing is used from here to the end, or much of what follows.
        if unused > PIECE_BYTES as u64 {
            let Ok(step) = i64::try_from(unused) else { break };
            file.seek_relative(step)?;
            reader.skip(unused);
        }
        match file.read(&mut piece) {
            Ok(0) => break,
            Ok(n) => reader.push(piece.get(..n).unwrap_or_default())?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(reader.finish()?.0)
}

/// What surrounds a domain's grid in its NetCDF file, which is open for the values of coordinates.
///
/// # Errors
/// When it cannot be read, or has no such grid.
pub fn frame(path: &Path, selection: &Selection) -> Result<(File, Frame), DomainFileError> {
    let mut file = File::open(path)?;
    let mut begin = Vec::new();
    loop {
        let wanted = PIECE_BYTES.max(begin.len()) as u64;
        if (&mut file).take(wanted).read_to_end(&mut begin)? == 0 {
            return Err(DomainError::NetCdfCut.into());
        }
        if let Some(header) = Header::parse(&begin).map_err(DomainError::from)? {
            let frame = Frame::of(header, file.metadata()?.len(), selection)?;
            return Ok((file, frame));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_in_pieces_is_the_file_as_a_whole() {
        let dir = tempfile::tempdir().unwrap();
        let (nx, ny) = (1000u32, 300u32);
        let mut bytes = format!("P5\n{nx} {ny}\n255\n").into_bytes();
        bytes.extend((0..nx * ny).map(|i| (i % 251) as u8));
        let path = dir.path().join("a.pgm");
        std::fs::write(&path, &bytes).unwrap();
        let found = read(&path, Meaning::AsFound, Selection::default()).unwrap();
        assert_eq!(found.domain, Domain::read(&bytes).unwrap());
        assert_eq!(found.file, crate::hash::identify_bytes(&path, &bytes));
        assert_eq!(read_domain(&path, Meaning::AsFound, Selection::default()).unwrap(), found.domain);
        let of_directory = read(dir.path(), Meaning::AsFound, Selection::default());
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
        let error = read(&path, Meaning::AsFound, Selection::default()).unwrap_err().to_string();
        assert!(error.starts_with("truncated: expected 4611686014132420609 bytes"), "{error}");
    }
}
