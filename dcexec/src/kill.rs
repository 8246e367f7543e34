//! Signals a job's processes. A single process is named by the caller's pidfd and signalled as the user, so
//! that the kernel checks the permission. A whole job is killed by its control group, which only root can
//! make and name.

use crate::account::Account;
use crate::calls;
use crate::config::Config;
use crate::directory::beneath;
use crate::group::Groups;
use crate::request::Request;
use crate::stage::{Refused, Stage};
use crate::user::become_user;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::libc;
use nix::unistd::write;
use std::os::fd::{AsFd, BorrowedFd};

/// The descriptor that may hold a pidfd.
pub const PIDFD: i32 = 3;

/// Sends the request's signal.
///
/// # Errors
/// When there is no process to signal, or the system refuses.
pub fn kill(
    config: &Config,
    request: &Request,
    user: &Account,
    caller: u32,
    pidfd: Option<BorrowedFd<'_>>,
) -> Result<(), Refused> {
    let group = match Groups::open(config, caller)?.iter().find(|groups| groups.is_v2) {
        Some(groups) if request.signal == libc::SIGKILL => groups.find(request, user)?,
        _ => None,
    };
    let all = group.map(|group| beneath(group.as_fd(), "cgroup.kill", OFlag::O_WRONLY));
    let all = all.transpose().map_err(Refused::by(Stage::Kill, "cgroup.kill"))?;
    become_user(user, config.no_new_privs)?;
    if let Some(all) = &all {
        write(all, b"1").map_err(Refused::by(Stage::Kill, "cgroup.kill"))?;
    }
    match pidfd {
        Some(pidfd) => match calls::pidfd_signal(pidfd, request.signal) {
            // A process that has ended already is a success.
            Ok(()) | Err(Errno::ESRCH) => Ok(()),
            Err(errno) => Err(Refused::by(Stage::Kill, format!("signal {}", request.signal))(errno)),
        },
        None if all.is_some() => Ok(()),
        None => {
            Err(Refused::rule(Stage::Kill, "no control group of the job's, and no pidfd as descriptor 3"))
        }
    }
}
