//! The lock of a job: one dcrun owns it at a time. The system releases it when that process ends in any way.

use crate::layout;
use dc_sys::files::{DirEntryKind, FileError, FileErrorCause, FileOp, LockedFile, OpenDir, escaped};
use nix::errno::Errno;
use std::fs::File;
use std::io::Read;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;
use thiserror::Error;

/// The most bytes read from a lock file; more than any owner writes into it.
const LOCK_FILE_BYTES_MAX: u64 = 128;
/// The size of the first read of /proc/locks: the largest page.
const LOCK_LIST_READ_BYTES: usize = 64 << 10;
/// How often a list of locks that took several reads is searched before a lock counts as free.
const LOCK_LIST_TRIES: u32 = 4;

/// Why a job's lock could not be acquired.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum JobLockError {
    #[error("{} is in use{}: wait for it to end, or stop it", escaped(.dir), lock_owner_text(*.pid))]
    Held {
        dir: PathBuf,
        /// The owner's pid, from the lock file; the owner may be on another host.
        pid: Option<u32>,
    },
    /// The file cannot be opened or locked.
    #[error(transparent)]
    File(#[from] FileError),
}

fn lock_owner_text(pid: Option<u32>) -> String {
    pid.map_or_else(String::new, |pid| format!(" by the dcrun with process number {pid}"))
}

/// The lock of a job; released when dropped, or when the process ends. Not inherited across exec.
#[derive(Debug)]
pub struct JobLock {
    _file: LockedFile,
}

impl JobLock {
    /// Takes the lock of the job in `dir`, or reports its owner; never waits.
    pub fn acquire(dir: &OpenDir) -> Result<Self, JobLockError> {
        Self::acquire_with_record(dir, &std::process::id().to_string())
    }

    /// Takes the job's lock like [`JobLock::acquire`], and writes `record` to the lock file: one line that describes
    /// the owner, with its pid first.
    pub fn acquire_with_record(dir: &OpenDir, record: &str) -> Result<Self, JobLockError> {
        let path = dir.path_of(layout::LOCK_FILE);
        let failed = |errno| FileError::os(FileOp::Lock, &path, errno);
        let opened = dir.disk().open_lock(dir.as_fd(), layout::LOCK_FILE.as_ref(), layout::FILE_MODE);
        let file = opened.map_err(failed)?;
        if dir.kind(layout::LOCK_FILE)? != Some(DirEntryKind::File) {
            return Err(FileError { op: FileOp::Lock, path, reason: FileErrorCause::NotRegular }.into());
        }
        match dir.disk().lock(file) {
            Ok(file) => {
                // The file may have been removed, with its job, between opening and locking.
                if dir.disk().stat(file.as_fd()).map_err(failed)?.st_nlink == 0 {
                    return Err(failed(Errno::ENOENT).into());
                }
                write_owner_line(file.as_fd(), record);
                Ok(Self { _file: file })
            }
            Err((file, Errno::EWOULDBLOCK)) => {
                Err(JobLockError::Held { dir: dir.path().to_owned(), pid: read_pid(file) })
            }
            Err((_, errno)) => Err(failed(errno).into()),
        }
    }

    /// Whether /proc/locks shows the lock as held. Takes no lock, so that checking never locks a dcrun out. A holder on
    /// another host or in another pid namespace is not seen.
    #[must_use]
    pub fn is_held(dir: &OpenDir) -> bool {
        !lock_holder_pids(dir).is_empty()
    }

    /// The pid of the local process that holds the lock, if the lock file and /proc/locks agree on it.
    #[must_use]
    pub fn holder_pid(dir: &OpenDir) -> Option<u32> {
        let pid = read_pid(dir.open_file(layout::LOCK_FILE).ok()?.into_fd().into())?;
        (pid > 0 && lock_holder_pids(dir).contains(&pid.to_string())).then_some(pid)
    }
}

fn lock_holder_pids(dir: &OpenDir) -> Vec<String> {
    let Ok(inode) = dir.open_file(layout::LOCK_FILE).map(|file| file.inode()) else { return Vec::new() };
    for _ in 0..LOCK_LIST_TRIES {
        let (locks, is_consistent) = read_lock_list();
        let lines = locks.lines().filter(|line| is_flock_on_inode(line, inode));
        let pids: Vec<_> =
            lines.filter_map(|line| line.split_ascii_whitespace().nth(4).map(str::to_owned)).collect();
        if is_consistent || !pids.is_empty() {
            return pids;
        }
    }
    Vec::new()
}

