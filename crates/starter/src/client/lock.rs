//! The file that a starter keeps locked for its life, by an open file description: the kernel releases the
//! lock when the last descriptor is closed, however the process ends. The file's content names the starter's
//! control group. Linux does not name the holder of such a lock, so the lock's length is the holder's process ID.

use super::LOCK_FILE;
use crate::whole_file_lock::whole_file_lock;
use dc_host::process::exiting::only_closes_files;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, FcntlArg, OFlag, fcntl, openat};
use nix::libc;
use nix::sys::stat::{Mode, fstat, fstatat};
use nix::unistd::Pid;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Maximum number of bytes read from a starter's lock file: more than the cgroup path that it contains.
const LOCK_FILE_BYTES_MAX: u64 = 64 << 10;

/// The held lock on a starter's directory.
#[derive(Debug)]
pub struct StarterLock {
    file: File,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StarterLockBusy;

/// Opens the directory itself, without following a symbolic link.
pub(super) fn open_dir(dir: &Path) -> nix::Result<OwnedFd> {
    let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC | OFlag::O_RDONLY;
    nix::fcntl::open(dir, flags, Mode::empty())
}

impl StarterLock {
    /// Takes the lock in this directory, without waiting.
    ///
    /// # Errors
    /// When the file cannot be created; `Ok(Err(StarterLockBusy))` when another process holds the lock.
    pub fn try_acquire(dir: impl AsFd) -> io::Result<Result<Self, StarterLockBusy>> {
        let flags = OFlag::O_CREAT | OFlag::O_RDWR | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let lock = libc::flock { l_len: Pid::this().as_raw().into(), ..whole_file_lock(libc::F_WRLCK) };
        loop {
            let file = File::from(openat(&dir, LOCK_FILE, flags, Mode::from_bits_truncate(0o600))?);
            match fcntl(&file, FcntlArg::F_OFD_SETLK(&lock)) {
                Ok(_) => {}
                Err(Errno::EAGAIN | Errno::EACCES) => return Ok(Err(StarterLockBusy)),
                Err(errno) => return Err(errno.into()),
            }
            // The previous holder may have removed the file since it was opened here: then the name belongs
            // to another file.
            let inode = fstat(&file)?.st_ino;
            match fstatat(&dir, LOCK_FILE, AtFlags::AT_SYMLINK_NOFOLLOW) {
                Ok(named) if named.st_ino == inode => return Ok(Ok(Self { file })),
                Ok(_) | Err(Errno::ENOENT) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
    }

    /// Replaces the lock file's content with the path of the starter's cgroup, for whoever finds the lock released and
    /// cleans up.
    pub fn write_cgroup_path(&self, text: &[u8]) -> io::Result<()> {
        self.file.set_len(0)?;
        self.file.write_all_at(text, 0)?;
        (&self.file).flush()
    }
}

/// Whether the lock in this directory is held; `None` when there is no such file. Does not take the lock, so
/// that a starter that starts at this moment is not turned away.
pub(super) fn is_starter_lock_held(dir: impl AsFd) -> io::Result<Option<bool>> {
    let Some(file) = open_lock_file(dir)? else { return Ok(None) };
    let mut lock = whole_file_lock(libc::F_WRLCK);
    fcntl(&file, FcntlArg::F_OFD_GETLK(&mut lock))?;
    Ok(Some(i32::from(lock.l_type) != libc::F_UNLCK))
}

/// Whether the lock is only held because the kernel first closes a dead process's files on a server that is away.
pub(super) fn is_held_by_dead_process(dir: impl AsFd) -> io::Result<bool> {
    Ok(lock_holder(dir)?.is_some_and(only_closes_files))
}

/// The process that holds the lock.
fn lock_holder(dir: impl AsFd) -> io::Result<Option<Pid>> {
    let Some(file) = open_lock_file(dir)? else { return Ok(None) };
    let mut lock = whole_file_lock(libc::F_WRLCK);
    fcntl(&file, FcntlArg::F_OFD_GETLK(&mut lock))?;
    match i32::try_from(lock.l_len) {
        Ok(pid) if pid > 0 => Ok(Some(Pid::from_raw(pid))),
        _ => Ok(None),
    }
}

/// Reads the cgroup path that the last starter has written into the lock file.
pub(super) fn read_cgroup_path(dir: impl AsFd) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    if let Some(file) = open_lock_file(dir)? {
        file.take(LOCK_FILE_BYTES_MAX).read_to_end(&mut text)?;
    }
    Ok(text)
}

/// Opens the file only for reading, since its disk may have turned read-only.
fn open_lock_file(dir: impl AsFd) -> io::Result<Option<File>> {
    let flags = OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK;
    match openat(dir, LOCK_FILE, flags, Mode::empty()) {
        Ok(file) => Ok(Some(File::from(file))),
        Err(Errno::ENOENT) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_names_its_holder_and_keeps_others_out() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = open_dir(temporary.path()).unwrap();
        assert_eq!(lock_holder(&dir).unwrap(), None);
        let _lock = StarterLock::try_acquire(&dir).unwrap().unwrap();
        assert_eq!(lock_holder(&dir).unwrap(), Some(Pid::this()));
        assert!(StarterLock::try_acquire(&dir).unwrap().is_err());
        assert!(!is_held_by_dead_process(&dir).unwrap());
    }
}
