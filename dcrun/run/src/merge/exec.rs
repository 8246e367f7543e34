//! Merges through a user's command, which /bin/sh runs once every result is verified. The command reads the
//! concatenated results on stdin, and is also given a list of their locations.
//!
//! The command is a child of dcrun and dies with it. It carries the job's tag, so a resume can kill leftovers before
//! running it again. The event loop signals it through a [`MergeStopper`].

use super::MergeFailure;
use crate::console::ConsoleWriter;
use dc_host::launch::{ProcessLaunchPlan, ProcessLauncher};
use dc_host::process::syscalls::{
    PidFd, ProcessTermination, WaitTarget, peek_exited_child, reap, signal_group,
};
use dc_merge::{MergePart, ResultStreamError};
use dc_model::{CpuSet, exit};
use dc_spool::result::ResultStore;
use nix::libc;
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::signal::SigSet;
use nix::unistd::Pid;
use std::ffi::{CString, OsStr};
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::ffi::OsStrExt;
use std::sync::{Arc, Mutex, PoisonError};

/// The longest time between two checks of a running merge command, in milliseconds. Its exit is noticed at once.
const MERGE_COMMAND_POLL_MS: u16 = 60_000;

/// The context in which a merge command starts, apart from the variables that describe the results.
#[derive(Clone, Debug)]
pub(crate) struct MergeCommandContext {
    pub cwd: Vec<u8>,
    /// The job's environment, `NAME=value` each.
    pub env: Vec<Vec<u8>>,
    pub spool: Vec<u8>,
    /// The merge command's limits on open files, if they differ from this process's.
    pub files_max: Option<(u64, u64)>,
    /// Writer for dcrun's stdout.
    pub console: ConsoleWriter,
}

/// Lets the event loop signal a running merge command, and prevent further ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct MergeStopper(Arc<Mutex<MergeCommandState>>);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum MergeCommandState {
    #[default]
    Idle,
    /// A merge command is running as this process, which leads its process group and is not yet reaped.
    Running(Pid),
    Stopped(u8),
}

