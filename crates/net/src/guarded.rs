//! Files that control access: before one is trusted, owner, mode and type of the file and its directory are
//! checked. They are written by dc-spool's file functions, and edited under a lock, so that no edit is lost.

use dc_sys::files::{FileError, FileOp, OpenDir, escaped};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg, OFlag};
use nix::sys::stat::{Mode, fstat};
use nix::unistd::geteuid;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use thiserror::Error;

/// Why a file is not trusted.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum UntrustedFileError {
    /// The file cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{} is owned by user {owner}, and only {expected} are trusted: {remedy}", escaped(.path), expected = trusted_owners_text(*.me), remedy = remedy(*.owner, *.me))]
    Owner { path: PathBuf, owner: u32, me: u32 },
    /// The file's mode gives others too many permissions.
    #[error("{} has mode {mode:04o}: {why} (chmod {remedy} it)", escaped(.path))]
    Mode {
        path: PathBuf,
        mode: u32,
        why: &'static str,
        /// The argument for chmod.
        remedy: &'static str,
    },
    /// The file has a second hard link, which may be in another user's directory.
    #[error("{} has {links} hard links, so it is not trusted: remove the other links", escaped(.path))]
    Links { path: PathBuf, links: nix::libc::nlink_t },
}

fn trusted_owners_text(me: u32) -> String {
    if me == 0 { "files of root".to_owned() } else { format!("files of root and of user {me}") }
}

fn remedy(owner: u32, me: u32) -> String {
    if me == 0 {
        // Files owned by root would be inaccessible to the user's daemon.
        format!("do this as user {owner} (setpriv --reuid {owner} …), or remove it")
    } else {
        "chown it, or remove it".to_owned()
    }
}

/// Who may read a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FileSecrecy {
    Secret,
    /// Everybody; only the owner may write.
    Public,
}

/// A key, peers or tokens file, whose owner and mode, and those of its directory, are checked before it is trusted.
#[derive(Clone, Debug)]
pub(crate) struct GuardedFile {
    dir: OpenDir,
    name: String,
}

impl GuardedFile {
    /// Opens a path's directory, and checks that only its owner may change its entries.
    pub(crate) fn open_parent(path: &Path) -> Result<Self, UntrustedFileError> {
        let (dir, name) = OpenDir::open_parent_on(Arc::new(dc_sys::files::RealDisk), path)?;
        let bad = || FileError {
            op: FileOp::Open,
            path: path.to_owned(),
            reason: dc_sys::files::FileErrorCause::BadName,
        };
        let name = name.into_string().map_err(|_| bad())?;
        let stat = fstat(&dir).map_err(|errno| FileError::os(FileOp::Open, dir.path(), errno))?;
        check_owner(dir.path(), stat.st_uid)?;
        if stat.st_mode & 0o022 != 0 {
            return Err(UntrustedFileError::Mode {
                path: dir.path().to_owned(),
                mode: stat.st_mode & 0o7777,
                why: "other users can create files in it",
                remedy: "go-w",
            });
        }
        Ok(Self { dir, name })
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.dir.path_of(&self.name)
    }

    /// Checks and reads the whole file, through one descriptor. `None` if it does not exist.
    pub(crate) fn read(
        &self,
        secrecy: FileSecrecy,
        bytes_max: u64,
    ) -> Result<Option<Vec<u8>>, UntrustedFileError> {
        let file = match self.dir.open_file(&self.name) {
            Err(error) if error.is_not_found() => return Ok(None),
            other => other?,
        };
        let path = self.path();
        let stat = fstat(&file).map_err(|errno| FileError::os(FileOp::Stat, &path, errno))?;
        check_owner(&path, stat.st_uid)?;
        let mode = stat.st_mode & 0o7777;
        let wrong = match secrecy {
            FileSecrecy::Secret if mode & 0o077 != 0 => {
                Some(("others may read a secret, or write it", "600"))
            }
            FileSecrecy::Public if mode & 0o022 != 0 => Some(("others may write it", "go-w")),
            _ => None,
        };
        if let Some((why, remedy)) = wrong {
            return Err(UntrustedFileError::Mode { path, mode, why, remedy });
        }
        // A file has no link if another process has replaced it since it was opened. Its content is still whole.
        if stat.st_nlink > 1 {
            return Err(UntrustedFileError::Links { path, links: stat.st_nlink });
        }
        let bytes = file.len_bytes();
        if bytes > bytes_max {
            let reason = dc_sys::files::FileErrorCause::TooLarge { bytes, bytes_max };
            return Err(FileError { op: FileOp::Read, path, reason }.into());
        }
        Ok(Some(file.read_prefix(bytes)?))
    }

