//! Nodes take turns writing to a shared file, by a lock on it: not every file system appends atomically, and
//! over NFS only the lock makes a node see the file's current length.

use super::files::lacks_final_newline;
use super::label::LineCursor;
use super::old_output::is_from_before;
use crate::whole_file_lock::whole_file_lock;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::sys::stat::fstat;
use nix::unistd::ftruncate;
use std::fs::File;
use std::os::fd::OwnedFd;

/// The lock by which this node takes turns with others in writing an output file, and what it knows of the file's
/// length.
#[derive(Debug)]
pub struct SharedFileLock {
    /// A read handle of the file, to check its last byte; `None` without read permission.
    reader: Option<File>,
    /// A time in ns since 1970: if the content is from before it, it is an earlier job's and is truncated. 0 once
    /// that is checked.
    since_ns: u64,
    /// The file's length after this node's last write; `None` before the first.
    len: Option<i64>,
}

impl SharedFileLock {
    #[must_use]
    pub fn new(reader: Option<File>, since_ns: u64) -> Self {
        Self { reader, since_ns, len: None }
    }

    /// Whether the file may still have the output of an earlier job.
    #[must_use]
    pub fn may_have_stale_content(&self) -> bool {
        self.since_ns > 0
    }

    /// Locks the shared output file and calls `write`, which appends and returns how many bytes. `cursor` is corrected
    /// first, if other nodes have written.
    ///
    /// # Errors
    /// Errors of `write` and of inspecting the file.
    pub fn write_locked(
        &mut self,
        fd: &OwnedFd,
        cursor: &mut LineCursor,
        write: impl FnOnce(&mut LineCursor) -> nix::Result<usize>,
    ) -> nix::Result<()> {
        // Without locks only the job's first node gets here, and it has the file to itself.
        let is_locked = fcntl(fd, FcntlArg::F_OFD_SETLK(&whole_file_lock(libc::F_WRLCK))).is_ok();
        if !is_locked && !self.has_only_readers(fd) {
            let _ = set_lock(fd, libc::F_WRLCK);
        }
        let written = self.refresh_len(fd, cursor).and_then(|len| Ok(len + write(cursor)? as i64));
        self.len = written.ok();
        let _ = set_lock(fd, libc::F_UNLCK);
        written.map(drop)
    }

    /// Whether the lock is a reader's, and no other node has written since this one. Any user who can read the file can take
    /// such a lock and keep it.
    fn has_only_readers(&self, fd: &OwnedFd) -> bool {
        let mut lock = whole_file_lock(libc::F_WRLCK);
        let is_read =
            fcntl(fd, FcntlArg::F_OFD_GETLK(&mut lock)).is_ok() && i32::from(lock.l_type) == libc::F_RDLCK;
        is_read && matches!(fstat(fd), Ok(stat) if self.len.is_none_or(|len| len == stat.st_size))
    }

    /// Returns the file's length, after truncating it if it is from an earlier job.
    fn refresh_len(&mut self, fd: &OwnedFd, cursor: &mut LineCursor) -> nix::Result<i64> {
        let stat = fstat(fd)?;
        if is_from_before(&stat, std::mem::take(&mut self.since_ns)) {
            ftruncate(fd, 0)?;
            *cursor = LineCursor::Start;
            return Ok(0);
        }
        if self.len != Some(stat.st_size) {
            let is_open = match self.reader.as_ref() {
                Some(file) => lacks_final_newline(file, stat.st_size),
                None => false,
            };
            *cursor = if is_open { LineCursor::Ended } else { LineCursor::Start };
        }
        Ok(stat.st_size)
    }
}

/// Fails if the file's file system has no locks.
pub fn check_lockable(fd: &OwnedFd) -> nix::Result<()> {
    fcntl(fd, FcntlArg::F_OFD_GETLK(&mut whole_file_lock(libc::F_WRLCK))).map(drop)
}

/// Waits for the lock, or releases it.
fn set_lock(fd: &OwnedFd, kind: libc::c_int) -> nix::Result<()> {
    loop {
        match fcntl(fd, FcntlArg::F_OFD_SETLKW(&whole_file_lock(kind))) {
            Err(Errno::EINTR) => {}
            done => return done.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::unistd::write;
    use std::io::{Seek, SeekFrom};
    use std::path::Path;

    /// Opens the file separately, as another node would. Without O_APPEND (as over NFS) only the lock separates
    /// writers.
    fn open(path: &Path, since_ns: u64) -> (SharedFileLock, OwnedFd) {
        let file = File::options().read(true).write(true).open(path).unwrap();
        let file_lock = SharedFileLock::new(Some(File::open(path).unwrap()), since_ns);
        (file_lock, file.into())
    }

    fn append(file_lock: &mut SharedFileLock, fd: &OwnedFd, text: &str) {
        let mut cursor = LineCursor::Start;
        let written = file_lock.write_locked(fd, &mut cursor, |cursor| {
            let mut line = Vec::new();
            cursor.terminate_line(&mut line);
            line.extend_from_slice(text.as_bytes());
            File::from(fd.try_clone().unwrap()).seek(SeekFrom::End(0)).unwrap();
            std::thread::yield_now();
            write(fd, &line)
        });
        written.unwrap();
    }

    #[test]
    fn concurrent_appends_do_not_interleave() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("all");
        std::fs::write(&path, "").unwrap();
        let node = &|name: usize| {
            let (mut file_lock, fd) = open(&path, 0);
            (0..2000).for_each(|i| append(&mut file_lock, &fd, &format!("{name} {i}\n")));
        };
        std::thread::scope(|scope| (0..3).for_each(|name| drop(scope.spawn(move || node(name)))));
        let text = std::fs::read_to_string(&path).unwrap();
        for name in 0..3 {
            let own = text.lines().filter(|line| line.starts_with(&format!("{name} ")));
            assert!(own.eq((0..2000).map(|i| format!("{name} {i}"))), "{name}");
        }
        assert_eq!(text.lines().count(), 6000);
    }

    #[test]
    fn a_readers_lock_does_not_hold_up_the_only_writer() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fcntl(file.as_file(), FcntlArg::F_OFD_SETLK(&whole_file_lock(libc::F_RDLCK))).unwrap();
        let (mut file_lock, fd) = open(file.path(), 0);
        let writer = std::thread::spawn(move || ["1\n", "2\n"].map(|line| append(&mut file_lock, &fd, line)));
        dc_test_support::wait::until("the writes", || writer.is_finished().then_some(()));
        assert_eq!(std::fs::read_to_string(file.path()).unwrap(), "1\n2\n");
    }

    #[test]
    fn stale_file_is_truncated_once_and_lines_terminated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("all");
        std::fs::write(&path, "old").unwrap();
        let ((mut one, one_fd), (mut two, two_fd)) = (open(&path, u64::MAX), open(&path, 1));
        assert!(one.may_have_stale_content() && two.may_have_stale_content());
        append(&mut one, &one_fd, "cut off");
        append(&mut two, &two_fd, "a line\n");
        append(&mut one, &one_fd, "another\n");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "cut off\na line\nanother\n");
        assert!(!one.may_have_stale_content() && !two.may_have_stale_content());
    }
}
