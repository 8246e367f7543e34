//! Starts a starter that outlives this process. Its program forks, and the first process exits when the
//! second one accepts connections, or has failed and reported why.

use super::{FIRST_LEASE_OPTION, RECORD_BINDINGS_OPTION, SERVE_ROLE_ARG};
use crate::spawn::{
    STARTER_VARIABLE, c_string, move_above_reserved_fds, spawn_attributes, tagged_environment,
};
use dc_host::process::syscalls::{PidFd, ProcessTermination, WaitTarget, reap};
use dc_model::JobUuid;
use nix::libc;
use nix::spawn::{PosixSpawnFileActions, posix_spawn};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::unistd::Pid;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::Duration;
use thiserror::Error;

/// How many bytes of a failed starter's error output are kept.
const STDERR_BYTES_MAX: u64 = 4096;

/// Why a starter could not be started.
#[derive(Debug, Error)]
pub enum StarterStartError {
    /// The process could not be created.
    #[error("cannot start {path}: {source}; set {STARTER_VARIABLE} to the path of a dc-starter that runs")]
    Exec {
        /// The program's path, escaped.
        path: String,
        source: io::Error,
    },
    /// dc-exec refused to start the starter.
    #[error(transparent)]
    Privileged(#[from] super::dc_exec_client::DcExecClientError),
    /// The starter exited at once.
    #[error("the starter ended at once ({how}){}", colon_prefixed(.stderr))]
    Ended {
        how: String,
        /// The starter's error output, escaped.
        stderr: String,
    },
}

fn colon_prefixed(stderr: &str) -> String {
    if stderr.is_empty() { String::new() } else { format!(": {stderr}") }
}

/// A starter process that was just spawned, and may not accept connections yet.
#[derive(Debug)]
pub struct PendingStarter {
    pid: Pid,
    pidfd: PidFd,
    stderr: File,
    is_reaped: bool,
}

/// Starts a starter for a job in its directory: in a new session, with an empty signal mask and no ignored signals, as
/// a child of init (or of a subreaper: if that is this process, it must reap it). The starter carries the job's tag.
/// Without a lease it kills its ranks and exits after `first_lease`.
pub fn start(
    exe: &Path,
    job: JobUuid,
    dir: &Path,
    first_lease: Duration,
) -> Result<PendingStarter, StarterStartError> {
    start_with_binding_choice(exe, job, dir, first_lease, true)
}

/// Like [`start`]; `binds` is false if the CPUs are not this machine's, and then only appear in the ranks' environment.
pub fn start_with_binding_choice(
    exe: &Path,
    job: JobUuid,
    dir: &Path,
    first_lease: Duration,
    binds: bool,
) -> Result<PendingStarter, StarterStartError> {
    let failed = |source: io::Error| StarterStartError::Exec {
        path: exe.to_string_lossy().escape_debug().to_string(),
        source,
    };
    let stderr = memfd_create("dc-starter", MFdFlags::MFD_CLOEXEC).map_err(|e| failed(e.into()))?;
    let pid =
        spawn_serving_starter(exe, job, dir, (first_lease, binds), &stderr).map_err(|e| failed(e.into()))?;
    let pidfd = PidFd::open(pid).map_err(|e| failed(e.into()))?;
    Ok(PendingStarter { pid, pidfd, stderr: File::from(stderr), is_reaped: false })
}

impl PendingStarter {
    /// Starts a process by `spawn`, which gets the descriptor for its output.
    pub(super) fn spawn_with(
        spawn: impl FnOnce(BorrowedFd<'_>) -> Result<Pid, StarterStartError>,
    ) -> Result<Self, StarterStartError> {
        let failed = |source: io::Error| StarterStartError::Exec { path: "dc-exec".to_owned(), source };
        let stderr = memfd_create("dc-starter", MFdFlags::MFD_CLOEXEC).map_err(|e| failed(e.into()))?;
        let pid = spawn(stderr.as_fd())?;
        let pidfd = PidFd::open(pid).map_err(|e| failed(e.into()))?;
        Ok(Self { pid, pidfd, stderr: File::from(stderr), is_reaped: false })
    }

    /// Calls `end` if the process does not exit within `within_ms`. The process runs as another user, who may stop it,
    /// and that must not block this one.
    pub(super) fn terminate_after(self, within_ms: u16, end: impl FnOnce(BorrowedFd<'_>)) -> Self {
        self.pidfd.wait_for_exit(within_ms);
        if let Some(process) = self.pidfd.signal_fd().filter(|_| !self.pidfd.has_ended()) {
            end(process);
        }
        self
    }

    /// Waits for the process to exit, and translates its exit status.
    pub(super) fn wait_and_map_status<T>(
        mut self,
        meaning: impl Fn(u8) -> Option<T>,
    ) -> Result<T, StarterStartError> {
        loop {
            let end = match reap(WaitTarget::Pid(self.pid)) {
                Ok(Some((_, end))) => end,
                Ok(None) => {
                    self.pidfd.wait_for_exit(u16::MAX);
                    continue;
                }
                Err(errno) => return Err(self.exit_error(errno.desc().to_owned())),
            };
            self.is_reaped = true;
            return match end {
                ProcessTermination::Exited(status) => {
                    meaning(status).ok_or_else(|| self.exit_error(format!("exit status {status}")))
                }
                ProcessTermination::Signalled(signal) => Err(self.exit_error(format!("signal {signal}"))),
            };
        }
    }

    /// A descriptor that is readable when [`PendingStarter::try_finish`] has a result.
    #[must_use]
    pub fn as_fd(&self) -> BorrowedFd<'_> {
        self.pidfd.as_fd()
    }

    /// Whether the starter accepts connections. Never blocks.
    pub fn try_finish(&mut self) -> Result<bool, StarterStartError> {
        if self.is_reaped {
            return Ok(true);
        }
        let end = match reap(WaitTarget::Pid(self.pid)) {
            Ok(Some((_, end))) => end,
            Ok(None) => return Ok(false),
            Err(errno) => return Err(self.exit_error(errno.desc().to_owned())),
        };
        self.is_reaped = true;
        match end {
            ProcessTermination::Exited(0) => Ok(true),
            ProcessTermination::Exited(status) => Err(self.exit_error(format!("exit status {status}"))),
            ProcessTermination::Signalled(signal) => Err(self.exit_error(format!("signal {signal}"))),
        }
    }

    pub fn wait(mut self) -> Result<(), StarterStartError> {
        while !self.try_finish()? {
            self.pidfd.wait_for_exit(u16::MAX);
        }
        Ok(())
    }

    fn exit_error(&mut self, how: String) -> StarterStartError {
        let mut text = Vec::new();
        let _ = self.stderr.seek(SeekFrom::Start(0));
        let _ = (&self.stderr).take(STDERR_BYTES_MAX).read_to_end(&mut text);
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<String> = text.lines().map(|line| line.escape_debug().to_string()).collect();
        StarterStartError::Ended { how, stderr: lines.join("; ") }
    }
}

impl Drop for PendingStarter {
    fn drop(&mut self) {
        // The first process exits in a moment by itself: this waits no longer than the start takes.
        if !self.is_reaped {
            let _ = dc_host::process::syscalls::reap_blocking(self.pid);
        }
    }
}

/// Starts a starter that serves a directory. Its output before it serves goes to the given descriptor.
fn spawn_serving_starter(
    exe: &Path,
    job: JobUuid,
    dir: &Path,
    (first_lease, binds): (Duration, bool),
    output: &OwnedFd,
) -> nix::Result<Pid> {
    let mut actions = PosixSpawnFileActions::init()?;
    let read_only = nix::fcntl::OFlag::O_RDONLY;
    actions.add_open(libc::STDIN_FILENO, c"/dev/null", read_only, nix::sys::stat::Mode::empty())?;
    // Needs a different number: dup2 onto the same descriptor would leave it close-on-exec.
    let output = move_above_reserved_fds(output.try_clone().map_err(errno_from_io_error)?)
        .map_err(|_| nix::errno::Errno::EMFILE)?;
    actions.add_dup2(output.as_raw_fd(), libc::STDOUT_FILENO)?;
    actions.add_dup2(output.as_raw_fd(), libc::STDERR_FILENO)?;
    let first_lease_ms = first_lease.as_millis().to_string();
    let mut args = vec![
        c_string(exe.as_os_str())?,
        c_string(SERVE_ROLE_ARG.as_ref())?,
        c_string(dir.as_os_str())?,
        c_string(FIRST_LEASE_OPTION.as_ref())?,
        c_string(first_lease_ms.as_ref())?,
    ];
    if !binds {
        args.push(c_string(RECORD_BINDINGS_OPTION.as_ref())?);
    }
    posix_spawn(exe, &actions, &spawn_attributes()?, &args, &tagged_environment(job, Some(dir)))
}

fn errno_from_io_error(error: io::Error) -> nix::errno::Errno {
    nix::errno::Errno::from_raw(error.raw_os_error().unwrap_or(libc::EIO))
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::signal::{Signal, kill};

    #[test]
    fn stopped_helper_is_terminated_after_timeout() {
        let mut child = std::process::Command::new("sleep").arg("1000").spawn().unwrap();
        let started = PendingStarter::spawn_with(|_| {
            let pid = Pid::from_raw(child.id() as i32);
            kill(pid, Signal::SIGSTOP).unwrap();
            Ok(pid)
        });
        let starting = started.unwrap();
        let pid = starting.pid;
        let ended = starting.terminate_after(10, |_| {
            [Signal::SIGTERM, Signal::SIGCONT].into_iter().for_each(|signal| kill(pid, signal).unwrap());
        });
        assert!(matches!(ended.wait(), Err(StarterStartError::Ended { how, .. }) if how == "signal 15"));
        assert!(child.wait().is_err(), "it was reaped");
    }
}
