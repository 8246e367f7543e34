//! System calls on processes that nix lacks, or supports only for some values: a signal or an exit status may
//! be any number (real-time signals too), and a pidfd identifies a process permanently.
//!
//! Unsafe because they are bare calls into libc. Each takes plain numbers, or memory that lives in this file.
#![allow(unsafe_code)]

pub use super::pidfd::PidFd;
use dc_model::CpuSet;
use dc_model::node::cpuset::CPUS_MAX;
use dc_model::wire::AttemptUsage;
use nix::errno::Errno;
use nix::libc;
use nix::unistd::Pid;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProcessTermination {
    /// The process exited with this status.
    Exited(u8),
    /// The process was killed by this signal.
    Signalled(u8),
}

/// The system's description of a signal, such as "Terminated".
#[must_use]
pub fn signal_text(signal: u8) -> String {
    // SAFETY: strsignal gives a valid string for any number, which lasts until this thread's next call.
    unsafe { std::ffi::CStr::from_ptr(libc::strsignal(signal.into())) }.to_string_lossy().into_owned()
}

/// The device and inode of the pipe at `path`, named or not. Only cached attributes are read, so that the call does not
/// wait for a file server that hangs.
#[must_use]
pub fn pipe_identity(path: &std::path::Path) -> Option<(u64, u64)> {
    let (mut found, mask) = (MaybeUninit::<libc::statx>::zeroed(), libc::STATX_TYPE | libc::STATX_INO);
    let status = nix::NixPath::with_nix_path(path, |path| {
        // SAFETY: the path ends with a zero, and the kernel writes one statx there.
        unsafe {
            libc::statx(libc::AT_FDCWD, path.as_ptr(), libc::AT_STATX_DONT_SYNC, mask, found.as_mut_ptr())
        }
    });
    // SAFETY: all fields are integers, and were zeroed.
    let found = unsafe { found.assume_init() };
    (status == Ok(0) && u32::from(found.stx_mode) & libc::S_IFMT == libc::S_IFIFO)
        .then(|| (libc::makedev(found.stx_dev_major, found.stx_dev_minor), found.stx_ino))
}

/// Which children to wait for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitTarget {
    Any,
    Pid(Pid),
}

/// Sets the size of a terminal; its foreground processes get SIGWINCH.
pub fn set_terminal_size(terminal: BorrowedFd<'_>, rows: u16, columns: u16) -> nix::Result<()> {
    let size = libc::winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the kernel reads one winsize there.
    Errno::result(unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCSWINSZ, &raw const size) }).map(drop)
}

/// Makes a command the leader of a new session, with its standard input as the controlling terminal.
pub fn make_session_leader(command: &mut std::process::Command) {
    use std::os::unix::process::CommandExt;
    let lead = || {
        nix::unistd::setsid()?;
        // SAFETY: the call takes plain numbers.
        Errno::result(unsafe { libc::ioctl(0, libc::TIOCSCTTY, 0) })?;
        Ok(())
    };
    // SAFETY: between fork and exec the closure makes two system calls, and neither allocates nor locks.
    unsafe { command.pre_exec(lead) };
}

/// Has a command begin without blocked signals. They stay blocked in this process, which one of them would otherwise kill.
pub fn unblock_signals_in_child(command: &mut std::process::Command) {
    use std::os::unix::process::CommandExt;
    let unblock = || Ok(nix::sys::signal::SigSet::empty().thread_set_mask()?);
    // SAFETY: between fork and exec the closure makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(unblock) };
}

fn wait_for_child(target: WaitTarget, flags: libc::c_int) -> nix::Result<Option<(Pid, ProcessTermination)>> {
    let (kind, id) = match target {
        WaitTarget::Any => (libc::P_ALL, 0),
        WaitTarget::Pid(pid) => (libc::P_PID, pid.as_raw() as libc::id_t),
    };
    let mut info = MaybeUninit::<libc::siginfo_t>::zeroed();
    // SAFETY: the kernel writes one siginfo_t there; zeroes are a valid one, and stay when nothing has ended.
    let result = unsafe { libc::waitid(kind, id, info.as_mut_ptr(), flags) };
    Errno::result(result)?;
    // SAFETY: as above; the fields read are those that waitid fills for a child.
    let (pid, status, code) = unsafe {
        let info = info.assume_init();
        (info.si_pid(), info.si_status(), info.si_code)
    };
    if pid == 0 {
        return Ok(None);
    }
    let end = match code {
        libc::CLD_EXITED => ProcessTermination::Exited(status as u8),
        _ => ProcessTermination::Signalled(status as u8),
    };
    Ok(Some((Pid::from_raw(pid), end)))
}

