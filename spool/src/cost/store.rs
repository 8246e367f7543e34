//! The directory of cost files. Written under a lock, so that two runs that end at once lose none of each
//! other's data; read without one, because files are replaced atomically.

use super::codec::{self, COST_BYTES_MAX, COST_FILE_VERSION, CostDecodeError};
use super::times::{self, TIMES_BYTES_MAX};
use super::{CostKey, CostStoreError, KernelCost};
use crate::layout::{DIR_MODE, FILE_MODE};
use dc_model::CostSums;
use dc_model::cost::KernelMeasurements;
use dc_model::job::ContentHash;
use dc_sys::files::{FileError, FileOp, LockedFile, OpenDir, TMP_PREFIX};
use nix::errno::Errno;
use std::ffi::OsString;
use std::fs::{DirBuilder, File};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The maximum number of kernels whose costs are stored; those that ran least recently are dropped.
pub const STORED_KERNELS_MAX: usize = 256;

const COST_SUFFIX: &str = ".cost";
const TIMES_SUFFIX: &str = ".times";

/// How often a process tries to lock the cost directory, [`LOCK_PAUSE`] apart, before it gives up and stores nothing.
/// The lock is held only while a file of a few kilobytes is read and written.
const LOCK_TRIES: u32 = 25;
const LOCK_PAUSE: Duration = Duration::from_millis(2);

/// Returns the directory for dc's persistent files, if the environment defines one.
#[must_use]
pub fn state_directory(var: impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    // As the XDG specification says, relative paths are ignored.
    let absolute = |name: &str| var(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state =
        absolute("XDG_STATE_HOME").or_else(|| absolute("HOME").map(|home| home.join(".local/state")))?;
    Some(state.join("dc"))
}

/// The directory of cost files. It is neither read nor created before it is needed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CostDir {
    path: PathBuf,
}

impl CostDir {
    /// Uses `path` as the cost directory; it and its parents may still be missing.
    #[must_use]
    pub fn new(path: PathBuf) -> Self {
        Self { path }
    }

    /// The cost directory of the user with these environment variables.
    #[must_use]
    pub fn of_user(var: impl Fn(&str) -> Option<OsString>) -> Option<Self> {
        Some(Self::new(state_directory(var)?.join("cost")))
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the measured costs of a kernel; `None` if it has no cost file.
    pub fn read(&self, kernel: ContentHash) -> Result<Option<KernelCost>, CostStoreError> {
        self.read_file(&name(kernel), (COST_BYTES_MAX, COST_FILE_VERSION), |bytes| {
            codec::decode(kernel, bytes)
        })
    }

    /// The measured times stored under this key; `None` if there is no file.
    pub fn read_times(&self, key: ContentHash) -> Result<Option<KernelMeasurements>, CostStoreError> {
        self.read_file(
            &format!("{key}{TIMES_SUFFIX}"),
            (TIMES_BYTES_MAX, times::TIMES_FILE_VERSION),
            times::decode_times,
        )
    }

    fn read_file<T>(
        &self,
        name: &str,
        (bytes_max, known): (u64, u16),
        decode: impl FnOnce(&[u8]) -> Result<T, CostDecodeError>,
    ) -> Result<Option<T>, CostStoreError> {
        let path = self.path.join(name);
        let failed = |error| FileError::io(FileOp::Read, &path, error);
        // Costs one system call if the file is missing, as it is for most short jobs.
        let file = match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            other => other.map_err(failed)?,
        };
        let mut bytes = Vec::with_capacity(512);
        file.take(bytes_max + 1).read_to_end(&mut bytes).map_err(failed)?;
        match decode(&bytes) {
            Ok(found) => Ok(Some(found)),
            Err(CostDecodeError::Newer(found)) => Err(CostStoreError::Newer { path, found, known }),
            Err(CostDecodeError::Damaged) => Err(CostStoreError::Damaged(path)),
        }
    }

