//! Writes one journal segment. Records count once [`JournalWriter::sync`] has returned; after an error nothing more is
//! accepted, because the state on disk is unknown.

use super::JournalError;
use super::frame::{self, SegmentFrameParams};
use super::segment::{self, SEGMENT_BYTES_MAX, SegmentEnd};
use crate::layout;
use dc_model::{JobUuid, Record};
use dc_sys::files::{FileError, FileOp, OpenDir};
use nix::errno::Errno;
use std::fs::File;
use std::os::fd::AsFd;
use std::path::PathBuf;

/// The disk space allocated when a journal segment is created: small, because every job pays for it at its start.
pub const FIRST_ALLOCATION_BYTES: u64 = 64 << 10;

/// The disk space kept allocated beyond the journal's end, so that on a full disk the ends of running attempts can
/// still be recorded.
pub const RESERVE_BYTES: u64 = 16 << 10;

/// The most disk space allocated for a journal segment at once; allocations double up to this size.
const ALLOCATION_BYTES_MAX: u64 = 1 << 20;

/// Writes the journal segment of one epoch.
#[derive(Debug)]
pub struct JournalWriter {
    dir: OpenDir,
    file: File,
    path: PathBuf,
    frame_params: SegmentFrameParams,
    /// Records that are not written yet; at first also the header.
    buffer: Vec<u8>,
    /// The file offset of the buffer; everything before it is durable.
    durable_bytes: u64,
    allocated_bytes: u64,
    /// The sequence number of the last appended record.
    last_seq: u64,
    last_crc: u32,
    durable_seq: u64,
    first_error: Option<JournalError>,
    disk_full_error: Option<FileError>,
}

impl JournalWriter {
    /// Creates the segment of `epoch` in the job's directory. The caller must make its name durable with
    /// [`OpenDir::sync`] before the first record is acknowledged; the first [`JournalWriter::sync`] writes the header.
    ///
    /// # Errors
    /// When the file exists already, or cannot be created.
    pub fn create(dir: &OpenDir, job: JobUuid, epoch: u32, before: SegmentEnd) -> Result<Self, JournalError> {
        let name = layout::journal(epoch);
        let file = dir.create_file(&name, layout::FILE_MODE)?;
        let header = segment::encode(job, epoch, before);
        let mut writer = Self {
            path: dir.path_of(&name),
            dir: dir.clone(),
            file,
            frame_params: SegmentFrameParams { seed: segment::crc_seed(&header), epoch },
            buffer: header,
            durable_bytes: 0,
            allocated_bytes: 0,
            last_seq: before.seq,
            last_crc: before.crc,
            durable_seq: before.seq,
            first_error: None,
            disk_full_error: None,
        };
        writer.reserve_disk_space(FIRST_ALLOCATION_BYTES)?;
        Ok(writer)
    }

    /// Returns the sequence number that the next appended record must have.
    #[must_use]
    pub fn next_seq(&self) -> u64 {
        self.last_seq + 1
    }

    /// Returns the sequence number of the newest durable record.
    #[must_use]
    pub fn durable_seq(&self) -> u64 {
        self.durable_seq
    }

    /// Returns the error with which reserving more disk space failed, if it has. The reserve ([`RESERVE_BYTES`]) still
    /// holds the ends of running attempts, but nothing new should be started.
    #[must_use]
    pub fn disk_full_error(&self) -> Option<&FileError> {
        self.disk_full_error.as_ref()
    }

    /// Buffers records, in order; they are in memory only until [`JournalWriter::sync`].
    ///
    /// # Errors
    /// The first error of this writer, once there was one; [`JournalError::Full`] beyond [`SEGMENT_BYTES_MAX`].
    ///
    /// # Panics
    /// When a sequence number does not follow the last one, which means that a record was lost.
    pub fn append(&mut self, records: &[(u64, Record)]) -> Result<(), JournalError> {
        self.check_not_failed()?;
        for (seq, record) in records {
            assert_eq!(*seq, self.last_seq + 1, "records reach the journal in order");
            let crc = frame::encode(
                &mut self.buffer,
                self.frame_params,
                *seq,
                self.durable_bytes,
                self.last_crc,
                record,
            );
            self.last_seq = *seq;
            self.last_crc = crc;
        }
        if self.durable_bytes + self.buffer.len() as u64 > SEGMENT_BYTES_MAX {
            let full = JournalError::Full { segment: self.frame_params.epoch, bytes_max: SEGMENT_BYTES_MAX };
            return Err(self.record_failure(full));
        }
        Ok(())
    }

    /// Makes all appended records durable with one write and one fdatasync. Returns the newest durable sequence number.
    ///
    /// # Errors
    /// After any error, every call returns that same error. A failed sync is never retried: Linux may have dropped the
    /// unwritten data and report success the second time.
    pub fn sync(&mut self) -> Result<u64, JournalError> {
        self.check_not_failed()?;
        if !self.buffer.is_empty() {
            self.try_sync().map_err(|error| self.record_failure(error.into()))?;
        }
        Ok(self.durable_seq)
    }

    fn try_sync(&mut self) -> Result<(), FileError> {
        let end = self.durable_bytes + self.buffer.len() as u64;
        if end + RESERVE_BYTES > self.allocated_bytes && self.disk_full_error.is_none() {
            let wanted = self.allocated_bytes.clamp(FIRST_ALLOCATION_BYTES, ALLOCATION_BYTES_MAX);
            let needed =
                (end + RESERVE_BYTES - self.allocated_bytes).next_multiple_of(FIRST_ALLOCATION_BYTES);
            match self.reserve_disk_space(wanted.max(needed)) {
                // This batch still fits into the reserved space; `disk_full_error` warns the caller in time.
                Err(error) if is_out_of_space(&error) && end <= self.allocated_bytes => {
                    self.disk_full_error = Some(error)
                }
                other => other?,
            }
        }
        let mut written = 0;
        while let Some(rest) = self.buffer.get(written..).filter(|rest| !rest.is_empty()) {
            let offset = self.durable_bytes + written as u64;
            match self.dir.disk().write(self.file.as_fd(), rest, offset) {
                Ok(0) => return Err(FileError::os(FileOp::Write, &self.path, Errno::EIO)),
                Ok(n) => written += n,
                Err(Errno::EINTR) => {}
                Err(errno) => return Err(FileError::os(FileOp::Write, &self.path, errno)),
            }
        }
        let synced = self.dir.disk().sync_data(self.file.as_fd());
        synced.map_err(|errno| FileError::os(FileOp::SyncData, &self.path, errno))?;
        self.durable_bytes = end;
        self.durable_seq = self.last_seq;
        self.buffer.clear();
        Ok(())
    }

    fn reserve_disk_space(&mut self, bytes: u64) -> Result<(), FileError> {
        let reserved = self.dir.disk().allocate(self.file.as_fd(), self.allocated_bytes, bytes);
        reserved.map_err(|errno| FileError::os(FileOp::Allocate, &self.path, errno))?;
        self.allocated_bytes += bytes;
        Ok(())
    }

    fn check_not_failed(&self) -> Result<(), JournalError> {
        self.first_error.clone().map_or(Ok(()), Err)
    }

    fn record_failure(&mut self, error: JournalError) -> JournalError {
        self.first_error = Some(error.clone());
        error
    }
}

fn is_out_of_space(error: &FileError) -> bool {
    error.is_disk_full() || error.errno() == Some(Errno::EFBIG)
}

#[cfg(test)]
#[path = "writer_tests.rs"]
mod tests;
