//! Copies kept for other nodes: `copies/UUID/` in the state directory, laid out like a job's own directory, with
//! results, the last two checkpoints of each subtask, and those that its gang holds. Removed when the job is forgotten, or
//! after a day without a request.

use dc_model::{Attempt, JobUuid, Restart, SubtaskId};
use dc_spool::checkpoint::{CheckpointStore, IncomingCheckpoint};
use dc_spool::{Spool, layout};
use dc_starter::client::NodeJobDir;
use dc_sys::files::{AtomicFile, FileError, OpenDir};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

/// The copies of a job's checkpoints and results are removed after this time without a request for them.
const UNUSED_COPY_AGE_MAX: Duration = Duration::from_secs(24 * 3600);

/// The file that names who may fetch the results: a user id, or nothing where all jobs belong to one user.
const OWNER_FILE: &str = "owner";
const OWNER_BYTES_MAX: u64 = 16;

/// The user whose job has made a result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ResultOwner {
    /// All jobs of the result's node belong to one user.
    OnlyUser,
    User(u32),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum StoredCopy {
    /// All checkpoints of a subtask.
    Checkpoints(SubtaskId),
    Result(SubtaskId, Attempt),
}

/// Stored copies, grouped by their job and by the other node that has the same files.
pub(super) type PairedCopies = BTreeMap<(JobUuid, String), BTreeSet<StoredCopy>>;

#[derive(Clone, Debug)]
pub(crate) struct CopyStore {
    root: PathBuf,
    /// The copies received since dcd was started.
    paired: Arc<Mutex<PairedCopies>>,
    /// The node is about to reboot, and takes no more copies.
    is_leaving: Arc<AtomicBool>,
}

impl CopyStore {
    /// Returns the store of copies in a state directory; creates nothing on disk.
    pub fn new(state: &Path) -> Self {
        Self { root: state.join("copies"), paired: Arc::default(), is_leaving: Arc::default() }
    }

    /// Returns the previous value.
    pub fn set_leaving(&self, is_leaving: bool) -> bool {
        self.is_leaving.swap(is_leaving, Ordering::SeqCst)
    }

