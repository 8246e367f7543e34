//! Writes a result, from memory or piece by piece. The file appears only when it is complete and on disk.

use super::{Dtype, Layout, ResultFormat, ResultStore, ResultWriteError};
use crate::header::{RecordFileHeader, RecordFileKind};
use crate::layout::{self, FILE_MODE};
use crate::record_file::IO_CHUNK_BYTES;
use dc_model::{Attempt, ResultMeta, SubtaskId};
use dc_sys::files::{AtomicFile, FileError, FileOp};
use std::io::Read;

/// A result being written. Leaves no file if dropped before [`ResultWriter::finish`].
#[derive(Debug)]
pub struct ResultWriter {
    file: AtomicFile,
    header: RecordFileHeader,
    dtype: Dtype,
    layout: Layout,
    values_per_cell: u32,
}

impl ResultStore {
    /// Starts writing an attempt's result.
    ///
    /// # Errors
    /// When type, layout and values per cell are inconsistent, or the file cannot be created.
    pub fn writer(
        &self,
        subtask: SubtaskId,
        attempt: Attempt,
        dtype: Dtype,
        layout: Layout,
        values_per_cell: u32,
    ) -> Result<ResultWriter, ResultWriteError> {
        let format = ResultFormat::new(dtype, layout, values_per_cell, 0)?;
        let header =
            RecordFileHeader { job: self.job, subtask, attempt, step: 0, payload_bytes: 0, payload_crc: 0 };
        let mut file = self.dir.new_file(FILE_MODE)?;
        // The header comes last; until then the file is no valid result.
        file.append(&vec![0; header.encode(RecordFileKind::Result, &format.encode()).len()])?;
        Ok(ResultWriter { file, header, dtype, layout, values_per_cell })
    }
}

impl ResultWriter {
    /// Appends bytes: values in the order of the layout, little-endian. They may be split anywhere.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), ResultWriteError> {
        for chunk in bytes.chunks(IO_CHUNK_BYTES) {
            self.header.payload_crc = crc32c::crc32c_append(self.header.payload_crc, chunk);
            self.file.append(chunk)?;
            self.header.payload_bytes += chunk.len() as u64;
        }
        Ok(())
    }

    /// Appends all of `input`; `named` describes it in messages.
    pub fn append_all(&mut self, input: &mut dyn Read, named: &str) -> Result<(), ResultWriteError> {
        let mut chunk = vec![0; IO_CHUNK_BYTES];
        loop {
            match input.read(&mut chunk) {
                Ok(0) => return Ok(()),
                Ok(n) => self.append(&chunk[..n])?,
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Err(error) => return Err(FileError::io(FileOp::Read, named.as_ref(), error).into()),
            }
        }
    }

    /// Returns the result's type, layout and counts for the data written so far; an error if the result cannot be
    /// finished yet.
    ///
    /// # Errors
    /// When the data is not a whole number of values and cells.
    pub fn format(&self) -> Result<ResultFormat, ResultWriteError> {
        Ok(ResultFormat::new(self.dtype, self.layout, self.values_per_cell, self.header.payload_bytes)?)
    }

    /// Length and CRC of what was written so far.
    #[must_use]
    pub fn meta(&self) -> ResultMeta {
        ResultMeta { len: self.header.payload_bytes, crc: self.header.payload_crc }
    }

    /// Like [`ResultWriter::finish`], but without any sync: for a copy of a result that is durable elsewhere, and whose
    /// reader verifies length and checksum. A crash of the machine may leave it torn.
    pub fn finish_unsynced(mut self) -> Result<ResultFormat, ResultWriteError> {
        let format = self.format()?;
        self.file.write_all_at(&self.header.encode(RecordFileKind::Result, &format.encode()), 0)?;
        self.file.commit_unsynced(layout::result(self.header.subtask, self.header.attempt))?;
        Ok(format)
    }

    /// Commits the result durably, replacing an earlier one of the same attempt.
    ///
    /// # Errors
    /// When the data is not a whole number of values and cells, or a step fails.
    pub fn finish(mut self) -> Result<ResultFormat, ResultWriteError> {
        let format = self.format()?;
        self.file.write_all_at(&self.header.encode(RecordFileKind::Result, &format.encode()), 0)?;
        self.file.commit(layout::result(self.header.subtask, self.header.attempt))?;
        Ok(format)
    }
}
