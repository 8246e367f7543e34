//! Starts the starter by exec. The starter inherits nothing of the caller's but standard error, the control group where
//! none is configured, and resource limits that the configuration does not set.

use crate::account::JobUserAccount;
use crate::cgroup::JobCgroupParent;
use crate::config::DcExecConfig;
use crate::directory::JobsRootDir;
use crate::program::DcExecReplyChannel;
use crate::reply::{DcExecReply, DcExecReplyStatus};
use crate::request::DcExecRequest;
use crate::stage::{DcExecRefusal, Stage};
use crate::syscalls;
use crate::trusted::{self, TrustedFileKind, TrustedOwners};
use crate::user::become_user;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, open};
use nix::sys::resource::setrlimit;
use nix::sys::stat::{Mode, fstat};
use nix::unistd::{Pid, alarm, dup2_stdin, dup2_stdout, execveat, getpid, getsid, setsid};
use std::ffi::{CString, OsStr};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;

/// The starter's PATH; a rank has the job's own.
const STARTER_PATH_VALUE: &str = "/usr/local/bin:/usr/bin:/bin";
/// The starter's command-line option that gives the length of its first lease, in milliseconds.
const FIRST_LEASE_OPTION: &str = "--first-lease-ms";
/// The file that sets the process's protection from the OOM killer.
const OOM_SCORE_ADJ_PATH: &str = "/proc/self/oom_score_adj";

/// Replaces this process with the job's starter, running as the job's user. Does not return on success.
pub fn start(
    config: &DcExecConfig,
    request: &DcExecRequest,
    user: &JobUserAccount,
    caller: u32,
    reply_channel: &DcExecReplyChannel,
) -> Result<(), DcExecRefusal> {
    let starter = open_starter(config)?;
    let groups = JobCgroupParent::open(config, caller)?;
    JobsRootDir::open(config, caller)?.find_or_create(request, user)?;
    let directory = config.jobs.join(request.job_uuid_text());
    let lease = request.first_lease_ms.to_string();
    let first = [
        "dc-starter".as_ref(),
        "serve".as_ref(),
        directory.as_os_str(),
        FIRST_LEASE_OPTION.as_ref(),
        lease.as_ref(),
    ];
    let argv: Vec<_> =
        first.into_iter().map(c_string).take(if request.first_lease_ms == 0 { 3 } else { 5 }).collect();
    let environment = starter_environment(request, user, directory.as_os_str());
    let options = crate::StartOptions::parse(&request.name).unwrap_or_default();
    let in_script = DcExecRequest { name: options.script_limit, ..request.clone() };
    let outermost = DcExecRequest { job: options.outer_job.unwrap_or(request.job), ..request.clone() };
    let before = || {
        for parent in &groups {
            parent.enter(&in_script, user, crate::job_processes_max(config))?;
        }
        crate::private_dirs::enter(config, &outermost, user)
    };
    become_starter(
        config,
        &user.with_group(options.group),
        reply_channel,
        &starter,
        (&argv, &environment),
        before,
    )
}

/// Runs the starter's program as the job's user, to inspect the job's directory or to kill what a starter
/// left: only that user can read the environment by which the job's processes are recognised. Returns `Ok`
/// where the job has no directory; otherwise does not return on success.
pub fn exec_sweep_helper(
    config: &DcExecConfig,
    request: &DcExecRequest,
    user: &JobUserAccount,
    caller: u32,
    reply_channel: &DcExecReplyChannel,
) -> Result<(), DcExecRefusal> {
    let starter = open_starter(config)?;
    if JobsRootDir::open(config, caller)?.find(request, user)?.is_none() {
        return Ok(());
    }
    let (directory, job) = (config.jobs.join(request.job_uuid_text()), request.job_uuid_text());
    let victims = if request.name.is_empty() { "kill" } else { &request.name };
    let args: [&OsStr; 5] =
        ["dc-starter".as_ref(), "sweep".as_ref(), directory.as_os_str(), job.as_ref(), victims.as_ref()];
    let argv: Vec<_> = args.into_iter().map(c_string).take(if request.signal == 0 { 4 } else { 5 }).collect();
    // Without the job's tag: with it, this process would be among those to be killed.
    let environment = [c_string(OsStr::from_bytes(&[b"PATH=", STARTER_PATH_VALUE.as_bytes()].concat()))];
    // Version 1 cannot kill a group at once: the sweep kills the ranks' groups, which it finds below its own.
    let groups = if request.signal == 0 { Vec::new() } else { JobCgroupParent::open(config, caller)? };
    let before =
        || groups.iter().filter(|it| !it.is_v2).try_for_each(|groups| groups.enter(request, user, None));
    become_starter(config, user, reply_channel, &starter, (&argv, &environment), before)
}

