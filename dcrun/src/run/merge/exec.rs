//! Merges through a user's command, which /bin/sh runs once every result is verified. The command reads the
//! concatenated results on stdin, and is also given a list of their locations.
//!
//! The command is a child of dcrun and dies with it. It carries the job's tag, so a resume can kill leftovers before
//! running it again. The event loop signals it through a [`MergeStopper`].

use super::Failed;
use crate::run::ui::console::Pass;
use dc_host::launch::{Launcher, Plan};
use dc_host::process::calls::{End, PidFd, Whose, peek, reap, signal_group};
use dc_merge::{Part, StreamError};
use dc_model::{CpuSet, exit};
use dc_spool::result::Results;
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

/// The longest time between two checks of a running command, in ms; its end is noticed at once.
const LOOK_MS: u16 = 60_000;

/// The context in which a merge command starts, apart from the variables that describe the results.
#[derive(Clone, Debug)]
pub struct Surroundings {
    pub cwd: Vec<u8>,
    /// The job's environment, `NAME=value` each.
    pub env: Vec<Vec<u8>>,
    pub spool: Vec<u8>,
    /// The command's limits on open files, if they differ from this process's.
    pub files_max: Option<(u64, u64)>,
    /// Writer for dcrun's stdout.
    pub console: Pass,
}

/// Lets the event loop signal a running merge command, and prevent further ones.
#[derive(Clone, Debug, Default)]
pub struct Leash(Arc<Mutex<State>>);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum State {
    #[default]
    Idle,
    /// The command's process, which leads its group and is not yet reaped.
    Runs(Pid),
    Stopped(u8),
}

