//! The job record file: everything that a resume needs, written when the job starts.

use crate::header::{FileKind, HEADER_BYTES, Header, HeaderError};
use crate::layout;
use dc_model::job::{JobRecord, Lists};
use dc_model::{Attempt, SubtaskId};
use dc_sys::files::{Dir, FileError, NewFile, shown};
use std::path::PathBuf;
use thiserror::Error;

/// The longest job record that is written or read.
pub const JOB_BYTES_MAX: u64 = 1 << 30;

/// Why a job record cannot be read or written.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum JobError {
    /// There is no job record.
    #[error("{} holds no job: it has no file `{}`", shown(.dir), layout::JOB)]
    NoJob {
        /// The directory that was searched.
        dir: PathBuf,
    },
    /// The file cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    #[error("the job record {} cannot be used: {error}", shown(.path))]
    Refused { path: PathBuf, error: HeaderError },
    /// The directory is one node's share of a cluster job.
    #[error("{} is a node's part of a cluster job, and cannot be resumed here: submit the job again", shown(.dir))]
    OfNode { dir: PathBuf },
    /// The record would be too long to be read back.
    #[error(
        "the job's arguments, environment and subtasks take {bytes} bytes; a job record may have {JOB_BYTES_MAX}"
    )]
    TooLong { bytes: u64 },
}

/// Writes the job record; the job exists from its rename on. The caller makes that durable with [`OpenDir::sync`],
/// which covers the directory's other entries too.
///
/// # Errors
/// When a job record already exists, the record is too long, or writing fails.
pub fn create_unsynced(dir: &Dir, job: &JobRecord) -> Result<(), JobError> {
    Ok(write(dir, job)?.commit_noreplace_unsynced(layout::JOB)?)
}

/// Replaces the job record, durably and in one step.
pub(crate) fn replace(dir: &Dir, job: &JobRecord) -> Result<(), JobError> {
    Ok(write(dir, job)?.commit(layout::JOB)?)
}

fn write(dir: &Dir, job: &JobRecord) -> Result<NewFile, JobError> {
    let bytes = encode(job);
    let len = bytes.len() as u64;
    if len > JOB_BYTES_MAX {
        return Err(JobError::TooLong { bytes: len });
    }
    let mut file = dir.new_file(layout::FILE_MODE)?;
    file.append(&bytes)?;
    Ok(file)
}

/// Reads the job record.
///
/// # Errors
/// When the record is missing, damaged or of a newer version.
pub fn load(dir: &Dir) -> Result<JobRecord, JobError> {
    let bytes = match dir.read(layout::JOB, JOB_BYTES_MAX) {
        Err(error) if error.is_not_found() => return Err(JobError::NoJob { dir: dir.path().to_owned() }),
        other => other?,
    };
    decode(&bytes).map_err(|error| JobError::Refused { path: dir.path_of(layout::JOB), error })
}

/// Encodes a job record as a complete file.
#[must_use]
pub fn encode(job: &JobRecord) -> Vec<u8> {
    let mut bytes = job.encode_behind(HEADER_BYTES);
    let (head, payload) = bytes.split_at_mut(HEADER_BYTES);
    let header = Header {
        job: job.uuid,
        subtask: SubtaskId(0),
        attempt: Attempt(0),
        step: 0,
        payload_bytes: payload.len() as u64,
        payload_crc: crc32c::crc32c(payload),
    };
    head.copy_from_slice(&header.encode(FileKind::Job, &[]));
    bytes
}

/// Decodes the complete file of a job record.
///
/// # Errors
/// When the file is damaged, of another kind, or of a newer version.
pub fn decode(bytes: &[u8]) -> Result<JobRecord, HeaderError> {
    decode_as(bytes, Lists::All)
}

/// Decodes a job record, but of its long lists only the subtasks' costs and resource needs.
pub fn decode_needs(bytes: &[u8]) -> Result<JobRecord, HeaderError> {
    decode_as(bytes, Lists::Needs)
}

/// Reads only the job's name from an encoded record.
#[must_use]
pub fn name_of(bytes: &[u8]) -> Option<String> {
    JobRecord::name_in(bytes.get(HEADER_BYTES..)?)
}

/// Re-encodes a job record with another name. Returns `None` if `bytes` is not a job record.
#[must_use]
pub fn renamed(bytes: &[u8], name: &str) -> Option<Vec<u8>> {
    let record = decode(bytes).ok()?;
    Some(encode(&JobRecord { name: name.to_owned(), ..record }))
}

/// Re-encodes a job record without its long lists, which are not decoded. Returns `None` if `bytes` is not a job
/// record.
#[must_use]
pub fn shorten(bytes: &[u8]) -> Option<Vec<u8>> {
    decode_as(bytes, Lists::Costs).ok().map(|record| encode(&record))
}

fn decode_as(bytes: &[u8], lists: Lists) -> Result<JobRecord, HeaderError> {
    let (header, _, payload) = Header::decode(FileKind::Job, bytes)?;
    header.check(payload)?;
    JobRecord::decode(header.job, payload, lists).map_err(HeaderError::Content)
}

#[cfg(test)]
#[path = "job_tests.rs"]
pub(crate) mod tests;
