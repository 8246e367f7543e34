//! Creates a file atomically: it is written under a temporary name and committed by a rename. Without a
//! commit, or after an error, nothing of it stays.

use super::unfinished::{self, Begun};
use super::{Dir, FileError, Kind, Linux, Locked, Op, ReadFile, Reason, TMP_PREFIX};
use nix::errno::Errno;
use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Temporary names tried before giving up: random 64-bit names collide only if taken on purpose.
const TRIES_MAX: u32 = 16;

#[derive(Debug)]
pub struct NewFile {
    dir: Dir,
    tmp: OsString,
    /// `None` once the file is closed.
    fd: Option<OwnedFd>,
    /// Where the next sequential write goes, in bytes.
    at: u64,
    /// Whether the temporary name is gone: renamed, or removed.
    gone: bool,
    /// The final name, for messages, when it is known from the start.
    target: Option<OsString>,
    /// Held while a file outside any spool is written.
    _lock: Option<Locked>,
}

impl NewFile {
    /// Creates a temporary file in `dir`. `mode` is masked by the umask.
    pub(super) fn begin(dir: Dir, mode: u32) -> Result<Self, FileError> {
        let failed = |errno| FileError::os(Op::Create, &dir.path_of(TMP_PREFIX), errno);
        let mut tries = 0;
        loop {
            let random = getrandom::u64().map_err(|_| failed(Errno::EIO))?;
            let tmp = OsString::from(format!("{TMP_PREFIX}{random:016x}"));
            match dir.disk().create(dir.as_fd(), &tmp, mode) {
                Ok(fd) => return Ok(Self::of(dir, tmp, fd, None)),
                Err(Errno::EEXIST) if tries < TRIES_MAX => tries += 1,
                Err(errno) => return Err(failed(errno)),
            }
        }
    }

    fn of(dir: Dir, tmp: OsString, fd: OwnedFd, lock: Option<Locked>) -> Self {
        Self { dir, tmp, fd: Some(fd), at: 0, gone: false, target: None, _lock: lock }
    }

    /// Starts the file that will replace `path`, outside any spool; finish it with [`AtomicFile::commit_target`]. If
    /// `path` is a symbolic link, the file it points to is replaced, not the link. The mode is that of the replaced
    /// file, else 0666 masked by the umask.
    ///
    /// # Errors
    /// When the directory cannot be opened, or when something is there that is not a regular file: a device or a
    /// pipe must not be replaced by a file.
    pub fn at_target(path: &Path) -> Result<Self, FileError> {
        Self::at_target_on(Arc::new(Linux), path)
    }

    /// Like [`AtomicFile::for_target`], on the given disk.
    pub fn at_target_on(disk: Arc<dyn super::Disk>, path: &Path) -> Result<Self, FileError> {
        let real = Self::real_target(path)?;
        let (dir, name) = Dir::parent_on(disk, &real)?;
        let old = dir.stat(&name)?;
        if old.is_some() && dir.kind(&name)? != Some(Kind::File) {
            return Err(FileError { op: Op::Create, path: path.to_owned(), reason: Reason::NotRegular });
        }
        let failed = |errno| FileError::os(Op::Create, &dir.path_of(&name), errno);
        let mut file = match unfinished::begin(&dir, &name, 0o666).map_err(failed)? {
            Some(Begun { tmp, fd, lock }) => Self::of(dir, tmp, fd, lock),
            None => Self::begin(dir, 0o666)?,
        };
        if let Some(old) = old {
            let mode = old.st_mode & 0o777;
            file.call(Op::Mode, |disk, fd| disk.set_mode(fd, mode))?;
        }
        file.target = Some(name);
        Ok(file)
    }

    /// Resolves the symbolic links of a path; the file itself need not exist yet.
    ///
    /// # Errors
    /// When the links form a loop, or may not be followed.
    pub fn real_target(path: &Path) -> Result<PathBuf, FileError> {
        let mut real = path.to_owned();
        loop {
            match std::fs::canonicalize(&real) {
                // A loop of links is another error.
                Err(error) if error.kind() == io::ErrorKind::NotFound => match std::fs::read_link(&real) {
                    Ok(next) => real = real.parent().unwrap_or(Path::new("/")).join(next),
                    Err(_) => return Ok(real),
                },
                other => return other.map_err(|error| FileError::io(Op::Open, path, error)),
            }
        }
    }

    /// Opens the unfinished file for reading back what was written; the caller must know its length.
    pub fn begun(&self) -> Result<ReadFile, FileError> {
        self.dir.open_file(&self.tmp)
    }

    /// How many bytes were appended.
    #[must_use]
    pub fn len_bytes(&self) -> u64 {
        self.at
    }

    /// Reserves space for a file of `len_bytes`, so that a full disk is detected before writing.
    pub fn allocate(&mut self, len_bytes: u64) -> Result<(), FileError> {
        if len_bytes == 0 {
            return Ok(());
        }
        self.call(Op::Allocate, |disk, fd| disk.allocate(fd, 0, len_bytes))
    }

