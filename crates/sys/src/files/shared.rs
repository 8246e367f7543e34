//! Names in directories where other users can make names too, such as /tmp, /dev/shm and a scratch directory.
//!
//! A name that dc chooses is a *stem*, which says what the file is for, a dot and random digits. [`create_unforeseen`]
//! makes it, and [`find_own`] finds it again by its stem and its owner. A name that the user has chosen cannot be
//! replaced by another, so it is refused if another user has *planted* it. python/dc/_shared.py has the same rule.

use super::{FileError, FileErrorCause, FileOp, open_after_lease};
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::libc::{S_ISVTX, S_IWGRP, S_IWOTH};
use nix::sys::stat::Mode;
use nix::unistd::geteuid;
use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Linux follows no more links in one path.
const LINKS_MAX: usize = 40;

/// Returns a name for something that is created later, or by another process.
pub fn unforeseen_name(stem: &Path) -> io::Result<PathBuf> {
    // 48 bits cannot be tried out, and leave room in the short path of a socket.
    let random = getrandom::u64().map_err(|_| Errno::EIO)? >> 16;
    Ok(stem.with_added_extension(format!("{random:012x}")))
}

/// Creates something under a new name. `create` is [`new_private_dir`] or [`new_private_file`].
pub fn create_unforeseen<T>(
    stem: &Path,
    create: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<(PathBuf, T)> {
    let path = unforeseen_name(stem)?;
    let made = create(&path)?;
    Ok((path, made))
}

/// Fails if the name is taken, even by a link.
pub fn new_private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(path)
}

/// Fails if the name is taken, even by a link.
pub fn new_private_file(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create_new(true).mode(0o600).open(path)
}

fn parent_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Whether dc may reuse what has this name: it is no link, and this user has made it.
#[must_use]
pub fn is_own(path: &Path) -> bool {
    let Ok(found) = path.symlink_metadata() else { return false };
    // Some file systems show one owner for all files.
    let has_owner_of_parent = || match parent_of(path).metadata() {
        Ok(parent) => parent.uid() == found.uid() && parent.mode() & S_ISVTX == 0,
        Err(_) => false,
    };
    !found.is_symlink() && (found.uid() == geteuid().as_raw() || has_owner_of_parent())
}

/// Lists what this user has made of a stem, in the order of the names. The bare stem counts too.
#[must_use]
pub fn find_own(stem: &Path) -> Vec<PathBuf> {
    let wanted = stem.file_name().unwrap_or_default().as_bytes();
    let mut found = Vec::new();
    for entry in fs::read_dir(parent_of(stem)).into_iter().flatten().flatten() {
        let name = entry.file_name();
        if let Some([] | [b'.', ..]) = name.as_bytes().strip_prefix(wanted) {
            found.push(stem.with_file_name(name));
        }
    }
    found.retain(|path| is_own(path));
    found.sort();
    found
}

/// Creates a private directory under a name that is already fixed, or reuses this user's. Returns whether it is new.
///
/// # Errors
/// If anything else has the name, the error is of the kind [`ErrorKind::AlreadyExists`].
pub fn create_or_reuse_dir(path: &Path) -> io::Result<bool> {
    match new_private_dir(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        Err(_) if is_own(path) && path.is_dir() => Ok(false),
        Err(_) => Err(io::Error::new(ErrorKind::AlreadyExists, planted(path))),
    }
}

/// Returns the directory in which processes of this user meet, which know nothing of each other but its stem. It has the
/// bare stem as its name unless that is taken, so that two which start at the same moment agree.
pub fn meeting_dir(stem: &Path) -> io::Result<PathBuf> {
    match create_or_reuse_dir(stem) {
        Ok(_) => Ok(stem.to_owned()),
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        Err(_) => match find_own(stem).into_iter().find(|path| path.is_dir()) {
            Some(found) => Ok(found),
            None => Ok(create_unforeseen(stem, new_private_dir)?.0),
        },
    }
}

fn planted(path: &Path) -> FileError {
    FileError { op: FileOp::Open, path: path.to_owned(), reason: FileErrorCause::Planted }
}

/// Refuses a file of this owner if it is a stranger's in a public directory. The members of a group that shares a
/// directory without the sticky bit trust each other, and everybody has to trust the directory's owner.
pub(super) fn check_owner(path: &Path, owner: u32) -> Result<(), FileError> {
    if owner == geteuid().as_raw() || owner == 0 {
        return Ok(());
    }
    let parent = parent_of(path).metadata().map_err(|error| FileError::io(FileOp::Stat, path, error))?;
    let is_public = parent.mode() & S_IWOTH != 0 || parent.mode() & (S_ISVTX | S_IWGRP) == S_ISVTX | S_IWGRP;
    if is_public && owner != parent.uid() { Err(planted(path)) } else { Ok(()) }
}