/// Returns a child that has ended, without reaping it: its pid and group number are not reused. Never blocks.
pub fn peek_exited_child(target: WaitTarget) -> nix::Result<Option<(Pid, ProcessTermination)>> {
    wait_for_child(target, libc::WEXITED | libc::WNOHANG | libc::WNOWAIT)
}

/// Returns the CPU time and peak memory of a child that has ended and is not yet reaped; zero for any other process.
#[must_use]
pub fn child_usage(pid: Pid) -> AttemptUsage {
    let mut child_usage = MaybeUninit::<libc::rusage>::zeroed();
    let (flags, no_info) =
        (libc::WEXITED | libc::WNOHANG | libc::WNOWAIT, std::ptr::null_mut::<libc::siginfo_t>());
    // SAFETY: the kernel writes at most one rusage, and zeroes are a valid one. libc's waitid lacks that argument.
    let child_usage = unsafe {
        libc::syscall(libc::SYS_waitid, libc::P_PID, pid.as_raw(), no_info, flags, child_usage.as_mut_ptr());
        child_usage.assume_init()
    };
    let us = |time: libc::timeval| time.tv_sec as u64 * 1_000_000 + time.tv_usec as u64;
    AttemptUsage {
        cpu_us: us(child_usage.ru_utime) + us(child_usage.ru_stime),
        peak_bytes: child_usage.ru_maxrss as u64 * 1024,
        ..AttemptUsage::default()
    }
}

/// Reaps a child that has ended. Never blocks.
pub fn reap(target: WaitTarget) -> nix::Result<Option<(Pid, ProcessTermination)>> {
    wait_for_child(target, libc::WEXITED | libc::WNOHANG)
}

/// Waits for the end of a child that is about to end, and reaps it.
pub fn reap_blocking(pid: Pid) -> nix::Result<()> {
    loop {
        match wait_for_child(WaitTarget::Pid(pid), libc::WEXITED) {
            Err(Errno::EINTR) => {}
            done => return done.map(drop),
        }
    }
}

/// Sends a signal to a process that cannot have been reaped: a child of the caller.
///
/// # Panics
/// For a pid that means several processes, as in kill(2).
pub fn signal_process(pid: Pid, signal: u8) -> nix::Result<()> {
    assert!(pid.as_raw() > 1, "one process, never all of them");
    // SAFETY: plain numbers.
    Errno::result(unsafe { libc::kill(pid.as_raw(), libc::c_int::from(signal)) }).map(drop)
}

/// Sends a signal to a process group whose leader cannot have been reaped.
///
/// # Panics
/// For a number that means several groups, as in kill(2).
pub fn signal_group(leader: Pid, signal: u8) -> nix::Result<()> {
    assert!(leader.as_raw() > 1, "one group, never all processes");
    // SAFETY: plain numbers.
    Errno::result(unsafe { libc::kill(-leader.as_raw(), libc::c_int::from(signal)) }).map(drop)
}

/// A descriptor of the process that has this pid at the moment (Linux 5.3).
pub fn pidfd_open(pid: Pid) -> nix::Result<OwnedFd> {
    // SAFETY: plain numbers.
    let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, pid.as_raw(), 0) };
    Errno::result(fd).map(|fd| own_received_fd(fd as RawFd))
}

/// Signals the process of a pidfd, or of a directory in /proc (Linux 5.1).
pub(super) fn pidfd_signal(process: BorrowedFd<'_>, signal: i32) -> nix::Result<()> {
    let (fd, none) = (process.as_raw_fd(), std::ptr::null::<libc::siginfo_t>());
    // SAFETY: an open descriptor, plain numbers, and no siginfo.
    Errno::result(unsafe { libc::syscall(libc::SYS_pidfd_send_signal, fd, signal, none, 0) }).map(drop)
}

