//! The spool of a standalone kernel, one run without dcrun. Has `ckpt/` and `result/` like a job's spool, and the file
//! `by-hand`, which stores the uuid that its files carry and is locked by the one kernel that may use it.
//!
//! `by-hand` is one line: `dc-by-hand 1 UUID CRC`, where CRC is the CRC-32C of what is before it, in hexadecimal.

use crate::checkpoint::CheckpointStore;
use crate::layout::{CHECKPOINT_DIR, DIR_MODE, FILE_MODE, JOB_FILE, RESULT_DIR};
use crate::result::ResultStore;
use dc_model::{Attempt, JobUuid, SubtaskId};
use dc_sys::files::{DiskIo, FileError, FileOp, LockedFile, OpenDir, escaped};
use nix::errno::Errno;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use thiserror::Error;

const STANDALONE_MARKER_FILE: &str = "by-hand";
const MARKER_LINE_PREFIX: &str = "dc-by-hand 1 ";
const MARKER_FILE_BYTES_MAX: u64 = 256;

/// Why a standalone kernel cannot use a spool.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum StandaloneSpoolError {
    #[error("{} is the spool of a job of dcrun: run the kernel under dcrun, or set DC_SPOOL to another directory", escaped(.0))]
    OwnedByJob(PathBuf),
    #[error("another kernel uses {}: set DC_SPOOL to another directory", escaped(.0))]
    Busy(PathBuf),
    /// The `by-hand` file is damaged or of a newer version.
    #[error("{} is damaged, or a newer dc wrote it: remove the directory, or set DC_SPOOL to another", escaped(.0))]
    Damaged(PathBuf),
    /// All attempt numbers are used up.
    #[error("there are no more numbers for attempts: remove the directory")]
    AttemptsExhausted,
    /// The spool was removed while it was being created.
    #[error("the spool was removed while it was made")]
    Lost,
}

/// The spool of a standalone kernel, locked for this process until dropped.
#[derive(Debug)]
pub struct StandaloneSpool {
    spool: OpenDir,
    job: JobUuid,
    _lock: LockedFile,
}

impl StandaloneSpool {
    pub(super) fn spool(&self) -> &OpenDir {
        &self.spool
    }

    pub(super) fn job(&self) -> JobUuid {
        self.job
    }
}

/// Opens and locks the standalone spool at `path`, if there is one already.
pub(super) fn open_existing(
    disk: Arc<dyn DiskIo>,
    path: &Path,
) -> Result<Option<StandaloneSpool>, super::KernelError> {
    dc_sys::files::shared::follow_trusted(path)?;
    let spool = match OpenDir::open_on(disk, path) {
        Err(error) if error.is_not_found() => return Ok(None),
        other => other?,
    };
    if spool.kind(JOB_FILE)?.is_some() {
        return Err(StandaloneSpoolError::OwnedByJob(path.to_owned()).into());
    }
    if spool.kind(STANDALONE_MARKER_FILE)?.is_none() {
        return Ok(None);
    }
    claim(spool).map(Some)
}

/// Creates what is missing of the standalone spool at `path`, and locks it.
pub(super) fn open_or_create(
    disk: Arc<dyn DiskIo>,
    path: &Path,
) -> Result<StandaloneSpool, super::KernelError> {
    // A symbolic link is followed here: it is the user's own choice.
    let spool = match OpenDir::open_on(Arc::clone(&disk), path) {
        Err(error) if error.is_not_found() => {
            let (parent, name) = OpenDir::open_parent_on(disk, path)?;
            parent.open_or_create_subdir(name, DIR_MODE)?
        }
        other => other?,
    };
    spool.open_or_create_subdir(CHECKPOINT_DIR, DIR_MODE)?;
    spool.open_or_create_subdir(RESULT_DIR, DIR_MODE)?;
    let random = || getrandom::u64().map_err(|_| FileError::os(FileOp::Create, path, Errno::EIO));
    let uuid = JobUuid((u128::from(random()?) << 64 | u128::from(random()?)).to_le_bytes());
    let mut file = spool.new_file(FILE_MODE)?;
    file.append(format_marker_line(uuid).as_bytes())?;
    match file.commit_noreplace(STANDALONE_MARKER_FILE) {
        Err(error) if error.is_already_exists() => {}
        other => other?,
    }
    claim(spool)
}

