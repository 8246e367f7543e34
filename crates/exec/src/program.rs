//! The main program, which fixes the order of all checks. No request is read before the caller is identified.

use crate::cgroup::JobCgroupParent;
use crate::config::{CONFIG_BYTES_MAX, CONFIG_PATH, DcExecConfig};
use crate::devices::restrict_devices;
use crate::directory::JobsRootDir;
use crate::hook::{RunningHook, check_is_roots, start_hook};
use crate::kill::{PIDFD_NUMBER, kill};
use crate::login::{end_logins, prepare_login_cgroup};
use crate::pam::PamStep;
use crate::remove::remove;
use crate::reply::{DcExecReply, DcExecReplyStatus};
use crate::request::{DcExecRequest, DcExecVerb, HOOK_BYTES_MAX, REQUEST_BYTES};
use crate::stage::{DcExecRefusal, Stage};
use crate::start::{exec_sweep_helper, open_starter, set_limits, start};
use crate::trusted::{self, TrustedFileKind, TrustedOwners};
use crate::{account, pass_fd, private_dirs, protection, syscalls};
use nix::errno::Errno;
use nix::sys::socket::{ControlMessage, MsgFlags, Shutdown, sendmsg, shutdown};
use nix::sys::stat::{Mode, umask};
use nix::unistd::{Gid, Uid, alarm, chdir, geteuid, getuid, setresgid, setresuid, write};
use std::fs::File;
use std::io::{IoSlice, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::process::ExitCode;

const USAGE: &str = "usage: dc-exec check | start | kill | remove | open | connect | sweep | devices | read\n\
    \x20            | hook | login | logout | bound | protect | clear | environ\n\
    All but check take a request from standard input, as dcd writes it, and answer on standard\n\
    output. What is allowed stands in /etc/dc/exec.conf. See dc-exec(8).\n\
    ssh-admit, ssh-prepare and ssh-adopt are for PAM. See dc-ssh(7).\n";
const EXIT_FAILED: u8 = 125;
/// Time limit for a run of dc-exec, except for the removal of files and for a hook.
const REQUEST_TIMEOUT_SECONDS: u32 = 30;

/// The descriptor on which dc-exec replies to dcd: its original standard output, which the starter never gets.
#[derive(Debug)]
pub struct DcExecReplyChannel(OwnedFd);

impl DcExecReplyChannel {
    pub fn send(&self, reply: &DcExecReply) -> nix::Result<()> {
        let bytes = reply.encode();
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            match write(&self.0, rest) {
                Ok(count) => rest = &rest[count..],
                Err(Errno::EINTR) => {}
                Err(errno) => return Err(errno),
            }
        }
        Ok(())
    }

    /// Sends the reply that the request is done, and passes a descriptor with it.
    fn send_fd(&self, fd: BorrowedFd<'_>) -> nix::Result<()> {
        let bytes = DcExecReply::from_status(DcExecReplyStatus::Done).encode();
        let (fds, slices) = ([fd.as_raw_fd()], [IoSlice::new(&bytes)]);
        let rights = [ControlMessage::ScmRights(&fds)];
        match sendmsg::<()>(self.0.as_raw_fd(), &slices, &rights, MsgFlags::MSG_NOSIGNAL, None)? {
            count if count == bytes.len() => Ok(()),
            _ => Err(Errno::EMSGSIZE),
        }
    }
}

pub fn main() -> ExitCode {
    let args: Vec<_> = std::env::args_os().skip(1).take(2).collect();
    let word = match &args[..] {
        [word] => word.to_str().unwrap_or_default(),
        _ => "",
    };
    if let Some(step) = PamStep::from_word(word) {
        return run_pam_step(step);
    }
    match (word, DcExecVerb::ALL.into_iter().find(|verb| verb.as_str() == word)) {
        (_, Some(verb)) => serve_request(verb),
        ("check", _) => check_installation(),
        ("-h" | "--help", _) => print_and_exit(USAGE, ExitCode::SUCCESS),
        ("-V" | "--version", _) => {
            print_and_exit(concat!("dc-exec ", env!("CARGO_PKG_VERSION"), "\n"), ExitCode::SUCCESS)
        }
        _ => {
            let _ = std::io::stderr().write_all(USAGE.as_bytes());
            ExitCode::from(EXIT_FAILED)
        }
    }
}

fn print_and_exit(text: &str, code: ExitCode) -> ExitCode {
    match std::io::stdout().write_all(text.as_bytes()) {
        Ok(()) => code,
        Err(_) => ExitCode::from(EXIT_FAILED),
    }
}

/// How dc-exec completed a request, which decides its reply.
enum VerbCompletion {
    Done,
    PassFd(OwnedFd),
    /// The child that removes files has sent the error already.
    AlreadyReplied,
    AwaitHook(RunningHook),
}

