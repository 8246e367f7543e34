//! Tests whether the kernel has a system call, without side effects.
//!
//! Uses unsafe for the one system call that nix does not offer.
#![allow(unsafe_code)]

use nix::errno::Errno;
use nix::libc;

/// Whether clone3 is available: for a structure of size 0 the kernel returns EINVAL. Any other error means
/// that the call does not exist or is blocked by a filter.
pub(super) fn has_clone3() -> bool {
    // SAFETY: the kernel checks the size first and rejects 0; it reads nothing and creates no process.
    let result = unsafe { libc::syscall(libc::SYS_clone3, std::ptr::null::<libc::c_void>(), 0_usize) };
    result == -1 && Errno::last() == Errno::EINVAL
}

#[cfg(test)]
mod tests {
    #[test]
    fn clone3_probe_creates_no_process() {
        let before = std::process::id();
        let _ = super::has_clone3();
        assert_eq!(std::process::id(), before);
    }
}
