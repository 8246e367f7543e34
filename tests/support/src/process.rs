//! Processes as /proc shows them: state, parent, environment, CPUs.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

/// A snapshot of a process.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProcessSnapshot {
    pub pid: i32,
    pub parent: i32,
    /// The process's name, at most 15 bytes.
    pub name: String,
    /// R, S, D, T, Z …
    pub state: char,
    /// Start time in ticks since boot: together with the pid it identifies a process uniquely.
    pub start_ticks: u64,
}

impl ProcessSnapshot {
    /// Reads a process; `None` if it does not exist.
    #[must_use]
    pub fn from_pid(pid: i32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let (head, rest) = stat.rsplit_once(')')?;
        let mut fields = rest.split_whitespace();
        let state = fields.next()?.chars().next()?;
        let parent = fields.next()?.parse().ok()?;
        let threads: u32 = fields.nth(15)?.parse().ok()?;
        // A zombie leader with other threads still ending keeps its files and locks.
        let state = if state == 'Z' && threads > 1 { 'D' } else { state };
        // X is a zombie that is being reaped.
        let state = if state == 'X' { 'Z' } else { state };
        let (name, start_ticks) = (head.split_once('(')?.1.to_owned(), fields.nth(1)?.parse().ok()?);
        Some(Self { pid, name, state, parent, start_ticks })
    }

    /// Whether the same process is still there, and not a zombie.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        Self::from_pid(self.pid).is_some_and(|now| now.start_ticks == self.start_ticks && now.state != 'Z')
    }
}

#[must_use]
pub fn all() -> Vec<ProcessSnapshot> {
    pids().filter_map(ProcessSnapshot::from_pid).collect()
}

fn pids() -> impl Iterator<Item = i32> {
    fs::read_dir("/proc").unwrap().flatten().filter_map(|e| e.file_name().to_str()?.parse().ok())
}

/// Whether the process exists and is not a zombie.
#[must_use]
pub fn is_alive(pid: i32) -> bool {
    ProcessSnapshot::from_pid(pid).is_some_and(|process| process.state != 'Z')
}

/// The letter of a process's state; `None` if it does not exist.
#[must_use]
pub fn state(pid: i32) -> Option<char> {
    ProcessSnapshot::from_pid(pid).map(|process| process.state)
}

/// Living children of a process.
#[must_use]
pub fn children(pid: i32) -> Vec<ProcessSnapshot> {
    all().into_iter().filter(|process| process.parent == pid && process.state != 'Z').collect()
}

/// Living processes started with this variable in their environment, except the caller.
#[must_use]
pub fn with_env_variable(name: &str, value: impl AsRef<OsStr>) -> Vec<ProcessSnapshot> {
    let wanted = [name.as_bytes(), b"=", value.as_ref().as_bytes()].concat();
    let own = std::process::id() as i32;
    let has = |pid: &i32| {
        let environ = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        environ.split(|byte| *byte == 0).any(|variable| variable == wanted)
    };
    pids()
        .filter(|pid| *pid != own && has(pid))
        .filter_map(ProcessSnapshot::from_pid)
        .filter(|it| it.state != 'Z')
        .collect()
}

/// A variable of the environment that a process was started with.
#[must_use]
pub fn variable(pid: i32, name: &str) -> Option<OsString> {
    let environ = fs::read(format!("/proc/{pid}/environ")).ok()?;
    let value =
        environ.split(|byte| *byte == 0).find_map(|var| var.strip_prefix(format!("{name}=").as_bytes()))?;
    Some(OsString::from_vec(value.to_vec()))
}

fn status_field(pid: i32, name: &str) -> Option<String> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix(name)).map(|value| value.trim().to_owned())
}

/// CPUs the process may run on, as in `0-3,8`.
#[must_use]
pub fn cpus(pid: i32) -> Option<String> {
    status_field(pid, "Cpus_allowed_list:")
}

/// A process's resident memory, in KiB.
#[must_use]
pub fn resident_kib(pid: i32) -> Option<u64> {
    status_field(pid, "VmRSS:")?.strip_suffix(" kB")?.parse().ok()
}

/// A process's peak resident memory, in KiB.
#[must_use]
pub fn peak_kib(pid: i32) -> Option<u64> {
    status_field(pid, "VmHWM:")?.strip_suffix(" kB")?.parse().ok()
}

/// A process's peak resident memory without its mapped files, in KiB. A debug build of dcrun alone maps 40 MiB.
#[must_use]
pub fn peak_data_kib(pid: i32) -> Option<u64> {
    let files_kib: u64 = status_field(pid, "RssFile:")?.strip_suffix(" kB")?.parse().ok()?;
    Some(peak_kib(pid)?.saturating_sub(files_kib))
}

/// Sends a signal; false if there is no such process.
pub fn signal(pid: i32, signal: Signal) -> bool {
    assert!(pid > 1, "a process of a test, not {pid}");
    kill(Pid::from_raw(pid), signal).is_ok()
}

/// Sends a signal to a process group; false if there is none.
pub fn signal_group(group: i32, signal: Signal) -> bool {
    assert!(group > 1, "a group of a test, not {group}");
    kill(Pid::from_raw(-group), signal).is_ok()
}