fn serve_request(verb: DcExecVerb) -> ExitCode {
    // Before anything is opened: all descriptors open here are the caller's.
    let (first, pidfd) = if verb == DcExecVerb::Kill {
        (PIDFD_NUMBER as u32 + 1, syscalls::inherited_fd(PIDFD_NUMBER))
    } else {
        (PIDFD_NUMBER as u32, None)
    };
    let closed = syscalls::close_from(first, false);
    let Ok(reply_channel) = std::io::stdout().as_fd().try_clone_to_owned().map(DcExecReplyChannel) else {
        return ExitCode::from(EXIT_FAILED);
    };
    let end = closed
        .map_err(DcExecRefusal::from_errno(Stage::Descriptors, "cannot be closed"))
        .and_then(|()| try_serve_request(verb, &reply_channel, pidfd));
    let sent = match end {
        Ok(VerbCompletion::AwaitHook(hook)) => {
            let _ = reply_channel.send(&DcExecReply::from_status(DcExecReplyStatus::AboutToExec));
            let _ = shutdown(reply_channel.0.as_raw_fd(), Shutdown::Both);
            return ExitCode::from(hook.wait().unwrap_or(EXIT_FAILED));
        }
        Ok(VerbCompletion::Done) => reply_channel.send(&DcExecReply::from_status(DcExecReplyStatus::Done)),
        Ok(VerbCompletion::PassFd(fd)) => reply_channel.send_fd(fd.as_fd()),
        Ok(VerbCompletion::AlreadyReplied) => return ExitCode::from(EXIT_FAILED),
        Err(refused) => {
            let _ = reply_channel.send(&DcExecReply::from(&refused));
            print_refusal(&refused);
            return ExitCode::from(EXIT_FAILED);
        }
    };
    if sent.is_ok() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) }
}

fn print_refusal(refused: &DcExecRefusal) {
    let line = format!("dc-exec: {}\n", refused.printable_line());
    let _ = std::io::stderr().write_all(line.as_bytes());
}

fn try_serve_request(
    verb: DcExecVerb,
    reply_channel: &DcExecReplyChannel,
    pidfd: Option<BorrowedFd<'_>>,
) -> Result<VerbCompletion, DcExecRefusal> {
    let uid = getuid();
    become_root()?;
    let config = read_config()?;
    let caller = account::check_caller(&config, uid)?;
    let request = read_request(verb)?;
    let user = || account::find_account(&config, request.uid, caller);
    match verb {
        DcExecVerb::Start => {
            start(&config, &request, &user()?, caller, reply_channel).map(|()| VerbCompletion::Done)
        }
        DcExecVerb::Sweep => exec_sweep_helper(&config, &request, &user()?, caller, reply_channel)
            .map(|()| VerbCompletion::Done),
        DcExecVerb::Kill => kill(&config, &request, &user()?, caller, pidfd).map(|()| VerbCompletion::Done),
        DcExecVerb::Remove => {
            let answered = remove(&config, &request, &user()?, caller, reply_channel)?;
            Ok(if answered { VerbCompletion::AlreadyReplied } else { VerbCompletion::Done })
        }
        DcExecVerb::Login => prepare_login_cgroup(&config, &request, caller).map(|()| VerbCompletion::Done),
        DcExecVerb::Logout => end_logins(&config, &request, &user()?, caller).map(|()| VerbCompletion::Done),
        DcExecVerb::Bound => {
            protection::bound_all_jobs(&config, &request, caller).map(|()| VerbCompletion::Done)
        }
        DcExecVerb::Protect => {
            protection::protect_job(&config, &request, &user()?, caller).map(|()| VerbCompletion::Done)
        }
        DcExecVerb::Clear => private_dirs::clear(&config, &request, &user()?).map(|()| VerbCompletion::Done),
        DcExecVerb::Open => {
            pass_fd::open_job_file(&config, &request, &user()?, caller).map(VerbCompletion::PassFd)
        }
        DcExecVerb::Environ => {
            pass_fd::open_environment(&config, &request, &user()?).map(VerbCompletion::PassFd)
        }
        DcExecVerb::Read => pass_fd::open_own_file(&config, &request, &user()?).map(VerbCompletion::PassFd),
        DcExecVerb::Hook => {
            Ok(start_hook(&config, &request, caller)?.map_or(VerbCompletion::Done, VerbCompletion::AwaitHook))
        }
        DcExecVerb::Connect => {
            pass_fd::connect_to_starter(&config, &request, &user()?, caller).map(VerbCompletion::PassFd)
        }
        // dcd's event loop waits for this verb, so no directory service is queried: only a start creates the user's
        // cgroup.
        DcExecVerb::Devices => restrict_devices(&config, &request, caller).map(|()| VerbCompletion::Done),
    }
}

