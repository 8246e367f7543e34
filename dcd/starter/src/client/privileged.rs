//! Requests from dcd, which runs as a user of its own, to `dc-exec` for other users' jobs: start a starter,
//! connect to it, open files, kill, remove. Each request runs a process for a few milliseconds; only that for
//! GPUs is on the launch path.

use dc_exec::{Access, Asked, Request, Stage, Told, Verb};
use dc_host::process::calls::{Whose, reap_blocking};
use dc_model::JobUuid;
use nix::errno::Errno;
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::Pid;
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;
use thiserror::Error;

#[derive(Debug, Error)]
pub enum PrivilegedError {
    /// dc-exec refused the request, or a system call failed.
    #[error("dc-exec refuses: {text}")]
    Refused {
        stage: Stage,
        /// The system's error; 0 where dc-exec itself refuses.
        errno: i32,
        /// The failed step and the reason, as printable ASCII.
        text: String,
    },
    /// dc-exec ended without an answer.
    #[error(
        "{path} ended without an answer: is it of this version? `{path} check` says what is wrong with it"
    )]
    Silent {
        /// Path of dc-exec, escaped.
        path: String,
    },
    /// dc-exec could not be started, or the request could not be sent.
    #[error("cannot ask {path}: {}; is it installed for this user's group, mode 4750?", .errno.desc())]
    Os {
        /// Path of dc-exec, escaped.
        path: String,
        errno: Errno,
    },
    /// The process at the starter's socket does not belong to the job's user.
    #[error("the starter's socket belongs to user {found}, not to user {wanted}")]
    Stranger { found: u32, wanted: u32 },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Owned {
    pub job: JobUuid,
    pub uid: u32,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Privileged {
    exe: PathBuf,
}

impl Privileged {
    /// Uses the dc-exec at this path.
    #[must_use]
    pub fn new(exe: &Path) -> Self {
        Self { exe: exe.to_owned() }
    }

    /// Starts the job's starter in its directory, which is created. The starter's messages go to `stderr`.
    /// The process is a child of the caller, who has to reap it: it exits with 0 once the starter accepts
    /// connections.
    pub fn start(
        &self,
        of: Owned,
        digest: [u8; 32],
        first_lease: Duration,
        stderr: BorrowedFd<'_>,
    ) -> Result<Pid, PrivilegedError> {
        let first_lease_ms = u32::try_from(first_lease.as_millis()).unwrap_or(u32::MAX);
        let request = Request { digest, first_lease_ms, ..request(Verb::Start, of) };
        let (pid, told) = self.ask(&request, stderr, None)?;
        match told {
            Told::Started => Ok(pid),
            other => {
                let _ = reap_blocking(pid);
                self.done(other).and(Err(self.silent()))
            }
        }
    }

    /// Runs the starter program as the job's user to check whether the job's starter is alive, or to kill
    /// everything left of it. The process is a child of the caller; `None` if the job has no directory.
    pub fn sweep(
        &self,
        of: Owned,
        does_kill: bool,
        stderr: BorrowedFd<'_>,
    ) -> Result<Option<Pid>, PrivilegedError> {
        let signal = if does_kill { nix::libc::SIGKILL } else { 0 };
        let (pid, told) = self.ask(&Request { signal, ..request(Verb::Sweep, of) }, stderr, None)?;
        if let Told::Started = told {
            return Ok(Some(pid));
        }
        let _ = reap_blocking(pid);
        self.done(told).map(|_| None)
    }

    /// Connects to the job's starter.
    pub fn connect(&self, of: Owned) -> Result<UnixStream, PrivilegedError> {
        let stream = UnixStream::from(self.handed(&request(Verb::Connect, of))?);
        let peer = getsockopt(&stream, PeerCredentials).map_err(|errno| self.os(errno))?;
        match peer.uid() {
            found if found == of.uid => Ok(stream),
            found => Err(PrivilegedError::Stranger { found, wanted: of.uid }),
        }
    }

    /// Opens a file of the job for reading, such as `result/00000001-a000001.result`.
    ///
    /// # Errors
    /// When the file does not exist, or is not a regular file of the user.
    pub fn open(&self, of: Owned, name: &str) -> Result<File, PrivilegedError> {
        let request = Request { name: name.to_owned(), ..request(Verb::Open, of) };
        self.handed(&request).map(File::from)
    }

    /// Sends a signal to the process of a pidfd, as the job's user; SIGKILL also goes to the job's control
    /// group, if there is one.
    ///
    /// # Errors
    /// When there is no target, or it belongs to another user.
    pub fn kill(&self, of: Owned, signal: i32, pidfd: Option<BorrowedFd<'_>>) -> Result<(), PrivilegedError> {
        self.do_it(&Request { signal, ..request(Verb::Kill, of) }, pidfd)
    }

    /// Sets which of these devices the job's processes may open.
    pub fn restrict_devices(&self, of: Owned, list: &[Access]) -> Result<(), PrivilegedError> {
        self.do_it(&Request { name: Access::text(list), ..request(Verb::Devices, of) }, None)
    }

    /// Removes the job's directory and control group.
    ///
    /// # Errors
    /// While processes of the job are running, or when something cannot be removed.
    pub fn remove(&self, of: Owned) -> Result<(), PrivilegedError> {
        self.do_it(&request(Verb::Remove, of), None)
    }

    fn do_it(&self, request: &Request, pidfd: Option<BorrowedFd<'_>>) -> Result<(), PrivilegedError> {
        self.told(request, pidfd).and_then(|told| self.done(told)).map(drop)
    }

    fn handed(&self, request: &Request) -> Result<OwnedFd, PrivilegedError> {
        self.told(request, None).and_then(|told| self.done(told))?.ok_or_else(|| self.silent())
    }

    fn done(&self, told: Told) -> Result<Option<OwnedFd>, PrivilegedError> {
        match told {
            Told::Done(handed) => Ok(handed),
            Told::Refused { stage, errno, text } => Err(PrivilegedError::Refused { stage, errno, text }),
            Told::Started | Told::Nothing => Err(self.silent()),
        }
    }

    /// Sends a request, and reaps the dc-exec process.
    fn told(&self, request: &Request, pidfd: Option<BorrowedFd<'_>>) -> Result<Told, PrivilegedError> {
        // dc-exec's stderr is discarded: its error message is also in the reply.
        let null = File::options().write(true).open("/dev/null").map_err(|error| self.io(&error))?;
        let (pid, told) = self.ask(request, null.as_fd(), pidfd)?;
        let _ = reap_blocking(pid);
        Ok(told)
    }

    fn ask(
        &self,
        request: &Request,
        stderr: BorrowedFd<'_>,
        pidfd: Option<BorrowedFd<'_>>,
    ) -> Result<(Pid, Told), PrivilegedError> {
        let word = |text: &[u8]| CString::new(text).map_err(|_| self.os(Errno::EINVAL));
        let words = [word(self.exe.as_os_str().as_bytes())?, word(request.verb.word().as_bytes())?];
        let asked = Asked::spawn(&words, &[], request, stderr, pidfd).map_err(|errno| self.os(errno))?;
        let pid = asked.pid;
        asked.wait().map(|told| (pid, told)).map_err(|errno| {
            let _ = dc_host::process::calls::reap(Whose::Pid(pid));
            self.os(errno)
        })
    }

    fn silent(&self) -> PrivilegedError {
        PrivilegedError::Silent { path: self.shown() }
    }

    fn os(&self, errno: Errno) -> PrivilegedError {
        PrivilegedError::Os { path: self.shown(), errno }
    }

    fn io(&self, error: &io::Error) -> PrivilegedError {
        self.os(error.raw_os_error().map_or(Errno::EIO, Errno::from_raw))
    }

    fn shown(&self) -> String {
        self.exe.to_string_lossy().escape_debug().to_string()
    }
}

fn request(verb: Verb, of: Owned) -> Request {
    Request::new(verb, of.uid, of.job.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OF: Owned = Owned { job: JobUuid([1; 16]), uid: 4201 };

    #[test]
    fn one_that_is_not_there_and_one_that_says_nothing_are_told() {
        let missing = Privileged::new(Path::new("/nonexistent/dc-exec"));
        assert!(matches!(missing.remove(OF), Err(PrivilegedError::Os { errno: Errno::ENOENT, .. })));
        let other = Privileged::new(Path::new("/bin/true"));
        assert!(matches!(other.connect(OF), Err(PrivilegedError::Silent { .. })));
        let null = File::options().write(true).open("/dev/null").unwrap();
        let started = other.start(OF, [0; 32], Duration::from_secs(1), null.as_fd());
        assert!(matches!(started, Err(PrivilegedError::Silent { .. })), "{started:?}");
    }
}