/// The uuid in the files of a standalone spool; `None` if the directory is not one. Takes no lock.
///
/// # Errors
/// When the `by-hand` file is unreadable or damaged.
pub fn standalone_job_uuid(spool: &OpenDir) -> Result<Option<JobUuid>, super::KernelError> {
    if spool.kind(STANDALONE_MARKER_FILE)?.is_none() {
        return Ok(None);
    }
    let bytes = spool.read(STANDALONE_MARKER_FILE, MARKER_FILE_BYTES_MAX)?;
    let job = std::str::from_utf8(&bytes).ok().and_then(parse_marker_line);
    Ok(Some(job.ok_or_else(|| StandaloneSpoolError::Damaged(spool.path_of(STANDALONE_MARKER_FILE)))?))
}

fn claim(spool: OpenDir) -> Result<StandaloneSpool, super::KernelError> {
    let file = spool.open_file(STANDALONE_MARKER_FILE)?;
    let lock = spool.disk().lock(file.into_fd()).map_err(|(_, errno)| match errno {
        Errno::EWOULDBLOCK => super::KernelError::from(StandaloneSpoolError::Busy(spool.path().to_owned())),
        errno => FileError::os(FileOp::Lock, &spool.path_of(STANDALONE_MARKER_FILE), errno).into(),
    })?;
    let bytes = spool.read(STANDALONE_MARKER_FILE, MARKER_FILE_BYTES_MAX)?;
    let job = std::str::from_utf8(&bytes).ok().and_then(parse_marker_line);
    let job = job.ok_or_else(|| StandaloneSpoolError::Damaged(spool.path_of(STANDALONE_MARKER_FILE)))?;
    Ok(StandaloneSpool { spool, job, _lock: lock })
}

/// Returns the number of a standalone kernel's new attempt: one after the newest that has any file in the spool, valid
/// or not.
pub(super) fn next_attempt(
    checkpoints: &CheckpointStore,
    results: &ResultStore,
    subtask: SubtaskId,
) -> Result<Attempt, super::KernelError> {
    let saved = checkpoints.list(subtask)?.into_iter().map(|restart| restart.attempt);
    let newest = saved.max().unwrap_or_default().max(newest_attempt_with_result(results, subtask)?);
    Ok(Attempt(newest.0.checked_add(1).ok_or(StandaloneSpoolError::AttemptsExhausted)?))
}

/// Returns the subtask's newest attempt that has a result file; 0 if there is none.
pub(super) fn newest_attempt_with_result(
    results: &ResultStore,
    subtask: SubtaskId,
) -> Result<Attempt, super::KernelError> {
    let of_subtask = results.list()?.into_iter().filter(|(of, _)| *of == subtask);
    Ok(of_subtask.map(|(_, attempt)| attempt).max().unwrap_or_default())
}

fn format_marker_line(uuid: JobUuid) -> String {
    let text = format!("{MARKER_LINE_PREFIX}{uuid} ");
    format!("{text}{:08x}\n", crc32c::crc32c(text.as_bytes()))
}

fn parse_marker_line(text: &str) -> Option<JobUuid> {
    let uuid = JobUuid::parse(text.strip_prefix(MARKER_LINE_PREFIX)?.split(' ').next()?)?;
    (format_marker_line(uuid) == text).then_some(uuid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_line_round_trips_and_rejects_damage() {
        let uuid = JobUuid([0xab; 16]);
        let line = format_marker_line(uuid);
        assert_eq!(line, "dc-by-hand 1 abababab-abab-abab-abab-abababababab eeaeb694\n");
        assert_eq!(parse_marker_line(&line), Some(uuid));
        for i in 0..line.len() {
            assert_eq!(parse_marker_line(&line[..i]), None, "cut at {i}");
            for bit in 0..8 {
                let mut bytes = line.clone().into_bytes();
                bytes[i] ^= 1 << bit;
                assert_eq!(
                    std::str::from_utf8(&bytes).ok().and_then(parse_marker_line),
                    None,
                    "bit {bit} of byte {i}"
                );
            }
        }
    }
}
