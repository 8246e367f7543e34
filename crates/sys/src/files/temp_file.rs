//! The temporary file beside a target outside any spool, such as a merged file. Its name is derived from the target's, and
//! it is locked while it is written. So the next writer of the target recognises what a killed process left, and removes it.

use super::{LockedFile, OpenDir, TMP_PREFIX};
use nix::errno::Errno;
use std::ffi::{OsStr, OsString};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use xxhash_rust::xxh3::xxh3_64;

/// How often creating a target's temporary file is tried; each lost race against another writer of the same target
/// costs a try.
const CREATE_TRIES_MAX: u32 = 16;

/// A temporary file beside its target, open for writing.
#[derive(Debug)]
pub(super) struct TargetTempFile {
    pub tmp: OsString,
    pub fd: OwnedFd,
    /// The lock on the temporary file. `None` if the file system has no locks; there a killed writer's file is never
    /// removed.
    pub lock: Option<LockedFile>,
}

/// Creates the temporary file for a target in `dir`. None: another process is writing the same target, or has left a file
/// that cannot be removed; the caller then takes a random name.
pub(super) fn create_for_target(
    dir: &OpenDir,
    target: &OsStr,
    mode: u32,
) -> nix::Result<Option<TargetTempFile>> {
    let tmp = OsString::from(format!("{TMP_PREFIX}{:016x}", xxh3_64(target.as_bytes())));
    for _ in 0..CREATE_TRIES_MAX {
        match dir.disk().create(dir.as_fd(), &tmp, mode) {
            Ok(fd) => match try_lock_temp_file(dir, &tmp, &fd) {
                Ok(TempFileLockOutcome::Locked(lock)) => {
                    return Ok(Some(TargetTempFile { tmp, fd, lock: Some(lock) }));
                }
                Ok(TempFileLockOutcome::LocksUnsupported) => {
                    return Ok(Some(TargetTempFile { tmp, fd, lock: None }));
                }
                Ok(TempFileLockOutcome::Gone) => {}
                Err(errno) => {
                    // The first error is the one to report.
                    let _ = dir.disk().remove(dir.as_fd(), &tmp);
                    return Err(errno);
                }
            },
            Err(Errno::EEXIST) if !try_remove_leftover(dir, &tmp) => return Ok(None),
            Err(Errno::EEXIST) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(None)
}

/// The outcome of locking a file that was just created.
#[derive(Debug)]
enum TempFileLockOutcome {
    Locked(LockedFile),
    LocksUnsupported,
    /// Another writer mistook the file for a leftover before it was locked, and removed it.
    Gone,
}

fn try_lock_temp_file(dir: &OpenDir, tmp: &OsStr, fd: &OwnedFd) -> nix::Result<TempFileLockOutcome> {
    let duplicate =
        fd.try_clone().map_err(|error| error.raw_os_error().map_or(Errno::EIO, Errno::from_raw))?;
    match dir.disk().lock(duplicate) {
        Ok(lock) if still_has_name(dir, tmp, fd.as_fd())? => Ok(TempFileLockOutcome::Locked(lock)),
        Ok(_) | Err((_, Errno::EWOULDBLOCK)) => Ok(TempFileLockOutcome::Gone),
        Err(_) => Ok(TempFileLockOutcome::LocksUnsupported),
    }
}

/// Removes a killed writer's file. Returns `false` if it is still being written, or cannot be removed.
fn try_remove_leftover(dir: &OpenDir, tmp: &OsStr) -> bool {
    if super::shared::is_planted(&dir.path_of(tmp)) {
        return false;
    }
    let disk = dir.disk();
    let old = match disk.open_to_write(dir.as_fd(), tmp) {
        Ok(old) => old,
        Err(errno) => return errno == Errno::ENOENT,
    };
    // Other writers remove or rename the file only while they hold this lock.
    let Ok(lock) = disk.lock(old) else { return false };
    match still_has_name(dir, tmp, lock.as_fd()) {
        Ok(true) => disk.remove(dir.as_fd(), tmp).is_ok(),
        Ok(false) => true,
        Err(_) => false,
    }
}

/// Whether the entry `name` in `dir` still refers to the open `file`.
fn still_has_name(dir: &OpenDir, name: &OsStr, file: BorrowedFd<'_>) -> nix::Result<bool> {
    let open = dir.disk().stat(file)?;
    match dir.disk().stat_at(dir.as_fd(), name) {
        Ok(named) => Ok((open.st_dev, open.st_ino) == (named.st_dev, named.st_ino)),
        Err(Errno::ENOENT) => Ok(false),
        Err(errno) => Err(errno),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::AtomicFile;
    use std::path::Path;

    fn names(dir: &Path) -> Vec<OsString> {
        let mut names: Vec<_> = std::fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name()).collect();
        names.sort();
        names
    }

    #[test]
    fn the_next_writer_removes_a_killed_writers_file() {
        let tmp = tempfile::tempdir().unwrap();
        let target = tmp.path().join("sst.npy");
        let mut killed = AtomicFile::for_target(&target).unwrap();
        killed.append(b"half").unwrap();
        // As after a kill: the name stays, the lock does not.
        let left = names(tmp.path());
        std::fs::copy(tmp.path().join(&left[0]), tmp.path().join("copy")).unwrap();
        drop(killed);
        std::fs::rename(tmp.path().join("copy"), tmp.path().join(&left[0])).unwrap();
        assert_eq!(names(tmp.path()), left);

        let mut next = AtomicFile::for_target(&target).unwrap();
        next.append(b"whole").unwrap();
        next.commit_target().unwrap();
        assert_eq!(names(tmp.path()), ["sst.npy"]);
        assert_eq!(std::fs::read(&target).unwrap(), b"whole");
    }

    #[test]
    fn concurrent_writers_use_separate_temp_files() {
        let tmp = tempfile::tempdir().unwrap();
        let target = tmp.path().join("all");
        let (mut one, mut two) =
            (AtomicFile::for_target(&target).unwrap(), AtomicFile::for_target(&target).unwrap());
        one.append(b"one").unwrap();
        two.append(b"two").unwrap();
        assert_eq!(names(tmp.path()).len(), 2);
        two.commit_target().unwrap();
        assert_eq!(std::fs::read(&target).unwrap(), b"two");
        one.commit_target().unwrap();
        assert_eq!((std::fs::read(&target).unwrap(), names(tmp.path()).len()), (b"one".to_vec(), 1));
    }

    #[test]
    fn many_concurrent_writers_leave_one_complete_file() {
        let tmp = tempfile::tempdir().unwrap();
        let target = &tmp.path().join("all");
        std::thread::scope(|scope| {
            for writer in 0..4u8 {
                scope.spawn(move || {
                    for _ in 0..200 {
                        let mut file = AtomicFile::for_target(target).unwrap();
                        file.append(&[writer; 100]).unwrap();
                        file.commit_target().unwrap();
                    }
                });
            }
        });
        let all = std::fs::read(target).unwrap();
        assert!(all.len() == 100 && all.iter().all(|byte| *byte == all[0]));
        assert_eq!(names(tmp.path()), ["all"]);
    }
}
