//! Copies checkpoints between spool directories. A file arrives in chunks, is checked for header, name, job, length and
//! CRC, and appears only if all are right.

use super::CheckpointStore;
use crate::header::{HEADER_BYTES, HeaderError, RecordFileHeader, RecordFileKind};
use crate::layout::{self, FILE_MODE};
use crate::record_file::RecordFileError;
use dc_model::{JobUuid, Restart, SubtaskId};
use dc_sys::files::{AtomicFile, FileError, ReadOnlyFile};

/// A checkpoint being received. Leaves no file if dropped before [`IncomingCheckpoint::finish`].
#[derive(Debug)]
pub struct IncomingCheckpoint {
    file: AtomicFile,
    job: JobUuid,
    subtask: SubtaskId,
    restart: Restart,
    bytes: u64,
    /// The part of the header received so far.
    header_bytes: Vec<u8>,
    header: Option<RecordFileHeader>,
    crc: u32,
    payload_bytes: u64,
}

impl CheckpointStore {
    /// Opens a checkpoint file without verifying it; the receiver verifies it through [`CheckpointStore::receive`].
    ///
    /// # Errors
    /// When the file is missing or unreadable.
    pub fn open_unverified(&self, subtask: SubtaskId, restart: Restart) -> Result<ReadOnlyFile, FileError> {
        self.dir.subdir(layout::subtask_dir_name(subtask))?.open_file(layout::checkpoint(restart))
    }

    /// Starts receiving a checkpoint file of `bytes` bytes.
    pub fn receive(
        &self,
        subtask: SubtaskId,
        restart: Restart,
        bytes: u64,
    ) -> Result<IncomingCheckpoint, FileError> {
        let mut file = self.subtask_dir_to_write(subtask)?.new_file(FILE_MODE)?;
        file.allocate(bytes)?;
        let header_bytes = Vec::with_capacity(HEADER_BYTES);
        let (header, crc, payload_bytes) = (None, 0, 0);
        Ok(IncomingCheckpoint {
            file,
            job: self.job,
            subtask,
            restart,
            bytes,
            header_bytes,
            header,
            crc,
            payload_bytes,
        })
    }
}

impl IncomingCheckpoint {
    /// Appends the next received bytes of the checkpoint file.
    ///
    /// # Errors
    /// When the bytes belong to another checkpoint, exceed the announced length, or cannot be written.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), RecordFileError> {
        if self.file.len_bytes().saturating_add(bytes.len() as u64) > self.bytes {
            return Err(self.invalid_checkpoint_error(HeaderError::Length {
                expected: self.bytes,
                found: self.file.len_bytes().saturating_add(bytes.len() as u64),
            }));
        }
        let mut rest = bytes;
        while self.header.is_none() && !rest.is_empty() {
            let wanted = match self.header_bytes.len() {
                have if have < HEADER_BYTES => HEADER_BYTES,
                _ => RecordFileHeader::len_bytes(RecordFileKind::Checkpoint, &self.header_bytes)
                    .map_err(|why| self.invalid_checkpoint_error(why))?,
            };
            let (now, later) = rest.split_at(rest.len().min(wanted - self.header_bytes.len()));
            self.header_bytes.extend_from_slice(now);
            rest = later;
            self.maybe_read_header()?;
        }
        self.crc = crc32c::crc32c_append(self.crc, rest);
        self.payload_bytes += rest.len() as u64;
        Ok(self.file.append(bytes)?)
    }

    fn maybe_read_header(&mut self) -> Result<(), RecordFileError> {
        if self.header_bytes.len() < HEADER_BYTES {
            return Ok(());
        }
        let refused = |why| self.invalid_checkpoint_error(why);
        let bytes =
            RecordFileHeader::len_bytes(RecordFileKind::Checkpoint, &self.header_bytes).map_err(refused)?;
        if self.header_bytes.len() < bytes {
            return Ok(());
        }
        let (header, _, _) =
            RecordFileHeader::decode(RecordFileKind::Checkpoint, &self.header_bytes).map_err(refused)?;
        header.check_job(self.job).map_err(refused)?;
        if (header.subtask, header.attempt, header.step)
            != (self.subtask, self.restart.attempt, self.restart.step)
        {
            return Err(refused(HeaderError::Misplaced));
        }
        let expected = self.bytes.saturating_sub(bytes as u64);
        if header.payload_bytes != expected {
            return Err(refused(HeaderError::Length { expected, found: header.payload_bytes }));
        }
        self.header = Some(header);
        Ok(())
    }

    fn invalid_checkpoint_error(&self, why: HeaderError) -> RecordFileError {
        let path = layout::checkpoint(self.restart).into();
        RecordFileError::Refused { kind: RecordFileKind::Checkpoint, path, why }
    }

    /// Commits the checkpoint durably, if it is complete and valid.
    ///
    /// # Errors
    /// When the checkpoint is incomplete or invalid, or a step fails. No file is left then.
    pub fn finish(self) -> Result<(), RecordFileError> {
        match self.header {
            Some(header) if header.payload_bytes != self.payload_bytes => {
                let (expected, found) = (header.payload_bytes, self.payload_bytes);
                Err(self.invalid_checkpoint_error(HeaderError::Length { expected, found }))
            }
            Some(header) if header.payload_crc != self.crc => {
                Err(self.invalid_checkpoint_error(HeaderError::Payload))
            }
            Some(_) => Ok(self.file.commit(layout::checkpoint(self.restart))?),
            None => Err(self.invalid_checkpoint_error(HeaderError::Short)),
        }
    }
}

#[cfg(test)]
#[path = "copy_tests.rs"]
mod tests;
