//! System calls that nix lacks, or has only as unsafe functions.
//!
//! Unsafe because they are calls into C. This program has one thread, so that a forked child may continue
//! like its parent, and nothing reads the environment while it is cleared.
#![allow(unsafe_code)]

use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::libc::{self, c_int, c_long, c_ulong};
use nix::sys::stat::Mode;
use nix::sys::statfs::{PROC_SUPER_MAGIC, fstatfs};
use nix::unistd::{ForkResult, fork};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

/// The largest number of a signal.
const SIGNALS_MAX: c_int = 64;
/// Bytes of a signal set as the kernel has it.
const SIGSET_BYTES: usize = 8;
const CAPABILITY_VERSION_3: u32 = 0x2008_0522;
const KEYCTL_JOIN_SESSION_KEYRING: c_long = 1;

pub fn clear_environment() -> nix::Result<()> {
    // SAFETY: there is only one thread.
    match unsafe { libc::clearenv() } {
        0 => Ok(()),
        _ => Err(Errno::ENOMEM),
    }
}

/// Resets every signal to its default action, and unblocks all.
pub fn reset_signals() -> nix::Result<()> {
    // The kernel's struct for the default action is all zero. C's functions are not used: they omit two
    // signals reserved by libc.
    let default_action = [0usize; 4];
    for signal in (1..=SIGNALS_MAX).filter(|signal| ![libc::SIGKILL, libc::SIGSTOP].contains(signal)) {
        let (new, old) = (default_action.as_ptr(), std::ptr::null_mut::<usize>());
        // SAFETY: no handler is set, and the struct is as long as that of any 64-bit kernel.
        Errno::result(unsafe { libc::syscall(libc::SYS_rt_sigaction, signal, new, old, SIGSET_BYTES) })?;
    }
    // SAFETY: the signal set lives on this stack.
    unsafe {
        let mut none = std::mem::zeroed();
        libc::sigemptyset(&raw mut none);
        Errno::result(libc::sigprocmask(libc::SIG_SETMASK, &raw const none, std::ptr::null_mut())).map(drop)
    }
}

/// Closes all descriptors from `first` on: at once, or at exec.
pub fn close_from(first: u32, at_exec: bool) -> nix::Result<()> {
    let flags: c_ulong = if at_exec { 4 } else { 0 };
    // SAFETY: the arguments are plain numbers; the caller owns none of the closed descriptors.
    let closed =
        unsafe { libc::syscall(libc::SYS_close_range, c_ulong::from(first), c_ulong::from(u32::MAX), flags) };
    match Errno::result(closed) {
        // The call came with Linux 5.9, and its flag with 5.11.
        Err(Errno::ENOSYS | Errno::EINVAL) => close_fds_listed_in_proc(first, at_exec),
        closed => closed.map(drop),
    }
}

/// The fallback for close_range, by /proc/self/fd. Fails unless the kernel itself lists the descriptors: no limit on
/// their numbers can be trusted.
fn close_fds_listed_in_proc(first: u32, at_exec: bool) -> nix::Result<()> {
    let mut listing = Dir::open("/proc/self/fd", OFlag::O_RDONLY | OFlag::O_CLOEXEC, Mode::empty())?;
    if fstatfs(&listing)?.filesystem_type() != PROC_SUPER_MAGIC {
        return Err(Errno::ENOSYS);
    }
    let own = listing.as_raw_fd();
    for entry in listing.iter() {
        let number = entry?.file_name().to_str().ok().and_then(|name| name.parse::<c_int>().ok());
        let Some(fd) = number.filter(|fd| *fd as u32 >= first && *fd != own) else { continue };
        if at_exec {
            // SAFETY: plain numbers.
            Errno::result(unsafe { libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) })?;
        } else {
            // SAFETY: as in `close_from`. Linux closes the descriptor whatever it returns.
            unsafe { libc::close(fd) };
        }
    }
    Ok(())
}

/// The commands of bpf(2) that dc uses.
#[derive(Clone, Copy)]
pub(crate) enum BpfCommand {
    Load = 5,
    Attach = 8,
    Detach = 9,
    FdById = 13,
    Query = 16,
}

/// Calls bpf(2). `fields` is the start of `union bpf_attr`; addresses in it must point to memory that outlives the
/// call.
pub(crate) fn bpf(command: BpfCommand, fields: &mut [u32]) -> nix::Result<c_long> {
    // The kernel also writes results to later fields, whatever size it is passed.
    let mut whole = [0_u32; 32];
    whole[..fields.len()].copy_from_slice(fields);
    // SAFETY: the kernel accesses this array, and what devices.rs, the only caller, has put addresses of into it.
    let result =
        unsafe { libc::syscall(libc::SYS_bpf, command as c_int, whole.as_mut_ptr(), size_of_val(&whole)) };
    fields.copy_from_slice(&whole[..fields.len()]);
    Errno::result(result)
}

