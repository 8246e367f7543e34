//! Checkpoint copies kept for other nodes: `copies/UUID/ckpt/` in the state directory, in the same format as
//! a job's own checkpoints, the last two of each subtask. Removed when the job is forgotten, or after a day
//! without a request.

use dc_model::{JobUuid, Restart, SubtaskId};
use dc_spool::Spool;
use dc_spool::checkpoint::{Checkpoints, Incoming};
use dc_spool::files::{Dir, FileError};
use dc_spool::layout;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// A job's copies are removed after this time without a request for them.
const AGE_MAX: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Debug)]
pub(crate) struct Store {
    root: PathBuf,
}

impl Store {
    /// The store in a state directory; creates nothing.
    pub fn new(state: &Path) -> Self {
        Self { root: state.join("copies") }
    }

    fn dir(&self, job: JobUuid) -> PathBuf {
        self.root.join(job.to_string())
    }

    /// A job's copies; `None` if there are none.
    pub fn of(&self, job: JobUuid) -> Option<Checkpoints> {
        Checkpoints::open(&Dir::open(&self.dir(job)).ok()?, job).ok()
    }

    /// Whether this checkpoint is stored and valid.
    pub fn has(&self, job: JobUuid, subtask: SubtaskId, restart: Restart) -> bool {
        self.of(job).is_some_and(|copies| copies.open_verified(subtask, restart).is_ok())
    }

    pub fn take(
        &self,
        job: JobUuid,
        subtask: SubtaskId,
        restart: Restart,
        bytes: u64,
    ) -> Result<(Checkpoints, Incoming), FileError> {
        Spool::make_parents(&self.root.join("x"))?;
        let dir = Dir::open(&self.root)?.subdir_or_make(job.to_string(), layout::DIR_MODE)?;
        dir.subdir_or_make(layout::CKPT, layout::DIR_MODE)?;
        let copies = Checkpoints::open(&dir, job)?;
        let incoming = copies.take(subtask, restart, bytes)?;
        self.touch(job);
        Ok((copies, incoming))
    }

    /// The job is still needed: restarts the time until its copies are removed.
    pub fn touch(&self, job: JobUuid) {
        if let Ok(dir) = File::open(self.dir(job)) {
            // On failure the copies are only removed sooner.
            let _ = dir.set_modified(SystemTime::now());
        }
    }

    /// Removes all copies of a job.
    pub fn forget(&self, job: JobUuid) {
        let dir = self.dir(job);
        if dir.is_dir() {
            // What is left is removed when it is old enough.
            let _ = Spool::remove_at(&dir, &[]);
        }
    }

    pub fn sweep(&self) {
        let now = SystemTime::now();
        for entry in std::fs::read_dir(&self.root).into_iter().flatten().flatten() {
            let age = entry.metadata().and_then(|stat| stat.modified()).map(|at| now.duration_since(at));
            let is_job = entry.file_name().to_str().is_some_and(|name| JobUuid::parse(name).is_some());
            if is_job && matches!(age, Ok(Ok(age)) if age > AGE_MAX) {
                let _ = Spool::remove_at(&entry.path(), &[]);
            }
        }
    }
}
