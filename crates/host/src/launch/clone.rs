//! clone(2): creates a child that executes at once, while the caller waits, or one that is held before its
//! exec until another process has ended, while the caller continues. The child's own code is in `child`.
//!
//! Unsafe because the child runs in the parent's memory (`CLONE_VM`): what it was given must stay in place
//! until it has executed or ended. posix_spawn(3) can neither tie a child's life to its parent's, nor hold
//! it.
#![allow(unsafe_code)]

use super::child::{self, ChildLaunchReport, ChildParams, NUMA_MASK_WORDS, PID_DIGITS_MAX};
use super::raw::can_hold_child;
use super::stack::ChildStack;
use super::{LaunchedProcess, ProcessLaunchError, ProcessLaunchPlan};
use crate::process::syscalls::{pidfd_open, reap_blocking, signal_process};
use dc_model::{CpuSet, LaunchStage};
use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::libc::{self, c_char, c_void};
use nix::sys::stat::Mode;
use nix::unistd::{Pid, dup3};
use std::collections::HashMap;
use std::ffi::CString;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::ptr::null;
use std::time::{Duration, Instant};

/// The maximum number of unused launch contexts (stack and parameters of a child) kept for later prelaunched processes.
const SPARE_CONTEXTS_MAX: usize = 64;

/// Launches ranks. The thread that launches must live as long as they do: they are killed when it ends.
#[derive(Debug)]
pub struct ProcessLauncher {
    parent: libc::pid_t,
    can_hold: bool,
    /// The context for processes that execute at once.
    context: LaunchContext,
    /// The contexts of held processes, and of those that are about to exec.
    held: HashMap<Pid, LaunchContext>,
    spare: Vec<LaunchContext>,
    staging_fds: Option<StagingFds>,
    /// The same moment on both clocks, to convert the time at which a held process continued.
    epoch: (Instant, u64),
}

/// Low-numbered descriptors that hold a rank's streams while it is launched. The child then copies only these
/// few descriptors, and not those of all running ranks.
#[derive(Debug)]
struct StagingFds {
    null: OwnedFd,
    streams: [OwnedFd; 4],
}

impl StagingFds {
    /// Opens the staging descriptors; `None` if the kernel cannot give a child only a part of the parent's descriptors.
    fn new() -> nix::Result<Option<Self>> {
        if !can_hold_child() {
            return Ok(None);
        }
        let null = open("/dev/null", OFlag::O_RDWR | OFlag::O_CLOEXEC, Mode::empty())?;
        let staging_fd =
            || null.try_clone().map_err(|error| Errno::from_raw(error.raw_os_error().unwrap_or(0)));
        Ok(Some(Self { streams: [staging_fd()?, staging_fd()?, staging_fd()?, staging_fd()?], null }))
    }

