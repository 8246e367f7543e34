//! Gives a new file the access rights of the one that it will replace, which the shell's `>` would have kept.

use super::{FileError, FileErrorCause, FileOp, OpenDir};
use nix::errno::Errno;
use nix::sys::stat::{FileStat, fstat};
use nix::unistd::{Gid, Uid, fchown};
use rustix::fs::{XattrFlags, fgetxattr, fremovexattr, fsetxattr, lgetxattr};
use std::os::fd::BorrowedFd;
use std::path::Path;

/// The limit of Linux for an extended attribute.
const ACL_BYTES_MAX: usize = 64 << 10;

/// `new` must be private so far: whoever has opened a file can read it whatever its rights become.
pub(super) fn copy_access(
    dir: &OpenDir,
    path: &Path,
    old: &FileStat,
    new: BorrowedFd<'_>,
) -> Result<(), FileError> {
    let failed = |errno| FileError::os(FileOp::Mode, path, errno);
    let made = fstat(new).map_err(failed)?;
    if made.st_gid != old.st_gid && fchown(new, None, Some(Gid::from_raw(old.st_gid))).is_err() {
        let reason = FileErrorCause::OtherGroup(old.st_gid);
        return Err(FileError { op: FileOp::Write, path: path.to_owned(), reason });
    }
    // With an ACL the mode's group bits are its mask, so the ACL comes first. NFS rewrites its own ACL by the mode.
    copy_acl(path, new, "system.posix_acl_access").map_err(failed)?;
    dir.disk().set_mode(new, old.st_mode & 0o777).map_err(failed)?;
    copy_acl(path, new, "system.nfs4_acl").map_err(failed)?;
    if made.st_uid != old.st_uid {
        // Only root can give a file away.
        let _ = fchown(new, Some(Uid::from_raw(old.st_uid)), None);
    }
    Ok(())
}

/// Also removes an ACL that only the new file has, from its directory.
fn copy_acl(old: &Path, new: BorrowedFd<'_>, name: &str) -> nix::Result<()> {
    let wanted = read_acl(|buffer| lgetxattr(old, name, buffer))?;
    if wanted == read_acl(|buffer| fgetxattr(new, name, buffer))? {
        return Ok(());
    }
    let changed = match wanted {
        Some(acl) => fsetxattr(new, name, &acl, XattrFlags::empty()),
        None => fremovexattr(new, name),
    };
    changed.map_err(|errno| Errno::from_raw(errno.raw_os_error()))
}

fn read_acl(get: impl FnOnce(&mut [u8]) -> rustix::io::Result<usize>) -> nix::Result<Option<Vec<u8>>> {
    let mut buffer = vec![0; ACL_BYTES_MAX];
    match get(&mut buffer).map_err(|errno| Errno::from_raw(errno.raw_os_error())) {
        Ok(len) => Ok(Some(buffer[..len].to_vec())),
        Err(Errno::ENODATA | Errno::EOPNOTSUPP | Errno::ENOENT) => Ok(None),
        Err(errno) => Err(errno),
    }
}
