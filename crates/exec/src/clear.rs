//! Empties a job's directory, as the user, after all of root's rights were dropped. The user may change it at
//! the same time; nothing outside is touched, because every step is relative to a descriptor and follows no
//! link.

use crate::directory::open_beneath;
use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, renameat};
use nix::sys::stat::{FchmodatFlags, Mode, fchmod, fchmodat};
use nix::unistd::{UnlinkatFlags, unlinkat};
use std::ffi::CStr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

/// Maximum depth to which a job's directory is descended during removal. Deeper directories are moved up first, so that
/// neither descriptors nor stack run out.
const REMOVAL_DEPTH_MAX: usize = 64;
/// Maximum number of passes to empty a job's directory: several are needed where directories are deep, or the user
/// keeps making files.
const REMOVAL_PASSES_MAX: u32 = 10_000;

/// Removes everything in a directory.
///
/// # Errors
/// ENOTEMPTY where entries keep reappearing; else the system's error.
pub fn clear_directory(top: &OwnedFd) -> nix::Result<()> {
    // The job may have made the directory read-only. If it stays so, the removal says it.
    let _ = fchmod(top, Mode::S_IRWXU);
    let mut sweep = TreeRemoval { top: top.as_fd(), removed: 0, moved: 0 };
    for _ in 0..REMOVAL_PASSES_MAX {
        let before = (sweep.removed, sweep.moved);
        let seen = sweep.remove_entries(sweep.top, 0)?;
        if seen == 0 {
            return Ok(());
        }
        if before == (sweep.removed, sweep.moved) {
            break;
        }
    }
    Err(Errno::ENOTEMPTY)
}

struct TreeRemoval<'a> {
    top: BorrowedFd<'a>,
    removed: u64,
    moved: u64,
}

impl TreeRemoval<'_> {
    /// Empties one directory as far as possible; returns how many entries it found.
    fn remove_entries(&mut self, directory: BorrowedFd<'_>, depth: usize) -> nix::Result<u64> {
        // A new descriptor: a listing continues where the last one on the same descriptor ended.
        let mut listing = Dir::openat(directory, ".", OFlag::O_RDONLY | OFlag::O_CLOEXEC, Mode::empty())?;
        let mut seen = 0;
        for entry in listing.iter() {
            let name = entry?.file_name().to_owned();
            if [b".", &b".."[..]].contains(&name.to_bytes()) {
                continue;
            }
            seen += 1;
            match unlinkat(directory, name.as_c_str(), UnlinkatFlags::NoRemoveDir) {
                Ok(()) => self.removed += 1,
                Err(Errno::ENOENT) => {}
                Err(Errno::EISDIR) => self.remove_subdirectory(directory, &name, depth)?,
                Err(errno) => return Err(errno),
            }
        }
        Ok(seen)
    }

    fn remove_subdirectory(&mut self, within: BorrowedFd<'_>, name: &CStr, depth: usize) -> nix::Result<()> {
        if depth >= REMOVAL_DEPTH_MAX {
            let up = format!(".dc-remove-{}", self.moved);
            self.moved += 1;
            return ignore_enoent(renameat(within, name, self.top, up.as_str()));
        }
        let below = match open_with_full_access(within, name) {
            Ok(below) => below,
            // Replaced or removed meanwhile: the next pass handles what is there then.
            Err(Errno::ENOTDIR | Errno::ELOOP | Errno::ENOENT) => return Ok(()),
            Err(errno) => return Err(errno),
        };
        self.remove_entries(below.as_fd(), depth + 1)?;
        match unlinkat(within, name, UnlinkatFlags::RemoveDir) {
            Ok(()) => self.removed += 1,
            // Left to the next pass.
            Err(Errno::ENOTEMPTY | Errno::EEXIST | Errno::ENOENT | Errno::ENOTDIR) => {}
            Err(errno) => return Err(errno),
        }
        Ok(())
    }
}

/// Opens a directory of the user's, after giving the user full access to it.
fn open_with_full_access(within: BorrowedFd<'_>, name: &CStr) -> nix::Result<OwnedFd> {
    match open_beneath(within, name, OFlag::O_PATH | OFlag::O_DIRECTORY) {
        Ok(path) => {
            let proc = format!("/proc/self/fd/{}", path.as_raw_fd());
            match fchmodat(AT_FDCWD, proc.as_str(), Mode::S_IRWXU, FchmodatFlags::FollowSymlink) {
                Ok(()) | Err(Errno::EPERM) => {}
                Err(errno) => return Err(errno),
            }
            open_beneath(path.as_fd(), ".", OFlag::O_RDONLY | OFlag::O_DIRECTORY)
        }
        Err(errno) => Err(errno),
    }
}

fn ignore_enoent(result: nix::Result<()>) -> nix::Result<()> {
    match result {
        Err(Errno::ENOENT) => Ok(()),
        other => other,
    }
}
