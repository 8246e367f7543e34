//! Finds out whether a disk takes writes.

use super::OpenDir;
use nix::errno::Errno;
use nix::sys::statvfs::statvfs;
use std::path::Path;
use std::time::Duration;

/// A disk with less room counts as full. Each write that fails leaves a few blocks free when its file is removed.
const ROOM_BYTES_MIN: u64 = 1 << 20;

/// Whether an error says that a disk is full, read-only or broken, whatever file was meant.
#[must_use]
pub fn is_disk_fault(errno: Errno) -> bool {
    matches!(errno, Errno::ENOSPC | Errno::EDQUOT | Errno::EROFS | Errno::EIO)
}

/// The room on the disk of `path`; `None` for a file system that states no size.
pub fn free_bytes(path: &Path) -> Result<Option<u64>, Errno> {
    let stat = statvfs(path)?;
    Ok(if stat.blocks() == 0 {
        None
    } else {
        Some(stat.blocks_available().saturating_mul(stat.fragment_size()))
    })
}

/// Writes to a file in `dir` that is never committed, and checks that there is room for more. A missing permission, or a
/// shortage of descriptors, is not the disk's fault. This never returns while the file system is frozen.
pub fn probe_disk(dir: &Path) -> Result<(), Errno> {
    let free = free_bytes(dir)?;
    let written = OpenDir::open(dir).and_then(|dir| dir.new_file(0o600)?.append(b"\n"));
    match written.err().and_then(|error| error.errno()) {
        Some(errno) if is_disk_fault(errno) => Err(errno),
        _ if matches!(free, Some(free) if free < ROOM_BYTES_MIN) => Err(Errno::ENOSPC),
        _ => Ok(()),
    }
}

/// Makes a call that may hang in a file system on a thread of its own. Returns `None` if it does not return in time.
pub fn call_within<T: Send + 'static>(
    timeout: Duration,
    call: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (sender, answer) = std::sync::mpsc::channel();
    std::thread::Builder::new().name("disks".to_owned()).spawn(move || drop(sender.send(call()))).ok()?;
    answer.recv_timeout(timeout).ok()
}