/// Takes ownership of a descriptor that was just received.
#[must_use]
pub fn own_received_fd(fd: RawFd) -> OwnedFd {
    // SAFETY: the system has just created the descriptor, and nobody else owns it.
    unsafe { OwnedFd::from_raw_fd(fd) }
}

/// Closes every descriptor from `first` on.
///
/// # Errors
/// When neither the system call nor the list of descriptors is available.
pub fn close_fds_from(first: RawFd) -> io::Result<()> {
    // SAFETY: called before anything in this process owns a descriptor from `first` on.
    let result = unsafe { libc::syscall(libc::SYS_close_range, first, libc::c_uint::MAX, 0) };
    if result == 0 {
        return Ok(());
    }
    for fd in open_fds_from(first)? {
        // SAFETY: as above; that of the listing itself is closed already, and fails harmlessly.
        unsafe { libc::close(fd) };
    }
    Ok(())
}

/// Keeps every descriptor from `first` on from the programs that this process executes.
///
/// # Errors
/// When the list of descriptors is not available.
pub fn close_fds_on_exec_from(first: RawFd) -> io::Result<()> {
    for fd in open_fds_from(first)? {
        // SAFETY: only a flag is set. The descriptor of the listing is closed already, and fails harmlessly.
        unsafe { libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) };
    }
    Ok(())
}

fn open_fds_from(first: RawFd) -> io::Result<Vec<RawFd>> {
    let entries = std::fs::read_dir("/proc/self/fd")?;
    let numbers = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    Ok(numbers.filter(|fd| *fd >= first).collect())
}

/// Copies from one pipe to another as much as fits, without removing it; returns 0 at the pipe's end.
///
/// # Errors
/// `EAGAIN` when there is nothing yet; others when one of them is no pipe.
pub fn tee_pipe(from: BorrowedFd<'_>, to: BorrowedFd<'_>, bytes_max: usize) -> nix::Result<usize> {
    // SAFETY: two open descriptors, and numbers.
    let copied = unsafe { libc::tee(from.as_raw_fd(), to.as_raw_fd(), bytes_max, libc::SPLICE_F_NONBLOCK) };
    Errno::result(copied).map(|copied| usize::try_from(copied).unwrap_or(0))
}

/// Has SIGIO sent to this process, once, when an entry is created in a directory. Unlike inotify this has no limit for
/// each user, and costs nothing at the process's exit.
pub fn signal_next_creation(dir: BorrowedFd<'_>) -> nix::Result<()> {
    const DN_CREATE: libc::c_int = 4;
    // SAFETY: an open descriptor, and plain numbers.
    Errno::result(unsafe { libc::fcntl(dir.as_raw_fd(), libc::F_NOTIFY, DN_CREATE) }).map(drop)
}

/// Whether the peer of a Unix socket has yet to read something.
pub fn has_unread_output(socket: &impl AsFd) -> bool {
    let mut bytes: libc::c_int = 0;
    // SAFETY: an open descriptor, and a place for the one number that is written.
    unsafe { libc::ioctl(socket.as_fd().as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    bytes > 0
}

/// How many bytes can be read from a pipe at once.
pub fn bytes_readable(pipe: &impl AsFd) -> nix::Result<usize> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: an open descriptor, and a place for the one number that is written.
    Errno::result(unsafe { libc::ioctl(pipe.as_fd().as_raw_fd(), libc::FIONREAD, &raw mut bytes) })?;
    Ok(usize::try_from(bytes).unwrap_or(0))
}

/// The CPUs a thread may run on; 0 means the calling one. nix's own function stops at 1024 CPUs.
pub fn cpu_affinity(thread: Pid) -> nix::Result<CpuSet> {
    let mut words = vec![0_u64; CPUS_MAX as usize / 64];
    // SAFETY: the kernel writes at most as many bytes as it is told there are.
    let bytes = unsafe {
        libc::syscall(
            libc::SYS_sched_getaffinity,
            thread.as_raw(),
            size_of_val(&words[..]),
            words.as_mut_ptr(),
        )
    };
    words.truncate(Errno::result(bytes)? as usize / size_of::<u64>());
    Ok(CpuSet::from_words(words))
}
