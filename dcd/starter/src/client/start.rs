//! Starts a starter that outlives this process. Its program forks, and the first process exits when the
//! second one accepts connections, or has failed and reported why.

use crate::spawn::{STARTER_VARIABLE, spawn_server};
use dc_host::process::calls::{End, PidFd, Whose, reap};
use dc_model::JobUuid;
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::unistd::Pid;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::time::Duration;
use thiserror::Error;

/// How many bytes of a failed starter's error output are kept.
const SAID_BYTES_MAX: u64 = 4096;

/// Why a starter could not be started.
#[derive(Debug, Error)]
pub enum StartError {
    /// The process could not be created.
    #[error("cannot start {path}: {source}; set {STARTER_VARIABLE} to the path of a dc-starter that runs")]
    Exec {
        /// The program's path, escaped.
        path: String,
        source: io::Error,
    },
    /// dc-exec refused to start the starter.
    #[error(transparent)]
    Privileged(#[from] super::privileged::PrivilegedError),
    /// The starter exited at once.
    #[error("the starter ended at once ({how}){}", after_colon(.said))]
    Ended {
        how: String,
        /// The starter's error output, escaped.
        said: String,
    },
}

fn after_colon(said: &str) -> String {
    if said.is_empty() { String::new() } else { format!(": {said}") }
}

/// A starter that was just started.
#[derive(Debug)]
pub struct Starting {
    pid: Pid,
    pidfd: PidFd,
    said: File,
    is_reaped: bool,
}

/// Starts a starter for a job in its directory: in a new session, with an empty signal mask and no ignored signals, as
/// a child of init (or of a subreaper: if that is this process, it must reap it). The starter carries the job's tag.
/// Without a lease it kills its ranks and exits after `first_lease`.
pub fn start(exe: &Path, job: JobUuid, dir: &Path, first_lease: Duration) -> Result<Starting, StartError> {
    start_with(exe, job, dir, first_lease, true)
}

/// Like [`start`]; `binds` is false if the CPUs are not this machine's, and then only appear in the ranks' environment.
pub fn start_with(
    exe: &Path,
    job: JobUuid,
    dir: &Path,
    first_lease: Duration,
    binds: bool,
) -> Result<Starting, StartError> {
    let failed = |source: io::Error| StartError::Exec {
        path: exe.to_string_lossy().escape_debug().to_string(),
        source,
    };
    let said = memfd_create("dc-starter", MFdFlags::MFD_CLOEXEC).map_err(|e| failed(e.into()))?;
    let pid = spawn_server(exe, job, dir, (first_lease, binds), &said).map_err(|e| failed(e.into()))?;
    let pidfd = PidFd::open(pid).map_err(|e| failed(e.into()))?;
    Ok(Starting { pid, pidfd, said: File::from(said), is_reaped: false })
}

impl Starting {
    /// Starts a process by `spawn`, which gets the descriptor for its output.
    pub(super) fn through(
        spawn: impl FnOnce(BorrowedFd<'_>) -> Result<Pid, StartError>,
    ) -> Result<Self, StartError> {
        let failed = |source: io::Error| StartError::Exec { path: "dc-exec".to_owned(), source };
        let said = memfd_create("dc-starter", MFdFlags::MFD_CLOEXEC).map_err(|e| failed(e.into()))?;
        let pid = spawn(said.as_fd())?;
        let pidfd = PidFd::open(pid).map_err(|e| failed(e.into()))?;
        Ok(Self { pid, pidfd, said: File::from(said), is_reaped: false })
    }

    /// Calls `end` if the process does not exit within `within_ms`. The process runs as another user, who may stop it,
    /// and that must not block this one.
    pub(super) fn or_ended_by(self, within_ms: u16, end: impl FnOnce(BorrowedFd<'_>)) -> Self {
        self.pidfd.wait_end(within_ms);
        if let Some(process) = self.pidfd.name().filter(|_| !self.pidfd.has_ended()) {
            end(process);
        }
        self
    }

    /// Waits for the process to exit, and translates its exit status.
    pub(super) fn wait_for<T>(mut self, meaning: impl Fn(u8) -> Option<T>) -> Result<T, StartError> {
        loop {
            let end = match reap(Whose::Pid(self.pid)) {
                Ok(Some((_, end))) => end,
                Ok(None) => {
                    self.pidfd.wait_end(u16::MAX);
                    continue;
                }
                Err(errno) => return Err(self.ended(errno.desc().to_owned())),
            };
            self.is_reaped = true;
            return match end {
                End::Exited(status) => {
                    meaning(status).ok_or_else(|| self.ended(format!("exit status {status}")))
                }
                End::Signalled(signal) => Err(self.ended(format!("signal {signal}"))),
            };
        }
    }

    /// A descriptor that is readable when [`PendingStarter::try_finish`] has a result.
    #[must_use]
    pub fn as_fd(&self) -> BorrowedFd<'_> {
        self.pidfd.as_fd()
    }

    /// Whether the starter accepts connections. Never blocks.
    pub fn try_finish(&mut self) -> Result<bool, StartError> {
        if self.is_reaped {
            return Ok(true);
        }
        let end = match reap(Whose::Pid(self.pid)) {
            Ok(Some((_, end))) => end,
            Ok(None) => return Ok(false),
            Err(errno) => return Err(self.ended(errno.desc().to_owned())),
        };
        self.is_reaped = true;
        match end {
            End::Exited(0) => Ok(true),
            End::Exited(status) => Err(self.ended(format!("exit status {status}"))),
            End::Signalled(signal) => Err(self.ended(format!("signal {signal}"))),
        }
    }

    pub fn wait(mut self) -> Result<(), StartError> {
        while !self.try_finish()? {
            self.pidfd.wait_end(u16::MAX);
        }
        Ok(())
    }

    fn ended(&mut self, how: String) -> StartError {
        let mut text = Vec::new();
        let _ = self.said.seek(SeekFrom::Start(0));
        let _ = (&self.said).take(SAID_BYTES_MAX).read_to_end(&mut text);
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<String> = text.lines().map(|line| line.escape_debug().to_string()).collect();
        StartError::Ended { how, said: lines.join("; ") }
    }
}

impl Drop for Starting {
    fn drop(&mut self) {
        // The first process exits in a moment by itself: this waits no longer than the start takes.
        if !self.is_reaped {
            let _ = dc_host::process::calls::reap_blocking(self.pid);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::signal::{Signal, kill};

    #[test]
    fn one_that_was_stopped_is_ended() {
        let mut child = std::process::Command::new("sleep").arg("1000").spawn().unwrap();
        let started = Starting::through(|_| {
            let pid = Pid::from_raw(child.id() as i32);
            kill(pid, Signal::SIGSTOP).unwrap();
            Ok(pid)
        });
        let starting = started.unwrap();
        let pid = starting.pid;
        let ended = starting.or_ended_by(10, |_| {
            [Signal::SIGTERM, Signal::SIGCONT].into_iter().for_each(|signal| kill(pid, signal).unwrap());
        });
        assert!(matches!(ended.wait(), Err(StartError::Ended { how, .. }) if how == "signal 15"));
        assert!(child.wait().is_err(), "it was reaped");
    }
}
