//! Creates a job's directory.
//!
//! Four calls wait for the disk before the first rank may start. Each is needed:
//! - fdatasync of the job record before its rename: else the name could come back after a crash without the content;
//! - fsync of the job's directory after the rename: one call makes `job`, `lock`, `journal.000001`, `ckpt` and `result`
//!   durable, because they were created before it;
//! - fsync of the parent: else the whole directory could be gone;
//! - fdatasync of the journal with its first records, done later by [`JournalWriter::sync`]. The segment's header needs
//!   no sync of its own: all of it follows from the job record, so a lost header can be distinguished from a damaged
//!   one.
//!
//! The empty directories `ckpt` and `result` are not synced themselves: there is nothing in them to lose.

use super::{Spool, SpoolError, canonical_path, is_already_exists, remove};
use crate::job::{self};
use crate::journal::{JournalWriter, SegmentEnd};
use crate::layout;
use crate::lock::{JobLock, JobLockError};
use dc_model::job::JobRecord;
use dc_sys::files::{DiskIo, FileError, FileOp, OpenDir, RealDisk};
use std::fs::FileType;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(super) fn create(
    disk: Arc<dyn DiskIo>,
    path: &Path,
    job: &JobRecord,
) -> Result<(Spool, JournalWriter), SpoolError> {
    let (parent, name) = OpenDir::open_parent_on(Arc::clone(&disk), path)?;
    // By its absolute path, because other processes are given it.
    let parent = OpenDir::open_on(disk, &canonical_path(parent.path())?)?;
    let (dir, made) = match parent.create_subdir(&name, layout::DIR_MODE) {
        Err(error) if is_already_exists(&error) => (open_if_empty(&parent, path)?, false),
        other => (other?, true),
    };
    let undo = |dir: &OpenDir| {
        // The job was never acknowledged, so no half of it may stay. Removal is best effort, and the first
        // error is the one reported.
        let _ = remove::remove_contents(dir);
        if made {
            let _ = parent.remove_subdir(&name);
        }
    };
    // Before any other file is created: of two processes that take the same empty directory, the later finds
    // it taken, and leaves the other's files alone.
    let lock = match JobLock::acquire(&dir) {
        Err(JobLockError::Held { .. }) => return Err(SpoolError::NotEmpty(path.to_owned())),
        Err(error) => {
            undo(&dir);
            return Err(error.into());
        }
        Ok(lock) => lock,
    };
    if !made && dir.list()?.len() > 1 {
        return Err(SpoolError::NotEmpty(path.to_owned()));
    }
    let filled = populate_job_dir(&dir, job).and_then(|writer| Ok(parent.sync().map(|()| writer)?));
    let writer = filled.inspect_err(|_| undo(&dir))?;
    Ok((Spool { dir, job: job.uuid, _lock: lock }, writer))
}

/// Removes what a crash left of a job that was being created or removed: the lock file exists and is free,
/// there is no job record, and every file is dc's.
fn remove_crash_leftovers(dir: &OpenDir) -> Result<(), SpoolError> {
    if !dir.list()?.iter().any(|entry| entry.name == layout::LOCK_FILE) {
        return Ok(());
    }
    // Held during the check: another process may just have created its job here.
    if let Ok(_lock) = JobLock::acquire(dir)
        && dir.list()?.iter().all(remove::may_be_leftover)
    {
        remove::remove_contents(dir)?;
    }
    Ok(())
}

/// Opens an existing directory if it is empty and this user's, as `mktemp -d` makes them. What a crash left
/// of a job counts as empty.
fn open_if_empty(parent: &OpenDir, path: &Path) -> Result<OpenDir, SpoolError> {
    let name = path.file_name().unwrap_or_default();
    let taken = || SpoolError::NotEmpty(path.to_owned());
    let stat = std::fs::symlink_metadata(parent.path_of(name));
    let stat = stat.map_err(|error| FileError::io(FileOp::Open, path, error))?;
    if !stat.is_dir() {
        return Err(SpoolError::NotADirectory { path: path.to_owned(), what: what(stat.file_type()) });
    }
    let dir = parent.subdir(name)?;
    let is_own = stat.uid() == nix::unistd::geteuid().as_raw();
    if is_own {
        remove_crash_leftovers(&dir)?;
    }
    if !dir.list()?.is_empty() {
        return Err(taken());
    }
    if !is_own {
        return Err(SpoolError::WrongOwner(path.to_owned()));
    }
    let closed = dir.disk().set_mode(dir.as_fd(), layout::DIR_MODE);
    closed.map_err(|errno| FileError::os(FileOp::Mode, path, errno))?;
    Ok(dir)
}

fn what(kind: FileType) -> &'static str {
    match kind {
        kind if kind.is_symlink() => "a symbolic link",
        kind if kind.is_fifo() => "a named pipe",
        kind if kind.is_file() => "a file",
        _ => "a device or a socket",
    }
}

/// Creates the contents of a new job's directory, except the lock file.
fn populate_job_dir(dir: &OpenDir, job: &JobRecord) -> Result<JournalWriter, SpoolError> {
    dir.create_subdir(layout::CHECKPOINT_DIR, layout::DIR_MODE)?;
    dir.create_subdir(layout::RESULT_DIR, layout::DIR_MODE)?;
    let journal = |error| SpoolError::Journal { dir: dir.path().to_owned(), error };
    let writer = JournalWriter::create(dir, job.uuid, 1, SegmentEnd::default()).map_err(journal)?;
    job::create_unsynced(dir, job)?;
    dir.sync()?;
    Ok(writer)
}

/// Makes the missing directories above `path`, each durable before anything is put into it.
pub(super) fn make_parents(path: &Path) -> Result<(), FileError> {
    let mut missing: Vec<PathBuf> = Vec::new();
    let mut above = path.parent();
    while let Some(dir) = above.filter(|dir| !dir.as_os_str().is_empty() && !dir.exists()) {
        missing.push(dir.to_owned());
        above = dir.parent();
    }
    for dir in missing.iter().rev() {
        match OpenDir::create_new_on(Arc::new(RealDisk), dir, layout::DIR_MODE) {
            Err(error) if is_already_exists(&error) => {}
            other => drop(other?),
        }
    }
    Ok(())
}
