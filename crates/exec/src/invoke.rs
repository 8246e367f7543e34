//! Runs dc-exec for dcd: starts the process, sends the request and reads the replies. The privileged program
//! uses nothing of this.

use crate::reply::{DcExecReply, DcExecReplyStatus, REPLY_BYTES};
use crate::request::DcExecRequest;
use crate::stage::Stage;
use nix::cmsg_space;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::spawn::{PosixSpawnAttr, PosixSpawnFileActions, PosixSpawnFlags, posix_spawn};
use nix::sys::signal::SigSet;
use nix::sys::socket::{
    AddressFamily, ControlMessageOwned, MsgFlags, SockFlag, SockType, recvmsg, socketpair,
};
use nix::unistd::{Pid, pipe2, write};
use std::ffi::CString;
use std::io::IoSliceMut;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

/// The descriptor number at which dc-exec expects a pidfd.
const PIDFD_NUMBER: i32 = 3;

#[derive(Debug)]
pub enum DcExecOutcome {
    /// The request was carried out; with the descriptor it returned, if any.
    Done(Option<OwnedFd>),
    /// The process has become the starter.
    Started,
    /// The request was not carried out.
    Refused {
        stage: Stage,
        /// The system's error, or 0.
        errno: i32,
        /// A message for people, in printable ASCII.
        text: String,
    },
    /// dc-exec ended without a valid reply: it was killed, or is of another version.
    NoReply,
}

/// A running dc-exec: a child of the caller, which must reap it.
#[derive(Debug)]
pub struct DcExecCall {
    /// The pid of dc-exec; after a start, that of the starter.
    pub pid: Pid,
    socket: OwnedFd,
    reply_bytes: Vec<u8>,
    received_fd: Option<OwnedFd>,
}

impl DcExecCall {
    /// Starts dc-exec with `args`, the last of which is the request's verb, and only these environment variables, and
    /// sends it the request. Of the caller's descriptors it gets only standard error and a pidfd.
    pub fn spawn(
        args: &[CString],
        variables: &[CString],
        request: &DcExecRequest,
        stderr: BorrowedFd<'_>,
        pidfd: Option<BorrowedFd<'_>>,
    ) -> nix::Result<Self> {
        let (socket, its) = socketpair(AddressFamily::Unix, SockType::Stream, None, SockFlag::SOCK_CLOEXEC)?;
        let (input, fill) = pipe2(OFlag::O_CLOEXEC)?;
        // A request always fits into a pipe's buffer.
        let bytes = request.encode();
        if write(&fill, &bytes)? != bytes.len() {
            return Err(Errno::EIO);
        }
        drop(fill);
        let high = |fd: BorrowedFd<'_>| duplicate_above_reserved(fd).map_err(|_| Errno::EMFILE);
        let mut places = vec![(high(input.as_fd())?, 0), (high(its.as_fd())?, 1), (high(stderr)?, 2)];
        if let Some(pidfd) = pidfd {
            places.push((high(pidfd)?, PIDFD_NUMBER));
        }
        let mut actions = PosixSpawnFileActions::init()?;
        for (from, to) in &places {
            actions.add_dup2(from.as_raw_fd(), *to)?;
        }
        let mut attributes = PosixSpawnAttr::init()?;
        attributes
            .set_flags(PosixSpawnFlags::POSIX_SPAWN_SETSIGMASK | PosixSpawnFlags::POSIX_SPAWN_SETSIGDEF)?;
        attributes.set_sigmask(&SigSet::empty())?;
        attributes.set_sigdefault(&SigSet::all())?;
        let program = args.first().ok_or(Errno::EINVAL)?;
        let pid = posix_spawn(program.as_c_str(), &actions, &attributes, args, variables)?;
        Ok(Self { pid, socket, reply_bytes: Vec::new(), received_fd: None })
    }

    /// A descriptor that is readable when there is more for [`DcExecCall::wait`].
    #[must_use]
    pub fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// Waits for dc-exec's final reply.
    pub fn wait(mut self) -> nix::Result<DcExecOutcome> {
        let mut bytes = [0; 2 * REPLY_BYTES];
        loop {
            let mut slices = [IoSliceMut::new(&mut bytes)];
            let mut space = cmsg_space!([std::os::fd::RawFd; 1]);
            let flags = MsgFlags::MSG_CMSG_CLOEXEC;
            let message = match recvmsg::<()>(self.socket.as_raw_fd(), &mut slices, Some(&mut space), flags) {
                Err(Errno::EINTR) => continue,
                Err(Errno::ECONNRESET) => break,
                other => other?,
            };
            for control in message.cmsgs()? {
                if let ControlMessageOwned::ScmRights(fds) = control {
                    self.received_fd = fds.into_iter().map(crate::syscalls::own_received_fd).next_back();
                }
            }
            let count = message.bytes;
            if count == 0 || self.reply_bytes.len() > 2 * REPLY_BYTES {
                break;
            }
            self.reply_bytes.extend(&bytes[..count]);
        }
        Ok(self.into_outcome())
    }

    fn into_outcome(self) -> DcExecOutcome {
        let replies: Option<Vec<_>> =
            self.reply_bytes.chunks(REPLY_BYTES).map(|bytes| DcExecReply::decode(bytes).ok()).collect();
        let mut replies = replies.unwrap_or_default();
        let is_going = replies.first().is_some_and(|reply| reply.status == DcExecReplyStatus::AboutToExec);
        let count = replies.len();
        match replies.pop() {
            Some(DcExecReply { status: DcExecReplyStatus::Refused(stage), errno, text })
                if count == 1 || is_going =>
            {
                DcExecOutcome::Refused { stage, errno, text }
            }
            Some(DcExecReply { status: DcExecReplyStatus::Done, .. }) if count == 1 => {
                DcExecOutcome::Done(self.received_fd)
            }
            Some(_) if count == 1 => DcExecOutcome::Started,
            _ => DcExecOutcome::NoReply,
        }
    }
}

/// Duplicates a descriptor to a number above those that dc-exec is given, so that none overwrites another.
fn duplicate_above_reserved(fd: BorrowedFd<'_>) -> std::io::Result<OwnedFd> {
    let mut below = Vec::new();
    let mut copy = fd.try_clone_to_owned()?;
    while copy.as_raw_fd() <= PIDFD_NUMBER {
        let next = copy.try_clone()?;
        below.push(std::mem::replace(&mut copy, next));
    }
    Ok(copy)
}
