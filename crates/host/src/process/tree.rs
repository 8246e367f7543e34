//! A snapshot of processes and their descendants: what a signal would do to each, and which pipes connect them.

use super::children;
use super::syscalls::pipe_identity;
use nix::libc::{O_NONBLOCK, SIGKILL};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::Pid;
use std::fs;
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

const SHELL_NAMES: [&str; 9] = ["sh", "bash", "dash", "busybox", "ksh", "ksh93", "zsh", "csh", "tcsh"];

/// The `st_dev` and `st_ino` that both ends of a pipe have.
pub type PipeId = (u64, u64);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TreeProcess {
    pub pid: Pid,
    /// The index of the parent in the snapshot, always lower than the process's own; `None` for a root.
    pub parent: Option<usize>,
    pub group: Pid,
    pub name: String,
    /// Whether the executable is a shell. `name` is then that of its script.
    pub is_shell: bool,
    /// Whether the process catches, blocks or ignores the signal that the snapshot was taken for.
    pub survives_signal: bool,
    /// The standard input, if it is a pipe.
    pub stdin_pipe: Option<PipeId>,
    pub write_pipes: Vec<PipeId>,
    /// The standard output, if it is a pipe.
    pub stdout_pipe: Option<PipeId>,
    /// The pipes that the process has open for reading only, as a shell has for `$(command)`.
    pub read_pipes: Vec<PipeId>,
}

/// Lists these processes and their descendants, parents first. Processes that end meanwhile are left out.
#[must_use]
pub fn snapshot_process_tree(roots: &[Pid], signal: u8) -> Vec<TreeProcess> {
    let mut tree = read_tree(roots, signal);
    // Descriptors are listed only where a pipe could matter.
    if tree.len() > 1 && tree.iter().any(|process| process.survives_signal) {
        tree.iter_mut().for_each(list_pipes);
    }
    tree
}

/// Like [`snapshot_process_tree`] for SIGKILL, but always with the pipes.
#[must_use]
pub fn snapshot_with_pipes(roots: &[Pid]) -> Vec<TreeProcess> {
    let mut tree = read_tree(roots, SIGKILL as u8);
    tree.iter_mut().for_each(list_pipes);
    tree
}

fn read_tree(roots: &[Pid], signal: u8) -> Vec<TreeProcess> {
    let mut tree: Vec<_> = roots.iter().filter_map(|pid| read_tree_process(*pid, None, signal)).collect();
    let mut next = 0;
    while let Some(pid) = tree.get(next).map(|process| process.pid) {
        let children = children::children_of(pid).unwrap_or_default();
        tree.extend(children.into_iter().filter_map(|child| read_tree_process(child, Some(next), signal)));
        next += 1;
    }
    tree
}

/// Whether the process exists and is not a zombie.
#[must_use]
pub fn is_alive(pid: Pid) -> bool {
    read_status_if_alive(pid).is_some()
}

/// Whether a process was sent SIGKILL, and one of its threads has not ended.
#[must_use]
pub fn has_sigkill_pending(pid: Pid) -> bool {
    let status =
        String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/status")).unwrap_or_default()).into_owned();
    let field = |name| proc_status_field(&status, name).unwrap_or_default();
    let has_ended = field("State:").starts_with(['Z', 'X']) && field("Threads:") == "1";
    let has_bit =
        |name| u64::from_str_radix(field(name), 16).is_ok_and(|it| it >> (nix::libc::SIGKILL - 1) & 1 == 1);
    !has_ended && (has_bit("ShdPnd:") || has_bit("SigPnd:"))
}

fn read_status_if_alive(pid: Pid) -> Option<String> {
    let status = String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/status")).ok()?).into_owned();
    (!proc_status_field(&status, "State:")?.starts_with(['Z', 'X'])).then_some(status)
}

fn proc_status_field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

fn read_tree_process(pid: Pid, parent: Option<usize>, signal: u8) -> Option<TreeProcess> {
    let status = read_status_if_alive(pid)?;
    let bit = 1u128.checked_shl(u32::from(signal).saturating_sub(1)).unwrap_or(0);
    let mask = |name| u128::from_str_radix(proc_status_field(&status, name)?, 16).ok();
    Some(TreeProcess {
        pid,
        parent,
        group: nix::unistd::getpgid(Some(pid)).ok()?,
        name: proc_status_field(&status, "Name:")?.to_owned(),
        is_shell: fs::read_link(format!("/proc/{pid}/exe"))
            .is_ok_and(|exe| SHELL_NAMES.iter().any(|it| exe.ends_with(it))),
        survives_signal: ["SigCgt:", "SigBlk:", "SigIgn:"]
            .into_iter()
            .filter_map(mask)
            .any(|mask| mask & bit != 0),
        stdin_pipe: pipe_identity(format!("/proc/{pid}/fd/0").as_ref()),
        write_pipes: Vec::new(),
        stdout_pipe: None,
        read_pipes: Vec::new(),
    })
}

fn list_pipes(process: &mut TreeProcess) {
    for (descriptor, is_writing) in open_descriptor_links(process.pid) {
        let Some(pipe) = pipe_identity(&descriptor) else { continue };
        if is_writing { &mut process.write_pipes } else { &mut process.read_pipes }.push(pipe);
        if descriptor.ends_with("1") {
            process.stdout_pipe = Some(pipe);
        }
    }
}

/// Whether a pipe that the process reads, other than its standard input, is full.
#[must_use]
pub fn reads_full_pipe(pid: Pid) -> bool {
    let is_full = |link: &Path| {
        let pipe = fs::File::options().write(true).custom_flags(O_NONBLOCK).open(link);
        pipe.is_ok_and(|pipe| {
            poll(&mut [PollFd::new(pipe.as_fd(), PollFlags::POLLOUT)], PollTimeout::ZERO) == Ok(0)
        })
    };
    open_descriptor_links(pid).any(|(link, is_writing)| {
        !is_writing && !link.ends_with("0") && pipe_identity(&link).is_some() && is_full(&link)
    })
}

/// The links in /proc of a process's descriptors, and whether each is open for writing.
pub fn open_descriptor_links(pid: Pid) -> impl Iterator<Item = (PathBuf, bool)> {
    const OWNER_WRITE_BIT: u32 = 0o200;
    let all = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    all.filter_map(|fd| Some((fd.path(), fd.metadata().ok()?.mode() & OWNER_WRITE_BIT != 0)))
}

/// The links in /proc of the descriptors that a process has open for writing.
pub fn writing_descriptors(pid: Pid) -> impl Iterator<Item = PathBuf> {
    open_descriptor_links(pid).filter_map(|(link, is_writing)| is_writing.then_some(link))
}
