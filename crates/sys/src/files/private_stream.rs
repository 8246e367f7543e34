//! Tells whether a secret may be printed.

use nix::unistd::geteuid;
use std::fs;
use std::io::IsTerminal;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;

/// Whether only this user can read what is written to `stream`: it is a terminal, or the user's own file that is closed
/// to others by its mode or by a directory above it. Nobody knows where a pipe leads.
#[must_use]
pub fn is_private_stream(stream: BorrowedFd<'_>) -> bool {
    if stream.is_terminal() {
        return true;
    }
    let link = format!("/proc/self/fd/{}", stream.as_raw_fd());
    let (Ok(file), Ok(path)) = (fs::metadata(&link), fs::read_link(&link)) else { return false };
    // The group's bits are also the upper bound for the entries of an access control list.
    let is_closed = |found: &fs::Metadata| found.uid() == geteuid().as_raw() && found.mode() & 0o077 == 0;
    let mut directories = path.ancestors().skip(1).flat_map(fs::metadata);
    file.is_file() && (is_closed(&file) || file.nlink() <= 1 && directories.any(|it| is_closed(&it)))
}