    /// Appends all of `bytes`.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), FileError> {
        self.put(bytes, self.at)?;
        self.at += bytes.len() as u64;
        Ok(())
    }

    /// Writes all of `bytes` at `offset`, for a header that is known only at the end.
    pub fn put(&mut self, bytes: &[u8], offset: u64) -> Result<(), FileError> {
        let (mut rest, mut offset) = (bytes, offset);
        while !rest.is_empty() {
            let n = match self.call(Op::Write, |disk, fd| disk.write(fd, rest, offset)) {
                Err(error) if error.errno() == Some(Errno::EINTR) => continue,
                other => other?,
            };
            // A write of 0 bytes would be retried for ever.
            let n = if n == 0 { return Err(self.failed(Op::Write, Errno::EIO)) } else { n.min(rest.len()) };
            rest = &rest[n..];
            offset += n as u64;
        }
        Ok(())
    }

    /// Writes the data so far to the disk. One sync of a large file would delay the syncs of other files.
    pub fn write_back(&mut self) -> Result<(), FileError> {
        self.call(Op::SyncData, |disk, fd| disk.sync_data(fd))
    }

    /// Makes the file durable under `name`, replacing an existing one.
    ///
    /// # Errors
    /// When the sync, close, rename or directory sync fails. Until the rename the old file is untouched.
    pub fn commit(self, name: impl AsRef<OsStr>) -> Result<(), FileError> {
        self.finish(name.as_ref(), true, true)
    }

    /// Like [`AtomicFile::commit`], under the name given to [`AtomicFile::for_target`].
    pub fn commit_target(mut self) -> Result<(), FileError> {
        match self.target.take() {
            Some(name) => self.finish(&name, true, true),
            None => {
                Err(FileError { op: Op::Rename, path: self.dir.path().to_owned(), reason: Reason::BadName })
            }
        }
    }

    /// Makes the file durable under `name`, which must not be taken.
    pub fn commit_noreplace(self, name: impl AsRef<OsStr>) -> Result<(), FileError> {
        self.finish(name.as_ref(), false, true)
    }

    /// Like [`AtomicFile::commit_noreplace`], without the directory's sync: the caller must call [`OpenDir::sync`]
    /// before it acknowledges the file; one sync covers several entries.
    pub fn commit_noreplace_unsynced(self, name: impl AsRef<OsStr>) -> Result<(), FileError> {
        self.finish(name.as_ref(), false, false)
    }

    /// Renames the file to `name`, replacing an existing one, without any sync: for mere hints whose reader
    /// verifies a checksum. A crash of the machine may leave the old file, this one, or an empty one.
    pub fn commit_hint(mut self, name: impl AsRef<OsStr>) -> Result<(), FileError> {
        let dir = self.dir.clone();
        let name = dir.component(Op::Rename, name.as_ref())?;
        let failed = |op| move |errno| FileError::os(op, &dir.path_of(name), errno);
        let fd = self.fd.take().ok_or(Errno::EBADF).map_err(failed.clone()(Op::Close))?;
        self.dir.disk().close(fd).map_err(failed.clone()(Op::Close))?;
        self.dir.disk().rename(self.dir.as_fd(), &self.tmp, name).map_err(failed(Op::Rename))?;
        self.gone = true;
        Ok(())
    }

    fn finish(mut self, name: &OsStr, over: bool, sync_dir: bool) -> Result<(), FileError> {
        let op = if over { Op::Rename } else { Op::RenameNew };
        let dir = self.dir.clone();
        let name = dir.component(op, name)?;
        let path = dir.path_of(name);
        let failed = |op| move |errno| (op, errno);
        let steps = |file: &mut Self| {
            let Some(fd) = file.fd.take() else { return Err((Op::Close, Errno::EBADF)) };
            dir.disk().sync_data(fd.as_fd()).map_err(failed(Op::SyncData))?;
            dir.disk().close(fd).map_err(failed(Op::Close))?;
            let rename = if over {
                dir.disk().rename(dir.as_fd(), &file.tmp, name)
            } else {
                dir.disk().rename_new(dir.as_fd(), &file.tmp, name)
            };
            rename.map_err(failed(op))
        };
        steps(&mut self).map_err(|(op, errno)| FileError::os(op, &path, errno))?;
        self.gone = true;
        if sync_dir { dir.sync() } else { Ok(()) }
    }

    fn call<T>(
        &mut self,
        op: Op,
        call: impl FnOnce(&dyn super::Disk, std::os::fd::BorrowedFd<'_>) -> nix::Result<T>,
    ) -> Result<T, FileError> {
        let result = match &self.fd {
            Some(fd) => call(self.dir.disk(), fd.as_fd()),
            None => Err(Errno::EBADF),
        };
        result.map_err(|errno| self.failed(op, errno))
    }

    fn failed(&self, op: Op, errno: Errno) -> FileError {
        FileError::os(op, &self.shown_path(), errno)
    }

    fn shown_path(&self) -> PathBuf {
        self.dir.path_of(self.target.as_ref().unwrap_or(&self.tmp))
    }
}

impl Write for NewFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.append(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if !self.gone {
            // Best effort: a file that stays is never read, and the next owner of the directory removes it.
            let _ = self.dir.disk().remove(self.dir.as_fd(), &self.tmp);
        }
    }
}
