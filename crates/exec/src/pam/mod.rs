//! The steps of an ssh login, which sshd runs as root through pam_exec (dc-ssh(7)). dcd says which job the user has.
//! With a false answer it can admit only a user who may run jobs, and only to a group of that user's logins.

pub mod answer;
mod environment_file;

use crate::account;
use crate::cgroup::{JobCgroupParent, write_cgroup_file};
use crate::config::{CONFIG_PATH, DcExecConfig};
use crate::request::{DcExecRequest, DcExecVerb};
use crate::stage::{DcExecRefusal, Stage};
use answer::{LOGIN_ANSWER_BYTES_MAX, LoginAnswer};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockType, UnixAddr, connect, getsockopt, send, socket,
};
use nix::unistd::{Pid, User, getppid, read};
use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;
use std::time::{Duration, Instant};

/// How long a login waits for dcd, which may be restarting.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PamStep {
    /// PAM's account phase: refuses a user without a job.
    Admit,
    /// The session phase, before pam_env: chooses the job, and writes its variables.
    Prepare,
    /// After pam_env: moves sshd's process into the job's group.
    Adopt,
}

impl PamStep {
    pub fn from_word(word: &str) -> Option<Self> {
        match word {
            "ssh-admit" => Some(Self::Admit),
            "ssh-prepare" => Some(Self::Prepare),
            "ssh-adopt" => Some(Self::Adopt),
            _ => None,
        }
    }

    /// Carries out this step for the user with this name.
    pub fn run(self, config: &DcExecConfig, name: &str) -> Result<(), DcExecRefusal> {
        let caller = account::allowed_caller_uid(config)?;
        let found = User::from_name(name).map_err(DcExecRefusal::from_errno(Stage::Account, name))?;
        let uid = found.ok_or_else(|| refusal("PAM_USER names no user of this node"))?.uid.as_raw();
        account::find_account(config, uid, caller)?;
        match self {
            Self::Admit => ask_for_job(config, uid, caller).map(drop),
            Self::Prepare => {
                environment_file::write(getppid(), &ask_for_job(config, uid, caller)?.to_string())
            }
            Self::Adopt => adopt(config, getppid(), uid, caller),
        }
    }
}

fn refusal(why: impl Into<String>) -> DcExecRefusal {
    DcExecRefusal::by_policy(Stage::Login, why)
}

/// Returns dcd's answer, if it admits the user.
fn ask_for_job(config: &DcExecConfig, uid: u32, caller: u32) -> Result<LoginAnswer, DcExecRefusal> {
    let path =
        config.ssh_socket.as_ref().ok_or_else(|| refusal(format!("{CONFIG_PATH} has no ssh_socket")))?;
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    while Instant::now() < deadline {
        match ask_dcd(path, uid, caller, deadline) {
            Some(admitted @ LoginAnswer::Admitted { .. }) => return Ok(admitted),
            Some(LoginAnswer::NoJob) => {
                return Err(refusal("you have no job on this node; salloc or sbatch gets you one"));
            }
            Some(LoginAnswer::NoScheduler) => {
                return Err(refusal(
                    "this node knows no job of yours, and cannot ask the scheduler; try again later",
                ));
            }
            Some(LoginAnswer::Failed) => {
                return Err(refusal(
                    "the login cannot be limited to your job; dcd's log tells operators why",
                ));
            }
            None => std::thread::sleep(RETRY_INTERVAL),
        }
    }
    Err(refusal("dcd does not answer on this node; try again later"))
}

/// The host and the port from which the login comes, with a space between them. The environment has been cleared, but
/// the kernel still shows the one from PAM.
fn origin() -> Vec<u8> {
    let environment = std::fs::read("/proc/self/environ").unwrap_or_default();
    let value =
        |prefix: &[u8]| environment.split(|byte| *byte == 0).find_map(|entry| entry.strip_prefix(prefix));
    let host = value(b"PAM_RHOST=").unwrap_or_default();
    let connection = value(b"SSH_CONNECTION=").unwrap_or_default();
    let port = connection.split(|byte| *byte == b' ').nth(1).unwrap_or_default();
    [host, port].join(&b' ')
}

fn ask_dcd(path: &Path, uid: u32, caller: u32, deadline: Instant) -> Option<LoginAnswer> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let stream = socket(AddressFamily::Unix, SockType::Stream, flags, None).ok()?;
    connect(stream.as_raw_fd(), &UnixAddr::new(path).ok()?).ok()?;
    // The path is in dcd's directory, and could lead to another service.
    getsockopt(&stream, PeerCredentials).ok().filter(|peer| peer.uid() == caller)?;
    let question = [&uid.to_le_bytes()[..], &origin()].concat();
    send(stream.as_raw_fd(), &question, MsgFlags::MSG_NOSIGNAL).ok()?;
    let (mut bytes, mut length) = ([0; LOGIN_ANSWER_BYTES_MAX], 0);
    loop {
        let left = PollTimeout::try_from(deadline.checked_duration_since(Instant::now())?).ok()?;
        poll(&mut [PollFd::new(stream.as_fd(), PollFlags::POLLIN)], left).ok()?;
        match read(&stream, &mut bytes[length..]) {
            // A dcd that reads only the user's id resets the connection after its answer.
            Ok(0) | Err(Errno::ECONNRESET) => {
                return LoginAnswer::parse(std::str::from_utf8(&bytes[..length]).ok()?);
            }
            Ok(count) => length += count,
            Err(_) => return None,
        }
    }
}

/// Moves sshd's process into the group that dcd has had made. If the job has ended since, the group is gone.
fn adopt(config: &DcExecConfig, sshd: Pid, uid: u32, caller: u32) -> Result<(), DcExecRefusal> {
    // The file also shows that the parent is still sshd, and no process that has inherited an orphan.
    let Some(LoginAnswer::Admitted { group, .. }) = LoginAnswer::parse(&environment_file::take(sshd)?) else {
        return Err(refusal("no job was chosen for this login"));
    };
    let request = DcExecRequest::new(DcExecVerb::Login, uid, group);
    for parent in JobCgroupParent::open(config, caller)? {
        let group = parent.find(&request)?.ok_or_else(|| refusal("your job on this node has just ended"))?;
        write_cgroup_file(&group, "cgroup.procs", sshd.to_string())
            .map_err(DcExecRefusal::from_errno(Stage::Cgroup, "cannot enter that of your job"))?;
    }
    Ok(())
}
