//! `dc_next`: asks the starter for the next subtask, and installs its environment variables and streams in this
//! process.
//!
//! Unsafe because it changes the environment, flushes C's streams, and takes received descriptors.
#![allow(unsafe_code)]

use crate::calls::with_kernel;
use crate::error::{CApiError, CApiErrorCode};
use dc_spool::kernel::KernelEnv;
use dc_spool::kernel::next::{
    NEXT_ANSWER_BYTES_MAX, NextSubtaskSource, SubtaskDoneMessage, decode_env_changes,
};
use nix::errno::Errno;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::socket::{
    AddressFamily, ControlMessageOwned, MsgFlags, SockFlag, SockType, UnixAddr, connect, getsockopt, recvmsg,
    send, socket, sockopt::PeerCredentials,
};
use nix::sys::time::TimeValLike;
use nix::unistd::{dup2_stderr, dup2_stdin, dup2_stdout, getppid};
use std::ffi::OsStr;
use std::fs::File;
use std::io::IoSliceMut;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::sync::{Mutex, PoisonError};

struct SubtaskLoop {
    /// Number of subtasks that this process has received.
    subtask_count: u32,
    is_finished: bool,
    /// The process that made the first call; its forked children get no subtask.
    pid: u32,
    starter: Option<OwnedFd>,
    reply_buffer: Vec<u8>,
}

static SUBTASK_LOOP: Mutex<SubtaskLoop> = Mutex::new(SubtaskLoop {
    subtask_count: 0,
    is_finished: false,
    pid: 0,
    starter: None,
    reply_buffer: Vec::new(),
});

/// Moves this process on to its next subtask. Returns false if there is none.
pub fn next_subtask() -> Result<bool, CApiError> {
    crate::arrays::check_has_subtasks()?;
    let mut state = SUBTASK_LOOP.lock().unwrap_or_else(PoisonError::into_inner);
    if state.subtask_count == 0 {
        with_kernel(|kernel| kernel.select(0))?;
        state.pid = std::process::id();
    } else if state.is_finished || state.pid != std::process::id() || !state.switch_to_next_subtask()? {
        state.is_finished = true;
        return Ok(false);
    }
    state.subtask_count += 1;
    Ok(true)
}

impl SubtaskLoop {
    fn switch_to_next_subtask(&mut self) -> Result<bool, CApiError> {
        let name = match with_kernel(|kernel| kernel.next_subtask_source(self.subtask_count))? {
            NextSubtaskSource::Nothing => return Ok(false),
            NextSubtaskSource::Listed(changes) => {
                apply_env_changes(&changes);
                return Ok(true);
            }
            NextSubtaskSource::Starter(name) => name,
        };
        // SAFETY: a null pointer means all streams. Errors stay with their streams, as at the program's exit.
        unsafe { nix::libc::fflush(std::ptr::null_mut()) };
        if self.starter.is_none() {
            (self.starter, self.reply_buffer) = (connect_to_starter(&name), vec![0; NEXT_ANSWER_BYTES_MAX]);
        }
        // Until the starter has answered, the current subtask can still end with the process.
        let Some(starter) = self.starter.as_ref().filter(|starter| report_subtask_done(starter).is_ok())
        else {
            return Ok(false);
        };
        let failed = |errno: Errno| CApiError {
            kind: CApiErrorCode::Io,
            message: format!("the streams of the next subtask cannot be opened: {}", errno.desc()),
        };
        let Some((length, [stdout, stderr])) =
            receive_next_subtask(starter, &mut self.reply_buffer).map_err(failed)?
        else {
            return Ok(false);
        };
        dup2_stdout(stdout).and_then(|()| dup2_stderr(stderr)).map_err(failed)?;
        // A subtask with standard input gets its own process, so only the first subtask may have had any.
        if self.subtask_count == 1 {
            File::open("/dev/null").map_err(|_| Errno::last()).and_then(dup2_stdin).map_err(failed)?;
        }
        apply_env_changes(&self.reply_buffer[..length]);
        with_kernel(|kernel| {
            kernel.switch_attempt(KernelEnv::read(std::env::var_os)?);
            Ok(true)
        })
    }
}

/// Connects to the starter's socket, if the starter is this process's parent. Behind a wrapper script it is not, and a
/// subtask ends with the script; the starter then notices the connection, and tells the user.
fn connect_to_starter(name: &[u8]) -> Option<OwnedFd> {
    let starter = socket(AddressFamily::Unix, SockType::SeqPacket, SockFlag::SOCK_CLOEXEC, None).ok()?;
    let address = UnixAddr::new_abstract(name).ok()?;
    retry_on_eintr(|| connect(starter.as_raw_fd(), &address)).ok()?;
    (getsockopt(&starter, PeerCredentials).ok()?.pid() == getppid().as_raw()).then_some(starter)
}

fn report_subtask_done(starter: &OwnedFd) -> nix::Result<usize> {
    let mut done = SubtaskDoneMessage::default();
    for who in [UsageWho::RUSAGE_SELF, UsageWho::RUSAGE_CHILDREN] {
        let usage = getrusage(who)?;
        done.cpu_us += (usage.user_time() + usage.system_time()).num_microseconds().unsigned_abs();
        done.peak_bytes = done.peak_bytes.max(usage.max_rss().unsigned_abs() << 10);
    }
    retry_on_eintr(|| send(starter.as_raw_fd(), &done.encode(), MsgFlags::MSG_NOSIGNAL))
}

/// Waits for the starter's reply. Returns its length and the new stdout and stderr, or `None` if there is no further
/// subtask.
fn receive_next_subtask(starter: &OwnedFd, answer: &mut [u8]) -> nix::Result<Option<(usize, [OwnedFd; 2])>> {
    let mut space = nix::cmsg_space!([RawFd; 2]);
    let mut slices = [IoSliceMut::new(answer)];
    let message = loop {
        match recvmsg::<()>(starter.as_raw_fd(), &mut slices, Some(&mut space), MsgFlags::MSG_CMSG_CLOEXEC) {
            Err(Errno::EINTR) => {}
            // The starter has closed the connection without reading.
            Err(Errno::ECONNRESET) => return Ok(None),
            other => break other?,
        }
    };
    if message.bytes == 0 {
        return Ok(None);
    }
    let mut streams = Vec::new();
    // Descriptors are cut off if this process may open no more.
    for control in message.cmsgs().map_err(|_| Errno::EMFILE)? {
        if let ControlMessageOwned::ScmRights(received) = control {
            // SAFETY: the system has just created these descriptors, and nothing else owns them.
            streams.extend(received.into_iter().map(|fd| unsafe { OwnedFd::from_raw_fd(fd) }));
        }
    }
    Ok(Some((message.bytes, streams.try_into().map_err(|_| Errno::EPROTO)?)))
}

fn retry_on_eintr<T>(mut call: impl FnMut() -> nix::Result<T>) -> nix::Result<T> {
    loop {
        match call() {
            Err(Errno::EINTR) => {}
            other => return other,
        }
    }
}

fn apply_env_changes(answer: &[u8]) {
    for (name, value) in decode_env_changes(answer) {
        let name = OsStr::from_bytes(name);
        // SAFETY: the header says that no other thread may use the environment during dc_next().
        unsafe {
            match value {
                Some(value) => std::env::set_var(name, OsStr::from_bytes(value)),
                None => std::env::remove_var(name),
            }
        }
    }
}
