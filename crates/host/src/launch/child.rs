//! The child's code between clone and exec, in the order of [`LaunchStage`], and the shared memory through which it
//! gets its parameters and reports its progress.
//!
//! Unsafe because the child runs in its parent's memory (`CLONE_VM`): it must only make system calls on
//! memory that was prepared and stays in place, never allocate, lock, panic, or touch the parent's
//! thread-local data (errno).
#![allow(unsafe_code)]

use super::raw::raw_syscall;
use dc_model::LaunchStage;
use nix::errno::Errno;
use nix::libc::{self, c_char, c_int, c_ulong, c_void};
use std::os::fd::RawFd;
use std::ptr::null;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicI32, AtomicU8, AtomicU32, AtomicU64, AtomicUsize};

/// The number of 64-bit words in a CPU affinity mask, enough for any Linux kernel.
pub const CPU_MASK_WORDS: usize = dc_model::node::cpuset::CPUS_MAX as usize / 64;
/// The number of words in a NUMA node mask: enough for 1024 nodes, as many as Linux can be built for.
pub const NUMA_MASK_WORDS: usize = 16;
pub const PID_DIGITS_MAX: usize = 10;
const MPOL_PREFERRED: usize = 1;
const MPOL_BIND: usize = 2;
const FALLBACK_SHELL_PATH: &std::ffi::CStr = c"/bin/sh";
/// Bytes of the kernel's signal set.
const KERNEL_SIGSET_BYTES: usize = 8;

/// The descriptor number at which an MPI rank finds its PMI socket.
pub const PMI_FD: RawFd = 3;

/// The descriptor number at which a child that is held before exec keeps the pidfd of the process it waits for. Higher
/// descriptors are closed.
const PREDECESSOR_PIDFD: RawFd = 3;

/// The state of a prelaunched child that waits before its exec. The next two states mean that it has continued, or must
/// never continue.
const GATE_HELD: u32 = 0;
const GATE_PASSED: u32 = 1;
const GATE_REVOKED: u32 = 2;

/// What a cloned child needs to set itself up and exec, and the report that it writes back. Pointers are to memory that
/// outlives the exec.
#[derive(Debug)]
pub struct ChildParams {
    pub program: *const c_char,
    pub parent: libc::pid_t,
    /// The argument vector: one free slot, then argv, then null. With the slot filled, it is the argv of a shell that
    /// runs the program as a script.
    pub argv: *mut *const c_char,
    pub envp: *const *const c_char,
    /// Room for [`PID_DIGITS_MAX`] bytes within one of the variables, or null.
    pub pid_digits: *mut u8,
    /// The working directory; null keeps the parent's.
    pub cwd: *const c_char,
    pub groups: Vec<std::ffi::CString>,
    /// The CPU mask to bind to; empty means unbound.
    pub cpus: Vec<u64>,
    pub nodes: Option<[c_ulong; NUMA_MASK_WORDS]>,
    /// Whether the process gets no memory of other nodes.
    pub binds_memory: bool,
    pub stdin: Option<RawFd>,
    pub stdout: RawFd,
    pub stderr: RawFd,
    pub pmi: Option<RawFd>,
    pub mask: libc::sigset_t,
    pub files_max: Option<(u64, u64)>,
    /// Set if the child shares its parent's descriptors: it copies only those below this number.
    pub shares_files_from: Option<RawFd>,
    /// The pidfd of the process whose end the child waits for before exec.
    pub predecessor: Option<RawFd>,
    pub report: ChildLaunchReport,
}

#[derive(Debug)]
pub struct ChildLaunchReport {
    /// The number of the launch stage that failed; 0 if none did.
    stage: AtomicU8,
    errno: AtomicI32,
    memory_errno: AtomicI32,
    bound_bytes: AtomicUsize,
    bound: [AtomicU64; CPU_MASK_WORDS],
    gate: AtomicU32,
    /// When the held child was released to its exec, by CLOCK_MONOTONIC.
    released_ns: AtomicU64,
    /// Nonzero until the child has left this memory, by exec or exit: the kernel clears it.
    pub in_parent_memory: AtomicU32,
}

impl Default for ChildLaunchReport {
    fn default() -> Self {
        Self {
            stage: AtomicU8::new(0),
            errno: AtomicI32::new(0),
            memory_errno: AtomicI32::new(0),
            bound_bytes: AtomicUsize::new(0),
            bound: [const { AtomicU64::new(0) }; CPU_MASK_WORDS],
            gate: AtomicU32::new(GATE_HELD),
            released_ns: AtomicU64::new(0),
            in_parent_memory: AtomicU32::new(0),
        }
    }
}

