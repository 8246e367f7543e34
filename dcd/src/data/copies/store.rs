//! Copies kept for other nodes: `copies/UUID/` in the state directory, laid out like a job's own directory, with
//! results and the last two checkpoints of each subtask. Removed when the job is forgotten, or after a day
//! without a request.

use crate::starter::client::JobDir;
use dc_model::{JobUuid, Restart, SubtaskId};
use dc_spool::Spool;
use dc_spool::checkpoint::{Checkpoints, Incoming};
use dc_spool::files::{Dir, FileError, NewFile};
use dc_spool::layout;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// A job's copies are removed after this time without a request for them.
const AGE_MAX: Duration = Duration::from_secs(24 * 3600);

/// The file that says who may fetch the results: a user id, or nothing where all jobs belong to one user.
const OWNER: &str = "owner";
const OWNER_BYTES_MAX: u64 = 16;

/// The user whose job has made a result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ResultOwner {
    /// All jobs of the result's node belong to one user.
    OnlyUser,
    User(u32),
}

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
        let dir = self.make(job)?;
        dir.subdir_or_make(layout::CKPT, layout::DIR_MODE)?;
        let copies = Checkpoints::open(&dir, job)?;
        let incoming = copies.take(subtask, restart, bytes)?;
        self.touch(job);
        Ok((copies, incoming))
    }

    fn make(&self, job: JobUuid) -> Result<Dir, FileError> {
        Spool::make_parents(&self.root.join("x"))?;
        Dir::open(&self.root)?.subdir_or_make(job.to_string(), layout::DIR_MODE)
    }

    /// Begins the file of a result's copy.
    pub fn take_result(&self, job: JobUuid, owner: ResultOwner, bytes: u64) -> Result<NewFile, FileError> {
        let dir = self.make(job)?;
        if self.owner(job).is_none() {
            let mut file = dir.new_file(layout::FILE_MODE)?;
            let uid = if let ResultOwner::User(uid) = owner { uid.to_string() } else { String::new() };
            file.append(format!("{uid}\n").as_bytes())?;
            file.commit_hint(OWNER)?;
        }
        let mut file = dir.subdir_or_make(layout::RESULT, layout::DIR_MODE)?.new_file(layout::FILE_MODE)?;
        file.allocate(bytes)?;
        self.touch(job);
        Ok(file)
    }

    /// `None` also if a crash has torn the file: then nobody gets the copies.
    fn owner(&self, job: JobUuid) -> Option<ResultOwner> {
        let bytes = Dir::open(&self.dir(job)).ok()?.read(OWNER, OWNER_BYTES_MAX).ok()?;
        match std::str::from_utf8(&bytes).ok()?.strip_suffix('\n')? {
            "" => Some(ResultOwner::OnlyUser),
            uid => uid.parse().ok().map(ResultOwner::User),
        }
    }

    /// The directory with the copies of a job's results; `None` if there are none.
    pub fn results_of(&self, job: JobUuid) -> Option<(JobDir, ResultOwner)> {
        Some((JobDir::new(job, self.dir(job), None), self.owner(job)?))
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
            let _ = Spool::remove_at(&dir, &[OWNER]);
        }
    }

    pub fn sweep(&self) {
        let now = SystemTime::now();
        for entry in std::fs::read_dir(&self.root).into_iter().flatten().flatten() {
            let age = entry.metadata().and_then(|stat| stat.modified()).map(|at| now.duration_since(at));
            let is_job = entry.file_name().to_str().is_some_and(|name| JobUuid::parse(name).is_some());
            if is_job && matches!(age, Ok(Ok(age)) if age > AGE_MAX) {
                let _ = Spool::remove_at(&entry.path(), &[OWNER]);
            }
        }
    }
}
