//! Opens files of root's component by component from `/`: no symbolic link on the way, and nothing that
//! anybody but root could have changed.

use crate::stage::{DcExecRefusal, Stage};
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, openat};
use nix::libc;
use nix::sys::stat::{FileStat, Mode, fstat};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Component, Path};

/// The type of file expected at the end of a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TrustedFileKind {
    File,
    Directory,
}

/// The users besides root who may own a trusted file and its parent directories; only the owner may have write
/// permission.
#[derive(Clone, Copy, Debug)]
pub struct TrustedOwners {
    /// A user allowed besides root as owner of the directories on the way.
    pub parent_owner: u32,
    /// A user allowed besides root as owner of the file itself.
    pub file_owner: u32,
}

impl TrustedOwners {
    pub const ROOT: Self = Self { parent_owner: 0, file_owner: 0 };
}

/// Opens a path for reading, checking at each component that only root or a trusted owner could have changed it.
///
/// # Errors
/// When a component has the wrong type, owner or mode; the message names it.
pub fn open(
    path: &Path,
    kind: TrustedFileKind,
    owners: TrustedOwners,
    stage: Stage,
) -> Result<OwnedFd, DcExecRefusal> {
    let refusal = |at: &Path, why: &str| DcExecRefusal::by_policy(stage, format!("{} {why}", at.display()));
    let way = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let mut at = Path::new("/").to_owned();
    let mut fd = openat(AT_FDCWD, "/", way, Mode::empty()).map_err(DcExecRefusal::from_errno(stage, "/"))?;
    let parts: Vec<_> = path.components().filter(|part| *part != Component::RootDir).collect();
    for (number, part) in parts.iter().enumerate() {
        let Component::Normal(name) = part else { return Err(refusal(path, "is not a plain absolute path")) };
        check_owner_and_mode(&fd, &at, owners.parent_owner, stage)?;
        let is_last = number + 1 == parts.len();
        let last =
            OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_NOCTTY | OFlag::O_CLOEXEC;
        let flags = match (is_last, kind) {
            (false, _) => way,
            (true, TrustedFileKind::File) => last,
            (true, TrustedFileKind::Directory) => last | OFlag::O_DIRECTORY,
        };
        at.push(name);
        let next = openat(fd.as_fd(), *name, flags, Mode::empty());
        fd = next.map_err(|errno| match errno {
            Errno::ELOOP => refusal(&at, "is a symbolic link: name the file itself"),
            Errno::ENOTDIR => refusal(&at, "is not a directory, or a symbolic link: name the file itself"),
            errno => DcExecRefusal::from_errno(stage, at.display().to_string())(errno),
        })?;
    }
    let stat = check_owner_and_mode(&fd, &at, owners.file_owner, stage)?;
    match (kind, stat.st_mode & libc::S_IFMT) {
        (TrustedFileKind::File, libc::S_IFREG) | (TrustedFileKind::Directory, libc::S_IFDIR) => Ok(fd),
        _ => Err(refusal(&at, "has the wrong file type")),
    }
}

fn check_owner_and_mode(
    fd: &OwnedFd,
    at: &Path,
    owner: u32,
    stage: Stage,
) -> Result<FileStat, DcExecRefusal> {
    let stat = fstat(fd).map_err(DcExecRefusal::from_errno(stage, at.display().to_string()))?;
    if stat.st_uid != 0 && stat.st_uid != owner {
        return Err(DcExecRefusal::by_policy(
            stage,
            format!("{} belongs to user {}: chown it to root", at.display(), stat.st_uid),
        ));
    }
    if stat.st_mode & 0o022 != 0 {
        return Err(DcExecRefusal::by_policy(
            stage,
            format!("{} is writable by others: chmod go-w", at.display()),
        ));
    }
    Ok(stat)
}