    pub fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::SeqCst)
    }

    fn paired(&self) -> MutexGuard<'_, PairedCopies> {
        self.paired.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that `node` has the same files as this stored copy.
    pub fn record_other_holder(&self, job: JobUuid, copy: StoredCopy, node: &str) {
        self.paired().entry((job, node.to_owned())).or_default().insert(copy);
    }

    /// Removes and returns the records of copies for which the other node with the same files has left the cluster.
    pub(super) fn take_unpaired(&self, is_present: impl Fn(&str) -> bool) -> PairedCopies {
        let mut paired = self.paired();
        let (still_paired, unpaired) =
            std::mem::take(&mut *paired).into_iter().partition(|((_, node), _)| is_present(node));
        *paired = still_paired;
        unpaired
    }

    pub fn has_job(&self, job: JobUuid) -> bool {
        self.dir(job).is_dir()
    }

    /// Returns the directory with a job's copies, which is laid out like a job's own, and the owner of its results.
    pub(super) fn job_dir_and_owner(&self, job: JobUuid) -> (NodeJobDir, Option<ResultOwner>) {
        (NodeJobDir::new(job, self.dir(job), None), self.owner(job))
    }

    fn dir(&self, job: JobUuid) -> PathBuf {
        self.root.join(job.to_string())
    }

    /// Opens the copies of a job's checkpoints; `None` if there are none.
    pub fn checkpoints_of(&self, job: JobUuid) -> Option<CheckpointStore> {
        CheckpointStore::open(&OpenDir::open(&self.dir(job)).ok()?, job).ok()
    }

    /// Whether this checkpoint is stored and valid.
    pub fn has_checkpoint(&self, job: JobUuid, subtask: SubtaskId, restart: Restart) -> bool {
        self.checkpoints_of(job).is_some_and(|copies| copies.open_verified(subtask, restart).is_ok())
    }

    pub fn receive_checkpoint(
        &self,
        job: JobUuid,
        subtask: SubtaskId,
        restart: Restart,
        bytes: u64,
    ) -> Result<(CheckpointStore, IncomingCheckpoint), FileError> {
        let copies = self.create_checkpoint_store(job)?;
        let incoming = copies.receive(subtask, restart, bytes)?;
        self.touch(job);
        Ok((copies, incoming))
    }

    /// Sets which checkpoints of a subtask are protected from pruning when newer ones arrive; `adds`: in addition to
    /// the earlier list.
    pub fn hold_checkpoints(
        &self,
        job: JobUuid,
        subtask: SubtaskId,
        mut held: Vec<Restart>,
        adds: bool,
    ) -> Result<(), FileError> {
        let copies = self.create_checkpoint_store(job)?;
        if adds {
            held.extend(copies.held_checkpoints(subtask)?);
            held.sort_unstable();
            held.dedup();
        }
        copies.hold(subtask, &held)
    }

    fn create_checkpoint_store(&self, job: JobUuid) -> Result<CheckpointStore, FileError> {
        let dir = self.create_job_dir(job)?;
        dir.open_or_create_subdir(layout::CHECKPOINT_DIR, layout::DIR_MODE)?;
        CheckpointStore::open(&dir, job)
    }

    fn create_job_dir(&self, job: JobUuid) -> Result<OpenDir, FileError> {
        Spool::make_parents(&self.root.join("x"))?;
        OpenDir::open(&self.root)?.open_or_create_subdir(job.to_string(), layout::DIR_MODE)
    }

    /// Creates the file for a result's copy.
    pub fn receive_result(
        &self,
        job: JobUuid,
        owner: ResultOwner,
        bytes: u64,
    ) -> Result<AtomicFile, FileError> {
        let dir = self.create_job_dir(job)?;
        if self.owner(job).is_none() {
            let mut file = dir.new_file(layout::FILE_MODE)?;
            let uid = if let ResultOwner::User(uid) = owner { uid.to_string() } else { String::new() };
            file.append(format!("{uid}\n").as_bytes())?;
            file.commit_unsynced(OWNER_FILE)?;
        }
        let mut file =
            dir.open_or_create_subdir(layout::RESULT_DIR, layout::DIR_MODE)?.new_file(layout::FILE_MODE)?;
        file.allocate(bytes)?;
        self.touch(job);
        Ok(file)
    }

    /// Reads the results' owner. `None` also if a crash has torn the file: then nobody gets the copies.
    fn owner(&self, job: JobUuid) -> Option<ResultOwner> {
        let bytes = OpenDir::open(&self.dir(job)).ok()?.read(OWNER_FILE, OWNER_BYTES_MAX).ok()?;
        match std::str::from_utf8(&bytes).ok()?.strip_suffix('\n')? {
            "" => Some(ResultOwner::OnlyUser),
            uid => uid.parse().ok().map(ResultOwner::User),
        }
    }

    /// The directory with the copies of a job's results; `None` if there are none.
    pub fn results_of(&self, job: JobUuid) -> Option<(NodeJobDir, ResultOwner)> {
        let (dir, owner) = self.job_dir_and_owner(job);
        Some((dir, owner?))
    }

    /// Marks the job as still needed, which restarts the time until its copies are removed.
    pub fn touch(&self, job: JobUuid) {
        if let Ok(dir) = File::open(self.dir(job)) {
            // On failure the copies are only removed sooner.
            let _ = dir.set_modified(SystemTime::now());
        }
    }

    /// Removes all copies of a job.
    pub fn remove_job(&self, job: JobUuid) {
        let dir = self.dir(job);
        if dir.is_dir() {
            self.paired().retain(|(of, _), _| *of != job);
            // What is left is removed when it is old enough.
            let _ = Spool::remove_at(&dir, &[OWNER_FILE]);
        }
    }

    pub fn remove_expired(&self) {
        let now = SystemTime::now();
        for entry in std::fs::read_dir(&self.root).into_iter().flatten().flatten() {
            let age = entry.metadata().and_then(|stat| stat.modified()).map(|at| now.duration_since(at));
            let is_job = entry.file_name().to_str().is_some_and(|name| JobUuid::parse(name).is_some());
            if is_job && matches!(age, Ok(Ok(age)) if age > UNUSED_COPY_AGE_MAX) {
                let _ = Spool::remove_at(&entry.path(), &[OWNER_FILE]);
            }
        }
        self.paired().retain(|(job, _), _| self.has_job(*job));
    }
}
