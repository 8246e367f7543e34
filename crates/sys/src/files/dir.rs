//! An opened directory. Operations are relative to its descriptor, so that moving or replacing its path
//! meanwhile cannot redirect them.

use super::{AtomicFile, DiskIo, FileError, FileErrorCause, FileOp, ReadOnlyFile, RealDisk, TMP_PREFIX};
use nix::errno::Errno;
use nix::sys::stat::{FileStat, SFlag};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Write;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The type of a directory entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DirEntryKind {
    File,
    OpenDir,
    /// Anything else; a symbolic link too.
    Other,
}

/// A directory entry.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct OpenDirEntry {
    /// The name, never `.` or `..`.
    pub name: OsString,
}

#[derive(Debug)]
struct OpenDirInner {
    fd: OwnedFd,
    path: PathBuf,
    disk: Arc<dyn DiskIo>,
}

/// An open directory. Clones share the descriptor.
#[derive(Clone, Debug)]
pub struct OpenDir(Arc<OpenDirInner>);

impl OpenDir {
    /// Opens a directory by path, following symbolic links.
    ///
    /// # Errors
    /// When the path is missing, not a directory, or unreadable.
    pub fn open(path: &Path) -> Result<Self, FileError> {
        Self::open_on(Arc::new(RealDisk), path)
    }

    /// Like [`OpenDir::open`], on `disk`, which is also used for everything opened through this directory.
    pub fn open_on(disk: Arc<dyn DiskIo>, path: &Path) -> Result<Self, FileError> {
        let fd = disk.open_dir(path).map_err(|errno| FileError::os(FileOp::Open, path, errno))?;
        Ok(Self(Arc::new(OpenDirInner { fd, path: path.to_owned(), disk })))
    }

    /// Creates a new directory, and syncs its parent to make the entry durable.
    ///
    /// # Errors
    /// When the name is taken, the parent is missing, or any step fails.
    pub fn create_new(path: &Path, mode: u32) -> Result<Self, FileError> {
        Self::create_new_on(Arc::new(RealDisk), path, mode)
    }

    /// Like [`OpenDir::create_new`], on the given disk.
    pub fn create_new_on(disk: Arc<dyn DiskIo>, path: &Path, mode: u32) -> Result<Self, FileError> {
        let (parent, name) = Self::open_parent_on(disk, path)?;
        let dir = parent.create_subdir(&name, mode)?;
        parent.sync()?;
        Ok(dir)
    }

    /// Opens the parent directory of `path`, and returns it with the last component of `path`.
    ///
    /// # Errors
    /// When `path` has no last name (`/`, `..`), or the directory cannot be opened.
    pub fn open_parent_on(disk: Arc<dyn DiskIo>, path: &Path) -> Result<(Self, OsString), FileError> {
        let Some(name) = path.file_name() else {
            return Err(FileError {
                op: FileOp::Open,
                path: path.to_owned(),
                reason: FileErrorCause::BadName,
            });
        };
        let parent = match path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
        Ok((Self::open_on(disk, parent)?, name.to_owned()))
    }

    /// The path by which the directory was opened.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    #[must_use]
    pub fn disk(&self) -> &dyn DiskIo {
        &*self.0.disk
    }

    /// A shared handle to the disk, for opening another directory.
    #[must_use]
    pub fn shared_disk(&self) -> Arc<dyn DiskIo> {
        Arc::clone(&self.0.disk)
    }

    /// The full path of an entry, for messages and for other processes.
    #[must_use]
    pub fn path_of(&self, name: impl AsRef<OsStr>) -> PathBuf {
        self.0.path.join(name.as_ref())
    }

    /// Opens a subdirectory; a symbolic link is not followed.
    ///
    /// # Errors
    /// When the entry is missing or not a directory.
    pub fn subdir(&self, name: impl AsRef<OsStr>) -> Result<Self, FileError> {
        let name = self.check_component(FileOp::Open, name.as_ref())?;
        let path = self.path_of(name);
        let opened = self.disk().open_subdir(self.as_fd(), name);
        let fd = opened.map_err(|errno| FileError::os(FileOp::Open, &path, errno))?;
        Ok(Self(Arc::new(OpenDirInner { fd, path, disk: Arc::clone(&self.0.disk) })))
    }

    /// Creates and opens a subdirectory. The caller makes the entry durable with [`OpenDir::sync`] on this directory:
    /// one sync covers several entries.
    ///
    /// # Errors
    /// When the name is taken, or the directory cannot be created.
    pub fn create_subdir(&self, name: impl AsRef<OsStr>, mode: u32) -> Result<Self, FileError> {
        let name = self.check_component(FileOp::MakeDir, name.as_ref())?;
        self.disk()
            .make_dir(self.as_fd(), name, mode)
            .map_err(|errno| FileError::os(FileOp::MakeDir, &self.path_of(name), errno))?;
        self.subdir(name)
    }

