//! Starts the starter process for dcrun: finds its program, starts it and connects its sockets.
//!
//! Control (descriptor 3) and output (4) are separate sockets, so a reader that does not read dcrun's output stops the
//! output, and never a decision. Progress (5) is a memfd, which ranks open as `/proc/<starter>/fd/5`: nothing of it is
//! left behind, whichever process dies.

use crate::control::inherited_fds::{CONTROL_FD, OUTPUT_FD, PROGRESS_FD};
use dc_host::process::syscalls::{
    ProcessTermination, WaitTarget, peek_exited_child, reap_blocking, signal_process,
};
use dc_host::process::tag;
use dc_model::JobUuid;
use nix::libc;
use nix::spawn::{PosixSpawnAttr, PosixSpawnFileActions, PosixSpawnFlags, posix_spawn};
use nix::sys::signal::SigSet;
use nix::unistd::Pid;
use std::ffi::{CString, OsStr};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use thiserror::Error;

pub const STARTER_NAME: &str = "dc-starter";
/// The environment variable with the path of the starter program.
pub const STARTER_VARIABLE: &str = "DC_STARTER";
/// The first argument that makes dcrun act as the starter's program; dc-starter ignores it.
pub const STARTER_ROLE_ARG: &str = "--starter";

/// Why the starter cannot be started.
#[derive(Debug, Error)]
pub enum StarterSpawnError {
    #[error(
        "cannot find {STARTER_NAME} beside this program or in ../libexec/dc: install it there, or set {STARTER_VARIABLE} to its path"
    )]
    NotFound,
    /// Without /proc programs cannot be found or watched.
    #[error("/proc is not mounted, and dc needs it: mount -t proc proc /proc, or let the container have it")]
    NoProc,
    /// The sockets to the starter could not be created.
    #[error("cannot make sockets for the starter: {0}")]
    Sockets(#[source] io::Error),
    /// The process could not be started.
    #[error(
        "cannot start {path}: {source}; set {STARTER_VARIABLE} to the path of a {STARTER_NAME} that runs"
    )]
    Exec {
        /// The program's path, escaped.
        path: String,
        source: io::Error,
    },
}

/// A running starter, from its parent's view. Dropping it closes the sockets: the starter then kills all
/// ranks and exits.
#[derive(Debug)]
pub struct StarterProcess {
    /// The socket for control messages in both directions; blocking by default.
    pub control: UnixStream,
    /// Output frames from the starter; blocking by default.
    pub output: UnixStream,
    /// The starter process, a child of this process that the caller has to reap.
    pub pid: Pid,
}

impl StarterProcess {
    /// Starts a starter in a new session, with an empty signal mask and no ignored signals (ranks inherit both),
    /// sharing standard error. The starter carries the job's tag, so that [`dc_host::sweep::kill_job_processes`] finds it too:
    /// one that briefly outlives dcrun must not launch anything while the next run is starting.
    pub fn spawn(exe: &Path, progress: BorrowedFd<'_>, job: JobUuid) -> Result<Self, StarterSpawnError> {
        let pair = || UnixStream::pair().map_err(StarterSpawnError::Sockets);
        let ((control, child_control), (output, child_output)) = (pair()?, pair()?);
        // Moved above the target descriptors, so that no dup2 overwrites the source of another.
        let child_progress = progress.try_clone_to_owned().map_err(StarterSpawnError::Sockets)?;
        let sources = [
            (move_above_reserved_fds(child_control.into())?, CONTROL_FD),
            (move_above_reserved_fds(child_output.into())?, OUTPUT_FD),
            (move_above_reserved_fds(child_progress)?, PROGRESS_FD),
        ];
        let pid = posix_spawn_starter(exe, &sources, job).map_err(|errno| StarterSpawnError::Exec {
            path: exe.to_string_lossy().escape_debug().to_string(),
            source: errno.into(),
        })?;
        Ok(Self { control, output, pid })
    }

    /// How the starter has ended, if it has. Does not reap it, so that its process ID is not reused. Never
    /// blocks.
    #[must_use]
    pub fn peek_exit(&self) -> Option<ProcessTermination> {
        peek_exited_child(WaitTarget::Pid(self.pid)).ok().flatten().map(|(_, end)| end)
    }

    /// Waits for the starter to end, and reaps it.
    pub fn wait(&self) -> io::Result<()> {
        Ok(reap_blocking(self.pid)?)
    }

    /// Sends SIGKILL to the starter. Must not be called after it was reaped.
    pub fn kill(&self) -> io::Result<()> {
        Ok(signal_process(self.pid, libc::SIGKILL as u8)?)
    }
}

/// Duplicates a descriptor to a number above those that a starter is given.
pub(crate) fn move_above_reserved_fds(fd: OwnedFd) -> Result<OwnedFd, StarterSpawnError> {
    let mut below = Vec::new();
    let mut fd = fd;
    while fd.as_raw_fd() <= PROGRESS_FD {
        let next = fd.try_clone().map_err(StarterSpawnError::Sockets)?;
        below.push(std::mem::replace(&mut fd, next));
    }
    Ok(fd)
}