impl ChildLaunchReport {
    /// Resets the report for a new child; the old CPU mask stays in `bound`, but does not count.
    pub fn reset(&mut self, inside: u32) {
        *self.stage.get_mut() = 0;
        *self.errno.get_mut() = 0;
        *self.memory_errno.get_mut() = 0;
        *self.bound_bytes.get_mut() = 0;
        *self.gate.get_mut() = GATE_HELD;
        *self.released_ns.get_mut() = 0;
        *self.in_parent_memory.get_mut() = inside;
    }

    /// The stage that failed, and its errno.
    pub fn failed_stage(&self) -> Option<(LaunchStage, i32)> {
        let stage = LaunchStage::from_number(self.stage.load(Acquire))?;
        Some((stage, self.errno.load(Relaxed)))
    }

    /// Returns the errno if the system did not permit setting the child's NUMA memory policy.
    pub fn mempolicy_errno(&self) -> Option<i32> {
        let errno = self.memory_errno.load(Relaxed);
        (errno != 0).then_some(errno)
    }

    /// The words of the CPU mask that the child was actually bound to; `None` if no binding was requested.
    pub fn bound_cpu_mask(&self) -> Option<Vec<u64>> {
        let words = (self.bound_bytes.load(Acquire) / 8).min(CPU_MASK_WORDS);
        (words > 0).then(|| self.bound[..words].iter().map(|word| word.load(Relaxed)).collect())
    }

    /// Returns when the held child continued to its exec, in ns of CLOCK_MONOTONIC; `None` if it has not.
    pub fn released_ns(&self) -> Option<u64> {
        (self.gate.load(Acquire) == GATE_PASSED).then(|| self.released_ns.load(Acquire))
    }

    /// Permanently keeps the child from its exec. Returns `false` if it has already continued.
    pub fn try_revoke(&self) -> bool {
        self.gate.compare_exchange(GATE_HELD, GATE_REVOKED, AcqRel, Acquire).is_ok()
    }

    /// Whether the child still runs in its parent's memory, that is, has neither executed its program nor exited.
    pub fn is_in_parent_memory(&self) -> bool {
        self.in_parent_memory.load(Acquire) != 0
    }
}

/// The child's main function: never returns to the parent's code.
pub extern "C" fn run(argument: *mut c_void) -> c_int {
    // SAFETY: the parent's `ChildParams` stay in place until exec or exit; only the report and the digits of
    // the process ID are written.
    unsafe {
        let params = &*argument.cast::<ChildParams>();
        if let Err((stage, errno)) = set_up_and_exec(params) {
            params.report.errno.store(errno as i32, Relaxed);
            params.report.stage.store(stage as u8, Release);
        }
        let _ = raw_syscall(libc::SYS_exit_group, [127]);
    }
    127
}

type LaunchStageFailure = (LaunchStage, Errno);