    fn stage(&mut self, streams: [Option<BorrowedFd<'_>>; 4]) -> nix::Result<()> {
        for (staging_fd, stream) in self.streams.iter_mut().zip(streams) {
            if let Some(stream) = stream {
                dup3(stream, staging_fd, OFlag::O_CLOEXEC)?;
            }
        }
        Ok(())
    }

    /// Closes the staged copies of a rank's streams: another process may be waiting for the end of a pipe that would
    /// still be open here.
    fn clear(&mut self, streams: [Option<BorrowedFd<'_>>; 4]) {
        for (staging_fd, _) in self.streams.iter_mut().zip(streams).filter(|(_, stream)| stream.is_some()) {
            let _ = dup3(&self.null, staging_fd, OFlag::O_CLOEXEC); // Both are open: it has no reason to fail.
        }
    }

    /// Returns the lowest descriptor number that the child does not inherit.
    fn first_unshared_fd(&self) -> RawFd {
        self.streams.iter().map(AsRawFd::as_raw_fd).max().unwrap_or(0) + 1
    }
}

/// How far a process has got that was launched early and held before its exec.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HeldLaunchState {
    /// The process is held, or about to exec.
    BeforeExec,
    /// The process executed at this time, or was killed just before, which its exit will show.
    Executed(LaunchedProcess, Instant),
    /// A launch stage failed in the child; the process ends by itself.
    Failed(ProcessLaunchError),
    /// The process ended while it was held.
    EndedWhileHeld,
}

/// The memory that a child uses between clone and exec.
#[derive(Debug)]
struct LaunchContext {
    stack: ChildStack,
    argv: Vec<*const c_char>,
    envp: Vec<*const c_char>,
    /// `NAME=` and zero bytes, over which the child writes its process ID.
    pid_variable: Vec<u8>,
    /// Boxed, because the child has a pointer to it.
    params: Box<ChildParams>,
    /// The strings that the vectors point to, if their owner does not keep them.
    strings: Vec<CString>,
}

// SAFETY: the pointers lead to this context's own memory, or to strings that are kept as long as a child may read
// them; neither is bound to a thread.
unsafe impl Send for LaunchContext {}

impl LaunchContext {
    fn new() -> nix::Result<Self> {
        let params = ChildParams {
            program: null(),
            parent: 0,
            argv: std::ptr::null_mut(),
            envp: null(),
            pid_digits: std::ptr::null_mut(),
            cwd: null(),
            groups: Vec::new(),
            cpus: Vec::new(),
            nodes: None,
            binds_memory: false,
            stdin: None,
            stdout: -1,
            stderr: -1,
            pmi: None,
            // SAFETY: zeroes are an empty set.
            mask: unsafe { std::mem::zeroed() },
            files_max: None,
            shares_files_from: None,
            predecessor: None,
            report: ChildLaunchReport::default(),
        };
        let (argv, envp, pid_variable, strings) = Default::default();
        Ok(Self { stack: ChildStack::new()?, argv, envp, pid_variable, params: Box::new(params), strings })
    }

    /// Fills in the child's parameters, which hold pointers into the plan's strings.
    fn fill_from_plan(
        &mut self,
        plan: &ProcessLaunchPlan<'_>,
        parent: libc::pid_t,
        predecessor: Option<&std::os::fd::OwnedFd>,
    ) -> Result<(), ProcessLaunchError> {
        self.argv.clear();
        self.argv.push(null());
        self.argv.extend(plan.argv.iter().flat_map(|part| part.iter()).map(|arg| arg.as_ptr()));
        self.argv.push(null());
        self.envp.clear();
        self.envp.extend(plan.env.iter().flat_map(|part| part.iter()).map(|var| var.as_ptr()));
        let params = &mut *self.params;
        params.pid_digits = std::ptr::null_mut();
        if let Some(name) = plan.pid_variable {
            self.pid_variable = [name.as_bytes(), b"=", &[0; PID_DIGITS_MAX + 1]].concat();
            let variable = self.pid_variable.as_mut_ptr();
            params.pid_digits = variable.wrapping_add(name.len() + 1);
            self.envp.push(variable.cast_const().cast());
        }
        self.envp.push(null());
        params.nodes = None;
        params.binds_memory = false;
        if let Some(super::MemoryPolicy::Bind(mask)) = plan.numa {
            params.nodes.insert([0; NUMA_MASK_WORDS])[0] = mask;
            params.binds_memory = true;
        } else if let Some(super::MemoryPolicy::Prefer(node)) = plan.numa {
            let nodes = params.nodes.insert([0; NUMA_MASK_WORDS]);
            let stage = ProcessLaunchError { stage: LaunchStage::Memory, errno: Errno::EINVAL as i32 };
            *nodes.get_mut(node as usize / 64).ok_or(stage)? = 1 << (node % 64);
        }
        params.program = plan.program.as_ptr();
        params.parent = parent;
        params.argv = self.argv.as_mut_ptr();
        params.envp = self.envp.as_ptr();
        params.cwd = plan.cwd.map_or(null(), |cwd| cwd.as_ptr());
        plan.cgroup_join_files.clone_into(&mut params.groups);
        params.cpus.clear();
        params.cpus.extend_from_slice(plan.cpus.words());
        params.stdin = plan.stdin.map(|stdin| stdin.as_raw_fd());
        params.stdout = plan.stdout.as_raw_fd();
        params.stderr = plan.stderr.as_raw_fd();
        params.pmi = plan.pmi.map(|pmi| pmi.as_raw_fd());
        params.mask = *plan.signal_mask.as_ref();
        params.files_max = plan.files_max;
        params.shares_files_from = None;
        params.predecessor = predecessor.map(|pidfd| pidfd.as_raw_fd());
        params.report.reset(u32::from(predecessor.is_some()));
        Ok(())
    }