impl Leash {
    fn state<T>(&self, with: impl FnOnce(&mut State) -> T) -> T {
        with(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Signals the running command, or else prevents any from starting. Returns whether one was running.
    pub fn stop(&self, signal: u8) -> bool {
        self.state(|state| match *state {
            State::Runs(pid) => {
                let _ = signal_group(pid, signal); // It has ended, perhaps.
                true
            }
            State::Idle | State::Stopped(_) => {
                *state = State::Stopped(signal);
                false
            }
        })
    }

    /// Whether further commands are prevented from starting.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.state(|state| matches!(state, State::Stopped(_)))
    }

    /// The pid of the running command.
    #[must_use]
    pub fn pid(&self) -> Option<Pid> {
        self.state(|state| if let State::Runs(pid) = *state { Some(pid) } else { None })
    }

    /// Lets `launch` start a process; if the job is being stopped, fails with the signal's status.
    fn start(&self, launch: impl FnOnce() -> Result<Pid, Failed>) -> Result<Pid, Failed> {
        self.state(|state| match *state {
            State::Stopped(signal) => {
                Err(Failed::of_job(exit::SIGNAL_BASE.saturating_add(signal), "the job is stopped"))
            }
            _ => {
                let pid = launch()?;
                *state = State::Runs(pid);
                Ok(pid)
            }
        })
    }

    /// Kills what is left of a process's group, and reaps the ended process.
    fn end(&self, pid: Pid) -> Option<End> {
        self.state(|state| {
            let _ = signal_group(pid, libc::SIGKILL as u8);
            *state = State::Idle;
            reap(Whose::Pid(pid)).ok().flatten().map(|(_, end)| end)
        })
    }
}

/// The program and arguments that run a shell command.
#[must_use]
pub fn by_shell(command: &OsStr) -> Vec<Vec<u8>> {
    vec![b"/bin/sh".to_vec(), b"-c".to_vec(), command.as_bytes().to_vec()]
}

/// Verifies the results and runs a program on them. `words` starts with the program's path.
///
/// # Errors
/// If a result is invalid, or the command cannot be run or fails.
pub fn run(
    mut words: Vec<Vec<u8>>,
    parts: &[Part],
    results: &Results,
    around: &Surroundings,
    leash: &Leash,
) -> Result<(), Failed> {
    let listing = dc_merge::list(parts, results).map_err(Failed::merge)?;
    let list = memory_file(&listing.text).map_err(|e| Failed::own("keep the list of results", &e))?;
    let told = [
        ("DC_MERGE_LIST", format!("/proc/{}/fd/{}", std::process::id(), list.as_raw_fd()).into_bytes()),
        ("DC_MERGE_DIR", around.spool.clone()),
        ("DC_MERGE_RESULTS", listing.results.to_string().into_bytes()),
        ("DC_MERGE_BYTES", listing.bytes.to_string().into_bytes()),
    ];
    let told = told.into_iter().map(|(name, value)| [name.as_bytes(), b"=", &value].concat());
    let env = strings(around.env.iter().cloned().chain(told))?;
    let program = strings(words.first().cloned())?.pop().unwrap_or_default();
    words[0] = words[0].rsplit(|byte| *byte == b'/').next().unwrap_or_default().to_vec();
    let argv = strings(words)?;
    let cwd = strings([around.cwd.clone()])?;
    let (input, mut feed) = io::pipe().map_err(|e| Failed::own("make a pipe", &e))?;
    let mut launcher = Launcher::new().map_err(|e| Failed::own("start a command", &e.into()))?;
    let (stdout, stderr) = (io::stdout(), io::stderr());
    let pid = leash.start(|| {
        let plan = Plan {
            program: &program,
            argv: [&argv, &[]],
            env: [&env, &[]],
            cwd: cwd.first().map(CString::as_c_str),
            cpus: &CpuSet::new(),
            numa: None,
            stdin: Some(input.as_fd()),
            stdout: stdout.as_fd(),
            stderr: stderr.as_fd(),
            mask: &SigSet::empty(),
            files_max: around.files_max,
            pmi: None,
            groups: &[],
        };
        let launched = launcher.launch(&plan).map_err(|refused| {
            let error = io::Error::from_raw_os_error(refused.errno);
            Failed::own(&format!("start a command ({:?})", refused.stage), &error)
        })?;
        Ok(launched.pid)
    })?;
    drop(input);
    let fed = dc_merge::stream(parts, results, &mut feed);
    if matches!(&fed, Err(StreamError::Merge(_))) {
        // Killed before it could take the closed pipe for the regular end of its input.
        let _ = signal_group(pid, libc::SIGKILL as u8);
    }
    drop(feed);
    let end = wait(pid, leash);
    match fed {
        Err(StreamError::Merge(error)) => return Err(Failed::merge(error)),
        // A command need not read all its input.
        Err(StreamError::Output(error)) if error.kind() != ErrorKind::BrokenPipe => {
            return Err(Failed::own("write to the command", &error));
        }
        _ => {}
    }
    match end {
        Some(End::Exited(0)) => Ok(()),
        Some(End::Exited(status)) => {
            Err(Failed::of_job(status, format!("the command ended with status {status}")))
        }
        Some(End::Signalled(signal)) => Err(Failed::of_job(
            exit::SIGNAL_BASE.saturating_add(signal),
            format!("the command was killed by signal {signal}"),
        )),
        None => Err(Failed::of_job(exit::DC_ERROR, "the command's exit status is unknown")),
    }
}

fn wait(pid: Pid, leash: &Leash) -> Option<End> {
    // Without a descriptor, which only an exhausted system denies, the command is checked periodically.
    let fd = PidFd::open(pid).ok();
    while let Ok(None) = peek(Whose::Pid(pid)) {
        match &fd {
            Some(fd) => fd.wait_end(LOOK_MS),
            None => std::thread::park_timeout(std::time::Duration::from_millis(100)),
        }
    }
    leash.end(pid)
}

fn memory_file(text: &str) -> io::Result<File> {
    let mut file = File::from(memfd_create("dc-merge", MFdFlags::MFD_CLOEXEC)?);
    file.write_all(text.as_bytes())?;
    Ok(file)
}

fn strings(all: impl IntoIterator<Item = Vec<u8>>) -> Result<Vec<CString>, Failed> {
    let strings = all.into_iter().map(CString::new).collect::<Result<Vec<_>, _>>();
    strings.map_err(|e| Failed::own("start a command", &e.into()))
}
