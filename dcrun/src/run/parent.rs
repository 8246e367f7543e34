//! Watches for the end of the process that started dcrun, in a thread: nothing else would report it.

use crate::words;
use dc_host::process::calls::PidFd;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpid, getppid};

/// Prints a message when dcrun's parent exits. With `stops_job`, dcrun then sends itself SIGTERM.
pub fn watch(ends: bool) {
    let parent = getppid();
    // Without pidfd_open, or in another PID namespace, there is nothing to wait for.
    let Ok(fd) = PidFd::open(parent) else { return };
    let wait = move || {
        while getppid() == parent {
            // Errors such as EINTR are ignored: the loop condition decides.
            let _ = poll(&mut [PollFd::new(fd.as_fd(), PollFlags::POLLIN)], PollTimeout::NONE);
        }
        on_end(parent, ends);
    };
    let _ = std::thread::Builder::new().name("parent".to_owned()).spawn(wait);
}

fn on_end(parent: Pid, ends: bool) {
    let then = if ends { "the job is stopped" } else { "the job goes on" };
    words::say(&format!("the process that started dcrun ({parent}) has ended: {then}"));
    if ends {
        let _ = kill(getpid(), Signal::SIGTERM);
    }
}