/// Runs the launch stages in the child, up to exec. Returns only when a stage fails, or when the held child was
/// revoked.
///
/// # Safety
/// Only in the child, with parameters filled in by the launcher.
unsafe fn set_up_and_exec(params: &ChildParams) -> Result<(), LaunchStageFailure> {
    let ChildParams { report, .. } = params;
    let at = |stage| move |errno| (stage, errno);
    // SAFETY: the calls below take plain numbers, or pointers to memory of the parent's that outlives them.
    unsafe {
        if let Some(first) = params.shares_files_from {
            let unshare = [first as usize, u32::MAX as usize, libc::CLOSE_RANGE_UNSHARE as usize];
            raw_syscall(libc::SYS_close_range, unshare).map_err(at(LaunchStage::Streams))?;
        }
        raw_syscall(libc::SYS_setpgid, [0, 0]).map_err(at(LaunchStage::Group))?;
        let death = [libc::PR_SET_PDEATHSIG as usize, libc::SIGKILL as usize, 0, 0, 0];
        raw_syscall(libc::SYS_prctl, death).map_err(at(LaunchStage::DeathSignal))?;
        if raw_syscall(libc::SYS_getppid, []) != Ok(params.parent as usize) {
            // The starter died before PR_SET_PDEATHSIG took effect.
            return Err((LaunchStage::DeathSignal, Errno::ESRCH));
        }
        // Lets Yama allow the starter's other children to attach, for `dcctl stacks`. Without Yama the call fails.
        let _ =
            raw_syscall(libc::SYS_prctl, [libc::PR_SET_PTRACER as usize, params.parent as usize, 0, 0, 0]);
        // Join the control groups before binding, since a cpuset would reset the binding.
        for group in &params.groups {
            join_cgroup(group).map_err(at(LaunchStage::Limits))?;
        }
        if !params.cpus.is_empty() {
            let cpus = &params.cpus[..];
            let set = [0, size_of_val(cpus), cpus.as_ptr() as usize];
            raw_syscall(libc::SYS_sched_setaffinity, set).map_err(at(LaunchStage::Affinity))?;
            // The kernel silently drops CPUs that are not allowed, so read the mask back.
            let get = [0, CPU_MASK_WORDS * 8, report.bound.as_ptr() as usize];
            let bytes = raw_syscall(libc::SYS_sched_getaffinity, get).map_err(at(LaunchStage::Affinity))?;
            report.bound_bytes.store(bytes, Release);
        }
        if let Some(nodes) = &params.nodes {
            let mode = if params.binds_memory { MPOL_BIND } else { MPOL_PREFERRED };
            match raw_syscall(libc::SYS_set_mempolicy, [mode, nodes.as_ptr() as usize, NUMA_MASK_WORDS * 64])
            {
                Err(Errno::EINVAL) if params.binds_memory => {
                    return Err((LaunchStage::Memory, Errno::EINVAL));
                }
                // EINVAL: the NUMA node has CPUs but no memory, so there is none to prefer.
                Ok(_) | Err(Errno::EINVAL) => {}
                Err(errno @ (Errno::EPERM | Errno::ENOSYS)) => {
                    report.memory_errno.store(errno as i32, Relaxed);
                }
                Err(errno) => return Err((LaunchStage::Memory, errno)),
            }
        }
        if !params.cwd.is_null() {
            raw_syscall(libc::SYS_chdir, [params.cwd as usize]).map_err(at(LaunchStage::Directory))?;
        }
        if let Some(stdin) = params.stdin {
            redirect_fd(stdin, libc::STDIN_FILENO).map_err(at(LaunchStage::Streams))?;
        }
        redirect_fd(params.stdout, libc::STDOUT_FILENO).map_err(at(LaunchStage::Streams))?;
        redirect_fd(params.stderr, libc::STDERR_FILENO).map_err(at(LaunchStage::Streams))?;
        if let Some(pmi) = params.pmi {
            redirect_fd(pmi, PMI_FD).map_err(at(LaunchStage::Streams))?;
        }
        if let Some((soft, hard)) = params.files_max {
            let limit = [soft, hard];
            let set = [0, libc::RLIMIT_NOFILE as usize, limit.as_ptr() as usize, 0];
            raw_syscall(libc::SYS_prlimit64, set).map_err(at(LaunchStage::Streams))?;
        }
        if let Some(predecessor) = params.predecessor {
            // A waiting child must not keep descriptors such as pipes whose end another process waits for.
            let stays = [predecessor as usize, PREDECESSOR_PIDFD as usize, libc::O_CLOEXEC as usize];
            if predecessor != PREDECESSOR_PIDFD {
                raw_syscall(libc::SYS_dup3, stays).map_err(at(LaunchStage::Streams))?;
            }
            raw_syscall(libc::SYS_close_range, [PREDECESSOR_PIDFD as usize + 1, u32::MAX as usize, 0])
                .map_err(at(LaunchStage::Streams))?;
            wait_for_exit(PREDECESSOR_PIDFD).map_err(at(LaunchStage::Clone))?;
            if report.gate.compare_exchange(GATE_HELD, GATE_PASSED, AcqRel, Acquire).is_err() {
                return Ok(());
            }
            report.released_ns.store(monotonic_now_ns(), Release);
        }
        // Signal handlers are reset by exec, but signals that Rust ignores would stay ignored. Zeroes are the
        // kernel's struct for the default action.
        let default_action = [0usize; 4];
        let reset = [libc::SIGPIPE as usize, default_action.as_ptr() as usize, 0, KERNEL_SIGSET_BYTES];
        raw_syscall(libc::SYS_rt_sigaction, reset).map_err(at(LaunchStage::Signals))?;
        let mask = (&raw const params.mask) as usize;
        let unmask = [libc::SIG_SETMASK as usize, mask, 0, KERNEL_SIGSET_BYTES];
        raw_syscall(libc::SYS_rt_sigprocmask, unmask).map_err(at(LaunchStage::Signals))?;
        if !params.pid_digits.is_null() {
            write_decimal(raw_syscall(libc::SYS_getpid, []).unwrap_or(0) as u32, params.pid_digits);
        }
        let (program, envp) = (params.program as usize, params.envp as usize);
        let argv = params.argv.add(1);
        let mut result = raw_syscall(libc::SYS_execve, [program, argv as usize, envp]);
        if result == Err(Errno::ENOEXEC) && looks_like_script(params.program) {
            // A script without an interpreter line is run by a shell, as in execvp(3).
            params.argv.write(FALLBACK_SHELL_PATH.as_ptr());
            argv.write(params.program);
            result = raw_syscall(
                libc::SYS_execve,
                [FALLBACK_SHELL_PATH.as_ptr() as usize, params.argv as usize, envp],
            );
        }
        Err((LaunchStage::Exec, result.err().unwrap_or(Errno::UnknownErrno)))
    }
}

