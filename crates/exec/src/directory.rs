//! A job's directory: its name is the job's uuid, the user owns it with mode 0700, and only root can create,
//! rename or remove entries in its parent.

use crate::account::JobUserAccount;
use crate::config::DcExecConfig;
use crate::request::DcExecRequest;
use crate::stage::{DcExecRefusal, Stage};
use crate::trusted::{self, TrustedFileKind, TrustedOwners};
use nix::NixPath;
use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat, openat2, renameat};
use nix::libc;
use nix::sys::stat::{FileStat, Mode, fchmod, fstat, mkdirat};
use nix::unistd::{fchown, fsync};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// How often openat2 is tried when it fails because other processes rename files.
const OPEN_TRIES_MAX: u32 = 100;

/// The open directory that contains the directories of all jobs.
#[derive(Debug)]
pub struct JobsRootDir(pub OwnedFd);

impl JobsRootDir {
    /// Opens the directory of all jobs. Its parents may be dcd's; the directory itself must be root's.
    pub fn open(config: &DcExecConfig, caller: u32) -> Result<Self, DcExecRefusal> {
        let owners = TrustedOwners { parent_owner: caller, file_owner: 0 };
        trusted::open(&config.jobs, TrustedFileKind::Directory, owners, Stage::Directory).map(Self)
    }

    /// The job's directory, which must be the user's; `None` if it does not exist or was never finished.
    pub fn find(
        &self,
        request: &DcExecRequest,
        user: &JobUserAccount,
    ) -> Result<Option<OwnedFd>, DcExecRefusal> {
        match self.open_job_dir(request)? {
            Some((fd, stat)) if stat.st_uid == user.uid.as_raw() => {
                check_private_dir_mode(&stat)?;
                Ok(Some(fd))
            }
            Some((_, stat)) if stat.st_uid != 0 => {
                let why = format!("{} belongs to user {}", request.job_uuid_text(), stat.st_uid);
                Err(DcExecRefusal::by_policy(Stage::Directory, why))
            }
            _ => Ok(None),
        }
    }

    /// Like [`JobsRootDir::find`], but creates a missing directory.
    ///
    /// # Errors
    /// When the directory cannot be created, or the name is taken by something else.
    pub fn find_or_create(
        &self,
        request: &DcExecRequest,
        user: &JobUserAccount,
    ) -> Result<OwnedFd, DcExecRefusal> {
        if let Some(found) = self.find(request, user)? {
            return Ok(found);
        }
        let refusal = |what: &str| {
            DcExecRefusal::from_errno(Stage::Directory, format!("cannot {what} {}", request.job_uuid_text()))
        };
        match mkdirat(&self.0, request.job_uuid_text().as_str(), Mode::S_IRWXU) {
            // A directory that exists and is root's was left by a crash before the change of owner.
            Ok(()) | Err(Errno::EEXIST) => {}
            Err(errno) => return Err(refusal("make")(errno)),
        }
        let Some((fd, stat)) = self.open_job_dir(request)? else {
            return Err(refusal("open")(Errno::ENOENT));
        };
        if stat.st_uid != 0 {
            return Err(refusal("make")(Errno::EEXIST));
        }
        fchmod(&fd, Mode::S_IRWXU).map_err(refusal("chmod"))?;
        fchown(&fd, Some(user.uid), Some(user.gid)).map_err(refusal("chown"))?;
        let stat = fstat(&fd).map_err(refusal("look at"))?;
        if stat.st_uid != user.uid.as_raw() || stat.st_gid != user.gid.as_raw() {
            return Err(DcExecRefusal::by_policy(
                Stage::Directory,
                format!("the owner of {} did not change", request.job_uuid_text()),
            ));
        }
        check_private_dir_mode(&stat)?;
        // Synced here because the user cannot: the entry lies in a directory that is not the user's.
        fsync(&self.0).map_err(refusal("sync"))?;
        Ok(fd)
    }

