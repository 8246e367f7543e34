//! Signals a job's processes. A single process is named by the caller's descriptor and signalled as the user, so
//! that the kernel checks the permission. A whole job is killed by its control group, which only root can
//! make and name.

use crate::account::JobUserAccount;
use crate::cgroup::{JobCgroupParent, cgroup_processes};
use crate::config::DcExecConfig;
use crate::directory::open_beneath;
use crate::request::DcExecRequest;
use crate::stage::{DcExecRefusal, Stage};
use crate::syscalls;
use crate::user::become_user;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::libc;
use nix::sys::signal::Signal;
use nix::sys::statfs::{PROC_SUPER_MAGIC, fstatfs};
use nix::unistd::{Pid, read, write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

/// The descriptor number at which the caller may pass a pidfd, or a process's directory in /proc.
pub const PIDFD_NUMBER: i32 = 3;
/// How often a cgroup's processes are listed and killed at most, where there is no cgroup.kill. The next constant is
/// the pause between two passes.
const KILL_PASSES_MAX: u32 = 500;
const KILL_PASS_INTERVAL: Duration = Duration::from_millis(10);

/// Sends the request's signal to the process of `pidfd`, as the job's user; SIGKILL also goes to the job's cgroup.
///
/// # Errors
/// When there is no process to signal, or the system refuses.
pub fn kill(
    config: &DcExecConfig,
    request: &DcExecRequest,
    user: &JobUserAccount,
    caller: u32,
    pidfd: Option<BorrowedFd<'_>>,
) -> Result<(), DcExecRefusal> {
    let group = match JobCgroupParent::open(config, caller)?.iter().find(|groups| groups.is_v2) {
        Some(groups) if request.signal == libc::SIGKILL => groups.find(request)?,
        _ => None,
    };
    if let Some(group) = &group {
        match open_beneath(group.as_fd(), "cgroup.kill", OFlag::O_WRONLY) {
            Err(Errno::ENOENT) => kill_cgroup_processes(config, user, group)?,
            all => {
                all.and_then(|all| write(all, b"1"))
                    .map_err(DcExecRefusal::from_errno(Stage::Kill, "cgroup.kill"))?;
            }
        }
    }
    become_user(user, config.no_new_privs)?;
    match pidfd {
        Some(pidfd) => match signal_by_fd(pidfd, request.signal) {
            // A process that has ended already is a success.
            Ok(()) | Err(Errno::ESRCH) => Ok(()),
            Err(errno) => {
                Err(DcExecRefusal::from_errno(Stage::Kill, format!("signal {}", request.signal))(errno))
            }
        },
        None if group.is_some() => Ok(()),
        None => Err(DcExecRefusal::by_policy(
            Stage::Kill,
            "no control group of the job's, and no pidfd as descriptor 3",
        )),
    }
}

/// Signals a process by its descriptor. Before Linux 5.1 the pid is read from the process's directory in /proc instead.
fn signal_by_fd(process: BorrowedFd<'_>, signal: i32) -> nix::Result<()> {
    match syscalls::pidfd_signal(process, signal) {
        Err(Errno::ENOSYS) if fstatfs(process)?.filesystem_type() == PROC_SUPER_MAGIC => {
            let mut stat = [0; 16];
            let count = read(open_beneath(process, "stat", OFlag::O_RDONLY)?, &mut stat)?;
            let pid =
                String::from_utf8_lossy(&stat[..count]).split(' ').next().and_then(|pid| pid.parse().ok());
            let pid = pid.filter(|pid| *pid > 1).ok_or(Errno::EBADF)?;
            nix::sys::signal::kill(Pid::from_raw(pid), Signal::try_from(signal)?)
        }
        sent => sent,
    }
}

/// Kills a cgroup's processes one by one, for Linux before 5.14. Root lists them and the user kills them, so a reused
/// pid harms no other user.
pub fn kill_cgroup_processes(
    config: &DcExecConfig,
    user: &JobUserAccount,
    group: &OwnedFd,
) -> Result<(), DcExecRefusal> {
    for _ in 0..KILL_PASSES_MAX {
        let pids = cgroup_processes(group, 0)
            .map_err(DcExecRefusal::from_errno(Stage::Kill, "cannot list the job's processes"))?;
        if pids.is_empty() {
            return Ok(());
        }
        let killed = syscalls::run_in_child(|| {
            become_user(user, config.no_new_privs).map_or(1, |()| {
                for pid in &pids {
                    let _ = nix::sys::signal::kill(*pid, Signal::SIGKILL);
                }
                0
            })
        });
        if !matches!(killed, Ok(0)) {
            return Err(DcExecRefusal::by_policy(Stage::Kill, "cannot kill the job's processes as its user"));
        }
        std::thread::sleep(KILL_PASS_INTERVAL);
    }
    Err(DcExecRefusal::by_policy(Stage::Kill, "processes of the job's control group do not end"))
}
