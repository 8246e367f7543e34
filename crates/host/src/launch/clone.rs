//! clone(2): creates a child that executes at once, while the caller waits, or one that is held before its
//! exec until another process has ended, while the caller continues. The child's own code is in `child`.
//!
//! Unsafe because the child runs in the parent's memory (`CLONE_VM`): what it was given must stay in place
//! until it has executed or ended. posix_spawn(3) can neither tie a child's life to its parent's, nor hold
//! it.
#![allow(unsafe_code)]

use super::child::{self, NODE_WORDS, Orders, Report};
use super::raw::can_hold;
use super::stack::Stack;
use super::{Launched, Plan, Refused};
use crate::process::calls::{pidfd_open, reap_blocking, signal_process};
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

/// The most unused launch contexts kept for later held processes.
const SPARE_MAX: usize = 64;

/// Launches ranks. The thread that launches must live as long as they do: they are killed when it ends.
#[derive(Debug)]
pub struct Launcher {
    parent: libc::pid_t,
    can_hold: bool,
    /// The context for processes that execute at once.
    room: Room,
    /// The contexts of held processes, and of those that are about to exec.
    held: HashMap<Pid, Room>,
    spare: Vec<Room>,
    places: Option<Places>,
    /// The same moment on both clocks, to convert the time at which a held process continued.
    epoch: (Instant, u64),
}

/// Low-numbered descriptors that hold a rank's streams while it is launched. The child then copies only these
/// few descriptors, and not those of all running ranks.
#[derive(Debug)]
struct Places {
    null: OwnedFd,
    streams: [OwnedFd; 4],
}

impl Places {
    /// `None` if the kernel cannot copy only a part of the descriptors.
    fn new() -> nix::Result<Option<Self>> {
        if !can_hold() {
            return Ok(None);
        }
        let null = open("/dev/null", OFlag::O_RDWR | OFlag::O_CLOEXEC, Mode::empty())?;
        let place = || null.try_clone().map_err(|error| Errno::from_raw(error.raw_os_error().unwrap_or(0)));
        Ok(Some(Self { streams: [place()?, place()?, place()?, place()?], null }))
    }

    fn put(&mut self, streams: [Option<BorrowedFd<'_>>; 4]) -> nix::Result<()> {
        for (place, stream) in self.streams.iter_mut().zip(streams) {
            if let Some(stream) = stream {
                dup3(stream, place, OFlag::O_CLOEXEC)?;
            }
        }
        Ok(())
    }

    /// Closes the copies: another process may be waiting for the end of a pipe that would still be open here.
    fn clear(&mut self, streams: [Option<BorrowedFd<'_>>; 4]) {
        for (place, _) in self.streams.iter_mut().zip(streams).filter(|(_, stream)| stream.is_some()) {
            let _ = dup3(&self.null, place, OFlag::O_CLOEXEC); // Both are open: it has no reason to fail.
        }
    }

    /// The child does not get descriptors from this number on.
    fn end(&self) -> RawFd {
        self.streams.iter().map(AsRawFd::as_raw_fd).max().unwrap_or(0) + 1
    }
}

/// The progress of a held launch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fate {
    /// The process is held, or about to exec.
    Inside,
    /// The process executed at this time, or was killed just before, which its exit will show.
    Executed(Launched, Instant),
    /// A stage failed; the process ends by itself.
    Refused(Refused),
    /// The process ended while it was held.
    Never,
}

/// The memory that a child uses between clone and exec.
#[derive(Debug)]
struct Room {
    stack: Stack,
    argv: Vec<*const c_char>,
    envp: Vec<*const c_char>,
    /// Boxed, because the child has a pointer to it.
    orders: Box<Orders>,
    /// The strings that the vectors point to, if their owner does not keep them.
    strings: Vec<CString>,
}

// SAFETY: the pointers lead to this context's own memory, or to strings that are kept as long as a child may read
// them; neither is bound to a thread.
unsafe impl Send for Room {}

impl Room {
    fn new() -> nix::Result<Self> {
        let orders = Orders {
            program: null(),
            parent: 0,
            argv: std::ptr::null_mut(),
            envp: null(),
            cwd: null(),
            groups: Vec::new(),
            cpus: Vec::new(),
            nodes: None,
            stdin: None,
            stdout: -1,
            stderr: -1,
            pmi: None,
            // SAFETY: zeroes are an empty set.
            mask: unsafe { std::mem::zeroed() },
            files_max: None,
            shares_files_from: None,
            forerunner: None,
            report: Report::default(),
        };
        let (argv, envp, strings) = (Vec::new(), Vec::new(), Vec::new());
        Ok(Self { stack: Stack::new()?, argv, envp, orders: Box::new(orders), strings })
    }

