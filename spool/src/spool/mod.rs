//! A job's directory for its owner: creates, resumes and removes it. A [`Spool`] holds the job's lock.

mod create;
mod remove;
mod used_attempts;

pub use remove::SpoolRemoval;
pub use used_attempts::used_attempts;

use crate::job::{self, JobRecordError};
use crate::journal::{self, JobJournalReplay, JournalError, JournalWriter};
use crate::layout;
use crate::lock::{JobLock, JobLockError};
use dc_model::job::JobRecord;
use dc_model::{JobUuid, SubtaskId};
use dc_sys::files::{DiskIo, FileError, FileOp, OpenDir, RealDisk, escaped};
use nix::errno::Errno;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use thiserror::Error;

/// Why a job cannot be created or resumed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum SpoolError {
    /// The directory is not empty.
    #[error("{} is not empty: name a new directory, or resume the job in it with --resume", escaped(.0))]
    NotEmpty(PathBuf),
    /// The path is not a directory.
    #[error("{} is {what}: name a new directory", escaped(.path))]
    NotADirectory { path: PathBuf, what: &'static str },
    /// The directory is another user's.
    #[error("{} belongs to another user: name a new directory", escaped(.0))]
    WrongOwner(PathBuf),
    /// There is no such directory.
    #[error("{} does not exist: there is no job to resume", escaped(.0))]
    NotFound(PathBuf),
    #[error(transparent)]
    File(#[from] FileError),
    /// The job record is missing or invalid.
    #[error(transparent)]
    Job(#[from] JobRecordError),
    /// The journal cannot be written, or not be read.
    #[error("the journal in {}: {error}", escaped(.dir))]
    Journal { dir: PathBuf, error: JournalError },
    /// Another dcrun holds the job's lock.
    #[error(transparent)]
    Lock(#[from] JobLockError),
}

#[derive(Debug)]
pub struct Spool {
    dir: OpenDir,
    job: JobUuid,
    _lock: JobLock,
}

/// A locked job that is ready to resume. Nothing changes on disk until [`Spool::next_epoch`].
#[derive(Debug)]
pub struct ResumedSpool {
    pub spool: Spool,
    pub job: JobRecord,
    /// The job's journal as read from disk: the decisions recorded so far.
    pub replay: JobJournalReplay,
}

impl Spool {
    /// Creates the directory of a new job, and returns the journal of its first epoch. On return the job is
    /// durable; on failure everything that was created is removed again.
    ///
    /// `path` must not exist, or be an empty directory owned by this user; its parent must exist
    /// ([`Spool::make_parents`]).
    pub fn create(path: &Path, job: &JobRecord) -> Result<(Self, JournalWriter), SpoolError> {
        create::create(Arc::new(RealDisk), path, job)
    }

    /// Like [`Spool::create`], on the given disk.
    #[cfg(test)]
    pub(crate) fn create_on(
        disk: Arc<dyn DiskIo>,
        path: &Path,
        job: &JobRecord,
    ) -> Result<(Self, JournalWriter), SpoolError> {
        create::create(disk, path, job)
    }

    /// Durably creates the missing parent directories of `path`, with mode 0700.
    pub fn make_parents(path: &Path) -> Result<(), FileError> {
        create::make_parents(path)
    }

    /// Resumes the job in a directory: locks it, and reads its record and its journal.
    ///
    /// # Errors
    /// When there is no job, another dcrun holds it, or it is damaged, foreign or of a newer version.
    pub fn resume(path: &Path) -> Result<ResumedSpool, SpoolError> {
        Self::resume_on(Arc::new(RealDisk), path)
    }

    /// Like [`Spool::resume`], on the given disk.
    pub fn resume_on(disk: Arc<dyn DiskIo>, path: &Path) -> Result<ResumedSpool, SpoolError> {
        let dir = match OpenDir::open_on(disk, path) {
            Err(error) if error.is_not_found() => return Err(SpoolError::NotFound(path.to_owned())),
            other => other?,
        };
        // A job's record says which program runs.
        dc_sys::files::shared::follow_trusted(path)?;
        // Checked before locking, so that no lock file is created in a directory without a job.
        if job::load(&dir)?.is_abridged() {
            return Err(JobRecordError::NodeDirectory { dir: dir.path().to_owned() }.into());
        }
        let lock = JobLock::acquire(&dir)?;
        let job = job::load(&dir)?;
        let replay = journal::read_whole_journal(&dir, job.uuid)
            .map_err(|error| SpoolError::Journal { dir: dir.path().to_owned(), error })?;
        if replay.epoch == 0 {
            let error = JournalError::Missing { segment: 1 };
            return Err(SpoolError::Journal { dir: dir.path().to_owned(), error });
        }
        let spool = Self { dir, job: job.uuid, _lock: lock };
        Ok(ResumedSpool { spool, job, replay })
    }

    /// Starts the next epoch: makes the records of `replay` durable, creates a new segment after them, and removes the
    /// temporary files of the previous run.
    ///
    /// # Errors
    /// When a step fails; the job is then unchanged, except for an empty segment that readers ignore.
    pub fn start_next_epoch(&self, replay: &JobJournalReplay) -> Result<JournalWriter, SpoolError> {
        let journal = |error| SpoolError::Journal { dir: self.dir.path().to_owned(), error };
        self.sync_journal(replay)?;
        for name in [layout::CHECKPOINT_DIR, layout::RESULT_DIR] {
            self.dir.open_or_create_subdir(name, layout::DIR_MODE)?;
        }
        self.dir.remove_temp_files()?;
        self.dir.subdir(layout::RESULT_DIR)?.remove_temp_files()?;
        let epoch = replay.epoch.checked_add(1).ok_or_else(|| journal(JournalError::EpochsExhausted))?;
        let writer = JournalWriter::create(&self.dir, self.job, epoch, replay.end).map_err(journal)?;
        // Makes the segment's name durable before a record in it is acknowledged.
        self.dir.sync()?;
        Ok(writer)
    }

    /// Replaces the job record after an edit of the domain, and removes the files of the `changed` subtasks,
    /// which are in ascending order.
    ///
    /// # Errors
    /// When a step fails; the job has the old record then, or the new one.
    pub fn apply_domain_edit(
        &self,
        job: &JobRecord,
        changed: &[SubtaskId],
        replay: &JobJournalReplay,
    ) -> Result<(), SpoolError> {
        self.sync_journal(replay)?;
        // Checkpoints go first: under the new record they would be restored onto other cells.
        for subtask in changed {
            let dir = match self
                .dir
                .subdir(layout::CHECKPOINT_DIR)
                .and_then(|all| all.subdir(layout::subtask_dir_name(*subtask)))
            {
                Err(error) if error.is_not_found() => continue,
                other => other?,
            };
            for file in
                dir.list()?.iter().filter(|file| layout::parse_checkpoint_file_name(&file.name).is_some())
            {
                dir.remove(&file.name)?;
            }
            dir.sync()?;
        }
        job::replace(&self.dir, job)?;
        let results = self.dir.open_or_create_subdir(layout::RESULT_DIR, layout::DIR_MODE)?;
        for file in results.list()? {
            if layout::parse_result_file_name(&file.name)
                .is_some_and(|(id, _)| changed.binary_search(&id).is_ok())
            {
                results.remove(&file.name)?;
            }
        }
        Ok(())
    }

    /// Replaces the job record, for a run on other ranks.
    pub fn replace_record(&self, job: &JobRecord) -> Result<(), SpoolError> {
        Ok(job::replace(&self.dir, job)?)
    }

    fn sync_journal(&self, replay: &JobJournalReplay) -> Result<(), FileError> {
        // The last run may have been killed between a write and its sync: then the records were read from the
        // page cache, and everything from here on builds on them.
        let last = layout::journal(replay.epoch);
        let file = self.dir.open_file(&last)?;
        let synced = self.dir.disk().sync_data(file.as_fd());
        synced.map_err(|errno| FileError::os(FileOp::SyncData, &self.dir.path_of(&last), errno))
    }

    /// Removes all of dc's files, and the directory if nothing else is in it. For a job whose results have been
    /// delivered, or that never started.
    ///
    /// # Errors
    /// When a file cannot be removed; the others may be gone.
    pub fn remove(self) -> Result<SpoolRemoval, FileError> {
        remove::remove(&self.dir, Some(self._lock))
    }

    /// Removes the spool at `path` like [`Spool::remove`], even if it is half removed. `also` names files that the
    /// caller keeps beside the job's; they are removed after the job record.
    ///
    /// # Errors
    /// When a file cannot be removed; the others may be gone.
    pub fn remove_at(path: &Path, also: &[&str]) -> Result<SpoolRemoval, FileError> {
        remove::remove_with_extra_files(&OpenDir::open(path)?, also)
    }

    #[must_use]
    pub fn dir(&self) -> &OpenDir {
        &self.dir
    }

    /// The spool's absolute path.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    #[must_use]
    pub fn job(&self) -> JobUuid {
        self.job
    }
}

/// The absolute path with links resolved, so that it is valid from any working directory.
fn canonical_path(path: &Path) -> Result<PathBuf, FileError> {
    std::fs::canonicalize(path).map_err(|error| FileError::io(FileOp::Open, path, error))
}

fn is_already_exists(errno: &FileError) -> bool {
    errno.errno() == Some(Errno::EEXIST)
}

#[cfg(test)]
mod tests;
