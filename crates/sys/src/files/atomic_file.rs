//! Creates a file atomically: it is written under a temporary name and committed by a rename. Without a
//! commit, or after an error, nothing of it stays.

use super::access::copy_access;
use super::temp_file::TargetTempFile;
use super::{
    DirEntryKind, FileError, FileErrorCause, FileOp, LockedFile, OpenDir, ReadOnlyFile, RealDisk, TMP_PREFIX,
    shared, temp_file,
};
use nix::errno::Errno;
use nix::unistd::{AccessFlags, access, getegid, geteuid};
use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// How many temporary file names are tried before giving up; random 64-bit names collide only if taken on purpose.
const TEMP_NAME_TRIES_MAX: u32 = 16;

#[derive(Debug)]
pub struct AtomicFile {
    dir: OpenDir,
    tmp: OsString,
    /// `None` once the file is closed.
    fd: Option<OwnedFd>,
    /// Where the next sequential write goes, in bytes.
    append_offset: u64,
    /// Whether the temporary name is gone: renamed, or removed.
    is_tmp_gone: bool,
    /// The final name, for messages, when it is known from the start.
    target: Option<OsString>,
    /// The lock on the temporary file, held while a file outside any spool is written.
    _lock: Option<LockedFile>,
}

impl AtomicFile {
    /// Creates a temporary file in `dir`. `mode` is masked by the umask.
    pub(super) fn create_in(dir: OpenDir, mode: u32) -> Result<Self, FileError> {
        let failed = |errno| FileError::os(FileOp::Create, &dir.path_of(TMP_PREFIX), errno);
        let mut tries = 0;
        loop {
            let random = getrandom::u64().map_err(|_| failed(Errno::EIO))?;
            let tmp = OsString::from(format!("{TMP_PREFIX}{random:016x}"));
            match dir.disk().create(dir.as_fd(), &tmp, mode) {
                Ok(fd) => return Ok(Self::from_parts(dir, tmp, fd, None)),
                Err(Errno::EEXIST) if tries < TEMP_NAME_TRIES_MAX => tries += 1,
                Err(errno) => return Err(failed(errno)),
            }
        }
    }

    fn from_parts(dir: OpenDir, tmp: OsString, fd: OwnedFd, lock: Option<LockedFile>) -> Self {
        Self { dir, tmp, fd: Some(fd), append_offset: 0, is_tmp_gone: false, target: None, _lock: lock }
    }

    /// Starts the file that will replace `path`, outside any spool; finish it with [`AtomicFile::commit_target`]. If
    /// `path` is a symbolic link, the file it points to is replaced, not the link. The group, mode and ACL are those of
    /// the replaced file; a new one has 0666 masked by the umask.
    ///
    /// # Errors
    /// When the directory cannot be opened, or when something is there that is not a regular file: a device or a
    /// pipe must not be replaced by a file. When another user has planted the name, or the access rights cannot be kept.
    pub fn for_target(path: &Path) -> Result<Self, FileError> {
        Self::for_target_on(Arc::new(RealDisk), path)
    }

    /// Like [`AtomicFile::for_target`], on the given disk.
    pub fn for_target_on(disk: Arc<dyn super::DiskIo>, path: &Path) -> Result<Self, FileError> {
        let real = Self::resolve_symlinks(path)?;
        let (dir, name) = OpenDir::open_parent_on(disk, &real)?;
        let old = dir.stat(&name)?;
        if old.is_some() && dir.kind(&name)? != Some(DirEntryKind::File) {
            return Err(FileError {
                op: FileOp::Create,
                path: path.to_owned(),
                reason: FileErrorCause::NotRegular,
            });
        }
        let failed = |errno| FileError::os(FileOp::Create, &dir.path_of(&name), errno);
        if let Some(old) = old.filter(|old| old.st_uid != geteuid().as_raw()) {
            // The name may have been planted since it was resolved.
            shared::check_owner(&real, old.st_uid)?;
            access(&real, AccessFlags::W_OK).map_err(failed)?;
        }
        let mode = if old.is_some() { 0o600 } else { 0o666 };
        let mut file = match temp_file::create_for_target(&dir, &name, mode).map_err(failed)? {
            Some(TargetTempFile { tmp, fd, lock }) => Self::from_parts(dir, tmp, fd, lock),
            None => Self::create_in(dir, mode)?,
        };
        if let (Some(old), Some(fd)) = (old, &file.fd) {
            copy_access(&file.dir, &real, &old, fd.as_fd())?;
        }
        file.target = Some(name);
        Ok(file)
    }