    fn open_job_dir(&self, request: &DcExecRequest) -> Result<Option<(OwnedFd, FileStat)>, DcExecRefusal> {
        let name = request.job_uuid_text();
        match open_beneath(self.0.as_fd(), name.as_str(), OFlag::O_RDONLY | OFlag::O_DIRECTORY) {
            Ok(fd) => {
                let stat = fstat(&fd).map_err(DcExecRefusal::from_errno(Stage::Directory, name))?;
                Ok(Some((fd, stat)))
            }
            Err(Errno::ENOENT) => Ok(None),
            Err(errno) => {
                Err(DcExecRefusal::from_errno(Stage::Directory, format!("cannot open {name}"))(errno))
            }
        }
    }
}

fn check_private_dir_mode(stat: &FileStat) -> Result<(), DcExecRefusal> {
    if stat.st_mode & (libc::S_IFMT | 0o077) != libc::S_IFDIR {
        return Err(DcExecRefusal::by_policy(Stage::Directory, "other users have access to it"));
    }
    Ok(())
}

/// Opens a path below a directory: no symbolic links, no other file system, nothing above the directory.
pub fn open_beneath<P: ?Sized + NixPath>(
    directory: BorrowedFd<'_>,
    name: &P,
    flags: OFlag,
) -> nix::Result<OwnedFd> {
    let resolve = ResolveFlag::RESOLVE_BENEATH
        | ResolveFlag::RESOLVE_NO_SYMLINKS
        | ResolveFlag::RESOLVE_NO_MAGICLINKS
        | ResolveFlag::RESOLVE_NO_XDEV;
    let how = OpenHow::new().flags(flags | OFlag::O_CLOEXEC | OFlag::O_NOFOLLOW).resolve(resolve);
    // The kernel returns EAGAIN when something was renamed meanwhile.
    let mut tries = (0..OPEN_TRIES_MAX).map(|_| openat2(directory, name, how));
    match tries.find(|opened| !matches!(opened, Err(Errno::EAGAIN))).unwrap_or(Err(Errno::EAGAIN)) {
        Err(Errno::ENOSYS) => {
            name.with_nix_path(|name| open_by_components(directory, name.to_bytes(), flags))?
        }
        opened => opened,
    }
}

/// The fallback for [`open_beneath`] before Linux 5.6: opens one path component at a time.
fn open_by_components(directory: BorrowedFd<'_>, path: &[u8], flags: OFlag) -> nix::Result<OwnedFd> {
    let (name, rest) = match path.iter().position(|byte| *byte == b'/') {
        Some(at) => (&path[..at], Some(&path[at + 1..])),
        None => (path, None),
    };
    if name.is_empty() || name == b".." {
        return Err(Errno::EXDEV);
    }
    let own = if rest.is_some() { OFlag::O_PATH | OFlag::O_DIRECTORY } else { flags };
    let fd = openat(directory, name, own | OFlag::O_CLOEXEC | OFlag::O_NOFOLLOW, Mode::empty())?;
    // "." is never renamed, but the kernel compares the mounts first. Device numbers would miss a bind mount.
    if own.contains(OFlag::O_DIRECTORY) && renameat(directory, ".", &fd, ".") == Err(Errno::EXDEV) {
        return Err(Errno::EXDEV);
    }
    match rest {
        Some(rest) => open_by_components(fd.as_fd(), rest, flags),
        None => Ok(fd),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{self, File};

    #[test]
    fn fallback_stays_beneath_like_openat2() {
        let top = tempfile::tempdir().unwrap();
        fs::create_dir(top.path().join("in")).unwrap();
        fs::write(top.path().join("in/file"), "").unwrap();
        std::os::unix::fs::symlink("in", top.path().join("way")).unwrap();
        std::os::unix::fs::symlink("file", top.path().join("in/link")).unwrap();
        let opens = |dir: &File, path: &str| {
            open_by_components(dir.as_fd(), path.as_bytes(), OFlag::O_RDONLY).map(drop)
        };
        let dir = File::open(top.path()).unwrap();
        assert_eq!(opens(&dir, "in/file"), Ok(()));
        for path in ["way/file", "in/link", "..", "in/../..", "/etc", ""] {
            assert!(opens(&dir, path).is_err(), "{path}");
        }
        assert_eq!(opens(&File::open("/").unwrap(), "proc/version"), Err(Errno::EXDEV));
    }
}
