//! Opens a file that a client of this host's NFS or Samba server holds a lease on.
//!
//! dc opens files with O_NONBLOCK, so that a named pipe in their place blocks nothing. For a leased file such an open
//! fails with EAGAIN, and asks the holder to give the lease back.

use nix::errno::Errno;
use std::io;
use std::time::{Duration, Instant};

/// Linux breaks a lease after 45 s, and its NFS server revokes a delegation after 90 s and some more.
const LEASE_WAIT_MAX: Duration = Duration::from_secs(200);
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// The error of an open(2), from nix or from the standard library.
pub trait OpenError {
    fn is_leased(&self) -> bool;
}

impl OpenError for Errno {
    fn is_leased(&self) -> bool {
        *self == Self::EAGAIN
    }
}

impl OpenError for io::Error {
    fn is_leased(&self) -> bool {
        self.kind() == io::ErrorKind::WouldBlock
    }
}

/// Repeats an open with O_NONBLOCK while the file is leased, which a blocking open would wait for too.
pub fn open_after_lease<T, E: OpenError>(mut open: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let begun = Instant::now();
    loop {
        match open() {
            Err(error) if error.is_leased() && begun.elapsed() < LEASE_WAIT_MAX => {
                std::thread::sleep(RETRY_INTERVAL)
            }
            opened => return opened,
        }
    }
}