/// Becomes root entirely, so that the caller can neither signal nor limit this process, and resets what the
/// caller could prepare: variables, signals, directory, umask.
fn become_root() -> Result<(), DcExecRefusal> {
    let by = |what: &str| DcExecRefusal::from_errno(Stage::Root, what.to_owned());
    syscalls::clear_environment().map_err(by("environment"))?;
    if geteuid().as_raw() != 0 {
        return Err(DcExecRefusal::by_policy(
            Stage::Root,
            "not installed setuid root: chown root:dc, chmod 4750, not on nosuid",
        ));
    }
    let (root, group) = (Uid::from_raw(0), Gid::from_raw(0));
    setresuid(root, root, root).map_err(by("setresuid"))?;
    setresgid(group, group, group).map_err(by("setresgid"))?;
    syscalls::reset_signals().map_err(by("signals"))?;
    umask(Mode::from_bits_truncate(0o077));
    chdir("/").map_err(by("/"))?;
    alarm::set(REQUEST_TIMEOUT_SECONDS);
    Ok(())
}

fn read_config() -> Result<DcExecConfig, DcExecRefusal> {
    let file =
        trusted::open(Path::new(CONFIG_PATH), TrustedFileKind::File, TrustedOwners::ROOT, Stage::Config)?;
    let bytes = read_all(File::from(file), CONFIG_BYTES_MAX, Stage::Config)?;
    DcExecConfig::parse(&bytes).map_err(|error| DcExecRefusal::by_policy(Stage::Config, error.to_string()))
}

fn read_request(verb: DcExecVerb) -> Result<DcExecRequest, DcExecRefusal> {
    let refuse = |why: &str| DcExecRefusal::by_policy(Stage::Request, why);
    let input = std::io::stdin().as_fd().try_clone_to_owned().map_err(|_| refuse("no standard input"))?;
    let bytes = read_all(File::from(input), REQUEST_BYTES + HOOK_BYTES_MAX, Stage::Request)?;
    let request = DcExecRequest::decode(&bytes).map_err(|error| refuse(&error.to_string()))?;
    if request.verb == verb { Ok(request) } else { Err(refuse("its verb differs from the command line's")) }
}

/// Reads a file to its end, but at most one byte more than `bytes_max`.
fn read_all(file: File, bytes_max: usize, stage: Stage) -> Result<Vec<u8>, DcExecRefusal> {
    let mut bytes = Vec::with_capacity(bytes_max + 1);
    let read = file.take(bytes_max as u64 + 1).read_to_end(&mut bytes);
    read.map_err(|error| {
        DcExecRefusal::from_errno(stage, "read")(error.raw_os_error().map_or(Errno::EIO, Errno::from_raw))
    })?;
    Ok(bytes)
}

/// Runs a step of an ssh login. sshd shows the user what is printed.
fn run_pam_step(step: PamStep) -> ExitCode {
    let name = std::env::var("PAM_USER").unwrap_or_default();
    let run = || {
        // dcd's user may execute this file too, and must not choose the process that is moved.
        if !getuid().is_root() {
            return Err(DcExecRefusal::by_policy(
                Stage::Caller,
                "only root may run the steps of an ssh login",
            ));
        }
        // Also where PAM's file lacks the lines that skip these steps for root.
        if name == "root" {
            return Ok(());
        }
        become_root()?;
        step.run(&read_config()?, &name)
    };
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(refused) => {
            print_and_exit(&format!("dc: {}\n", refused.printable_line()), ExitCode::from(EXIT_FAILED))
        }
    }
}

/// Runs `dc-exec check`, which verifies everything about the installation that can be checked without a request.
fn check_installation() -> ExitCode {
    match try_check_installation() {
        Ok(text) => print_and_exit(&text, ExitCode::SUCCESS),
        Err(refused) => {
            print_refusal(&refused);
            ExitCode::from(EXIT_FAILED)
        }
    }
}

fn try_check_installation() -> Result<String, DcExecRefusal> {
    let uid = getuid();
    syscalls::close_from(3, false)
        .map_err(DcExecRefusal::from_errno(Stage::Descriptors, "cannot be closed"))?;
    become_root()?;
    let config = read_config()?;
    // Root may run the check too; it then verifies that the caller's name is known.
    let caller = match account::check_caller(&config, uid) {
        Err(_) if uid.is_root() => account::allowed_caller_uid(&config)?,
        other => other?,
    };
    open_starter(&config)?;
    for named in &config.root_hooks {
        let is_pattern = named.to_string_lossy().contains(['*', '?', '[']);
        check_is_roots(named.parent().filter(|_| is_pattern).unwrap_or(named))?;
    }
    JobsRootDir::open(&config, caller)?;
    let groups = match JobCgroupParent::open(&config, caller)?.first() {
        Some(_) => "a control group each",
        None => "no control groups",
    };
    set_limits(&config)?;
    let rights = if config.no_new_privs { "set" } else { "not set" };
    Ok(format!("dc-exec: well: for user {caller}, {groups}, no_new_privs {rights}\n"))
}