/// Reads /proc/locks, and returns whether one read has delivered all of it. Linux lists a page of locks at a time, and
/// skips a lock if an earlier one is released between two reads.
fn read_lock_list() -> (String, bool) {
    let Ok(mut file) = File::open("/proc/locks") else { return (String::new(), true) };
    let mut bytes = vec![0; LOCK_LIST_READ_BYTES];
    let first = file.read(&mut bytes).unwrap_or(0);
    bytes.truncate(first);
    let _ = file.read_to_end(&mut bytes);
    (String::from_utf8_lossy(&bytes).into_owned(), first == bytes.len())
}

/// Whether this line of /proc/locks is a flock on that inode: `1: FLOCK ADVISORY WRITE pid major:minor:inode 0 EOF`.
fn is_flock_on_inode(line: &str, inode: u64) -> bool {
    let mut words = line.split_ascii_whitespace().skip(1);
    let held = words.next() == Some("FLOCK");
    let place = words.nth(3).and_then(|place| place.rsplit(':').next()?.parse().ok());
    held && place == Some(inode)
}

/// Writes the line that describes the lock's owner to the lock file. Errors are ignored: the line serves messages only,
/// and a full disk must not prevent a run.
fn write_owner_line(file: BorrowedFd<'_>, record: &str) {
    let line = format!("{record}\n");
    let _ = nix::unistd::ftruncate(file, 0).and_then(|()| nix::sys::uio::pwrite(file, line.as_bytes(), 0));
}

fn read_pid(file: File) -> Option<u32> {
    let mut text = String::new();
    file.take(LOCK_FILE_BYTES_MAX).read_to_string(&mut text).ok()?;
    text.split_ascii_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_is_exclusive_and_reports_its_owner() {
        let tmp = tempfile::tempdir().unwrap();
        let dir = OpenDir::open(tmp.path()).unwrap();
        assert!(!JobLock::is_held(&dir));
        let lock = JobLock::acquire(&dir).unwrap();
        assert!(JobLock::is_held(&dir));
        let pid = std::process::id();
        assert_eq!(JobLock::holder_pid(&dir), Some(pid));
        let error = JobLock::acquire(&dir).unwrap_err();
        assert_eq!(error, JobLockError::Held { dir: tmp.path().to_owned(), pid: Some(pid) });
        assert!(error.to_string().ends_with(&format!(
            "is in use by the dcrun with process number {pid}: wait for it to end, or stop it"
        )));
        drop(lock);
        assert!(!JobLock::is_held(&dir));
        drop(JobLock::acquire(&dir).unwrap());
        std::fs::write(tmp.path().join("lock"), "rubbish").unwrap();
        let _lock = JobLock::acquire(&dir).unwrap();
        assert_eq!(std::fs::read_to_string(tmp.path().join("lock")).unwrap(), format!("{pid}\n"));
    }

    #[test]
    fn held_lock_is_seen_while_other_locks_come_and_go() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [held, other] = dirs.each_ref().map(|dir| OpenDir::open(dir.path()).unwrap());
        let _lock = JobLock::acquire(&held).unwrap();
        std::thread::scope(|scope| {
            let churn = scope.spawn(|| (0..5000).for_each(|_| drop(JobLock::acquire(&other))));
            while !churn.is_finished() {
                assert!(JobLock::is_held(&held));
            }
        });
    }

    #[test]
    fn lock_rejects_symlink_and_fifo() {
        let tmp = tempfile::tempdir().unwrap();
        let dir = OpenDir::open(tmp.path()).unwrap();
        std::os::unix::fs::symlink("/etc/passwd", tmp.path().join("lock")).unwrap();
        assert!(
            matches!(JobLock::acquire(&dir), Err(JobLockError::File(error)) if error.errno() == Some(Errno::ELOOP))
        );
        std::fs::remove_file(tmp.path().join("lock")).unwrap();
        nix::unistd::mkfifo(&tmp.path().join("lock"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        assert!(
            matches!(JobLock::acquire(&dir), Err(JobLockError::File(error)) if error.reason == FileErrorCause::NotRegular)
        );
    }

    #[test]
    fn proc_locks_lines_are_matched_by_inode() {
        let line = "3: FLOCK  ADVISORY  WRITE 1234 fe:00:5678 0 EOF";
        assert!(is_flock_on_inode(line, 5678));
        assert!(!is_flock_on_inode(line, 678));
        assert!(!is_flock_on_inode("3: POSIX  ADVISORY  WRITE 1234 fe:00:5678 0 EOF", 5678));
        assert!(!is_flock_on_inode("", 0));
    }
}
