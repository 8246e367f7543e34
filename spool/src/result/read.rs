//! Reads a result: checks its name and job, and verifies it as a whole or while it is streamed.

use super::{ResultFormat, ResultStore};
use crate::header::{HeaderError, RecordFileKind};
use crate::layout;
use crate::record_file::{RecordFile, RecordFileError};
use dc_model::{Attempt, JobUuid, ResultMeta, SubtaskId};
use dc_sys::files::{FileError, OpenDir, ReadOnlyFile};
use std::fs::File;
use std::io;
use std::path::Path;

/// A result with a valid header; its methods verify the payload.
#[derive(Debug)]
pub struct ResultReader {
    file: RecordFile,
    format: ResultFormat,
}

impl ResultStore {
    /// Opens an attempt's result and reads its header.
    ///
    /// # Errors
    /// When the result is missing, has a damaged header or the wrong length, or belongs to another job, subtask or
    /// attempt.
    pub fn reader(&self, subtask: SubtaskId, attempt: Attempt) -> Result<ResultReader, RecordFileError> {
        let file = RecordFile::open(&self.dir, &layout::result(subtask, attempt), RecordFileKind::Result)?;
        ResultReader::check_header(file, self.job, subtask, attempt)
    }

    /// Opens an attempt's result and verifies all of it.
    pub fn open_verified(
        &self,
        subtask: SubtaskId,
        attempt: Attempt,
    ) -> Result<ResultReader, RecordFileError> {
        let reader = self.reader(subtask, attempt)?;
        reader.verify()?;
        Ok(reader)
    }
}

impl ResultReader {
    /// Like [`ResultStore::reader`], for a file opened elsewhere; `named` is its path for messages.
    pub fn from_file(
        file: File,
        named: &Path,
        job: JobUuid,
        subtask: SubtaskId,
        attempt: Attempt,
    ) -> Result<Self, RecordFileError> {
        // Any directory will do: it only provides the disk to read the file through.
        let file = ReadOnlyFile::from_file(&OpenDir::open(Path::new("/"))?, file, named)?;
        let file = RecordFile::from_file(file, named.to_owned(), RecordFileKind::Result)?;
        Self::check_header(file, job, subtask, attempt)
    }

    fn check_header(
        file: RecordFile,
        job: JobUuid,
        subtask: SubtaskId,
        attempt: Attempt,
    ) -> Result<Self, RecordFileError> {
        let header = *file.header();
        header.check_job(job).map_err(|why| file.invalid_file_error(why))?;
        if (header.subtask, header.attempt, header.step) != (subtask, attempt, 0) {
            return Err(file.invalid_file_error(HeaderError::Misplaced));
        }
        let format = ResultFormat::decode(file.header_extension(), header.payload_bytes)
            .map_err(|why| file.invalid_file_error(why))?;
        Ok(ResultReader { file, format })
    }

    #[must_use]
    pub fn format(&self) -> ResultFormat {
        self.format
    }

    /// Length and CRC of the payload, from the header.
    #[must_use]
    pub fn meta(&self) -> ResultMeta {
        let header = self.file.header();
        ResultMeta { len: header.payload_bytes, crc: header.payload_crc }
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        self.file.path()
    }

    /// The payload's offset in the file.
    #[must_use]
    pub fn payload_offset(&self) -> u64 {
        self.file.payload_offset()
    }

    /// Reads all of the payload once and checks its CRC.
    pub fn verify(&self) -> Result<(), RecordFileError> {
        self.file.verify()
    }

    /// Fills `out` from the payload, starting at offset `at`. Does not check the CRC.
    ///
    /// # Errors
    /// When the range extends beyond the payload, or cannot be read.
    pub fn read_at(&self, at: u64, out: &mut [u8]) -> Result<(), RecordFileError> {
        self.file.read(at, out)
    }

    /// Returns the result's payload as a stream, for reading it once. Damage causes an error at the last read, before
    /// the end of the file is reported.
    #[must_use]
    pub fn payload(&self) -> ResultPayloadStream<'_> {
        ResultPayloadStream { file: &self.file, at: 0, crc: 0 }
    }
}

/// A reader of a result's payload that returns the last bytes only if the CRC of the whole payload is right.
#[derive(Debug)]
pub struct ResultPayloadStream<'a> {
    file: &'a RecordFile,
    at: u64,
    crc: u32,
}

impl io::Read for ResultPayloadStream<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let end = self.file.header().payload_bytes;
        let left = usize::try_from(end - self.at).unwrap_or(usize::MAX);
        let len = left.min(out.len());
        let out = &mut out[..len];
        let wrapped = |error| match error {
            RecordFileError::File(error) => FileError::into(error),
            refused => io::Error::new(io::ErrorKind::InvalidData, refused),
        };
        self.file.read(self.at, out).map_err(wrapped)?;
        self.crc = crc32c::crc32c_append(self.crc, out);
        self.at += len as u64;
        if self.at == end {
            self.file.check_crc(self.crc).map_err(wrapped)?;
        }
        Ok(len)
    }
}
