//! Requests from dcd, which runs as a user of its own, to `dc-exec` for other users' jobs: start a starter,
//! connect to it, open files, kill, remove. Each request runs a process for a few milliseconds; only that for
//! GPUs is on the launch path.

use super::sweep_helper::SweepVictims;
use dc_exec::{DcExecCall, DcExecOutcome, DcExecRequest, DcExecVerb, DeviceAccess, LoginLimits, Stage};
use dc_host::cgroup::script::ScriptCgroup;
use dc_host::process::syscalls::{WaitTarget, reap_blocking};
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
pub enum DcExecClientError {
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
    NoReply {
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
    #[error("the starter's socket belongs to user {found}, not to user {requested}")]
    WrongOwner { found: u32, requested: u32 },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UserJob {
    pub job: JobUuid,
    pub uid: u32,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DcExecClient {
    exe: PathBuf,
}

impl DcExecClient {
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
        user_job: UserJob,
        digest: [u8; 32],
        first_lease: Duration,
        options: &dc_exec::StartOptions,
        stderr: BorrowedFd<'_>,
    ) -> Result<Pid, DcExecClientError> {
        let first_lease_ms = u32::try_from(first_lease.as_millis()).unwrap_or(u32::MAX);
        let name = options.to_string();
        let request =
            DcExecRequest { name, digest, first_lease_ms, ..new_job_request(DcExecVerb::Start, user_job) };
        let (pid, reply) = self.send_request(&request, stderr, None)?;
        match reply {
            DcExecOutcome::Started => Ok(pid),
            other => {
                let _ = reap_blocking(pid);
                self.reply_to_result(other).and(Err(self.no_reply_error()))
            }
        }
    }

    /// Runs the starter program as the job's user to check whether the job's starter is alive, or to kill
    /// everything left of it. The process is a child of the caller; `None` if the job has no directory.
    pub fn sweep(
        &self,
        user_job: UserJob,
        victims: SweepVictims,
        stderr: BorrowedFd<'_>,
    ) -> Result<Option<Pid>, DcExecClientError> {
        let (signal, name) = match victims {
            SweepVictims::Nothing => (0, String::new()),
            SweepVictims::Job => (nix::libc::SIGKILL, String::new()),
            SweepVictims::Attempt(subtask, attempt) => (nix::libc::SIGKILL, format!("{subtask}.{attempt}")),
        };
        let (pid, reply) = self.send_request(
            &DcExecRequest { signal, name, ..new_job_request(DcExecVerb::Sweep, user_job) },
            stderr,
            None,
        )?;
        if let DcExecOutcome::Started = reply {
            return Ok(Some(pid));
        }
        let _ = reap_blocking(pid);
        self.reply_to_result(reply).map(|_| None)
    }

    /// Has a hook run as root, with its output going to `output`. `name` is as [`DcExecRequest::name`] for this verb, and
    /// `uid` the job's user, or 0. Returns the caller's child that exits with the hook's status; `None` if exec.conf does
    /// not name the program.
    pub fn run_hook(
        &self,
        name: String,
        uid: u32,
        timeout: Duration,
        output: BorrowedFd<'_>,
    ) -> Result<Option<Pid>, DcExecClientError> {
        let first_lease_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        let request =
            DcExecRequest { name, first_lease_ms, ..DcExecRequest::new(DcExecVerb::Hook, uid, [0; 16]) };
        let (pid, reply) = self.send_request(&request, output, None)?;
        if let DcExecOutcome::Started = reply {
            return Ok(Some(pid));
        }
        let _ = reap_blocking(pid);
        self.reply_to_result(reply).map(|_| None)
    }

    /// Connects to the job's starter.
    pub fn connect(&self, user_job: UserJob) -> Result<UnixStream, DcExecClientError> {
        let stream = UnixStream::from(self.call_for_fd(&new_job_request(DcExecVerb::Connect, user_job))?);
        let peer = getsockopt(&stream, PeerCredentials).map_err(|errno| self.os_error(errno))?;
        match peer.uid() {
            found if found == user_job.uid => Ok(stream),
            found => Err(DcExecClientError::WrongOwner { found, requested: user_job.uid }),
        }
    }

    /// Opens a file of the job for reading, such as `result/00000001-a000001.result`.
    ///
    /// # Errors
    /// When the file does not exist, or is not a regular file of the user.
    pub fn open(&self, user_job: UserJob, name: &str) -> Result<File, DcExecClientError> {
        let request = DcExecRequest { name: name.to_owned(), ..new_job_request(DcExecVerb::Open, user_job) };
        self.call_for_fd(&request).map(File::from)
    }

    /// Opens a regular file that the user `uid` owns for reading; `path` is absolute.
    pub fn read(&self, uid: u32, path: &str) -> Result<File, DcExecClientError> {
        let request =
            DcExecRequest { name: path.to_owned(), ..DcExecRequest::new(DcExecVerb::Read, uid, [0; 16]) };
        self.call_for_fd(&request).map(File::from)
    }

    /// Opens the environment of the process of the user `uid` that has the socket with this inode.
    pub fn open_environment(&self, uid: u32, inode: u64) -> Result<File, DcExecClientError> {
        let request = DcExecRequest {
            name: inode.to_string(),
            ..DcExecRequest::new(DcExecVerb::Environ, uid, [0; 16])
        };
        self.call_for_fd(&request).map(File::from)
    }

    /// Sends a signal to the process of a pidfd, as the job's user; SIGKILL also goes to the job's control
    /// group, if there is one.
    ///
    /// # Errors
    /// When there is no target, or it belongs to another user.
    pub fn kill(
        &self,
        user_job: UserJob,
        signal: i32,
        pidfd: Option<BorrowedFd<'_>>,
    ) -> Result<(), DcExecClientError> {
        self.call(&DcExecRequest { signal, ..new_job_request(DcExecVerb::Kill, user_job) }, pidfd)
    }

    /// Sets which of these devices the job's processes may open, or those in the group of one task.
    pub fn restrict_devices(
        &self,
        user_job: UserJob,
        task: Option<&ScriptCgroup>,
        list: &[DeviceAccess],
    ) -> Result<(), DcExecClientError> {
        self.call(
            &DcExecRequest {
                name: task.map(|it| format!("{}/", it.name)).unwrap_or_default()
                    + &DeviceAccess::format_list(list),
                ..new_job_request(DcExecVerb::Devices, user_job)
            },
            None,
        )
    }

    /// Limits the memory of all jobs together.
    pub fn bound_memory(&self, bytes: u64) -> Result<(), DcExecClientError> {
        self.call(
            &DcExecRequest { name: bytes.to_string(), ..DcExecRequest::new(DcExecVerb::Bound, 0, [0; 16]) },
            None,
        )
    }

    pub fn protect_memory(
        &self,
        user_job: UserJob,
        order: dc_exec::MemoryOrder,
    ) -> Result<(), DcExecClientError> {
        self.call(
            &DcExecRequest { name: order.to_string(), ..new_job_request(DcExecVerb::Protect, user_job) },
            None,
        )
    }

    pub fn clear_private_dirs(&self, user_job: UserJob) -> Result<(), DcExecClientError> {
        self.call(&new_job_request(DcExecVerb::Clear, user_job), None)
    }

    /// Makes the control group with this UUID for a user's ssh logins, or changes its limits.
    pub fn prepare_logins(&self, group: UserJob, limits: &LoginLimits) -> Result<(), DcExecClientError> {
        self.call(
            &DcExecRequest { name: limits.to_string(), ..new_job_request(DcExecVerb::Login, group) },
            None,
        )
    }

    /// Kills what runs in a group of ssh logins, and removes it.
    pub fn end_logins(&self, group: UserJob) -> Result<(), DcExecClientError> {
        self.call(&new_job_request(DcExecVerb::Logout, group), None)
    }

    /// Removes the job's directory and control group.
    ///
    /// # Errors
    /// While processes of the job are running, or when something cannot be removed.
    pub fn remove(&self, user_job: UserJob) -> Result<(), DcExecClientError> {
        self.call(&new_job_request(DcExecVerb::Remove, user_job), None)
    }

    fn call(&self, request: &DcExecRequest, pidfd: Option<BorrowedFd<'_>>) -> Result<(), DcExecClientError> {
        self.request_and_reap(request, pidfd).and_then(|reply| self.reply_to_result(reply)).map(drop)
    }

    fn call_for_fd(&self, request: &DcExecRequest) -> Result<OwnedFd, DcExecClientError> {
        self.request_and_reap(request, None)
            .and_then(|reply| self.reply_to_result(reply))?
            .ok_or_else(|| self.no_reply_error())
    }

    fn reply_to_result(&self, reply: DcExecOutcome) -> Result<Option<OwnedFd>, DcExecClientError> {
        match reply {
            DcExecOutcome::Done(handed) => Ok(handed),
            DcExecOutcome::Refused { stage, errno, text } => {
                Err(DcExecClientError::Refused { stage, errno, text })
            }
            DcExecOutcome::Started | DcExecOutcome::NoReply => Err(self.no_reply_error()),
        }
    }

    /// Sends a request, and reaps the dc-exec process.
    fn request_and_reap(
        &self,
        request: &DcExecRequest,
        pidfd: Option<BorrowedFd<'_>>,
    ) -> Result<DcExecOutcome, DcExecClientError> {
        // dc-exec's stderr is discarded: its error message is also in the reply.
        let null = File::options().write(true).open("/dev/null").map_err(|error| self.io_error(&error))?;
        let (pid, reply) = self.send_request(request, null.as_fd(), pidfd)?;
        let _ = reap_blocking(pid);
        Ok(reply)
    }

    fn send_request(
        &self,
        request: &DcExecRequest,
        stderr: BorrowedFd<'_>,
        pidfd: Option<BorrowedFd<'_>>,
    ) -> Result<(Pid, DcExecOutcome), DcExecClientError> {
        let word = |text: &[u8]| CString::new(text).map_err(|_| self.os_error(Errno::EINVAL));
        let words = [word(self.exe.as_os_str().as_bytes())?, word(request.verb.as_str().as_bytes())?];
        let asked =
            DcExecCall::spawn(&words, &[], request, stderr, pidfd).map_err(|errno| self.os_error(errno))?;
        let pid = asked.pid;
        asked.wait().map(|reply| (pid, reply)).map_err(|errno| {
            let _ = dc_host::process::syscalls::reap(WaitTarget::Pid(pid));
            self.os_error(errno)
        })
    }

    fn no_reply_error(&self) -> DcExecClientError {
        DcExecClientError::NoReply { path: self.escaped_path() }
    }

    fn os_error(&self, errno: Errno) -> DcExecClientError {
        DcExecClientError::Os { path: self.escaped_path(), errno }
    }

    fn io_error(&self, error: &io::Error) -> DcExecClientError {
        self.os_error(Errno::from_raw(error.raw_os_error().unwrap_or(nix::libc::EIO)))
    }

    fn escaped_path(&self) -> String {
        self.exe.to_string_lossy().escape_debug().to_string()
    }
}

fn new_job_request(verb: DcExecVerb, user_job: UserJob) -> DcExecRequest {
    DcExecRequest::new(verb, user_job.uid, user_job.job.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const USER_JOB: UserJob = UserJob { job: JobUuid([1; 16]), uid: 4201 };

    #[test]
    fn missing_or_silent_dc_exec_is_an_error() {
        let missing = DcExecClient::new(Path::new("/nonexistent/dc-exec"));
        assert!(matches!(missing.remove(USER_JOB), Err(DcExecClientError::Os { errno: Errno::ENOENT, .. })));
        let other = DcExecClient::new(Path::new("/bin/true"));
        assert!(matches!(other.connect(USER_JOB), Err(DcExecClientError::NoReply { .. })));
        let null = File::options().write(true).open("/dev/null").unwrap();
        let started =
            other.start(USER_JOB, [0; 32], Duration::from_secs(1), &Default::default(), null.as_fd());
        assert!(matches!(started, Err(DcExecClientError::NoReply { .. })), "{started:?}");
    }
}