/// # Safety
/// `digits` must have room for [`PID_DIGITS_MAX`] bytes.
unsafe fn write_decimal(mut number: u32, digits: *mut u8) {
    for at in (0..=number.checked_ilog10().unwrap_or(0) as usize).rev() {
        // SAFETY: a u32 has at most ten digits.
        unsafe { digits.add(at).write(b'0' + (number % 10) as u8) };
        number /= 10;
    }
}

/// Enters a control group by its list of processes.
///
/// # Safety
/// As for [`set_up_and_exec`].
unsafe fn join_cgroup(list: &std::ffi::CStr) -> Result<(), Errno> {
    // SAFETY: a terminated path, and one byte of a constant.
    unsafe {
        let flags = (libc::O_WRONLY | libc::O_CLOEXEC) as usize;
        let fd = raw_syscall(libc::SYS_openat, [libc::AT_FDCWD as usize, list.as_ptr() as usize, flags, 0])?;
        let written = raw_syscall(libc::SYS_write, [fd, c"0".as_ptr() as usize, 1]);
        let _ = raw_syscall(libc::SYS_close, [fd]);
        written.map(drop)
    }
}

/// Makes `to` a copy of the descriptor `from` that stays open over exec.
///
/// # Safety
/// As for [`set_up_and_exec`].
unsafe fn redirect_fd(from: RawFd, to: RawFd) -> Result<(), Errno> {
    // SAFETY: plain numbers.
    unsafe {
        let stays_open = [to as usize, libc::F_SETFD as usize, 0];
        let same = || raw_syscall(libc::SYS_fcntl, stays_open);
        let other = || raw_syscall(libc::SYS_dup3, [from as usize, to as usize, 0]);
        if from == to { same() } else { other() }.map(drop)
    }
}

/// Waits for the end of the process that the pidfd names.
///
/// # Safety
/// As for [`set_up_and_exec`].
unsafe fn wait_for_exit(pidfd: RawFd) -> Result<(), Errno> {
    loop {
        let mut fd = libc::pollfd { fd: pidfd, events: libc::POLLIN, revents: 0 };
        let (fds, forever) = ((&raw mut fd) as usize, null::<libc::timespec>() as usize);
        // SAFETY: one pollfd that lives on this stack.
        match unsafe { raw_syscall(libc::SYS_ppoll, [fds, 1, forever, 0, KERNEL_SIGSET_BYTES]) } {
            Ok(_) if fd.revents != 0 => return Ok(()),
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno),
        }
    }
}

/// CLOCK_MONOTONIC, as [`Instant`](std::time::Instant) counts on Linux.
///
/// # Safety
/// None is needed outside a child.
pub unsafe fn monotonic_now_ns() -> u64 {
    let mut now = [0i64; 2];
    // SAFETY: room for one timespec of the kernel's.
    let _ = unsafe {
        raw_syscall(libc::SYS_clock_gettime, [libc::CLOCK_MONOTONIC as usize, now.as_mut_ptr() as usize])
    };
    (now[0] as u64).wrapping_mul(1_000_000_000).wrapping_add(now[1] as u64)
}

/// Whether a file could be a shell script: like shells, checks that its first line has no zero byte. A
/// program for another machine has some.
///
/// # Safety
/// As for [`set_up_and_exec`]; `path` must be null-terminated.
unsafe fn looks_like_script(path: *const c_char) -> bool {
    let mut head = [0u8; 128];
    // SAFETY: a terminated path, and a buffer of the given length.
    let count = unsafe {
        let flags = (libc::O_RDONLY | libc::O_CLOEXEC) as usize;
        let Ok(fd) = raw_syscall(libc::SYS_openat, [libc::AT_FDCWD as usize, path as usize, flags, 0]) else {
            return false;
        };
        let count = raw_syscall(libc::SYS_read, [fd, head.as_mut_ptr() as usize, head.len()]);
        let _ = raw_syscall(libc::SYS_close, [fd]);
        count.unwrap_or(0)
    };
    let head = head.get(..count).unwrap_or_default();
    !head.iter().take_while(|byte| **byte != b'\n').any(|byte| *byte == 0)
}
