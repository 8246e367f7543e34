//! Tells whether another running job in this directory watches the same files, and so may own them. Each job locks one
//! byte of a hidden file within a range that stands for its patterns, and within one for each of its newest saves, since
//! unequal patterns can match one name. The kernel releases those locks however the job ends. On a file system without
//! locks no other job is ever found.

use crate::restart_files::rules::matched_file::MatchedFile;
use crate::whole_file_lock::whole_file_lock;
use dc_model::JobUuid;
use dc_sys::files::shared;
use dc_sys::hash::hash64;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use std::collections::VecDeque;
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

pub const LOCK_FILE: &str = ".dc-watching";
/// The number of ranges, and of bytes in each.
const RANGE_SIZE: u64 = 1 << 31;
/// Another job may be removing the file at this moment.
const TRIES_MAX: usize = 20;
const PAUSE_BETWEEN_TRIES: std::time::Duration = std::time::Duration::from_millis(5);

/// How many of its newest saves a job locks, and how many of the newest matches it tests.
const HELD_NAMES_MAX: usize = 4;
const TESTED_NAMES_MAX: usize = 64;

#[derive(Debug)]
pub struct PatternLock {
    cwd: PathBuf,
    path: PathBuf,
    file: File,
    is_script: bool,
    patterns_start: i64,
    /// The place of this job's byte in each range.
    own_offset: i64,
    /// The locked bytes that stand for names, the oldest first.
    name_bytes: VecDeque<i64>,
}

/// A name or a pattern without the job's directory in front.
pub fn relative_name(cwd: &Path, name: &str) -> String {
    let whole = cwd.join(name);
    whole.strip_prefix(cwd).unwrap_or(&whole).to_string_lossy().into_owned()
}

/// A script and its step may watch the same files, so they get different ranges.
fn range_start(is_script: bool, subject: &str) -> i64 {
    (hash64(format!("{is_script} {subject}").as_bytes()) % RANGE_SIZE * RANGE_SIZE).cast_signed()
}

fn range_lock(kind: libc::c_int, start: i64, end: i64) -> libc::flock {
    libc::flock { l_start: start, l_len: end - start, ..whole_file_lock(kind) }
}

impl PatternLock {
    /// All attempts of a job share their bytes, because a file server keeps the locks of a lost node for a while. A job
    /// that `has_claim` counts for others only once it has a save, so its first byte just keeps the file.
    pub fn acquire(
        cwd: &Path,
        job: JobUuid,
        patterns: &[String],
        is_script: bool,
        has_claim: bool,
    ) -> Option<Self> {
        let mut path = cwd.join(LOCK_FILE);
        if shared::is_planted(&path) {
            // This user's jobs then meet in a file of their own.
            path =
                shared::find_own(&path).into_iter().next().or_else(|| shared::unforeseen_name(&path).ok())?;
        }
        let patterns_start = range_start(is_script, &format!("{patterns:?}"));
        let own_offset = (hash64(&job.0) % RANGE_SIZE).cast_signed();
        let own_byte = if has_claim { own_offset } else { patterns_start + own_offset };
        let mut options = File::options();
        options.read(true).write(true).create(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK);
        for _ in 0..TRIES_MAX {
            let lock = Self {
                file: dc_sys::files::open_after_lease(|| options.open(&path)).ok()?,
                cwd: cwd.to_owned(),
                path: path.clone(),
                is_script,
                patterns_start,
                own_offset,
                name_bytes: VecDeque::new(),
            };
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

    fn start_of_name(&self, name: &str) -> i64 {
        range_start(self.is_script, &relative_name(&self.cwd, name))
    }

    /// Shows other jobs that this one takes a save with this name for its own. A failure only hides that.
    pub fn hold_name(&mut self, name: &str) {
        let byte = self.start_of_name(name) + self.own_offset;
        if self.name_bytes.contains(&byte) {
            return;
        }
        let _ = fcntl(&self.file, FcntlArg::F_OFD_SETLK(&range_lock(libc::F_RDLCK, byte, byte + 1)));
        self.name_bytes.push_back(byte);
        if self.name_bytes.len() > HELD_NAMES_MAX
            && let Some(oldest) = self.name_bytes.pop_front()
        {
            let _ = fcntl(&self.file, FcntlArg::F_OFD_SETLK(&range_lock(libc::F_UNLCK, oldest, oldest + 1)));
        }
    }

    pub fn has_other_job(&self, listing: &[MatchedFile]) -> bool {
        let mut matches: Vec<&MatchedFile> = listing.iter().filter(|file| file.pattern == 0).collect();
        matches.sort_by_key(|file| std::cmp::Reverse(file.stamp.modified_ns));
        matches.dedup_by(|older, newer| older.matched == newer.matched);
        matches.truncate(TESTED_NAMES_MAX);
        self.has_other_job_in(self.patterns_start)
            || matches.iter().any(|file| self.has_other_job_in(self.start_of_name(&file.matched)))
    }

    fn has_other_job_in(&self, start: i64) -> bool {
        let own_byte = start + self.own_offset;
        self.is_locked(start, own_byte) || self.is_locked(own_byte + 1, start + RANGE_SIZE.cast_signed())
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
            PatternLock::acquire(
                directory.path(),
                JobUuid([job; 16]),
                &[pattern.to_owned()],
                is_script,
                false,
            )
            .unwrap()
        };
        let own = acquire(1, "save-*", false);
        let harmless =
            [acquire(1, "save-*", false), acquire(2, "other-*", false), acquire(3, "save-*", true)];
        assert!(!own.has_other_job(&[]));

        let other = acquire(4, "save-*", false);
        assert!(own.has_other_job(&[]) && other.has_other_job(&[]));
        drop(other);
        assert!(!own.has_other_job(&[]));

        drop(harmless);
        assert!(directory.path().join(LOCK_FILE).exists());
        drop(own);
        assert!(!directory.path().join(LOCK_FILE).exists());
    }
}