    /// Opens a subdirectory, creating it durably if missing. Concurrent callers all succeed.
    ///
    /// # Errors
    /// When the subdirectory is missing and cannot be created.
    pub fn open_or_create_subdir(&self, name: impl AsRef<OsStr>, mode: u32) -> Result<Self, FileError> {
        let name = name.as_ref();
        match self.subdir(name) {
            Err(error) if error.is_not_found() => {}
            other => return other,
        }
        match self.create_subdir(name, mode) {
            // The process that created it may not have synced the entry yet, so it is synced here too.
            Err(error) if error.is_already_exists() => {}
            other => {
                let dir = other?;
                self.sync()?;
                return Ok(dir);
            }
        }
        self.sync()?;
        self.subdir(name)
    }

    /// Makes the directory's entries durable.
    pub fn sync(&self) -> Result<(), FileError> {
        self.disk().sync_dir(self.as_fd()).map_err(|errno| FileError::os(FileOp::SyncDir, self.path(), errno))
    }

    /// The directory's entries, sorted bytewise by name.
    pub fn list(&self) -> Result<Vec<OpenDirEntry>, FileError> {
        let names = self.disk().list(self.as_fd());
        let names = names.map_err(|errno| FileError::os(FileOp::List, self.path(), errno))?;
        let mut entries: Vec<_> = names.into_iter().map(|name| OpenDirEntry { name }).collect();
        entries.sort();
        Ok(entries)
    }

    /// The type of an entry; `None` when there is none. Symbolic links are not followed.
    pub fn kind(&self, name: impl AsRef<OsStr>) -> Result<Option<DirEntryKind>, FileError> {
        Ok(self.stat(name.as_ref())?.map(|stat| entry_kind_from_stat(&stat)))
    }

    /// Returns the length of the file `name` in this directory; `None` if there is no such entry.
    pub fn len_bytes(&self, name: impl AsRef<OsStr>) -> Result<Option<u64>, FileError> {
        Ok(self.stat(name.as_ref())?.map(|stat| stat.st_size.unsigned_abs()))
    }

    /// The stat(2) data of an entry; `None` when there is none. Symbolic links are not followed.
    pub fn stat(&self, name: &OsStr) -> Result<Option<FileStat>, FileError> {
        let name = self.check_component(FileOp::Open, name)?;
        match self.disk().stat_at(self.as_fd(), name) {
            Ok(stat) => Ok(Some(stat)),
            Err(Errno::ENOENT) => Ok(None),
            Err(errno) => Err(FileError::os(FileOp::Stat, &self.path_of(name), errno)),
        }
    }

    /// Opens a regular file for reading; a symbolic link is not followed, and a pipe does not block.
    ///
    /// # Errors
    /// When the file is missing, not a regular file, or unreadable.
    pub fn open_file(&self, name: impl AsRef<OsStr>) -> Result<ReadOnlyFile, FileError> {
        let name = self.check_component(FileOp::Open, name.as_ref())?;
        ReadOnlyFile::open(self, name)
    }

    /// Truncates an existing regular file, or extends it with zeros; a symbolic link is not followed. The
    /// change is durable only after a sync of the file.
    ///
    /// # Errors
    /// When the file is missing, not a regular file, or not writable.
    pub fn set_len(&self, name: impl AsRef<OsStr>, len_bytes: u64) -> Result<(), FileError> {
        let name = self.check_component(FileOp::SetLen, name.as_ref())?;
        let path = self.path_of(name);
        let failed = |errno| FileError::os(FileOp::SetLen, &path, errno);
        let fd = self.disk().open_to_write(self.as_fd(), name).map_err(failed)?;
        if entry_kind_from_stat(&self.disk().stat(fd.as_fd()).map_err(failed)?) != DirEntryKind::File {
            return Err(FileError { op: FileOp::SetLen, path, reason: FileErrorCause::NotRegular });
        }
        self.disk().set_len(fd.as_fd(), len_bytes).map_err(failed)
    }

