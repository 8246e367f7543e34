//! Writes a result, from memory or piece by piece. The file appears only when it is complete and on disk.

use super::{Dtype, Head, Layout, ResultError, Results};
use crate::header::{FileKind, Header};
use crate::layout::{self, FILE_MODE};
use crate::record_file::PIECE_BYTES;
use dc_model::{Attempt, ResultMeta, SubtaskId};
use dc_sys::files::{FileError, NewFile, Op};
use std::io::Read;

/// A result being written. Leaves no file if dropped before [`ResultWriter::finish`].
#[derive(Debug)]
pub struct Writer {
    file: NewFile,
    header: Header,
    dtype: Dtype,
    layout: Layout,
    values_per_cell: u32,
}

impl Results {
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
    ) -> Result<Writer, ResultError> {
        let head = Head::new(dtype, layout, values_per_cell, 0)?;
        let header = Header { job: self.job, subtask, attempt, step: 0, payload_bytes: 0, payload_crc: 0 };
        let mut file = self.dir.new_file(FILE_MODE)?;
        // The header comes last; until then the file is no valid result.
        file.append(&vec![0; header.encode(FileKind::Result, &head.encode()).len()])?;
        Ok(Writer { file, header, dtype, layout, values_per_cell })
    }
}

impl Writer {
    /// Appends bytes: values in the order of the layout, little-endian. They may be split anywhere.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), ResultError> {
        for piece in bytes.chunks(PIECE_BYTES) {
            self.header.payload_crc = crc32c::crc32c_append(self.header.payload_crc, piece);
            self.file.append(piece)?;
            self.header.payload_bytes += piece.len() as u64;
        }
        Ok(())
    }

    /// Appends all of `input`; `named` describes it in messages.
    pub fn append_all(&mut self, input: &mut dyn Read, named: &str) -> Result<(), ResultError> {
        let mut piece = vec![0; PIECE_BYTES];
        loop {
            match input.read(&mut piece) {
                Ok(0) => return Ok(()),
                Ok(n) => self.append(&piece[..n])?,
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Err(error) => return Err(FileError::io(Op::Read, named.as_ref(), error).into()),
            }
        }
    }

    /// The header fields for what was written so far; an error if it cannot be finished yet.
    ///
    /// # Errors
    /// When the data is not a whole number of values and cells.
    pub fn head(&self) -> Result<Head, ResultError> {
        Ok(Head::new(self.dtype, self.layout, self.values_per_cell, self.header.payload_bytes)?)
    }

    /// Length and CRC of what was written so far.
    #[must_use]
    pub fn meta(&self) -> ResultMeta {
        ResultMeta { len: self.header.payload_bytes, crc: self.header.payload_crc }
    }

    /// Like [`ResultWriter::finish`], but without any sync: for a copy of a result that is durable elsewhere, and whose
    /// reader verifies length and checksum. A crash of the machine may leave it torn.
    pub fn finish_hint(mut self) -> Result<Head, ResultError> {
        let head = self.head()?;
        self.file.put(&self.header.encode(FileKind::Result, &head.encode()), 0)?;
        self.file.commit_hint(layout::result(self.header.subtask, self.header.attempt))?;
        Ok(head)
    }

    /// Commits the result durably, replacing an earlier one of the same attempt.
    ///
    /// # Errors
    /// When the data is not a whole number of values and cells, or a step fails.
    pub fn finish(mut self) -> Result<Head, ResultError> {
        let head = self.head()?;
        self.file.put(&self.header.encode(FileKind::Result, &head.encode()), 0)?;
        self.file.commit(layout::result(self.header.subtask, self.header.attempt))?;
        Ok(head)
    }
}