    /// Replaces the file of measured times stored under `key`.
    ///
    /// # Errors
    /// When the times cannot be stored; the old file is then unchanged.
    pub fn write_times(&self, key: ContentHash, times: &KernelMeasurements) -> Result<(), CostStoreError> {
        let (dir, _lock) = self.open_locked()?;
        let name = format!("{key}{TIMES_SUFFIX}");
        let is_new = dir.stat(name.as_ref())?.is_none();
        self.replace(&dir, &name, &times::encode_times(times))?;
        Ok(if is_new { prune_oldest_files(&dir, TIMES_SUFFIX) } else { Ok(()) }?)
    }

    /// Adds a run's measurements to a kernel's file.
    ///
    /// # Errors
    /// When the measurements cannot be stored; the old file is then unchanged.
    pub fn add(
        &self,
        kernel: ContentHash,
        key: CostKey,
        measured: CostSums,
        now_s: u64,
    ) -> Result<(), CostStoreError> {
        let (dir, _lock) = self.open_locked()?;
        let (mut cost, is_new) = match self.read(kernel) {
            Ok(Some(cost)) => (cost, false),
            Ok(None) | Err(CostStoreError::Damaged(_)) => (KernelCost::new(kernel), true),
            Err(error) => return Err(error),
        };
        cost.add(key, measured, now_s);
        self.replace(&dir, &name(kernel), &codec::encode(&cost))?;
        if is_new {
            prune_oldest_files(&dir, COST_SUFFIX)?;
        }
        Ok(())
    }

    fn open_locked(&self) -> Result<(OpenDir, LockedFile), CostStoreError> {
        let made = DirBuilder::new().recursive(true).mode(DIR_MODE).create(&self.path);
        made.map_err(|error| FileError::io(FileOp::MakeDir, &self.path, error))?;
        Ok((OpenDir::open(&self.path)?, self.lock()?))
    }

    fn replace(&self, dir: &OpenDir, name: &str, bytes: &[u8]) -> Result<(), FileError> {
        let mut file = dir.new_file(FILE_MODE)?;
        file.write_all(bytes).map_err(|e| FileError::io(FileOp::Write, &self.path, e))?;
        file.commit_unsynced(name)
    }

    fn lock(&self) -> Result<LockedFile, CostStoreError> {
        let failed = |error| FileError::io(FileOp::Lock, &self.path, error);
        let mut file = File::open(&self.path).map_err(failed)?;
        for _ in 0..LOCK_TRIES {
            match LockedFile::try_exclusive(file) {
                Ok(lock) => return Ok(lock),
                Err((back, Errno::EWOULDBLOCK)) => file = back,
                Err((_, errno)) => return Err(FileError::os(FileOp::Lock, &self.path, errno).into()),
            }
            std::thread::sleep(LOCK_PAUSE);
        }
        Err(CostStoreError::Busy(self.path.clone()))
    }
}

fn name(kernel: ContentHash) -> String {
    format!("{kernel}{COST_SUFFIX}")
}

/// Removes the oldest files with this suffix, and files of interrupted writers. The caller holds the lock.
fn prune_oldest_files(dir: &OpenDir, suffix: &str) -> Result<(), FileError> {
    let mut found: Vec<(i64, OsString)> = Vec::new();
    for entry in dir.list()? {
        let bytes = entry.name.as_bytes();
        if bytes.starts_with(TMP_PREFIX.as_bytes()) {
            dir.remove(&entry.name)?;
        } else if bytes.ends_with(suffix.as_bytes()) {
            let changed_s = dir.stat(&entry.name)?.map_or(0, |stat| stat.st_mtime);
            found.push((changed_s, entry.name));
        }
    }
    let surplus = found.len().saturating_sub(STORED_KERNELS_MAX);
    found.sort();
    found.iter().take(surplus).try_for_each(|(_, name)| dir.remove(name).map(drop))
}