    /// Reads a whole regular file of at most `bytes_max` bytes.
    ///
    /// # Errors
    /// As [`OpenDir::open_file`]; [`FileErrorCause::TooLarge`] for a larger file, of which nothing is read;
    /// [`FileErrorCause::Truncated`] for one that shrank after it was opened.
    pub fn read(&self, name: impl AsRef<OsStr>, bytes_max: u64) -> Result<Vec<u8>, FileError> {
        let file = self.open_file(name)?;
        let bytes = file.len_bytes();
        if bytes > bytes_max {
            let reason = FileErrorCause::TooLarge { bytes, bytes_max };
            return Err(FileError { op: FileOp::Read, path: file.path().to_owned(), reason });
        }
        file.read_prefix(bytes)
    }

    /// Starts a new file under a temporary name; see [`AtomicFile`].
    pub fn new_file(&self, mode: u32) -> Result<AtomicFile, FileError> {
        AtomicFile::create_in(self.clone(), mode)
    }

    /// Writes a new file of mode 0600 and durably replaces `name` with it; on failure the old file stays.
    ///
    /// # Errors
    /// When any step fails, or `write` does.
    pub fn replace(
        &self,
        name: impl AsRef<OsStr>,
        write: impl FnOnce(&mut dyn Write) -> std::io::Result<()>,
    ) -> Result<(), FileError> {
        let mut file = self.new_file(0o600)?;
        let mut buffered = std::io::BufWriter::with_capacity(1 << 16, &mut file);
        write(&mut buffered)
            .and_then(|()| buffered.flush())
            .map_err(|error| FileError::io(FileOp::Write, &self.path_of(name.as_ref()), error))?;
        drop(buffered);
        file.commit(name)
    }

    /// Creates an empty file under its final name, which must be free. The caller makes the entry durable with
    /// [`OpenDir::sync`].
    ///
    /// # Errors
    /// When the name is taken, or the file cannot be created.
    pub fn create_file(&self, name: impl AsRef<OsStr>, mode: u32) -> Result<File, FileError> {
        let name = self.check_component(FileOp::Create, name.as_ref())?;
        self.disk()
            .create(self.as_fd(), name, mode)
            .map(File::from)
            .map_err(|errno| FileError::os(FileOp::Create, &self.path_of(name), errno))
    }

    /// Removes a file; `false` when there is none. Not durable before [`OpenDir::sync`].
    pub fn remove(&self, name: impl AsRef<OsStr>) -> Result<bool, FileError> {
        let name = self.check_component(FileOp::Remove, name.as_ref())?;
        match self.disk().remove(self.as_fd(), name) {
            Ok(()) => Ok(true),
            Err(Errno::ENOENT) => Ok(false),
            Err(errno) => Err(FileError::os(FileOp::Remove, &self.path_of(name), errno)),
        }
    }

    /// Removes an empty directory; `false` when there is none. Not durable before [`OpenDir::sync`].
    ///
    /// # Errors
    /// When the directory is not empty, or cannot be removed.
    pub fn remove_subdir(&self, name: impl AsRef<OsStr>) -> Result<bool, FileError> {
        let name = self.check_component(FileOp::RemoveDir, name.as_ref())?;
        match self.disk().remove_dir(self.as_fd(), name) {
            Ok(()) => Ok(true),
            Err(Errno::ENOENT) => Ok(false),
            Err(errno) => Err(FileError::os(FileOp::RemoveDir, &self.path_of(name), errno)),
        }
    }

    /// Removes temporary files of interrupted writers: regular files whose name begins with [`TMP_PREFIX`].
    /// Only for a caller that knows that nobody writes here. Returns how many there were.
    ///
    /// # Errors
    /// When the directory cannot be listed, or a name cannot be removed.
    pub fn remove_temp_files(&self) -> Result<usize, FileError> {
        let mut swept = 0;
        for entry in self.list()? {
            let is_temp = entry.name.as_bytes().starts_with(TMP_PREFIX.as_bytes());
            if is_temp && self.kind(&entry.name)? == Some(DirEntryKind::File) && self.remove(&entry.name)? {
                swept += 1;
            }
        }
        Ok(swept)
    }

    /// Returns `name` if it is a single path component.
    pub(crate) fn check_component<'a>(&self, op: FileOp, name: &'a OsStr) -> Result<&'a OsStr, FileError> {
        let bytes = name.as_bytes();
        if bytes.is_empty() || bytes.contains(&b'/') || bytes == b"." || bytes == b".." {
            return Err(FileError { op, path: self.path_of(name), reason: FileErrorCause::BadName });
        }
        Ok(name)
    }
}

pub(super) fn entry_kind_from_stat(stat: &FileStat) -> DirEntryKind {
    match SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT {
        SFlag::S_IFREG => DirEntryKind::File,
        SFlag::S_IFDIR => DirEntryKind::OpenDir,
        _ => DirEntryKind::Other,
    }
}

impl AsFd for OpenDir {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.fd.as_fd()
    }
}