impl MergeStopper {
    fn with_state<T>(&self, with: impl FnOnce(&mut MergeCommandState) -> T) -> T {
        with(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Signals the running merge command, or else prevents any from starting. Returns whether one was running.
    pub(crate) fn stop(&self, signal: u8) -> bool {
        self.with_state(|state| match *state {
            MergeCommandState::Running(pid) => {
                let _ = signal_group(pid, signal); // It has ended, perhaps.
                true
            }
            MergeCommandState::Idle | MergeCommandState::Stopped(_) => {
                *state = MergeCommandState::Stopped(signal);
                false
            }
        })
    }

    /// Whether further merge commands are prevented from starting.
    #[must_use]
    pub(crate) fn is_stopped(&self) -> bool {
        self.with_state(|state| matches!(state, MergeCommandState::Stopped(_)))
    }

    /// The pid of the running merge command.
    #[must_use]
    pub(crate) fn pid(&self) -> Option<Pid> {
        self.with_state(|state| if let MergeCommandState::Running(pid) = *state { Some(pid) } else { None })
    }

    /// Starts a merge command by calling `launch`. If the job is being stopped, fails instead with the exit status for
    /// the stop signal.
    fn start(&self, launch: impl FnOnce() -> Result<Pid, MergeFailure>) -> Result<Pid, MergeFailure> {
        self.with_state(|state| match *state {
            MergeCommandState::Stopped(signal) => Err(MergeFailure::caused_by_job(
                exit::SIGNAL_BASE.saturating_add(signal),
                "the job is stopped",
            )),
            _ => {
                let pid = launch()?;
                *state = MergeCommandState::Running(pid);
                Ok(pid)
            }
        })
    }

    /// Kills what is left of a process's group, and reaps the ended process.
    fn kill_group_and_reap(&self, pid: Pid) -> Option<ProcessTermination> {
        self.with_state(|state| {
            let _ = signal_group(pid, libc::SIGKILL as u8);
            *state = MergeCommandState::Idle;
            reap(WaitTarget::Pid(pid)).ok().flatten().map(|(_, end)| end)
        })
    }
}

/// The program and arguments that run a shell command.
#[must_use]
pub(crate) fn shell_argv(command: &OsStr) -> Vec<Vec<u8>> {
    vec![b"/bin/sh".to_vec(), b"-c".to_vec(), command.as_bytes().to_vec()]
}

/// Verifies the results and runs a merge command on them. `words` is its command line, starting with the program's
/// path.
///
/// # Errors
/// If a result is invalid, or the command cannot be run or fails.
pub(crate) fn run_merge_command(
    mut words: Vec<Vec<u8>>,
    parts: &[MergePart],
    results: &ResultStore,
    context: &MergeCommandContext,
    stopper: &MergeStopper,
) -> Result<(), MergeFailure> {
    let listing = dc_merge::list_results(parts, results).map_err(MergeFailure::from_merge_error)?;
    let list = memfd_with_text(&listing.text)
        .map_err(|e| MergeFailure::from_io_error("keep the list of results", &e))?;
    let merge_vars = [
        ("DC_MERGE_LIST", format!("/proc/{}/fd/{}", std::process::id(), list.as_raw_fd()).into_bytes()),
        ("DC_MERGE_DIR", context.spool.clone()),
        ("DC_MERGE_RESULTS", listing.results.to_string().into_bytes()),
        ("DC_MERGE_BYTES", listing.bytes.to_string().into_bytes()),
    ];
    let merge_vars = merge_vars.into_iter().map(|(name, value)| [name.as_bytes(), b"=", &value].concat());
    let env = to_c_strings(context.env.iter().cloned().chain(merge_vars))?;
    let program = to_c_strings(words.first().cloned())?.pop().unwrap_or_default();
    words[0] = words[0].rsplit(|byte| *byte == b'/').next().unwrap_or_default().to_vec();
    let argv = to_c_strings(words)?;
    let cwd = to_c_strings([context.cwd.clone()])?;
    let (input, mut feed) = io::pipe().map_err(|e| MergeFailure::from_io_error("make a pipe", &e))?;
    let mut launcher =
        ProcessLauncher::new().map_err(|e| MergeFailure::from_io_error("start a command", &e.into()))?;
    let (stdout, stderr) = (io::stdout(), io::stderr());
    let pid = stopper.start(|| {
        let plan = ProcessLaunchPlan {
            program: &program,
            argv: [&argv, &[]],
            env: [&env, &[]],
            pid_variable: None,
            cwd: cwd.first().map(CString::as_c_str),
            cpus: &CpuSet::new(),
            numa: None,
            stdin: Some(input.as_fd()),
            stdout: stdout.as_fd(),
            stderr: stderr.as_fd(),
            signal_mask: &SigSet::empty(),
            files_max: context.files_max,
            pmi: None,
            cgroup_join_files: &[],
        };
        let launched = launcher.launch(&plan).map_err(|refused| {
            let error = io::Error::from_raw_os_error(refused.errno);
            MergeFailure::from_io_error(&format!("start a command ({:?})", refused.stage), &error)
        })?;
        Ok(launched.pid)
    })?;
    drop(input);
    let fed = dc_merge::stream_results(parts, results, &mut feed);
    if matches!(&fed, Err(ResultStreamError::Merge(_))) {
        // Killed before it could take the closed pipe for the regular end of its input.
        let _ = signal_group(pid, libc::SIGKILL as u8);
    }
    drop(feed);
    let end = wait_for_command(pid, stopper);
    match fed {
        Err(ResultStreamError::Merge(error)) => return Err(MergeFailure::from_merge_error(error)),
        // A command need not read all its input.
        Err(ResultStreamError::Output(error)) if error.kind() != ErrorKind::BrokenPipe => {
            return Err(MergeFailure::from_io_error("write to the command", &error));
        }
        _ => {}
    }
    match end {
        Some(ProcessTermination::Exited(0)) => Ok(()),
        Some(ProcessTermination::Exited(status)) => {
            Err(MergeFailure::caused_by_job(status, format!("the command ended with status {status}")))
        }
        Some(ProcessTermination::Signalled(signal)) => Err(MergeFailure::caused_by_job(
            exit::SIGNAL_BASE.saturating_add(signal),
            format!("the command was killed by signal {signal}"),
        )),
        None => Err(MergeFailure::caused_by_job(exit::DC_ERROR, "the command's exit status is unknown")),
    }
}

fn wait_for_command(pid: Pid, stopper: &MergeStopper) -> Option<ProcessTermination> {
    // Without a descriptor, which only an exhausted system denies, the command is checked periodically.
    let fd = PidFd::open(pid).ok();
    while let Ok(None) = peek_exited_child(WaitTarget::Pid(pid)) {
        match &fd {
            Some(fd) => fd.wait_for_exit(MERGE_COMMAND_POLL_MS),
            None => std::thread::park_timeout(std::time::Duration::from_millis(100)),
        }
    }
    stopper.kill_group_and_reap(pid)
}

fn memfd_with_text(text: &str) -> io::Result<File> {
    let mut file = File::from(memfd_create("dc-merge", MFdFlags::MFD_CLOEXEC)?);
    file.write_all(text.as_bytes())?;
    Ok(file)
}

fn to_c_strings(all: impl IntoIterator<Item = Vec<u8>>) -> Result<Vec<CString>, MergeFailure> {
    let c_strings = all.into_iter().map(CString::new).collect::<Result<Vec<_>, _>>();
    c_strings.map_err(|e| MergeFailure::from_io_error("start a command", &e.into()))
}
