//! The header that opens every record file: job, journal segment, checkpoint, result.
//! The same in every version: magic, version, length of the header, and where its CRC is.
//!
//! ```text
//!  0  magic           8   one per kind of file
//!  8  version         u16
//! 10  header length   u16  in bytes, a multiple of 8, at least 64; the CRC is its last four bytes
//! 12  zero            u32
//! 16  job uuid        16
//! 32  subtask         u32
//! 36  attempt         u32
//! 40  step            u64  (a journal segment's epoch)
//! 48  payload length  u64  in bytes
//! 56  payload CRC     u32  CRC-32C of the payload
//! 60  more            specific to the kind of file, header length - 64 bytes
//!  …  header CRC      u32  CRC-32C of all of the header before it
//! ```

use dc_model::codec::{ByteReader, ByteWriter, DecodeError};
use dc_model::{Attempt, JobUuid, KernelStep, SubtaskId};
use thiserror::Error;

/// The length of a record file's header, without the fields specific to the kind of file.
pub const HEADER_BYTES: usize = 64;

pub const HEADER_BYTES_MAX: usize = 4096;

#[cfg(test)]
const VERSION_OFFSET: usize = 8;

/// The kinds of record files.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum RecordFileKind {
    Job,
    /// A segment of the journal.
    Journal,
    Checkpoint,
    Result,
    /// The file that identifies a scheduler's state directory. For this and the following kinds, the header's job uuid
    /// field holds the cluster's uuid.
    Cluster,
    /// A segment of the scheduler's journal.
    SchedulerJournal,
    /// A snapshot of the scheduler's state.
    Snapshot,
}

impl RecordFileKind {
    /// The kinds of record files found in a job's directory.
    pub const ALL: [Self; 4] = [Self::Job, Self::Journal, Self::Checkpoint, Self::Result];

    /// Returns the magic number that opens a file of this kind. 0x89 marks the file as binary, and the line feed
    /// reveals a conversion of line ends.
    #[must_use]
    pub const fn magic(self) -> [u8; 8] {
        match self {
            Self::Job => *b"\x89dcJOB\x1a\n",
            Self::Journal => *b"\x89dcJNL\x1a\n",
            Self::Checkpoint => *b"\x89dcCKP\x1a\n",
            Self::Result => *b"\x89dcRES\x1a\n",
            Self::Cluster => *b"\x89dcCLU\x1a\n",
            Self::SchedulerJournal => *b"\x89dcSJN\x1a\n",
            Self::Snapshot => *b"\x89dcSNP\x1a\n",
        }
    }

    /// The format version that is written, and the newest that can be read.
    #[must_use]
    pub const fn version(self) -> u16 {
        match self {
            Self::Job | Self::Journal | Self::Checkpoint | Self::Result => 1,
            Self::Cluster | Self::SchedulerJournal | Self::Snapshot => 1,
        }
    }

    #[must_use]
    pub const fn description(self) -> &'static str {
        match self {
            Self::Job => "job record",
            Self::Journal => "journal segment",
            Self::Checkpoint => "checkpoint",
            Self::Result => "result",
            Self::Cluster => "cluster record",
            Self::SchedulerJournal => "segment of a scheduler's journal",
            Self::Snapshot => "snapshot of a scheduler",
        }
    }
}

/// Why a record file's header, or the payload that it describes, is rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum HeaderError {
    #[error("it ends within its header")]
    Short,
    #[error("it is not a {} of dc", .0.description())]
    Magic(RecordFileKind),
    /// The file has a format version that this dc does not know.
    #[error(
        "it says that a newer dc wrote it (format {found}; this dc reads up to {known}): use that dc, or a newer one"
    )]
    Newer {
        /// The version in the file.
        found: u16,
        /// The newest version that this dc reads.
        known: u16,
    },
    /// The header's own CRC is wrong, or a field has an impossible value.
    #[error("its header is damaged")]
    Damaged,
    /// The payload has another length than the header says.
    #[error("it has {found} bytes of payload instead of {expected}")]
    Length { expected: u64, found: u64 },
    #[error("its content is damaged")]
    Payload,
    /// The payload's CRC is right, but its content is invalid.
    #[error("its content {0}")]
    Content(DecodeError),
    #[error("it belongs to job {found}, not to {expected}")]
    Foreign {
        /// The job that the caller expected.
        expected: JobUuid,
        /// The job named in the header.
        found: JobUuid,
    },
    /// The file's name does not match its header.
    #[error("its name and its header disagree")]
    Misplaced,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecordFileHeader {
    /// The job that the file belongs to.
    pub job: JobUuid,
    /// The subtask that the file belongs to; 0 if the file belongs to none.
    pub subtask: SubtaskId,
    /// The attempt that wrote the file; 0 where there is none.
    pub attempt: Attempt,
    /// The kernel's step in a checkpoint, or the epoch of a journal segment; otherwise 0.
    pub step: KernelStep,
    /// Length of what follows the header, in bytes.
    pub payload_bytes: u64,
    pub payload_crc: u32,
}

