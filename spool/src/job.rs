//! The job record file: everything that a resume needs, written when the job starts.

use crate::header::{HEADER_BYTES, HeaderError, RecordFileHeader, RecordFileKind};
use crate::layout;
use dc_model::job::{JobRecord, RecordDecodeDepth};
use dc_model::{Attempt, SubtaskId};
use dc_sys::files::{AtomicFile, FileError, OpenDir, escaped};
use std::path::PathBuf;
use thiserror::Error;

/// The maximum size of a job record file, for writing and for reading.
pub const JOB_BYTES_MAX: u64 = 1 << 30;

/// Why a job record cannot be read or written.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum JobRecordError {
    /// The directory has no job record file.
    #[error("{} holds no job: it has no file `{}`", escaped(.dir), layout::JOB_FILE)]
    NoJob {
        /// The directory that was searched.
        dir: PathBuf,
    },
    /// The file cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    #[error("the job record {} cannot be used: {error}", escaped(.path))]
    Refused { path: PathBuf, error: HeaderError },
    /// The directory holds only one node's part of a cluster job.
    #[error("{} is a node's part of a cluster job, and cannot be resumed here: submit the job again", escaped(.dir))]
    NodeDirectory { dir: PathBuf },
    /// The record would be too long to be read back.
    #[error(
        "the job's arguments, environment and subtasks take {bytes} bytes; a job record may have {JOB_BYTES_MAX}"
    )]
    TooLong { bytes: u64 },
}

/// Writes the job record file without syncing its directory; the job exists once the file is renamed into place. The
/// caller makes that durable with [`OpenDir::sync`], which covers the directory's other entries too.
///
/// # Errors
/// When a job record already exists, the record is too long, or writing fails.
pub fn create_unsynced(dir: &OpenDir, job: &JobRecord) -> Result<(), JobRecordError> {
    Ok(write(dir, job)?.commit_noreplace_unsynced(layout::JOB_FILE)?)
}

/// Replaces the job record, durably and in one step.
pub(crate) fn replace(dir: &OpenDir, job: &JobRecord) -> Result<(), JobRecordError> {
    Ok(write(dir, job)?.commit(layout::JOB_FILE)?)
}

fn write(dir: &OpenDir, job: &JobRecord) -> Result<AtomicFile, JobRecordError> {
    let bytes = encode(job);
    let len = bytes.len() as u64;
    if len > JOB_BYTES_MAX {
        return Err(JobRecordError::TooLong { bytes: len });
    }
    let mut file = dir.new_file(layout::FILE_MODE)?;
    file.append(&bytes)?;
    Ok(file)
}

/// Reads the job record.
///
/// # Errors
/// When the record is missing, damaged or of a newer version.
pub fn load(dir: &OpenDir) -> Result<JobRecord, JobRecordError> {
    let bytes = match dir.read(layout::JOB_FILE, JOB_BYTES_MAX) {
        Err(error) if error.is_not_found() => {
            return Err(JobRecordError::NoJob { dir: dir.path().to_owned() });
        }
        other => other?,
    };
    decode(&bytes).map_err(|error| JobRecordError::Refused { path: dir.path_of(layout::JOB_FILE), error })
}

/// Encodes a job record as a complete file.
#[must_use]
pub fn encode(job: &JobRecord) -> Vec<u8> {
    let mut bytes = job.encode_with_headroom(HEADER_BYTES);
    let (head, payload) = bytes.split_at_mut(HEADER_BYTES);
    let header = RecordFileHeader {
        job: job.uuid,
        subtask: SubtaskId(0),
        attempt: Attempt(0),
        step: 0,
        payload_bytes: payload.len() as u64,
        payload_crc: crc32c::crc32c(payload),
    };
    head.copy_from_slice(&header.encode(RecordFileKind::Job, &[]));
    bytes
}

/// Decodes the complete file of a job record.
///
/// # Errors
/// When the file is damaged, of another kind, or of a newer version.
pub fn decode(bytes: &[u8]) -> Result<JobRecord, HeaderError> {
    decode_to_depth(bytes, RecordDecodeDepth::All)
}

/// Decodes a job record file partly: from its long lists, only the subtasks' costs and resource needs are read.
pub fn decode_resource_needs(bytes: &[u8]) -> Result<JobRecord, HeaderError> {
    decode_to_depth(bytes, RecordDecodeDepth::Resources)
}

/// Reads only the job's name from an encoded record.
#[must_use]
pub fn decode_name(bytes: &[u8]) -> Option<String> {
    JobRecord::peek_name(bytes.get(HEADER_BYTES..)?)
}

/// Re-encodes a job record with another name. Returns `None` if `bytes` is not a job record.
#[must_use]
pub fn reencode_with_name(bytes: &[u8], name: &str) -> Option<Vec<u8>> {
    let record = decode(bytes).ok()?;
    Some(encode(&JobRecord { name: name.to_owned(), ..record }))
}

/// Re-encodes a job record without its long lists, which are not decoded. Returns `None` if `bytes` is not a job
/// record.
#[must_use]
pub fn strip_lists(bytes: &[u8]) -> Option<Vec<u8>> {
    decode_to_depth(bytes, RecordDecodeDepth::Costs).ok().map(|record| encode(&record))
}

/// Re-encodes a job record for the job's history: without its environment, and with at most about `bytes_max`. Beyond
/// that it loses the lists of its subtasks, and then their costs. Empty if `bytes` is not a job record.
#[must_use]
pub fn abridge_for_history(bytes: &[u8], bytes_max: usize) -> Vec<u8> {
    /// A record's environment and block checksums rarely take more.
    const SKIPPED_BYTES_MAX: usize = 1 << 20;
    let is_small = bytes.len() <= bytes_max + SKIPPED_BYTES_MAX;
    if is_small && let Ok(mut record) = decode_to_depth(bytes, RecordDecodeDepth::WithoutEnvironment) {
        // Only the environment has the directory in which an salloc or srun was typed.
        if record.is_placeholder()
            && let Ok(whole) = decode(bytes)
        {
            record.cwd = whole.work_dir().into();
        }
        let encoded = encode(&record);
        if encoded.len() <= bytes_max {
            return encoded;
        }
    }
    let Ok(mut record) = decode_to_depth(bytes, RecordDecodeDepth::Costs) else { return Vec::new() };
    record.argv = JobRecord::peek_argv(&bytes[HEADER_BYTES..]).unwrap_or_default();
    let mut argv_bytes = 0;
    record.argv.retain(|word| {
        argv_bytes += word.len() + 4;
        argv_bytes <= bytes_max / 4
    });
    let with_costs = Some(encode(&record)).filter(|it| it.len() <= bytes_max);
    with_costs
        .unwrap_or_else(|| encode(&JobRecord { argv: record.argv.clone(), ..record.abridged_for_node() }))
}

fn decode_to_depth(bytes: &[u8], lists: RecordDecodeDepth) -> Result<JobRecord, HeaderError> {
    let (header, _, payload) = RecordFileHeader::decode(RecordFileKind::Job, bytes)?;
    header.check_payload(payload)?;
    JobRecord::decode(header.job, payload, lists).map_err(HeaderError::Content)
}

#[cfg(test)]
#[path = "job_tests.rs"]
pub(crate) mod tests;
