//! The directory of a private scheduler or node: on this host, locked while its process lives, removed after it.

use dc_sys::files::{escaped, shared};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use thiserror::Error;

const DIR_NAME_PREFIX: &str = "dc-";

/// No place for temporary files has taken a private daemon's directory.
#[derive(Debug, Error)]
#[error("cannot make a directory ({}); set TMPDIR to a local one", .reasons.join("; "))]
pub struct PrivateDaemonDirError {
    /// The reason for each place that was tried.
    reasons: Vec<String>,
}

/// A private daemon's locked temporary directory. Removed when it is dropped.
#[derive(Debug)]
pub struct PrivateDaemonDir {
    path: PathBuf,
    _lock: File,
}

impl PrivateDaemonDir {
    /// Creates a scheduler's directory, in which a socket can be made. TMPDIR is tried last: it is often on a
    /// network.
    pub fn for_socket(tag: &str) -> Result<Self, PrivateDaemonDirError> {
        let mut places = tmp_dir_candidates();
        places.sort_by_key(|place| !FIXED_TMP_DIRS.iter().any(|fixed| place == Path::new(fixed)));
        Self::make(tag, &places, |dir| {
            crate::LocalListener::bind(&dir.join("socket"), crate::LocalSocketPolicy::Own)
                .map(drop)
                .map_err(io::Error::other)
        })
    }

    /// Creates a node's directory, which also holds the files of its jobs. TMPDIR is tried first.
    pub fn for_jobs(tag: &str) -> Result<Self, PrivateDaemonDirError> {
        Self::make(tag, &tmp_dir_candidates(), |_| Ok(()))
    }

    fn make(
        tag: &str,
        places: &[PathBuf],
        check: impl Fn(&Path) -> io::Result<()>,
    ) -> Result<Self, PrivateDaemonDirError> {
        let mut reasons = Vec::new();
        for place in places {
            match Self::make_in(place, tag).and_then(|dir| check(&dir.path).map(|()| dir)) {
                Ok(dir) => return Ok(dir),
                Err(error) => reasons.push(format!("{}: {error}", escaped(place))),
            }
        }
        Err(PrivateDaemonDirError { reasons })
    }

    fn make_in(place: &Path, tag: &str) -> io::Result<Self> {
        let stem = place.join(format!("{DIR_NAME_PREFIX}{tag}"));
        let (path, ()) = shared::create_unforeseen(&stem, shared::new_private_dir)?;
        let lock = File::open(&path).inspect_err(|_| drop(fs::remove_dir(&path)))?;
        let dir = Self { path, _lock: lock };
        dir._lock.lock()?;
        // Written under the lock, so that `remove_stale` leaves a new directory alone.
        write_secret(&dir.path.join(marker_file_name()), "\n")?;
        Ok(dir)
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Lists the directories of this user's daemons on this host whose tag starts with `tag`, including killed ones.
    pub fn list(tag: &str) -> impl Iterator<Item = PathBuf> {
        let mark = marker_file_name();
        let prefix = format!("{DIR_NAME_PREFIX}{tag}");
        let is_own = move |entry: &fs::DirEntry| {
            entry.file_name().to_string_lossy().starts_with(&prefix)
                && shared::is_own(&entry.path())
                && entry.path().join(&mark).exists()
        };
        tmp_dir_candidates()
            .into_iter()
            .flat_map(fs::read_dir)
            .flatten()
            .flatten()
            .filter(is_own)
            .map(|entry| entry.path())
    }

    /// Removes the directories of this user's daemons that were killed on this host.
    pub fn remove_stale() {
        for path in Self::list("").filter(|path| File::open(path).is_ok_and(|dir| dir.try_lock().is_ok())) {
            let _ = fs::remove_dir_all(&path);
        }
    }
}

impl Drop for PrivateDaemonDir {
    fn drop(&mut self) {
        const TRIES_MAX: usize = 10;
        // Another thread of the daemon may still create a file while the directory is being removed.
        for _ in 0..TRIES_MAX {
            match fs::remove_dir_all(&self.path) {
                Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {}
                _ => return,
            }
        }
    }
}

const FIXED_TMP_DIRS: [&str; 2] = ["/tmp", "/dev/shm"];

fn tmp_dir_candidates() -> Vec<PathBuf> {
    let named = std::env::var_os("TMPDIR").map(PathBuf::from);
    let named =
        named.filter(|dir| dir.is_absolute() && FIXED_TMP_DIRS.iter().all(|fixed| dir != Path::new(fixed)));
    named.into_iter().chain(FIXED_TMP_DIRS.map(PathBuf::from)).collect()
}

/// The name of the file that marks a private daemon's directory. It includes the host's name, since on a shared file
/// system the locks of other hosts may be invisible.
fn marker_file_name() -> String {
    format!("private-on-{}", super::host_name().replace('/', "_"))
}

/// Writes a new file that only this user may read. It is not synced: nothing reads it after a crash.
pub fn write_secret(path: &Path, text: &str) -> io::Result<()> {
    shared::new_private_file(path)?.write_all(text.as_bytes())
}
