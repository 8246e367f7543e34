//! A locked file (flock), unlocked when dropped. Unlike nix's own guard this one does not panic when
//! unlocking fails: closing the file unlocks it too, and so does the end of the process.

use nix::errno::Errno;
use std::fs::{File, TryLockError};
use std::os::fd::{AsFd, BorrowedFd};

/// A file that stays locked until dropped.
#[derive(Debug)]
pub struct LockedFile(File);

impl LockedFile {
    /// Takes an exclusive lock; never waits.
    ///
    /// # Errors
    /// Returns the file with the errno: `EWOULDBLOCK` if another process holds a lock.
    pub fn try_exclusive(file: File) -> Result<Self, (File, Errno)> {
        let taken = file.try_lock();
        Self::from_lock_result(file, taken)
    }

    /// Takes a shared lock; never waits.
    pub fn try_shared(file: File) -> Result<Self, (File, Errno)> {
        let taken = file.try_lock_shared();
        Self::from_lock_result(file, taken)
    }

    fn from_lock_result(file: File, taken: Result<(), TryLockError>) -> Result<Self, (File, Errno)> {
        match taken {
            Ok(()) => Ok(Self(file)),
            Err(TryLockError::WouldBlock) => Err((file, Errno::EWOULDBLOCK)),
            Err(TryLockError::Error(error)) => {
                Err((file, error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)))
            }
        }
    }
}

impl Drop for LockedFile {
    fn drop(&mut self) {
        // Closing alone is not enough: a process that is being started may keep the file open until its exec.
        let _ = self.0.unlock();
    }
}

impl AsFd for LockedFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
