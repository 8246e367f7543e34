//! A connection to a starter's socket, and the frames on it. Connects through the directory's descriptor, so
//! that the length of the path does not matter.

use super::SOCKET_FILE;
use super::lock::{is_starter_lock_held, open_dir};
use dc_model::codec::DecodeError;
use dc_model::wire::{FrameBuffer, ToStarter};
use nix::errno::Errno;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::socket::{
    AddressFamily, ControlMessageOwned, MsgFlags, SockFlag, SockType, UnixAddr, connect, getsockopt, recvmsg,
    send, socket,
};
use nix::sys::stat::fstat;
use std::io::IoSliceMut;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::path::Path;
use thiserror::Error;

const SOCKET_READ_BYTES: usize = 64 << 10;

/// Why connecting to a starter failed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum StarterConnectError {
    /// No starter lives there: it was killed, has ended, or was never started. Trying again does not help.
    #[error("no starter serves {dir}")]
    Dead {
        /// The job's directory, with control characters escaped.
        dir: String,
    },
    /// The starter lives, but does not accept connections at this moment: try again soon.
    #[error("the starter of {dir} does not answer yet")]
    NotReady {
        /// The job's directory, with control characters escaped.
        dir: String,
    },
    /// The socket's listener is not the directory's owner.
    #[error("user {uid} listens in {dir} and is not its owner: check the directory's owner and mode")]
    WrongOwner {
        /// The job's directory, with control characters escaped.
        dir: String,
        uid: u32,
    },
    #[error("the starter of {dir} cannot be reached: {why}")]
    Exec {
        /// The job's directory, with control characters escaped.
        dir: String,
        why: String,
    },
    #[error("the starter of {dir} cannot be reached: {}", .errno.desc())]
    Os {
        /// The job's directory, with control characters escaped.
        dir: String,
        errno: Errno,
    },
}

/// Why a connection to a starter has ended. The starter itself may still be alive.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum StarterDisconnect {
    /// The starter closed the connection, or exited.
    #[error("the starter has closed the connection")]
    Ended,
    /// The starter closed the connection with a reason.
    #[error("the starter refuses: {0}")]
    Refused(String),
    /// The starter sent an invalid message.
    #[error("the starter sent a message that {0}")]
    Unreadable(DecodeError),
    #[error("the connection to the starter failed: {}", .0.desc())]
    Os(Errno),
}

#[derive(Debug)]
pub(super) struct StarterConnection {
    socket: OwnedFd,
    pub(super) frames: FrameBuffer,
    send_buffer: Vec<u8>,
    sent: usize,
    /// Why the connection has ended, if it has.
    over: Option<StarterDisconnect>,
    /// A descriptor received with the messages.
    pub(super) received_fd: Option<OwnedFd>,
    scratch: Box<[u8]>,
}

/// Connects to the starter of a directory that belongs to this user.
pub(super) fn connect_socket(dir: &Path) -> Result<OwnedFd, StarterConnectError> {
    let name = || dir.to_string_lossy().escape_debug().to_string();
    let os = |errno| StarterConnectError::Os { dir: name(), errno };
    let fd = match open_dir(dir) {
        Ok(fd) => fd,
        Err(Errno::ENOENT) => return Err(StarterConnectError::Dead { dir: name() }),
        Err(errno) => return Err(os(errno)),
    };
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let socket = socket(AddressFamily::Unix, SockType::Stream, flags, None).map_err(os)?;
    let path = format!("/proc/self/fd/{}/{SOCKET_FILE}", fd.as_raw_fd());
    let address = UnixAddr::new(path.as_str()).map_err(os)?;
    match connect(socket.as_raw_fd(), &address) {
        Ok(()) => {}
        Err(Errno::EAGAIN) => return Err(StarterConnectError::NotReady { dir: name() }),
        Err(Errno::ENOENT | Errno::ECONNREFUSED) => {
            // A starter takes its lock first: if it is held, the starter will listen in a moment.
            let held =
                is_starter_lock_held(&fd).map_err(|e| os(Errno::from_raw(e.raw_os_error().unwrap_or(0))))?;
            let dir = name();
            return Err(match held {
                Some(true) => StarterConnectError::NotReady { dir },
                _ => StarterConnectError::Dead { dir },
            });
        }
        Err(errno) => return Err(os(errno)),
    }
    let owner = fstat(&fd).map_err(os)?.st_uid;
    let uid = getsockopt(&socket, PeerCredentials).map_err(os)?.uid();
    if uid != owner && uid != 0 {
        return Err(StarterConnectError::WrongOwner { dir: name(), uid });
    }
    Ok(socket)
}

