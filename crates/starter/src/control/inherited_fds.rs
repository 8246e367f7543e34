//! The descriptors with which a starter is started, taken over before anything else is opened.
//!
//! Unsafe because bare numbers become owned descriptors: correct only once, at the very start of the process.
#![allow(unsafe_code)]

use dc_host::process::syscalls::close_fds_from;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::stat::{SFlag, fstat};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;

pub const CONTROL_FD: RawFd = 3;
pub const OUTPUT_FD: RawFd = 4;
/// The progress file's descriptor number; ranks open it by this number in the starter's /proc entry.
pub const PROGRESS_FD: RawFd = 5;

#[derive(Debug)]
pub struct InheritedFds {
    pub control: UnixStream,
    pub output: UnixStream,
    pub progress: OwnedFd,
}

impl InheritedFds {
    /// Takes ownership of the three descriptors, redirects stdin to /dev/null, and closes all other inherited ones.
    ///
    /// # Errors
    /// When the descriptors are missing or of the wrong type.
    pub fn take() -> io::Result<Self> {
        let kinds =
            [(CONTROL_FD, SFlag::S_IFSOCK), (OUTPUT_FD, SFlag::S_IFSOCK), (PROGRESS_FD, SFlag::S_IFREG)];
        for (fd, kind) in kinds {
            // SAFETY: borrowed for two calls that fail when it is not open.
            let borrowed = unsafe { BorrowedFd::borrow_raw(fd) };
            let found = SFlag::from_bits_truncate(fstat(borrowed)?.st_mode) & SFlag::S_IFMT;
            if found != kind {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidInput,
                    format!("descriptor {fd} is of another kind"),
                ));
            }
            fcntl(borrowed, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC))?;
        }
        close_fds_from(PROGRESS_FD + 1)?;
        let null = File::open("/dev/null")?;
        // SAFETY: standard input is open (Rust's runtime sees to it) and nothing here reads it.
        let mut stdin = std::mem::ManuallyDrop::new(unsafe { OwnedFd::from_raw_fd(0) });
        nix::unistd::dup2(&null, &mut stdin)?;
        debug_assert!(null.as_raw_fd() > PROGRESS_FD);
        // SAFETY: open, checked above, and owned by nobody else in this new process.
        let [control, output, progress] =
            [CONTROL_FD, OUTPUT_FD, PROGRESS_FD].map(|fd| unsafe { OwnedFd::from_raw_fd(fd) });
        let control = UnixStream::from(control);
        let output = UnixStream::from(output);
        control.set_nonblocking(true)?;
        output.set_nonblocking(true)?;
        Ok(Self { control, output, progress })
    }
}