    /// Fails now if [`AtomicFile::for_target`] would refuse the owner or the group of an existing file, or if that is
    /// protected from writing.
    pub fn check_target(path: &Path) -> Result<(), FileError> {
        let Ok(old) = path.metadata() else { return Ok(()) };
        if (old.uid(), old.gid()) != (geteuid().as_raw(), getegid().as_raw()) {
            Self::for_target(path)?;
        }
        access(path, AccessFlags::W_OK).map_err(|errno| FileError::os(FileOp::Create, path, errno))
    }

    /// Resolves the symbolic links of a path; the file itself need not exist yet.
    ///
    /// # Errors
    /// When the links form a loop, or may not be followed.
    pub fn resolve_symlinks(path: &Path) -> Result<PathBuf, FileError> {
        match shared::follow_trusted(path)? {
            (end, None) => Ok(end),
            (end, Some(_)) => match end.canonicalize() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(end),
                other => other.map_err(|error| FileError::io(FileOp::Open, path, error)),
            },
        }
    }

    /// Opens the unfinished file for reading back what was written; the caller must know its length.
    pub fn open_for_reading(&self) -> Result<ReadOnlyFile, FileError> {
        self.dir.open_file(&self.tmp)
    }

    /// How many bytes were appended.
    #[must_use]
    pub fn len_bytes(&self) -> u64 {
        self.append_offset
    }

    /// Reserves space for a file of `len_bytes`, so that a full disk is detected before writing.
    pub fn allocate(&mut self, len_bytes: u64) -> Result<(), FileError> {
        if len_bytes == 0 {
            return Ok(());
        }
        self.disk_call(FileOp::Allocate, |disk, fd| disk.allocate(fd, 0, len_bytes))
    }

    /// Appends all of `bytes`.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), FileError> {
        self.write_all_at(bytes, self.append_offset)?;
        self.append_offset += bytes.len() as u64;
        Ok(())
    }

    /// Appends up to `len` bytes from the start of `source` inside the kernel, which shares their blocks on a file
    /// system with reflinks. Returns how many; the caller appends the rest, and so meets any error again.
    pub fn append_by_reference(&mut self, source: &std::fs::File, len: u64) -> u64 {
        let (Some(fd), Ok(mut to), mut from) = (&self.fd, i64::try_from(self.append_offset), 0) else {
            return 0;
        };
        while let Ok(left @ 1..) = usize::try_from(len - i64::unsigned_abs(from))
            && let Ok(1..) = nix::fcntl::copy_file_range(source, Some(&mut from), fd, Some(&mut to), left)
        {
        }
        self.append_offset += from.unsigned_abs();
        from.unsigned_abs()
    }

    /// Writes all of `bytes` at `offset`, for a header that is known only at the end.
    pub fn write_all_at(&mut self, bytes: &[u8], offset: u64) -> Result<(), FileError> {
        let (mut rest, mut offset) = (bytes, offset);
        while !rest.is_empty() {
            let n = match self.disk_call(FileOp::Write, |disk, fd| disk.write(fd, rest, offset)) {
                Err(error) if error.errno() == Some(Errno::EINTR) => continue,
                other => other?,
            };
            // A write of 0 bytes would be retried for ever.
            let n = if n == 0 {
                return Err(self.file_error(FileOp::Write, Errno::EIO));
            } else {
                n.min(rest.len())
            };
            rest = &rest[n..];
            offset += n as u64;
        }
        Ok(())
    }

    /// Syncs the data written so far, without committing the file. Syncing a large file all at once would delay the
    /// syncs of other files.
    pub fn write_back(&mut self) -> Result<(), FileError> {
        self.disk_call(FileOp::SyncData, |disk, fd| disk.sync_data(fd))
    }

    /// Makes the file durable under `name`, replacing an existing one.
    ///
    /// # Errors
    /// When the sync, close, rename or directory sync fails. Until the rename the old file is untouched.
    pub fn commit(self, name: impl AsRef<OsStr>) -> Result<(), FileError> {
        self.sync_and_rename(name.as_ref(), true, true)
    }

    /// Like [`AtomicFile::commit`], under the name given to [`AtomicFile::for_target`].
    pub fn commit_target(mut self) -> Result<(), FileError> {
        match self.target.take() {
            Some(name) => self.sync_and_rename(&name, true, true),
            None => Err(FileError {
                op: FileOp::Rename,
                path: self.dir.path().to_owned(),
                reason: FileErrorCause::BadName,
            }),
        }
    }

    /// Makes the file durable under `name`, which must not be taken.
    pub fn commit_noreplace(self, name: impl AsRef<OsStr>) -> Result<(), FileError> {
        self.sync_and_rename(name.as_ref(), false, true)
    }

    /// Like [`AtomicFile::commit_noreplace`], without the directory's sync: the caller must call [`OpenDir::sync`]
    /// before it acknowledges the file; one sync covers several entries.
    pub fn commit_noreplace_unsynced(self, name: impl AsRef<OsStr>) -> Result<(), FileError> {
        self.sync_and_rename(name.as_ref(), false, false)
    }

    /// Renames the file to `name`, replacing an existing one, without any sync: for mere hints whose reader
    /// verifies a checksum. A crash of the machine may leave the old file, this one, or an empty one.
    pub fn commit_unsynced(mut self, name: impl AsRef<OsStr>) -> Result<(), FileError> {
        let dir = self.dir.clone();
        let name = dir.check_component(FileOp::Rename, name.as_ref())?;
        let failed = |op| move |errno| FileError::os(op, &dir.path_of(name), errno);
        let fd = self.fd.take().ok_or(Errno::EBADF).map_err(failed.clone()(FileOp::Close))?;
        self.dir.disk().close(fd).map_err(failed.clone()(FileOp::Close))?;
        self.dir.disk().rename(self.dir.as_fd(), &self.tmp, name).map_err(failed(FileOp::Rename))?;
        self.is_tmp_gone = true;
        Ok(())
    }

    fn sync_and_rename(mut self, name: &OsStr, overwrite: bool, sync_dir: bool) -> Result<(), FileError> {
        let op = if overwrite { FileOp::Rename } else { FileOp::RenameNew };
        let dir = self.dir.clone();
        let name = dir.check_component(op, name)?;
        let path = dir.path_of(name);
        let failed = |op| move |errno| (op, errno);
        let steps = |file: &mut Self| {
            let Some(fd) = file.fd.take() else { return Err((FileOp::Close, Errno::EBADF)) };
            dir.disk().sync_data(fd.as_fd()).map_err(failed(FileOp::SyncData))?;
            dir.disk().close(fd).map_err(failed(FileOp::Close))?;
            let rename = if overwrite {
                dir.disk().rename(dir.as_fd(), &file.tmp, name)
            } else {
                dir.disk().rename_noreplace(dir.as_fd(), &file.tmp, name)
            };
            rename.map_err(failed(op))
        };
        steps(&mut self).map_err(|(op, errno)| FileError::os(op, &path, errno))?;
        self.is_tmp_gone = true;
        if sync_dir { dir.sync() } else { Ok(()) }
    }

    fn disk_call<T>(
        &mut self,
        op: FileOp,
        call: impl FnOnce(&dyn super::DiskIo, std::os::fd::BorrowedFd<'_>) -> nix::Result<T>,
    ) -> Result<T, FileError> {
        let result = match &self.fd {
            Some(fd) => call(self.dir.disk(), fd.as_fd()),
            None => Err(Errno::EBADF),
        };
        result.map_err(|errno| self.file_error(op, errno))
    }

    fn file_error(&self, op: FileOp, errno: Errno) -> FileError {
        FileError::os(op, &self.shown_path(), errno)
    }

    fn shown_path(&self) -> PathBuf {
        self.dir.path_of(self.target.as_ref().unwrap_or(&self.tmp))
    }
}

impl Write for AtomicFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.append(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for AtomicFile {
    fn drop(&mut self) {
        if !self.is_tmp_gone {
            // Best effort: a file that stays is never read, and the next owner of the directory removes it.
            let _ = self.dir.disk().remove(self.dir.as_fd(), &self.tmp);
        }
    }
}