impl StarterConnection {
    /// Connects, and sends the first message.
    pub(super) fn connect(dir: &Path, first: &ToStarter) -> Result<Self, StarterConnectError> {
        connect_socket(dir).map(|socket| Self::from_socket(socket, first))
    }

    /// Wraps a connected socket, and sends the first message. The socket may be blocking: each call passes
    /// MSG_DONTWAIT.
    pub(super) fn from_socket(socket: OwnedFd, first: &ToStarter) -> Self {
        let mut wire = Self {
            socket,
            frames: FrameBuffer::default(),
            send_buffer: Vec::new(),
            sent: 0,
            over: None,
            received_fd: None,
            scratch: vec![0; SOCKET_READ_BYTES].into_boxed_slice(),
        };
        wire.send(first);
        wire.on_writable();
        wire
    }

    pub(super) fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// Why the connection has ended, once all received messages are handled.
    pub(super) fn disconnect_reason(&self) -> Option<StarterDisconnect> {
        self.over.clone()
    }

    pub(super) fn mark_disconnected(&mut self, why: StarterDisconnect) -> StarterDisconnect {
        self.over = Some(why.clone());
        why
    }

    pub(super) fn send(&mut self, message: &ToStarter) {
        if self.over.is_none() {
            message.encode(&mut self.send_buffer);
        }
    }

    pub(super) fn unsent_bytes(&self) -> usize {
        self.send_buffer.len() - self.sent
    }

    /// Sends as much as the socket accepts.
    pub(super) fn on_writable(&mut self) {
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        while self.sent < self.send_buffer.len() {
            match send(self.socket.as_raw_fd(), &self.send_buffer[self.sent..], flags) {
                Ok(bytes) => self.sent += bytes,
                Err(Errno::EINTR) => {}
                Err(Errno::EAGAIN | Errno::ENOBUFS) => break,
                // What was received before the end is still read; reading then reports why it ended.
                Err(_) => {
                    self.sent = self.send_buffer.len();
                }
            }
        }
        if self.sent * 2 >= self.send_buffer.len() {
            self.send_buffer.drain(..self.sent);
            self.sent = 0;
        }
    }

    /// Performs one non-blocking read from the socket.
    pub(super) fn on_readable(&mut self) {
        let mut space = nix::cmsg_space!([RawFd; 1]);
        let mut slices = [IoSliceMut::new(&mut self.scratch)];
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_CMSG_CLOEXEC;
        let received = recvmsg::<()>(self.socket.as_raw_fd(), &mut slices, Some(&mut space), flags);
        let (bytes, fds) = match received {
            Ok(message) => {
                let fds: Vec<RawFd> = message
                    .cmsgs()
                    .into_iter()
                    .flatten()
                    .filter_map(|m| match m {
                        ControlMessageOwned::ScmRights(fds) => Some(fds),
                        _ => None,
                    })
                    .flatten()
                    .collect();
                (message.bytes, fds)
            }
            Err(Errno::EAGAIN | Errno::EINTR) => return,
            Err(Errno::ECONNRESET) => (0, Vec::new()),
            Err(errno) => {
                self.over.get_or_insert(StarterDisconnect::Os(errno));
                return;
            }
        };
        for fd in fds {
            self.received_fd = Some(dc_host::process::syscalls::own_received_fd(fd));
        }
        match bytes {
            0 => drop(self.over.get_or_insert(StarterDisconnect::Ended)),
            bytes => self.frames.push(&self.scratch[..bytes]),
        }
    }
}