    /// Fills in the child's parameters, which hold pointers into the plan's strings.
    fn fill(
        &mut self,
        plan: &Plan<'_>,
        parent: libc::pid_t,
        forerunner: Option<&std::os::fd::OwnedFd>,
    ) -> Result<(), Refused> {
        self.argv.clear();
        self.argv.push(null());
        self.argv.extend(plan.argv.iter().flat_map(|part| part.iter()).map(|arg| arg.as_ptr()));
        self.argv.push(null());
        self.envp.clear();
        self.envp.extend(plan.env.iter().flat_map(|part| part.iter()).map(|var| var.as_ptr()));
        self.envp.push(null());
        let orders = &mut *self.orders;
        orders.nodes = None;
        if let Some(node) = plan.numa {
            let nodes = orders.nodes.insert([0; NODE_WORDS]);
            let stage = Refused { stage: LaunchStage::Memory, errno: Errno::EINVAL as i32 };
            *nodes.get_mut(node as usize / 64).ok_or(stage)? = 1 << (node % 64);
        }
        orders.program = plan.program.as_ptr();
        orders.parent = parent;
        orders.argv = self.argv.as_mut_ptr();
        orders.envp = self.envp.as_ptr();
        orders.cwd = plan.cwd.map_or(null(), |cwd| cwd.as_ptr());
        plan.groups.clone_into(&mut orders.groups);
        orders.cpus.clear();
        orders.cpus.extend_from_slice(plan.cpus.words());
        orders.stdin = plan.stdin.map(|stdin| stdin.as_raw_fd());
        orders.stdout = plan.stdout.as_raw_fd();
        orders.stderr = plan.stderr.as_raw_fd();
        orders.pmi = plan.pmi.map(|pmi| pmi.as_raw_fd());
        orders.mask = *plan.mask.as_ref();
        orders.files_max = plan.files_max;
        orders.shares_files_from = None;
        orders.forerunner = forerunner.map(|pidfd| pidfd.as_raw_fd());
        orders.report.reset(u32::from(forerunner.is_some()));
        Ok(())
    }

    fn clone(&mut self, flags: libc::c_int) -> Result<Pid, Refused> {
        let argument = (&raw mut *self.orders).cast::<c_void>();
        let inside = self.orders.report.inside.as_ptr();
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
        let refused = |errno: Errno| Refused { stage: LaunchStage::Clone, errno: errno as i32 };
        Errno::result(pid).map(Pid::from_raw).map_err(refused)
    }

    fn launched(&self, pid: Pid) -> Launched {
        let report = &self.orders.report;
        Launched {
            pid,
            memory_refused: report.memory_refused(),
            bound: report.bound().map(CpuSet::from_words),
        }
    }

    fn refused(&self) -> Option<Refused> {
        self.orders.report.failed().map(|(stage, errno)| Refused { stage, errno })
    }
}

impl Launcher {
    pub fn new() -> nix::Result<Self> {
        // SAFETY: this code does not run in a cloned child.
        let epoch = (Instant::now(), unsafe { child::now_ns() });
        let parent = nix::unistd::getpid().as_raw();
        Ok(Self {
            parent,
            can_hold: can_hold() && pidfd_open(nix::unistd::getpid()).is_ok(),
            room: Room::new()?,
            held: HashMap::new(),
            spare: Vec::new(),
            places: Places::new()?,
            epoch,
        })
    }

    /// Creates the process and returns when its exec has succeeded.
    ///
    /// # Errors
    /// The stage that failed and its errno; the child is gone then.
    pub fn launch(&mut self, plan: &Plan<'_>) -> Result<Launched, Refused> {
        self.room.fill(plan, self.parent, None)?;
        let pid = self.clone_at_once(plan)?;
        if let Some(refused) = self.room.refused() {
            let _ = reap_blocking(pid);
            return Err(refused);
        }
        Ok(self.room.launched(pid))
    }

