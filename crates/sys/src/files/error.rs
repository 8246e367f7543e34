//! Errors of file operations, each in one line: the operation, the path, the reason, and a remedy.

use super::escaped;
use nix::errno::Errno;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

/// An operation on a file or directory; each is one system call of a [`super::DiskIo`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum FileOp {
    Open,
    Read,
    /// stat(2) of a name or an open file.
    Stat,
    List,
    Create,
    MakeDir,
    /// Setting the mode of a new file.
    Mode,
    Allocate,
    SetLen,
    Write,
    SyncData,
    SyncDir,
    /// close(2), which may report a failed write on a network file system.
    Close,
    /// Renaming, replacing an existing file.
    Rename,
    /// Renaming, or linking, to a name that must be free.
    RenameNew,
    Remove,
    RemoveDir,
    Lock,
}

impl FileOp {
    /// The verb for "cannot …" messages.
    fn verb(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Read => "read",
            Self::Stat => "look up",
            Self::List => "list",
            Self::Create => "create",
            Self::MakeDir => "make the directory",
            Self::Mode => "set the mode of",
            Self::Allocate => "reserve space for",
            Self::SetLen => "set the length of",
            Self::Write => "write",
            Self::SyncData | Self::SyncDir => "sync to disk",
            Self::Close => "close",
            Self::Rename | Self::RenameNew => "put into place",
            Self::Remove => "remove",
            Self::RemoveDir => "remove the directory",
            Self::Lock => "lock",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FileErrorCause {
    Os(Errno),
    /// The entry is a directory, device, pipe or symbolic link, but a regular file is required.
    NotRegular,
    /// The file is larger than the reader accepts.
    TooLarge {
        bytes: u64,
        /// The largest file length that the reader accepts.
        bytes_max: u64,
    },
    /// The file shrank after it was opened.
    Truncated,
    /// The name is not a single path component: it is empty, `.` or `..`, or contains a slash.
    BadName,
    /// Another user has made the name in a shared directory.
    Planted,
    /// The file has a group that this user cannot give to the one that would replace it.
    OtherGroup(u32),
    /// The code that produced the file's content failed with this message, not in a system call.
    Source(String),
}

/// A failed operation on a file. After a failed sync, close or rename the state on disk is unknown: the operation is
/// a failure, and is not tried again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileError {
    pub op: FileOp,
    /// The affected path, as the user would write it.
    pub path: PathBuf,
    pub reason: FileErrorCause,
}

impl FileError {
    #[must_use]
    pub fn os(op: FileOp, path: &Path, errno: Errno) -> Self {
        Self { op, path: path.to_owned(), reason: FileErrorCause::Os(errno) }
    }

    /// Converts an error of the standard library; a [`FileError`] wrapped in it is returned as it was.
    #[must_use]
    pub fn io(op: FileOp, path: &Path, error: io::Error) -> Self {
        if let Some(errno) = error.raw_os_error() {
            return Self::os(op, path, Errno::from_raw(errno));
        }
        match error.downcast::<Self>() {
            Ok(inner) => inner,
            Err(error) => {
                Self { op, path: path.to_owned(), reason: FileErrorCause::Source(error.to_string()) }
            }
        }
    }

    /// The errno, if a system call failed.
    #[must_use]
    pub fn errno(&self) -> Option<Errno> {
        match self.reason {
            FileErrorCause::Os(errno) => Some(errno),
            _ => None,
        }
    }

    /// Whether the cause is a missing file or directory.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        self.errno() == Some(Errno::ENOENT)
    }

    /// Whether the cause is that the name already exists.
    #[must_use]
    pub fn is_already_exists(&self) -> bool {
        self.errno() == Some(Errno::EEXIST)
    }

    /// Whether the cause is a full disk or an exhausted quota.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        matches!(self.errno(), Some(Errno::ENOSPC | Errno::EDQUOT))
    }

    /// The errno, if the cause is a disk that is full, read-only or broken.
    #[must_use]
    pub fn disk_fault(&self) -> Option<Errno> {
        self.errno().filter(|errno| super::is_disk_fault(*errno))
    }

    /// A remedy for the user, where one is known.
    fn remedy(&self) -> Option<&'static str> {
        Some(match self.errno()? {
            Errno::ENOSPC => "free some space on that file system, or choose a directory on another",
            Errno::EDQUOT => "your quota there is used up: remove files, or choose a directory elsewhere",
            Errno::EACCES | Errno::EPERM => "check the owner and the permissions of its directory",
            Errno::EROFS => "that file system is read-only: choose a directory on another",
            Errno::EIO => "the disk may be failing: see the system's log",
            Errno::EFBIG => "it would grow beyond the largest file allowed there (see ulimit -f)",
            Errno::EMFILE => "raise the limit on open files (ulimit -n)",
            Errno::ELOOP => "symbolic links are not followed here",
            Errno::ENOSYS | Errno::EOPNOTSUPP | Errno::ENOLCK if self.op == FileOp::Lock => {
                "that file system has no locks: mount it with -o flock if it is Lustre, or choose a directory on another"
            }
            _ => return None,
        })
    }
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot {} {}: ", self.op.verb(), escaped(&self.path))?;
        match &self.reason {
            FileErrorCause::Os(errno) => f.write_str(errno.desc())?,
            FileErrorCause::NotRegular => f.write_str("it is not a regular file")?,
            FileErrorCause::TooLarge { bytes, bytes_max } => {
                write!(f, "it has {bytes} bytes; the limit is {bytes_max}")?;
            }
            FileErrorCause::Truncated => f.write_str("it was truncated while it was read")?,
            FileErrorCause::BadName => f.write_str("that is not the name of a file in a directory")?,
            FileErrorCause::Planted => {
                f.write_str("another user has made this name in a shared directory (choose another name or directory)")?;
            }
            FileErrorCause::OtherGroup(group) => {
                write!(
                    f,
                    "you are not in its group {group}, which it would lose (remove it, or choose another name)"
                )?;
            }
            FileErrorCause::Source(text) => write!(f, "{}", escaped(text))?,
        }
        self.remedy().map_or(Ok(()), |remedy| write!(f, " ({remedy})"))
    }
}

impl std::error::Error for FileError {}

impl From<FileError> for io::Error {
    fn from(error: FileError) -> Self {
        Self::other(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_has_operation_path_cause_and_remedy() {
        let full = FileError::os(FileOp::Write, Path::new("/s\n/x"), Errno::ENOSPC);
        assert_eq!(
            full.to_string(),
            "cannot write /s\\n/x: No space left on device \
             (free some space on that file system, or choose a directory on another)"
        );
        let lustre = FileError::os(FileOp::Lock, Path::new("/lustre/job/lock"), Errno::ENOSYS);
        assert!(lustre.to_string().contains("mount it with -o flock"), "{lustre}");
        assert!(full.is_disk_full());
        let back = FileError::io(FileOp::Rename, Path::new("y"), io::Error::from(full.clone()));
        assert_eq!(back, full, "wrapped for the standard library and back");
    }
}