    fn clone_child(&mut self, flags: libc::c_int) -> Result<Pid, ProcessLaunchError> {
        let argument = (&raw mut *self.params).cast::<c_void>();
        let inside = self.params.report.in_parent_memory.as_ptr();
        let none = std::ptr::null_mut::<c_void>();
        // SAFETY: only this context uses the stack, which is big enough for a few system calls. The context is kept
        // until the child has left it: the caller waits (CLONE_VFORK), or keeps it in `held`.
        let pid = unsafe {
            libc::clone(
                child::run,
                self.stack.top(),
                flags | libc::CLONE_VM | libc::SIGCHLD,
                argument,
                none,
                none,
                inside,
            )
        };
        let refused = |errno: Errno| ProcessLaunchError { stage: LaunchStage::Clone, errno: errno as i32 };
        Errno::result(pid).map(Pid::from_raw).map_err(refused)
    }

    fn launched_process(&self, pid: Pid) -> LaunchedProcess {
        let report = &self.params.report;
        LaunchedProcess {
            pid,
            mempolicy_errno: report.mempolicy_errno(),
            bound_cpus: report.bound_cpu_mask().map(CpuSet::from_words),
        }
    }

    fn launch_error(&self) -> Option<ProcessLaunchError> {
        self.params.report.failed_stage().map(|(stage, errno)| ProcessLaunchError { stage, errno })
    }
}

impl ProcessLauncher {
    pub fn new() -> nix::Result<Self> {
        // SAFETY: this code does not run in a cloned child.
        let epoch = (Instant::now(), unsafe { child::monotonic_now_ns() });
        let parent = nix::unistd::getpid().as_raw();
        Ok(Self {
            parent,
            can_hold: can_hold_child() && pidfd_open(nix::unistd::getpid()).is_ok(),
            context: LaunchContext::new()?,
            held: HashMap::new(),
            spare: Vec::new(),
            staging_fds: StagingFds::new()?,
            epoch,
        })
    }

    /// Creates the process and returns when its exec has succeeded.
    ///
    /// # Errors
    /// The stage that failed and its errno; the child is gone then.
    pub fn launch(&mut self, plan: &ProcessLaunchPlan<'_>) -> Result<LaunchedProcess, ProcessLaunchError> {
        self.context.fill_from_plan(plan, self.parent, None)?;
        let pid = self.clone_and_wait_for_exec(plan)?;
        if let Some(refused) = self.context.launch_error() {
            let _ = reap_blocking(pid);
            return Err(refused);
        }
        Ok(self.context.launched_process(pid))
    }

