//! Test-reads a described machine in a child process: hwloc trusts descriptions, and some damaged ones make
//! it crash or hang. Not needed for the local machine.
//!
//! Uses unsafe for fork, called while there is one thread, and for ending the child without running exit
//! handlers.
#![allow(unsafe_code)]

use nix::sys::resource::{Resource, setrlimit};
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{ForkResult, alarm, fork};
use std::os::fd::AsRawFd;

/// Time limit for hwloc to read a description, in seconds: the largest take a few.
const LOAD_SECONDS_MAX: u32 = 30;

/// Returns an error message if hwloc crashes or hangs on the description that the environment selects. Call it while
/// there is only one thread.
pub(super) fn probe_description() -> Option<&'static str> {
    // SAFETY: the caller guarantees that there is only one thread, so no lock is held in the child.
    match unsafe { fork() } {
        Ok(ForkResult::Child) => {
            silence_child();
            let _ = super::hwloc::load(true);
            // SAFETY: always safe; buffered output is left to the parent.
            unsafe { nix::libc::_exit(0) }
        }
        Ok(ForkResult::Parent { child }) => loop {
            match waitpid(child, None) {
                Err(nix::errno::Errno::EINTR) => {}
                Ok(WaitStatus::Signaled(_, nix::sys::signal::Signal::SIGALRM, _)) => {
                    return Some("hwloc times out on it; describe a smaller machine");
                }
                Ok(WaitStatus::Signaled(..)) => {
                    return Some(
                        "hwloc crashes when it reads it: it is damaged, `lstopo FILE.xml` recreates it",
                    );
                }
                _ => return None,
            }
        },
        // If no process can be created, the description is read without this test.
        Err(_) => None,
    }
}

/// Prepares the child process that test-reads a machine description: no output, no core file, a time limit.
fn silence_child() {
    if let Ok(null) = std::fs::File::options().write(true).open("/dev/null") {
        for fd in [1, 2] {
            // SAFETY: only changes descriptors of a process that is about to end.
            unsafe { nix::libc::dup2(null.as_raw_fd(), fd) };
        }
    }
    let _ = setrlimit(Resource::RLIMIT_CORE, 0, 0); // Else there is a core file, no more.
    alarm::set(LOAD_SECONDS_MAX);
}