impl RecordFileHeader {
    /// Encodes the header of a record file; `extension` holds the fields specific to that kind of file.
    ///
    /// # Panics
    /// When `extension` is not a multiple of 8 bytes, or makes the header longer than [`HEADER_BYTES_MAX`].
    #[must_use]
    pub fn encode(&self, kind: RecordFileKind, extension: &[u8]) -> Vec<u8> {
        let len = HEADER_BYTES + extension.len();
        assert!(len.is_multiple_of(8) && len <= HEADER_BYTES_MAX, "a header of {len} bytes");
        let mut w = ByteWriter { bytes: Vec::with_capacity(len) };
        w.raw(&kind.magic());
        w.u16(kind.version());
        w.u16(len as u16);
        w.u32(0);
        w.raw(&self.job.0);
        w.u32(self.subtask.0);
        w.u32(self.attempt.0);
        w.u64(self.step);
        w.u64(self.payload_bytes);
        w.u32(self.payload_crc);
        w.raw(extension);
        w.u32(crc32c::crc32c(&w.bytes));
        w.bytes
    }

    /// Reads the header's length from a file's first [`HEADER_BYTES`] bytes: how much to read for
    /// [`RecordFileHeader::decode`].
    ///
    /// # Errors
    /// As [`RecordFileHeader::decode`], as far as these bytes show.
    pub fn len_bytes(kind: RecordFileKind, start: &[u8]) -> Result<usize, HeaderError> {
        let r = &mut ByteReader::new(start);
        let short = |_| HeaderError::Short;
        if r.array::<8>().map_err(short)? != kind.magic() {
            return Err(HeaderError::Magic(kind));
        }
        let found = r.u16().map_err(short)?;
        let known = kind.version();
        if found > known {
            // Before the CRC: a newer dc may check its header in another way.
            return Err(HeaderError::Newer { found, known });
        }
        let len = usize::from(r.u16().map_err(short)?);
        if found == 0 || !len.is_multiple_of(8) || !(HEADER_BYTES..=HEADER_BYTES_MAX).contains(&len) {
            return Err(HeaderError::Damaged);
        }
        Ok(len)
    }

    /// Decodes the header at the start of `file`. Returns it, the header fields specific to this kind of file, and the
    /// bytes after the header.
    ///
    /// # Errors
    /// When the file is of another kind or a newer version, or is damaged.
    pub fn decode(kind: RecordFileKind, file: &[u8]) -> Result<(Self, &[u8], &[u8]), HeaderError> {
        let len = Self::len_bytes(kind, file)?;
        let (header, rest) = file.split_at_checked(len).ok_or(HeaderError::Short)?;
        let (checked, crc) = header.split_at_checked(len - 4).ok_or(HeaderError::Short)?;
        if crc != crc32c::crc32c(checked).to_le_bytes() {
            return Err(HeaderError::Damaged);
        }
        let (header, extension) = Self::decode_fields(checked).map_err(|_| HeaderError::Damaged)?;
        Ok((header, extension, rest))
    }

    fn decode_fields(checked: &[u8]) -> Result<(Self, &[u8]), DecodeError> {
        let r = &mut ByteReader::new(checked);
        r.raw(12)?;
        if r.u32()? != 0 {
            return Err(DecodeError::Invalid("reserved field"));
        }
        let header = Self {
            job: JobUuid(r.array()?),
            subtask: SubtaskId(r.u32()?),
            attempt: Attempt(r.u32()?),
            step: r.u64()?,
            payload_bytes: r.u64()?,
            payload_crc: r.u32()?,
        };
        Ok((header, r.rest()))
    }

    /// Checks a payload's length and CRC against the header.
    pub fn check_payload(&self, payload: &[u8]) -> Result<(), HeaderError> {
        let found = payload.len() as u64;
        if found != self.payload_bytes {
            return Err(HeaderError::Length { expected: self.payload_bytes, found });
        }
        if crc32c::crc32c(payload) != self.payload_crc {
            return Err(HeaderError::Payload);
        }
        Ok(())
    }

    /// Checks that the header names the expected job.
    pub fn check_job(&self, expected: JobUuid) -> Result<(), HeaderError> {
        if self.job == expected { Ok(()) } else { Err(HeaderError::Foreign { expected, found: self.job }) }
    }
}

#[cfg(test)]
#[path = "header_tests.rs"]
mod tests;
