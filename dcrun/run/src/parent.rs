//! Watches for the end of the process that started dcrun, in a thread: nothing else would report it.

use crate::messages;
use dc_host::process::syscalls::PidFd;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpid, getppid};

/// Prints a message when dcrun's parent exits. With `stops_job`, dcrun then sends itself SIGTERM.
pub(crate) fn watch_parent(stops_job: bool) {
    let parent = getppid();
    // Without pidfd_open, or in another PID namespace, there is nothing to wait for.
    let Ok(fd) = PidFd::open(parent) else { return };
    let wait = move || {
        while getppid() == parent {
            // Errors such as EINTR are ignored: the loop condition decides.
            let _ = poll(&mut [PollFd::new(fd.as_fd(), PollFlags::POLLIN)], PollTimeout::NONE);
        }
        on_parent_exit(parent, stops_job);
    };
    let _ = std::thread::Builder::new().name("parent".to_owned()).spawn(wait);
}

fn on_parent_exit(parent: Pid, stops_job: bool) {
    let then = if stops_job { "the job is stopped" } else { "the job goes on" };
    messages::print_message(&format!("the process that started dcrun ({parent}) has ended: {then}"));
    if stops_job {
        let _ = kill(getpid(), Signal::SIGTERM);
    }
}
