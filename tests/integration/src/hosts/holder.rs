//! The holder: creates the PID namespace, starts init in it, and kills it when the test is gone. It stays
//! outside of what is frozen or stopped, so that nothing can keep a host alive.

use super::cgroups;
use super::spec::HostSpec;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;
use std::io::Write;
use std::os::fd::AsFd;
use std::process::{ChildStdin, Command, Stdio};

/// Runs `dc-host hold KIT`. Standard input is a pipe from the test; standard output is init's socket.
pub fn run_holder(text: &str) {
    let mut spec = HostSpec::from_json(text);
    spec.groups = if spec.is_switch { Vec::new() } else { cgroups::create(&spec.name) };
    unshare(CloneFlags::CLONE_NEWPID).expect("a namespace of process ids");
    let own = std::env::current_exe().unwrap();
    // Init's standard input is a pipe from the holder. Init proceeds only once it is sure to die with the holder, and
    // the pipe shows the holder when init has exited. No threads here: the kernel allows none after unsharing the PID
    // namespace.
    let mut init = Command::new(own);
    init.args(["init", &spec.to_json()]).stdin(Stdio::piped()).stdout(Stdio::inherit());
    let mut init = init.spawn().expect("init");
    let pid = Pid::from_raw(init.id() as i32);
    let groups: Vec<_> =
        spec.groups.iter().map(|group| json!([group.dir.to_str(), group.controllers])).collect();
    println!("{}", json!({"init": pid.as_raw(), "groups": groups}));
    let mut go = init.stdin.take().unwrap();
    go.write_all(b"g").ok();
    wait_for_test_or_init_exit(&go);
    // Until init is reaped its process id cannot be reused.
    kill(pid, Signal::SIGKILL).ok();
    init.wait().ok();
    cgroups::remove(&spec.groups);
    // A killed test has not removed its directory.
    if spec.is_switch {
        std::fs::remove_dir_all(&spec.base).ok();
    }
}

/// Waits until the test has closed its end of our standard input, or init its end of `go`.
fn wait_for_test_or_init_exit(go: &ChildStdin) {
    let stdin = std::io::stdin();
    let ended = PollFlags::POLLHUP | PollFlags::POLLERR;
    loop {
        let mut fds =
            [PollFd::new(stdin.as_fd(), PollFlags::POLLIN), PollFd::new(go.as_fd(), PollFlags::empty())];
        match poll(&mut fds, PollTimeout::NONE) {
            Ok(_) if fds.iter().any(|fd| fd.revents().is_some_and(|found| found.intersects(ended))) => return,
            Ok(_) | Err(nix::Error::EINTR) => {}
            Err(error) => panic!("poll: {error}"),
        }
    }
}