fn posix_spawn_starter(exe: &Path, sources: &[(OwnedFd, i32)], job: JobUuid) -> nix::Result<Pid> {
    let mut actions = PosixSpawnFileActions::init()?;
    actions.add_open(
        libc::STDIN_FILENO,
        c"/dev/null",
        nix::fcntl::OFlag::O_RDONLY,
        nix::sys::stat::Mode::empty(),
    )?;
    // The starter's messages go to standard error: standard output is for the ranks.
    actions.add_dup2(libc::STDERR_FILENO, libc::STDOUT_FILENO)?;
    for (source, number) in sources {
        actions.add_dup2(source.as_raw_fd(), *number)?;
    }
    let attributes = spawn_attributes()?;
    let args = [c_string(exe.as_os_str())?, c_string(STARTER_ROLE_ARG.as_ref())?];
    posix_spawn(exe, &actions, &attributes, &args, &tagged_environment(job, None))
}

/// Spawn attributes: a new session, an empty signal mask, no ignored signals.
pub(crate) fn spawn_attributes() -> nix::Result<PosixSpawnAttr> {
    let mut spawn_attributes = PosixSpawnAttr::init()?;
    let session = PosixSpawnFlags::from_bits_retain(i32::from(libc::POSIX_SPAWN_SETSID));
    spawn_attributes.set_flags(
        session | PosixSpawnFlags::POSIX_SPAWN_SETSIGMASK | PosixSpawnFlags::POSIX_SPAWN_SETSIGDEF,
    )?;
    spawn_attributes.set_sigmask(&SigSet::empty())?;
    // Signals ignored by dcrun's caller would be ignored by all ranks: SIGTERM could then not stop a kernel.
    spawn_attributes.set_sigdefault(&SigSet::all())?;
    Ok(spawn_attributes)
}

pub(crate) fn c_string(text: &OsStr) -> nix::Result<CString> {
    CString::new(text.as_bytes()).map_err(|_| nix::errno::Errno::EINVAL)
}

/// This process's environment with the job's tag, which replaces the tag of an outer job. With `dir` it also
/// names the job's directory, for hosts where a job may have several.
pub(crate) fn tagged_environment(job: JobUuid, dir: Option<&Path>) -> Vec<CString> {
    let entry = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        CString::new([name.as_bytes(), b"=", value.as_bytes()].concat()).ok()
    };
    let is_outer = |name: &OsStr| {
        tag::TAG_VARIABLES.iter().any(|tag| name == *tag)
            || dir.is_some() && (name == tag::SPOOL_VARIABLE || name == tag::NODE_SPOOL_VARIABLE)
    };
    let others = std::env::vars_os().filter(|(name, _)| !is_outer(name));
    let own = [(tag::JOB_UUID_VARIABLE.into(), job.to_string().into())];
    let dir = dir.map(|dir| (tag::SPOOL_VARIABLE.into(), dir.as_os_str().to_owned()));
    others.chain(own).chain(dir).filter_map(entry).collect()
}

/// Finds the starter program: the path in `DC_STARTER`, else beside this program, else in ../libexec/dc.
///
/// # Errors
/// When it is in none of these places, or /proc is not mounted.
pub fn find_starter() -> Result<PathBuf, StarterSpawnError> {
    if !Path::new("/proc/self/fd").exists() {
        return Err(StarterSpawnError::NoProc);
    }
    let named = std::env::var_os(STARTER_VARIABLE);
    let beside = std::env::current_exe().ok();
    locate_starter(named.as_deref(), beside.as_deref()).ok_or(StarterSpawnError::NotFound)
}

/// Like [`find_starter`], for dcrun, which can act as the starter itself if none is installed.
pub fn find_starter_or_self() -> Result<PathBuf, StarterSpawnError> {
    match find_starter() {
        Err(StarterSpawnError::NotFound) => std::env::current_exe().map_err(|_| StarterSpawnError::NotFound),
        found => found,
    }
}

fn locate_starter(named: Option<&OsStr>, this_program: Option<&Path>) -> Option<PathBuf> {
    if let Some(named) = named.filter(|named| !named.is_empty()) {
        // The user's choice is taken unchecked: if it cannot be run, the error names the file.
        return Some(PathBuf::from(named));
    }
    let directory = this_program?.parent()?;
    let places = [directory.join(STARTER_NAME), directory.join("../libexec/dc").join(STARTER_NAME)];
    places.into_iter().find(|place| place.is_file())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsFd;

    #[test]
    fn starter_lookup_prefers_variable_then_sibling() {
        let dir = tempfile::tempdir().unwrap();
        let bin = dir.path().join("bin");
        let libexec = dir.path().join("libexec/dc");
        std::fs::create_dir_all(&bin).unwrap();
        std::fs::create_dir_all(&libexec).unwrap();
        let dcrun = bin.join("dcrun");
        assert_eq!(locate_starter(None, Some(&dcrun)), None);
        std::fs::write(libexec.join(STARTER_NAME), "").unwrap();
        assert_eq!(locate_starter(None, Some(&dcrun)), Some(bin.join("../libexec/dc").join(STARTER_NAME)));
        std::fs::write(bin.join(STARTER_NAME), "").unwrap();
        assert_eq!(locate_starter(Some(OsStr::new("")), Some(&dcrun)), Some(bin.join(STARTER_NAME)));
        assert_eq!(locate_starter(Some(OsStr::new("/x/s")), Some(&dcrun)), Some(PathBuf::from("/x/s")));
    }

    #[test]
    fn descriptors_move_above_reserved_numbers() {
        let file = std::fs::File::open("/dev/null").unwrap();
        let fd = move_above_reserved_fds(file.as_fd().try_clone_to_owned().unwrap()).unwrap();
        assert!(fd.as_raw_fd() > PROGRESS_FD);
    }
}
