//! Launches one process. Everything is prepared beforehand, so that the child only makes system calls between clone and
//! exec. A failed launch reports the stage that failed, and its errno.

mod child;
mod clone;
mod raw;
mod stack;

pub use clone::{HeldLaunchState, ProcessLauncher};

use dc_model::{CpuSet, LaunchStage};
use nix::sys::signal::SigSet;
use nix::unistd::Pid;
use std::ffi::{CStr, CString};
use std::os::fd::BorrowedFd;

pub use child::PMI_FD;

/// The program to launch and its process settings. Arguments and environment have two parts: one common to all
/// launches, and one for this launch.
#[derive(Debug)]
pub struct ProcessLaunchPlan<'a> {
    pub program: &'a CStr,
    /// The arguments, argv\[0\] first.
    pub argv: [&'a [CString]; 2],
    pub env: [&'a [CString]; 2],
    /// The name of a further variable, which gets the process's own ID.
    pub pid_variable: Option<&'a str>,
    /// The working directory; `None`: the launcher's own.
    pub cwd: Option<&'a CStr>,
    /// The files by which the process enters its control groups.
    pub cgroup_join_files: &'a [CString],
    /// CPUs to bind the process to; empty: not bound.
    pub cpus: &'a CpuSet,
    /// The NUMA node to prefer memory from.
    pub numa: Option<MemoryPolicy>,
    /// Standard input; `None`: the launcher's own.
    pub stdin: Option<BorrowedFd<'a>>,
    pub stdout: BorrowedFd<'a>,
    pub stderr: BorrowedFd<'a>,
    /// The initial signal mask.
    pub signal_mask: &'a SigSet,
    /// The soft and hard limit of open files; `None`: the launcher's own.
    pub files_max: Option<(u64, u64)>,
    /// The socket by which a rank of an MPI job finds the others. Becomes descriptor [`PMI_FD`].
    pub pmi: Option<BorrowedFd<'a>>,
}

/// A rank whose exec has succeeded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LaunchedProcess {
    /// The process, which is the leader of its group.
    pub pid: Pid,
    /// The errno if the system did not permit setting the process's NUMA memory policy.
    pub mempolicy_errno: Option<i32>,
    /// The CPUs that the process was actually bound to, read back before exec; `None` if no binding was requested.
    pub bound_cpus: Option<CpuSet>,
}

/// A failed launch. No process is left behind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProcessLaunchError {
    pub stage: LaunchStage,
    pub errno: i32,
}

#[cfg(test)]
#[path = "launch_tests.rs"]
mod tests;

/// Where a process takes its memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemoryPolicy {
    /// From the NUMA node with this number, while that has any.
    Prefer(u32),
    /// Only from the NUMA nodes whose bits are set.
    Bind(u64),
}