    /// Identifies the file's current version: device, inode, change time and length. `None` if it does not
    /// exist.
    pub(crate) fn version_stamp(&self) -> Result<Option<FileVersionStamp>, UntrustedFileError> {
        match self.dir.open_file(&self.name) {
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error.into()),
            Ok(file) => {
                let stat = fstat(&file).map_err(|errno| FileError::os(FileOp::Stat, &self.path(), errno))?;
                Ok(Some(FileVersionStamp([
                    stat.st_dev,
                    stat.st_ino,
                    stat.st_ctime.unsigned_abs(),
                    stat.st_ctime_nsec.unsigned_abs(),
                    stat.st_size.unsigned_abs(),
                ])))
            }
        }
    }

    /// Creates the file durably; fails if it exists.
    pub(crate) fn create(&self, mode: u32, bytes: &[u8]) -> Result<(), UntrustedFileError> {
        let mut file = self.dir.new_file(mode)?;
        file.append(bytes)?;
        Ok(file.commit_noreplace(&self.name)?)
    }

    /// Replaces the file durably.
    pub(crate) fn replace(&self, mode: u32, bytes: &[u8]) -> Result<(), UntrustedFileError> {
        let mut file = self.dir.new_file(mode)?;
        file.append(bytes)?;
        Ok(file.commit(&self.name)?)
    }

    /// Removes the file durably.
    pub(crate) fn remove(&self) -> Result<(), UntrustedFileError> {
        self.dir.remove(&self.name)?;
        Ok(self.dir.sync()?)
    }

    /// Waits for the file's edit lock (`NAME.lock` beside it); released when dropped.
    pub(crate) fn lock(&self) -> Result<EditLock, UntrustedFileError> {
        lock(&self.dir, &format!("{}.lock", self.name), FlockArg::LockExclusive).map(EditLock)
    }
}

/// Identifies a version of a file by its device, inode, change time and length.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FileVersionStamp([u64; 5]);

/// The held lock for editing a guarded file; released when dropped.
#[derive(Debug)]
pub(crate) struct EditLock(#[allow(dead_code)] Flock<File>);

/// Opens and locks a lock file of mode 0600.
pub(crate) fn lock(dir: &OpenDir, name: &str, how: FlockArg) -> Result<Flock<File>, UntrustedFileError> {
    let path = dir.path_of(name);
    let failed = |errno: Errno| FileError::os(FileOp::Lock, &path, errno);
    let flags = OFlag::O_RDWR | OFlag::O_CREAT | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK;
    let fd = dc_sys::files::open_after_lease(|| {
        nix::fcntl::openat(dir, name, flags, Mode::S_IRUSR | Mode::S_IWUSR)
    })
    .map_err(failed)?;
    let file = File::from(fd);
    check_owner(&path, fstat(&file).map_err(failed)?.st_uid)?;
    let mut file = file;
    loop {
        match Flock::lock(file, how) {
            Ok(file) => return Ok(file),
            Err((again, Errno::EINTR)) => file = again,
            Err((_, errno)) => return Err(failed(errno).into()),
        }
    }
}

/// Checks that root or this process's user owns a file.
pub(crate) fn check_owner(path: &Path, owner: u32) -> Result<(), UntrustedFileError> {
    let me = geteuid().as_raw();
    if owner == 0 || owner == me {
        Ok(())
    } else {
        Err(UntrustedFileError::Owner { path: path.to_owned(), owner, me })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_sys::files::{DiskIo, RealDisk};
    use std::ffi::OsStr;
    use std::os::fd::{BorrowedFd, OwnedFd};

    /// A disk on which the file `next` replaces a file as soon as that has been opened.
    #[derive(Debug)]
    struct ReplacingDisk;

    impl DiskIo for ReplacingDisk {
        fn open(&self, dir: BorrowedFd<'_>, name: &OsStr) -> nix::Result<OwnedFd> {
            let file = RealDisk.open(dir, name)?;
            RealDisk.rename(dir, OsStr::new("next"), name)?;
            Ok(file)
        }
    }

    #[test]
    fn a_file_that_is_replaced_after_its_opening_is_read() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("peers");
        let mut peers = GuardedFile::open_parent(&path).unwrap();
        peers.create(0o644, b"old").unwrap();
        std::fs::write(temp.path().join("next"), "new").unwrap();
        (peers.dir, _) = OpenDir::open_parent_on(Arc::new(ReplacingDisk), &path).unwrap();

        let content = peers.read(FileSecrecy::Public, 100);

        assert_eq!(content, Ok(Some(b"old".to_vec())));
        assert_eq!(std::fs::read(&path).unwrap(), b"new");
    }
}