    fn clone_and_wait_for_exec(&mut self, plan: &ProcessLaunchPlan<'_>) -> Result<Pid, ProcessLaunchError> {
        let Some(staging_fds) = &mut self.staging_fds else {
            return self.context.clone_child(libc::CLONE_VFORK);
        };
        let refused = |errno: Errno| ProcessLaunchError { stage: LaunchStage::Streams, errno: errno as i32 };
        // The PMI socket comes last: its number in the child may be that of another stream's staging descriptor here.
        let streams = [plan.stdin, Some(plan.stdout), Some(plan.stderr), plan.pmi];
        staging_fds.stage(streams).map_err(refused)?;
        let [stdin, stdout, stderr, pmi] = staging_fds.streams.each_ref().map(AsRawFd::as_raw_fd);
        let params = &mut *self.context.params;
        (params.stdin, params.stdout, params.stderr) = (plan.stdin.map(|_| stdin), stdout, stderr);
        params.pmi = plan.pmi.map(|_| pmi);
        params.shares_files_from = Some(staging_fds.first_unshared_fd());
        let cloned = self.context.clone_child(libc::CLONE_VFORK | libc::CLONE_FILES);
        staging_fds.clear(streams);
        cloned
    }

    /// Creates the process and holds it before its exec until `predecessor`, an unreaped child, has ended; then it
    /// continues by itself. The plan's strings must outlive it: pass those that nobody else keeps to
    /// [`ProcessLauncher::keep_strings`].
    ///
    /// # Errors
    /// If the process cannot be held; it may still be launched later.
    pub fn launch_held(
        &mut self,
        plan: &ProcessLaunchPlan<'_>,
        predecessor: Pid,
    ) -> Result<Pid, ProcessLaunchError> {
        let refused = |errno: Errno| ProcessLaunchError { stage: LaunchStage::Clone, errno: errno as i32 };
        if !self.can_hold {
            return Err(refused(Errno::ENOSYS));
        }
        let predecessor = pidfd_open(predecessor).map_err(refused)?;
        let mut context = match self.spare.pop() {
            Some(context) => context,
            None => LaunchContext::new().map_err(refused)?,
        };
        context.fill_from_plan(plan, self.parent, Some(&predecessor))?;
        let pid = context.clone_child(libc::CLONE_CHILD_CLEARTID)?;
        self.held.insert(pid, context);
        Ok(pid)
    }

    /// Takes ownership of the argument and environment strings of a process held before exec, so that they outlive its
    /// wait.
    pub fn keep_strings(&mut self, pid: Pid, strings: impl IntoIterator<Item = CString>) {
        if let Some(context) = self.held.get_mut(&pid) {
            context.strings.clear();
            context.strings.extend(strings);
        }
    }

    /// Returns how far a process held before exec has got; `None` after [`ProcessLauncher::release_context`].
    #[must_use]
    pub fn held_state(&self, pid: Pid) -> Option<HeldLaunchState> {
        let context = self.held.get(&pid)?;
        let report = &context.params.report;
        Some(match (context.launch_error(), report.released_ns()) {
            (Some(refused), _) => HeldLaunchState::Failed(refused),
            _ if report.is_in_parent_memory() => HeldLaunchState::BeforeExec,
            (None, Some(released_ns)) => {
                let since_ns = released_ns.saturating_sub(self.epoch.1);
                HeldLaunchState::Executed(
                    context.launched_process(pid),
                    self.epoch.0 + Duration::from_nanos(since_ns),
                )
            }
            (None, None) => HeldLaunchState::EndedWhileHeld,
        })
    }

    /// Permanently keeps a held process from its exec. Returns `false` if it has already continued.
    pub fn try_revoke(&mut self, pid: Pid) -> bool {
        self.held.get(&pid).is_some_and(|context| context.params.report.try_revoke())
    }

    /// Frees the stack and parameters of a held process that has since executed its program or been reaped.
    pub fn release_context(&mut self, pid: Pid) {
        if let Some(context) = self.held.remove(&pid)
            && self.spare.len() < SPARE_CONTEXTS_MAX
        {
            self.spare.push(context);
        }
    }
}

impl Drop for ProcessLauncher {
    /// Kills the held children that still run in this process's memory, before that memory is freed.
    fn drop(&mut self) {
        for (pid, context) in &self.held {
            if context.params.report.is_in_parent_memory() {
                let _ = signal_process(*pid, libc::SIGKILL as u8);
                let _ = reap_blocking(*pid);
            }
        }
    }
}
