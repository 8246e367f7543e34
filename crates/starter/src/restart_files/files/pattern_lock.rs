//! Tells whether another running job in this directory has the same patterns, and so may own the files that match them.
//! Each job locks one byte of a hidden file, within a range that stands for its patterns. The kernel releases that lock
//! however the job ends. On a file system without locks no other job is ever found.

use crate::client::lock::whole_file_lock;
use dc_model::JobUuid;
use dc_sys::hash::hash64;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

pub const LOCK_FILE: &str = ".dc-watching";
/// The number of ranges, and of bytes in each.
const RANGE_SIZE: u64 = 1 << 31;
/// Another job may be removing the file at this moment.
const TRIES_MAX: usize = 20;
const PAUSE_BETWEEN_TRIES: std::time::Duration = std::time::Duration::from_millis(5);

#[derive(Debug)]
pub struct PatternLock {
    path: PathBuf,
    file: File,
    range_start: i64,
    own_byte: i64,
}

fn range_lock(kind: libc::c_int, start: i64, end: i64) -> libc::flock {
    libc::flock { l_start: start, l_len: end - start, ..whole_file_lock(kind) }
}

impl PatternLock {
    /// A script and its step may watch the same files, so they get different ranges. All attempts of a job share a byte,
    /// because a file server keeps the lock of a lost node for a while.
    pub fn acquire(cwd: &Path, job: JobUuid, patterns: &[String], is_script: bool) -> Option<Self> {
        let path = cwd.join(LOCK_FILE);
        let range = hash64(format!("{is_script} {patterns:?}").as_bytes()) % RANGE_SIZE;
        let range_start = (range * RANGE_SIZE).cast_signed();
        let own_byte = range_start + (hash64(&job.0) % RANGE_SIZE).cast_signed();
        let mut options = File::options();
        options.read(true).write(true).create(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK);
        for _ in 0..TRIES_MAX {
            let lock = Self { file: options.open(&path).ok()?, path: path.clone(), range_start, own_byte };
            match fcntl(&lock.file, FcntlArg::F_OFD_SETLK(&range_lock(libc::F_RDLCK, own_byte, own_byte + 1)))
            {
                Ok(_) if lock.has_its_name() => return Some(lock),
                Ok(_) | Err(Errno::EAGAIN | Errno::EACCES) => std::thread::sleep(PAUSE_BETWEEN_TRIES),
                Err(_) => {
                    let _ = fs::remove_file(&path); // Without locks the file is of no use to anybody.
                    return None;
                }
            }
        }
        None
    }

    pub fn has_other_job(&self) -> bool {
        let range_end = self.range_start + RANGE_SIZE.cast_signed();
        self.is_locked(self.range_start, self.own_byte) || self.is_locked(self.own_byte + 1, range_end)
    }

    fn is_locked(&self, start: i64, end: i64) -> bool {
        let mut lock = range_lock(libc::F_WRLCK, start, end);
        // A length of 0 would stand for the rest of the file.
        start < end
            && fcntl(&self.file, FcntlArg::F_OFD_GETLK(&mut lock)).is_ok()
            && i32::from(lock.l_type) != libc::F_UNLCK
    }

    fn has_its_name(&self) -> bool {
        match (self.file.metadata(), self.path.symlink_metadata()) {
            (Ok(opened), Ok(named)) => opened.ino() == named.ino(),
            _ => false,
        }
    }
}

impl Drop for PatternLock {
    /// The last job removes the file. Each gives up its byte first, so that of two that end together one is the last.
    fn drop(&mut self) {
        let _ = fcntl(&self.file, FcntlArg::F_OFD_SETLK(&whole_file_lock(libc::F_UNLCK)));
        let is_last = fcntl(&self.file, FcntlArg::F_OFD_SETLK(&whole_file_lock(libc::F_WRLCK))).is_ok();
        if is_last && self.has_its_name() {
            let _ = fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_running_job_with_the_same_patterns_counts() {
        let directory = tempfile::tempdir().unwrap();
        let acquire = |job: u8, pattern: &str, is_script: bool| {
            PatternLock::acquire(directory.path(), JobUuid([job; 16]), &[pattern.to_owned()], is_script)
                .unwrap()
        };
        let own = acquire(1, "save-*", false);
        let harmless =
            [acquire(1, "save-*", false), acquire(2, "other-*", false), acquire(3, "save-*", true)];
        assert!(!own.has_other_job());

        let other = acquire(4, "save-*", false);
        assert!(own.has_other_job() && other.has_other_job());
        drop(other);
        assert!(!own.has_other_job());

        drop(harmless);
        assert!(directory.path().join(LOCK_FILE).exists());
        drop(own);
        assert!(!directory.path().join(LOCK_FILE).exists());
    }
}