/// Like [`bpf`], for a command that returns a descriptor.
pub(crate) fn bpf_fd(command: BpfCommand, fields: &mut [u32]) -> nix::Result<OwnedFd> {
    bpf(command, fields).map(|fd| own_received_fd(fd as c_int))
}

/// Whether a path matches a pattern of glob(7). No wildcard matches a slash, or the dot that begins a name.
#[must_use]
pub fn matches_glob(pattern: &std::path::Path, path: &std::path::Path) -> bool {
    let text = |path: &std::path::Path| std::ffi::CString::new(path.as_os_str().as_encoded_bytes());
    let (Ok(pattern), Ok(path)) = (text(pattern), text(path)) else { return false };
    // SAFETY: two C strings that outlive the call.
    unsafe { libc::fnmatch(pattern.as_ptr(), path.as_ptr(), libc::FNM_PATHNAME | libc::FNM_PERIOD) == 0 }
}

/// Forks a child that runs `work` and exits with its result; returns its exit status, -1 after a signal.
///
/// # Errors
/// When the fork or the wait fails.
pub fn run_in_child(work: impl FnOnce() -> u8) -> io::Result<c_int> {
    // SAFETY: there is only one thread.
    match unsafe { fork() }? {
        ForkResult::Child => {
            let status = work();
            // SAFETY: ends the child without running the parent's exit handlers.
            unsafe { libc::_exit(c_int::from(status)) }
        }
        ForkResult::Parent { child } => {
            let mut status = 0;
            loop {
                // SAFETY: waits for a child of this process, with valid memory for its status.
                match Errno::result(unsafe { libc::waitpid(child.as_raw(), &raw mut status, 0) }) {
                    Err(Errno::EINTR) => {}
                    Err(errno) => return Err(errno.into()),
                    Ok(_) => return Ok(if libc::WIFEXITED(status) { libc::WEXITSTATUS(status) } else { -1 }),
                }
            }
        }
    }
}

/// Joins a new session keyring, so that the user does not get the caller's keys.
pub fn join_new_keyring() -> nix::Result<()> {
    // SAFETY: the name is null, so no memory is read.
    Errno::result(unsafe { libc::syscall(libc::SYS_keyctl, KEYCTL_JOIN_SESSION_KEYRING, 0 as c_ulong) })
        .map(drop)
}

/// A process's capability sets in the kernel's layout: two halves, each of effective, permitted and inheritable.
type CapabilitySets = [[u32; 3]; 2];

/// Drops all remaining capabilities, the ambient and inheritable ones too.
pub fn clear_capabilities() -> nix::Result<()> {
    let header = [CAPABILITY_VERSION_3, 0];
    let none: CapabilitySets = Default::default();
    // SAFETY: header and data are laid out as in version 3; the other arguments are plain numbers.
    unsafe {
        let zero: c_ulong = 0;
        let clear = libc::PR_CAP_AMBIENT_CLEAR_ALL as c_ulong;
        Errno::result(libc::prctl(libc::PR_CAP_AMBIENT, clear, zero, zero, zero))?;
        Errno::result(libc::syscall(libc::SYS_capset, header.as_ptr(), none.as_ptr())).map(drop)
    }
}

/// Whether no capability is left.
pub fn has_no_capabilities() -> nix::Result<bool> {
    let mut header = [CAPABILITY_VERSION_3, 0];
    let mut found: CapabilitySets = [[u32::MAX; 3]; 2];
    // SAFETY: header and buffer are laid out as in version 3.
    Errno::result(unsafe { libc::syscall(libc::SYS_capget, header.as_mut_ptr(), found.as_mut_ptr()) })?;
    Ok(found == CapabilitySets::default())
}

/// Signals the process that a pidfd names.
///
/// # Errors
/// The system's error; EBADF where the descriptor is no pidfd.
pub fn pidfd_signal(pidfd: BorrowedFd<'_>, signal: c_int) -> nix::Result<()> {
    let none = std::ptr::null::<libc::siginfo_t>();
    let (number, zero) = (pidfd.as_raw_fd(), 0 as c_ulong);
    // SAFETY: the arguments are plain numbers, and siginfo is null.
    Errno::result(unsafe { libc::syscall(libc::SYS_pidfd_send_signal, number, signal, none, zero) }).map(drop)
}

/// A descriptor inherited from the caller at this number; `None` if it is not open.
#[must_use]
pub fn inherited_fd(number: c_int) -> Option<BorrowedFd<'static>> {
    // SAFETY: the descriptor was checked to be open, and stays open until this process ends.
    unsafe { (libc::fcntl(number, libc::F_GETFD) >= 0).then(|| BorrowedFd::borrow_raw(number)) }
}

/// Takes ownership of a descriptor that has just been received.
#[must_use]
pub fn own_received_fd(fd: c_int) -> OwnedFd {
    // SAFETY: the kernel made it for this process, and nothing else uses its number.
    unsafe { OwnedFd::from_raw_fd(fd) }
}