    fn clone_at_once(&mut self, plan: &Plan<'_>) -> Result<Pid, Refused> {
        let Some(places) = &mut self.places else { return self.room.clone(libc::CLONE_VFORK) };
        let refused = |errno: Errno| Refused { stage: LaunchStage::Streams, errno: errno as i32 };
        // The PMI socket comes last: its number in the child may be that of another stream's staging descriptor here.
        let streams = [plan.stdin, Some(plan.stdout), Some(plan.stderr), plan.pmi];
        places.put(streams).map_err(refused)?;
        let [stdin, stdout, stderr, pmi] = places.streams.each_ref().map(AsRawFd::as_raw_fd);
        let orders = &mut *self.room.orders;
        (orders.stdin, orders.stdout, orders.stderr) = (plan.stdin.map(|_| stdin), stdout, stderr);
        orders.pmi = plan.pmi.map(|_| pmi);
        orders.shares_files_from = Some(places.end());
        let cloned = self.room.clone(libc::CLONE_VFORK | libc::CLONE_FILES);
        places.clear(streams);
        cloned
    }

    /// Creates the process and holds it before its exec until `predecessor`, an unreaped child, has ended; then it
    /// continues by itself. The plan's strings must outlive it: pass those that nobody else keeps to
    /// [`ProcessLauncher::keep_strings`].
    ///
    /// # Errors
    /// If the process cannot be held; it may still be launched later.
    pub fn hold(&mut self, plan: &Plan<'_>, forerunner: Pid) -> Result<Pid, Refused> {
        let refused = |errno: Errno| Refused { stage: LaunchStage::Clone, errno: errno as i32 };
        if !self.can_hold {
            return Err(refused(Errno::ENOSYS));
        }
        let forerunner = pidfd_open(forerunner).map_err(refused)?;
        let mut room = match self.spare.pop() {
            Some(room) => room,
            None => Room::new().map_err(refused)?,
        };
        room.fill(plan, self.parent, Some(&forerunner))?;
        let pid = room.clone(libc::CLONE_CHILD_CLEARTID)?;
        self.held.insert(pid, room);
        Ok(pid)
    }

    /// Keeps the strings of a held process alive.
    pub fn keep(&mut self, pid: Pid, strings: impl IntoIterator<Item = CString>) {
        if let Some(room) = self.held.get_mut(&pid) {
            room.strings.clear();
            room.strings.extend(strings);
        }
    }

    /// The progress of a held process; `None` after [`ProcessLauncher::release_context`].
    #[must_use]
    pub fn fate(&self, pid: Pid) -> Option<Fate> {
        let room = self.held.get(&pid)?;
        let report = &room.orders.report;
        Some(match (room.refused(), report.began_ns()) {
            (Some(refused), _) => Fate::Refused(refused),
            _ if report.is_inside() => Fate::Inside,
            (None, Some(began_ns)) => {
                let since_ns = began_ns.saturating_sub(self.epoch.1);
                Fate::Executed(room.launched(pid), self.epoch.0 + Duration::from_nanos(since_ns))
            }
            (None, None) => Fate::Never,
        })
    }

    /// Permanently keeps a held process from its exec. Returns `false` if it has already continued.
    pub fn try_revoke(&mut self, pid: Pid) -> bool {
        self.held.get(&pid).is_some_and(|room| room.orders.report.try_revoke())
    }

    /// Frees the context of a process that has executed or been reaped.
    pub fn forget(&mut self, pid: Pid) {
        if let Some(room) = self.held.remove(&pid)
            && self.spare.len() < SPARE_MAX
        {
            self.spare.push(room);
        }
    }
}

impl Drop for Launcher {
    /// Kills the children that still run in this memory, before it is freed.
    fn drop(&mut self) {
        for (pid, room) in &self.held {
            if room.orders.report.is_inside() {
                let _ = signal_process(*pid, libc::SIGKILL as u8);
                let _ = reap_blocking(*pid);
            }
        }
    }
}
