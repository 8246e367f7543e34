//! A regular file open for reading. Its length is fixed when it is opened: bytes added later are not read,
//! and an earlier end is an error, never a shorter file.

use super::dir::entry_kind_from_stat;
use super::{DirEntryKind, FileError, FileErrorCause, FileOp, OpenDir};
use nix::errno::Errno;
use nix::sys::stat::FileStat;
use std::ffi::OsStr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

#[derive(Debug)]
pub struct ReadOnlyFile {
    dir: OpenDir,
    fd: OwnedFd,
    path: PathBuf,
    stat: FileStat,
}

impl ReadOnlyFile {
    /// Wraps a file opened elsewhere, such as by another process; `named` is its path for messages.
    pub fn from_file(dir: &OpenDir, file: std::fs::File, named: &Path) -> Result<Self, FileError> {
        let (fd, path) = (OwnedFd::from(file), named.to_owned());
        let stat = dir.disk().stat(fd.as_fd()).map_err(|errno| FileError::os(FileOp::Open, &path, errno))?;
        if entry_kind_from_stat(&stat) != DirEntryKind::File {
            return Err(FileError { op: FileOp::Open, path, reason: FileErrorCause::NotRegular });
        }
        Ok(Self { dir: dir.clone(), fd, path, stat })
    }

    /// Opens the regular file `name` in `dir` for reading; `name` is a single path component.
    pub(super) fn open(dir: &OpenDir, name: &OsStr) -> Result<Self, FileError> {
        let path = dir.path_of(name);
        let failed = |op, errno| FileError::os(op, &path, errno);
        let fd = dir.disk().open(dir.as_fd(), name).map_err(|errno| failed(FileOp::Open, errno))?;
        let stat = dir.disk().stat(fd.as_fd()).map_err(|errno| failed(FileOp::Stat, errno))?;
        if entry_kind_from_stat(&stat) != DirEntryKind::File {
            return Err(FileError { op: FileOp::Open, path, reason: FileErrorCause::NotRegular });
        }
        Ok(Self { dir: dir.clone(), fd, path, stat })
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The file's length when it was opened.
    #[must_use]
    pub fn len_bytes(&self) -> u64 {
        self.stat.st_size.unsigned_abs()
    }

    #[must_use]
    pub fn inode(&self) -> u64 {
        self.stat.st_ino
    }

    /// Returns the descriptor, for example to lock it.
    #[must_use]
    pub fn into_fd(self) -> OwnedFd {
        self.fd
    }

    /// Fills all of `out` with the file's bytes from offset `at` on.
    ///
    /// # Errors
    /// When the file cannot be read; [`FileErrorCause::Truncated`] when it ends too early.
    pub fn read_exact_at(&self, out: &mut [u8], at: u64) -> Result<(), FileError> {
        if self.read_up_to_end_at(out, at)? < out.len() {
            return Err(FileError {
                op: FileOp::Read,
                path: self.path.clone(),
                reason: FileErrorCause::Truncated,
            });
        }
        Ok(())
    }

    /// Reads from offset `at` until `out` is full or the file ends, and returns the number of bytes. This is for a file
    /// whose writer may shorten it, and whose content shows by itself whether it is whole.
    pub fn read_up_to_end_at(&self, out: &mut [u8], at: u64) -> Result<usize, FileError> {
        let mut filled = 0;
        while let Some(rest) = out.get_mut(filled..).filter(|rest| !rest.is_empty()) {
            match self.dir.disk().read(self.fd.as_fd(), rest, at + filled as u64) {
                Ok(0) => break,
                Ok(n) => filled += n,
                Err(Errno::EINTR) => {}
                Err(errno) => return Err(FileError::os(FileOp::Read, &self.path, errno)),
            }
        }
        Ok(filled)
    }

    /// Reads the first `bytes` bytes, or the whole file if it is shorter.
    pub fn read_prefix(&self, bytes: u64) -> Result<Vec<u8>, FileError> {
        let mut out = Vec::new();
        let bytes = usize::try_from(bytes.min(self.len_bytes())).unwrap_or(usize::MAX);
        let no_memory = |_| FileError::os(FileOp::Read, &self.path, Errno::ENOMEM);
        out.try_reserve_exact(bytes).map_err(no_memory)?;
        // Without optimisation `resize` fills byte by byte, which takes 0.1 s for a journal's segment.
        static ZEROS: [u8; 4096] = [0; 4096];
        while out.len() < bytes {
            out.extend_from_slice(&ZEROS[..ZEROS.len().min(bytes - out.len())]);
        }
        self.read_exact_at(&mut out, 0)?;
        Ok(out)
    }
}

impl AsFd for ReadOnlyFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}