/// Refuses a stranger's link at or below a planted name, unless it leads to that user's own file. A stranger's directory
/// alone may be that of a project.
fn check_link(path: &Path, link: &Metadata) -> Result<(), FileError> {
    let is_trusted = link.uid() == geteuid().as_raw() || link.uid() == 0;
    if !link.is_symlink() || is_trusted || matches!(path.metadata(), Ok(end) if end.uid() == link.uid()) {
        return Ok(());
    }
    let directory = parent_of(path).canonicalize().unwrap_or_default();
    for name in path.ancestors().chain(directory.ancestors()) {
        if matches!(name.symlink_metadata(), Ok(found) if check_owner(name, found.uid()).is_err()) {
            return Err(planted(path));
        }
    }
    Ok(())
}

/// Follows the links that the last component of `path` leads through. Returns where they end, and what is there.
///
/// # Errors
/// Another user has planted one of these names or a link on their way, or they cannot be looked up.
pub fn follow_trusted(path: &Path) -> Result<(PathBuf, Option<Metadata>), FileError> {
    let failed = |error| FileError::io(FileOp::Open, path, error);
    // A slash at the end would have the kernel follow the link.
    let mut end = PathBuf::from_iter(path.components());
    for _ in 0..LINKS_MAX {
        for name in end.ancestors() {
            if let Ok(found) = name.symlink_metadata() {
                check_link(name, &found)?;
            }
        }
        let found = match end.symlink_metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok((end, None)),
            other => other.map_err(failed)?,
        };
        check_owner(&end, found.uid())?;
        // A link in /proc stands for a file that is open already.
        if !found.is_symlink() || end.starts_with("/proc") || end.starts_with("/dev/fd") {
            return Ok((end, Some(found)));
        }
        end = parent_of(&end).join(end.read_link().map_err(failed)?).components().collect();
    }
    Err(FileError::os(FileOp::Open, path, Errno::ELOOP))
}

/// Whether another user has planted this name, or one to which it leads.
#[must_use]
pub fn is_planted(path: &Path) -> bool {
    matches!(follow_trusted(path), Err(FileError { reason: FileErrorCause::Planted, .. }))
}

/// Opens or creates a file that the user has named, for writing, as the shell's `>` does where the sysctls
/// `fs.protected_symlinks` and `fs.protected_regular` are set.
pub fn open_output(path: &Path, flags: OFlag) -> Result<File, FileError> {
    let failed = |errno| FileError::os(FileOp::Open, path, errno);
    let (end, found) = follow_trusted(path)?;
    if found.is_none() && path.as_os_str().as_bytes().ends_with(b"/") {
        return Err(failed(Errno::EISDIR));
    }
    let is_open_already = matches!(found, Some(found) if found.is_symlink());
    let mut flags = flags | OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_CLOEXEC;
    flags.set(OFlag::O_NOFOLLOW, !is_open_already);
    let mode = Mode::from_bits_truncate(0o666);
    let file = open_after_lease(|| nix::fcntl::open(&end, flags, mode)).map_err(failed)?;
    // The name may have been planted since it was looked up.
    check_owner(&end, nix::sys::stat::fstat(&file).map_err(failed)?.st_uid)?;
    Ok(file.into())
}

/// Like [`std::fs::write`], by [`open_output`].
pub fn write_output(path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    let mut file = open_output(path, OFlag::O_TRUNC)?;
    io::Write::write_all(&mut file, bytes).map_err(|error| FileError::io(FileOp::Write, path, error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn own_names_are_found_by_their_stem_and_links_are_not() {
        let tmp = tempfile::tempdir().unwrap();
        let stem = tmp.path().join("dc-1");
        let mut made = [(); 2].map(|()| create_unforeseen(&stem, new_private_dir).unwrap().0);
        made.sort();
        new_private_dir(&tmp.path().join("dc-12")).unwrap();
        symlink(&made[1], &stem).unwrap();
        assert_eq!(find_own(&stem), made);
        assert_eq!(create_or_reuse_dir(&stem).unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(meeting_dir(&stem).unwrap(), made[0]);

        // Release 1.0.0 has used the bare stem.
        fs::remove_file(&stem).unwrap();
        new_private_dir(&stem).unwrap();
        assert_eq!(find_own(&stem)[0], stem);
    }
}
