//! Runs a prolog, an epilog or a health check as root, if exec.conf names it. dc-exec stays its parent, because the
//! caller cannot kill it, and exits with its status.
//!
//! The request's name is the program, then a line `NAME=value` for each variable. Its user is the job's, or 0 for a
//! health check.

use crate::account::{self, JobUserAccount};
use crate::config::DcExecConfig;
use crate::hook_variables::{is_allowed_hook_variable, slurm_command_variables, user_variables};
use crate::request::DcExecRequest;
use crate::stage::{DcExecRefusal, Stage};
use crate::{start, syscalls};
use nix::errno::Errno;
use nix::sys::resource::{RLIM_INFINITY, Resource, setrlimit};
use nix::sys::signal::{Signal, killpg};
use nix::sys::stat::{Mode, umask};
use nix::unistd::{Pid, alarm, setgroups};
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Component, Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// As the kernel's limit.
const SYMLINKS_MAX: usize = 40;
/// The user of a health check's variables. A script that expects a job must not find them empty.
const NOBODY: (u32, u32, &str) = (65534, 65534, "nobody");
const SIGNAL_STATUS_BASE: i32 = 128;

#[derive(Debug)]
pub struct RunningHook {
    child: Child,
    timeout: Duration,
}

/// Whether a line of exec.conf names the program, its directory, or a pattern that it matches.
fn is_named(config: &DcExecConfig, program: &Path) -> bool {
    let is_plain = program.components().collect::<PathBuf>().as_os_str() == program.as_os_str()
        && program.components().all(|part| matches!(part, Component::RootDir | Component::Normal(_)));
    let matches = |named: &PathBuf| {
        named == program
            || syscalls::matches_glob(named, program)
            || syscalls::matches_glob(&named.join("*"), program)
    };
    is_plain && config.root_hooks.iter().any(matches)
}

fn io_refusal(path: &Path) -> impl FnOnce(std::io::Error) -> DcExecRefusal {
    let refusal = DcExecRefusal::from_errno(Stage::Hook, path.display().to_string());
    move |error| refusal(error.raw_os_error().map_or(Errno::EIO, Errno::from_raw))
}

/// Checks that only root can change what a path leads to, through all its symbolic links. So it leads to the same file
/// when it is executed.
pub fn check_is_roots(path: &Path) -> Result<(), DcExecRefusal> {
    let parts = |path: &Path| path.components().rev().map(|it| it.as_os_str().to_owned()).collect();
    let (mut at, mut rest, mut links): (PathBuf, Vec<OsString>, _) = (PathBuf::new(), parts(path), 0);
    while let Some(part) = rest.pop() {
        if part == ".." {
            at.pop();
            continue;
        }
        at.push(part);
        let refuse =
            |why: &str| Err(DcExecRefusal::by_policy(Stage::Hook, format!("{} {why}", at.display())));
        let found = std::fs::symlink_metadata(&at).map_err(io_refusal(&at))?;
        if found.uid() != 0 {
            return refuse(&format!("belongs to user {}: chown it to root", found.uid()));
        } else if !found.is_symlink() && found.mode() & 0o022 != 0 {
            return refuse("is writable by others: chmod go-w");
        } else if found.is_symlink() {
            links += 1;
            if links > SYMLINKS_MAX {
                return refuse("is a loop of symbolic links");
            }
            rest.append(&mut parts(&std::fs::read_link(&at).map_err(io_refusal(&at))?));
            at.pop();
        }
    }
    Ok(())
}

/// Starts the hook; `None` if exec.conf does not name it.
pub fn start_hook(
    config: &DcExecConfig,
    request: &DcExecRequest,
    caller: u32,
) -> Result<Option<RunningHook>, DcExecRefusal> {
    let mut lines = request.name.split('\n');
    let program = Path::new(lines.next().unwrap_or_default());
    if !is_named(config, program) {
        return Ok(None);
    }
    check_is_roots(program)?;
    let mut command = Command::new(program);
    command.env_clear().envs([("SLURM_JOB_ID", "0"), ("SLURM_JOBID", "0"), ("DC_JOB_ID", "0")]);
    for line in lines {
        let variable = line.split_once('=').filter(|(name, value)| is_allowed_hook_variable(name, value));
        let refusal = || DcExecRefusal::by_policy(Stage::Request, format!("a hook may not get {line:.80}"));
        command.envs([variable.ok_or_else(refusal)?]);
    }
    let user = (request.uid != 0).then(|| account::find_account(config, request.uid, caller)).transpose()?;
    let of_account = |it: &'_ JobUserAccount| user_variables(it.uid.as_raw(), it.gid.as_raw(), &it.name);
    command.envs(user.as_ref().map_or_else(|| user_variables(NOBODY.0, NOBODY.1, NOBODY.2), of_account));
    let commands = config.starter.with_file_name("slurm");
    let is_trusted = check_is_roots(&commands.join("squeue")).is_ok();
    command.envs(slurm_command_variables(is_trusted.then_some(&commands)));

    start::detach_from_caller()?;
    setgroups(&[]).map_err(DcExecRefusal::from_errno(Stage::Groups, "root's"))?;
    // The caller must not make root's script fail halfway. Root of a container may not be allowed to raise limits.
    use Resource::{RLIMIT_AS, RLIMIT_CPU, RLIMIT_DATA, RLIMIT_FSIZE};
    for resource in [RLIMIT_AS, RLIMIT_CPU, RLIMIT_DATA, RLIMIT_FSIZE] {
        let _ = setrlimit(resource, RLIM_INFINITY, RLIM_INFINITY);
    }
    let _ = setrlimit(Resource::RLIMIT_NOFILE, 1024, 4096);
    let _ = setrlimit(Resource::RLIMIT_STACK, 8 << 20, RLIM_INFINITY);
    umask(Mode::from_bits_truncate(0o022));
    command.stdin(Stdio::null()).stdout(std::io::stderr()).process_group(0);
    let child = command.spawn().map_err(io_refusal(program))?;
    alarm::cancel();
    Ok(Some(RunningHook { child, timeout: Duration::from_millis(request.first_lease_ms.into()) }))
}

impl RunningHook {
    /// Waits for the hook, whose process group is killed at its timeout. Returns its status as a shell would.
    pub fn wait(mut self) -> Option<u8> {
        let (group, timeout) = (Pid::from_raw(i32::try_from(self.child.id()).ok()?), self.timeout);
        let timer = std::thread::Builder::new().spawn(move || {
            std::thread::sleep(timeout);
            killpg(group, Signal::SIGKILL)
        });
        if timer.is_err() {
            let _ = killpg(group, Signal::SIGKILL);
        }
        let status = self.child.wait().ok()?;
        u8::try_from(status.code().or(status.signal().map(|signal| SIGNAL_STATUS_BASE + signal))?).ok()
    }
}
