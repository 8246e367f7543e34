//! Nodes take turns writing to a shared file, by a lock on it: not every file system appends atomically, and
//! over NFS only the lock makes a node see the file's current length.

use super::files::{ends_open, is_older};
use crate::client::lock::whole_file;
use crate::label::Cursor;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::sys::stat::fstat;
use nix::unistd::ftruncate;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// This node's state of a file that other nodes write too.
#[derive(Debug)]
pub struct FileLock {
    /// A read handle of the file, to check its last byte; `None` without read permission.
    reader: Option<File>,
    /// If the file was last written before this, it is an earlier job's and is truncated; 0: already checked.
    since_ns: u64,
    /// The file's length after this node's last write; `None` before the first.
    len: Option<i64>,
    lockless: Option<Errno>,
    /// Whether the user was warned that locking fails, for any file.
    is_told: Arc<AtomicBool>,
}

impl FileLock {
    #[must_use]
    pub fn new(reader: Option<File>, since_ns: u64, is_told: Arc<AtomicBool>) -> Self {
        Self { reader, since_ns, len: None, lockless: None, is_told }
    }

    /// Whether the file may still have the output of an earlier job.
    #[must_use]
    pub fn is_first(&self) -> bool {
        self.since_ns > 0
    }

    /// Returns the lock error, unless the user was already warned.
    #[must_use]
    pub fn trouble(&self) -> Option<Errno> {
        self.lockless.filter(|_| !self.is_told.swap(true, Ordering::Relaxed))
    }

    /// Takes the lock and calls `write`, which appends and returns how many bytes. `cursor` is corrected
    /// first, if other nodes have written.
    ///
    /// # Errors
    /// Errors of `write` and of inspecting the file.
    pub fn take(
        &mut self,
        fd: &OwnedFd,
        cursor: &mut Cursor,
        write: impl FnOnce(&mut Cursor) -> nix::Result<usize>,
    ) -> nix::Result<()> {
        // If locking fails, write anyway: two nodes rarely write at the same moment.
        self.lockless = lock(fd, libc::F_WRLCK).err();
        let written = self.look(fd, cursor).and_then(|len| Ok(len + write(cursor)? as i64));
        self.len = written.ok();
        let _ = lock(fd, libc::F_UNLCK);
        written.map(drop)
    }

    /// Returns the file's length, after truncating it if it is from an earlier job.
    fn look(&mut self, fd: &OwnedFd, cursor: &mut Cursor) -> nix::Result<i64> {
        let stat = fstat(fd)?;
        if is_older(&stat, std::mem::take(&mut self.since_ns)) {
            ftruncate(fd, 0)?;
            *cursor = Cursor::Start;
            return Ok(0);
        }
        if self.len != Some(stat.st_size) {
            let is_open = self.reader.as_ref().is_some_and(|file| ends_open(file, stat.st_size));
            *cursor = if is_open { Cursor::Ended } else { Cursor::Start };
        }
        Ok(stat.st_size)
    }
}

/// Waits for the lock, or releases it.
fn lock(fd: &OwnedFd, kind: libc::c_int) -> nix::Result<()> {
    loop {
        match fcntl(fd, FcntlArg::F_OFD_SETLKW(&whole_file(kind))) {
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
    fn open(path: &Path, since_ns: u64) -> (FileLock, OwnedFd) {
        let file = File::options().read(true).write(true).open(path).unwrap();
        let turns = FileLock::new(Some(File::open(path).unwrap()), since_ns, Arc::default());
        (turns, file.into())
    }

    fn append(turns: &mut FileLock, fd: &OwnedFd, text: &str) {
        let mut cursor = Cursor::Start;
        let written = turns.take(fd, &mut cursor, |cursor| {
            let mut line = Vec::new();
            cursor.close(&mut line);
            line.extend_from_slice(text.as_bytes());
            File::from(fd.try_clone().unwrap()).seek(SeekFrom::End(0)).unwrap();
            std::thread::yield_now();
            write(fd, &line)
        });
        written.unwrap();
    }

    #[test]
    fn no_two_write_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("all");
        std::fs::write(&path, "").unwrap();
        let node = &|name: usize| {
            let (mut turns, fd) = open(&path, 0);
            (0..2000).for_each(|i| append(&mut turns, &fd, &format!("{name} {i}\n")));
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
    fn old_words_go_once_and_lines_are_ended() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("all");
        std::fs::write(&path, "old").unwrap();
        let ((mut one, one_fd), (mut two, two_fd)) = (open(&path, u64::MAX), open(&path, 1));
        assert!(one.is_first() && two.is_first());
        append(&mut one, &one_fd, "cut off");
        append(&mut two, &two_fd, "a line\n");
        append(&mut one, &one_fd, "another\n");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "cut off\na line\nanother\n");
        assert!(!one.is_first() && !two.is_first() && one.trouble().is_none());
    }
}
