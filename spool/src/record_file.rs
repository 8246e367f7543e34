//! Reads a record file (checkpoint or result). Checks the length against the header and the payload against the CRC,
//! one chunk in memory at a time.

use crate::header::{HEADER_BYTES, HeaderError, RecordFileHeader, RecordFileKind};
use dc_sys::files::{FileError, OpenDir, ReadOnlyFile, RealDisk, escaped};
use nix::errno::Errno;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use thiserror::Error;

/// How many bytes of a record file are read or written at once: enough to keep a disk busy, little enough to stay in a
/// core's cache.
pub(crate) const IO_CHUNK_BYTES: usize = 256 << 10;

/// Why a record file cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum RecordFileError {
    /// The file could not be read.
    #[error("{0}")]
    File(#[from] FileError),
    /// The file is damaged, or is not the expected one.
    #[error("{} {} cannot be used: {why}", .kind.description(), escaped(.path))]
    Refused { kind: RecordFileKind, path: PathBuf, why: HeaderError },
}

impl RecordFileError {
    /// Whether there is no such file.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::File(error) if error.is_not_found())
    }

    /// Whether a retry would fail too: the file is missing or invalid, or the disk cannot read it.
    #[must_use]
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::File(error) => error.is_not_found() || error.errno() == Some(Errno::EIO),
            Self::Refused { .. } => true,
        }
    }
}

/// An open record file with a valid header and the right length. The payload is not verified on opening.
#[derive(Debug)]
pub struct RecordFile {
    file: ReadOnlyFile,
    path: PathBuf,
    kind: RecordFileKind,
    header: RecordFileHeader,
    header_extension: Vec<u8>,
    payload_offset: u64,
}

impl RecordFile {
    /// Opens the file `name` in `dir`.
    ///
    /// # Errors
    /// When the file cannot be read, its header is invalid, or its length differs from the header's.
    pub fn open(dir: &OpenDir, name: &str, kind: RecordFileKind) -> Result<Self, RecordFileError> {
        Self::from_file(dir.open_file(name)?, dir.path_of(name), kind)
    }

    /// Reads the header of an open file.
    pub(crate) fn from_file(
        file: ReadOnlyFile,
        path: PathBuf,
        kind: RecordFileKind,
    ) -> Result<Self, RecordFileError> {
        let refused = |why| RecordFileError::Refused { kind, path: path.clone(), why };
        let file_bytes = file.len_bytes();
        if file_bytes < HEADER_BYTES as u64 {
            return Err(refused(HeaderError::Short));
        }
        let mut bytes = vec![0; HEADER_BYTES];
        file.read_exact_at(&mut bytes, 0)?;
        let header_bytes = RecordFileHeader::len_bytes(kind, &bytes).map_err(refused)?;
        if file_bytes < header_bytes as u64 {
            return Err(refused(HeaderError::Short));
        }
        bytes.resize(header_bytes, 0);
        if let Some(header_extension) = bytes.get_mut(HEADER_BYTES..) {
            file.read_exact_at(header_extension, HEADER_BYTES as u64)?;
        }
        let (header, header_extension, _) = RecordFileHeader::decode(kind, &bytes).map_err(refused)?;
        let (header_extension, payload_offset) = (header_extension.to_vec(), header_bytes as u64);
        let found = file_bytes.saturating_sub(payload_offset);
        if found != header.payload_bytes {
            return Err(refused(HeaderError::Length { expected: header.payload_bytes, found }));
        }
        Ok(Self { file, path, kind, header, header_extension, payload_offset })
    }

    /// Opens the record file at `path`; symbolic links are followed except in the last component.
    pub fn open_path(path: &Path, kind: RecordFileKind) -> Result<Self, RecordFileError> {
        let (dir, name) = OpenDir::open_parent_on(Arc::new(RealDisk), path)?;
        match name.to_str() {
            Some(name) => Self::open(&dir, name, kind),
            None => {
                Err(RecordFileError::Refused { kind, path: path.to_owned(), why: HeaderError::Misplaced })
            }
        }
    }

    #[must_use]
    pub fn header(&self) -> &RecordFileHeader {
        &self.header
    }

    /// Returns the header fields specific to this kind of record file.
    #[must_use]
    pub fn header_extension(&self) -> &[u8] {
        &self.header_extension
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    #[must_use]
    pub fn payload_offset(&self) -> u64 {
        self.payload_offset
    }

    /// Builds the error that rejects this file for the given reason.
    pub(crate) fn invalid_file_error(&self, why: HeaderError) -> RecordFileError {
        RecordFileError::Refused { kind: self.kind, path: self.path.clone(), why }
    }

    /// Fills `out` from the payload, starting at offset `at`.
    ///
    /// # Errors
    /// When the disk fails, or the file has become shorter.
    pub fn read(&self, at: u64, out: &mut [u8]) -> Result<(), RecordFileError> {
        let end = at.checked_add(out.len() as u64).filter(|end| *end <= self.header.payload_bytes);
        if end.is_none() {
            return Err(self
                .invalid_file_error(HeaderError::Length { expected: self.header.payload_bytes, found: at }));
        }
        Ok(self.file.read_exact_at(out, self.payload_offset + at)?)
    }

    /// Reads the whole payload once and checks its CRC.
    pub fn verify(&self) -> Result<(), RecordFileError> {
        let mut chunk = vec![0; IO_CHUNK_BYTES];
        let (mut at, mut crc) = (0, 0);
        while at < self.header.payload_bytes {
            let left = self.header.payload_bytes - at;
            let len = usize::try_from(left).map_or(IO_CHUNK_BYTES, |left| left.min(IO_CHUNK_BYTES));
            self.read(at, &mut chunk[..len])?;
            crc = crc32c::crc32c_append(crc, &chunk[..len]);
            at += len as u64;
        }
        self.check_crc(crc)
    }

    /// Compares the CRC of a payload that was read with the header's.
    pub(crate) fn check_crc(&self, crc: u32) -> Result<(), RecordFileError> {
        if crc == self.header.payload_crc {
            Ok(())
        } else {
            Err(self.invalid_file_error(HeaderError::Payload))
        }
    }
}