fn become_starter(
    config: &DcExecConfig,
    user: &JobUserAccount,
    reply_channel: &DcExecReplyChannel,
    starter: &OwnedFd,
    (argv, environment): (&[CString], &[CString]),
    before: impl FnOnce() -> Result<(), DcExecRefusal>,
) -> Result<(), DcExecRefusal> {
    let null = open("/dev/null", OFlag::O_RDWR | OFlag::O_CLOEXEC, Mode::empty())
        .map_err(DcExecRefusal::from_errno(Stage::Descriptors, "/dev/null"))?;

    detach_from_caller()?;
    before()?;
    set_limits(config)?;
    become_user(user, config.no_new_privs)?;
    let descriptors = || DcExecRefusal::from_errno(Stage::Descriptors, "cannot be replaced");
    dup2_stdin(&null).map_err(descriptors())?;
    dup2_stdout(&null).map_err(descriptors())?;
    syscalls::close_from(3, true).map_err(descriptors())?;
    syscalls::reset_signals().map_err(DcExecRefusal::from_errno(Stage::Exec, "signals"))?;
    alarm::cancel();
    reply_channel
        .send(&DcExecReply::from_status(DcExecReplyStatus::AboutToExec))
        .map_err(DcExecRefusal::from_errno(Stage::Exec, "cannot answer"))?;
    let Err(errno) = execveat(starter, c"", argv, environment, AtFlags::AT_EMPTY_PATH);
    Err(DcExecRefusal::from_errno(Stage::Exec, config.starter.display().to_string())(errno))
}

/// Sets the configured limits for this process and its descendants.
///
/// # Errors
/// The limit that cannot be set: root in a container may not be allowed to raise limits.
pub fn set_limits(config: &DcExecConfig) -> Result<(), DcExecRefusal> {
    config.limits.iter().try_for_each(|limit| {
        let what = format!("{:?}", limit.resource);
        setrlimit(limit.resource, limit.max, limit.max)
            .map_err(DcExecRefusal::from_errno(Stage::Limits, what))
    })
}

/// Opens and checks the starter's executable, so that the file executed is the file checked.
///
/// # Errors
/// When anybody but root could change the file, or it is setuid or setgid.
pub fn open_starter(config: &DcExecConfig) -> Result<OwnedFd, DcExecRefusal> {
    let file = trusted::open(&config.starter, TrustedFileKind::File, TrustedOwners::ROOT, Stage::Starter)?;
    let refusal =
        |why: &str| DcExecRefusal::by_policy(Stage::Starter, format!("{} {why}", config.starter.display()));
    let mode = fstat(&file).map_err(DcExecRefusal::from_errno(Stage::Starter, "fstat"))?.st_mode;
    if mode & 0o6000 != 0 {
        return Err(refusal("is setuid or setgid: chmod 755"));
    }
    if mode & 0o001 == 0 {
        return Err(refusal("is not executable by everybody: chmod 755"));
    }
    Ok(file)
}

/// The starter's environment, built from scratch. The job's own variables travel to the starter, which sets
/// them at the last exec.
fn starter_environment(request: &DcExecRequest, user: &JobUserAccount, directory: &OsStr) -> Vec<CString> {
    let entry = |name: &str, value: &OsStr| {
        c_string(OsStr::from_bytes(&[name.as_bytes(), b"=", value.as_bytes()].concat()))
    };
    vec![
        entry("PATH", STARTER_PATH_VALUE.as_ref()),
        entry("HOME", user.home.as_os_str()),
        entry("USER", user.name.as_ref()),
        entry("LOGNAME", user.name.as_ref()),
        entry("SHELL", user.shell.as_os_str()),
        entry("DC_JOB_UUID", request.job_uuid_text().as_ref()),
        entry("DC_SPOOL", directory),
    ]
}

/// A C string of text without zero bytes, such as from the system's accounts.
fn c_string(text: &OsStr) -> CString {
    CString::new(text.as_bytes()).unwrap_or_default()
}

/// Starts a new session, drops the caller's keys, and drops dcd's protection from the out-of-memory killer.
pub fn detach_from_caller() -> Result<(), DcExecRefusal> {
    let refusal = |what: &str| DcExecRefusal::from_errno(Stage::ProcessSetup, what.to_owned());
    let leads = || getsid(None).is_ok_and(|session: Pid| session == getpid());
    match setsid() {
        Ok(_) => {}
        Err(Errno::EPERM) if leads() => {}
        Err(errno) => return Err(refusal("setsid")(errno)),
    }
    match syscalls::join_new_keyring() {
        // The kernel has no keys, or a sandbox hides them: then none are inherited either.
        Ok(()) | Err(Errno::ENOSYS | Errno::EPERM) => {}
        Err(errno) => return Err(refusal("keyring")(errno)),
    }
    let failed = |error: std::io::Error| {
        refusal(OOM_SCORE_ADJ_PATH)(error.raw_os_error().map_or(Errno::EIO, Errno::from_raw))
    };
    let protected = std::fs::read_to_string(OOM_SCORE_ADJ_PATH).map_err(failed)?;
    if protected.starts_with('-') {
        std::fs::write(OOM_SCORE_ADJ_PATH, "0").map_err(failed)?;
    }
    Ok(())
}
