//! The listener of a serving starter: its socket and its lock in the job's directory, and the connections that have not
//! sent their first message yet.

use crate::client::{LOCK_FILE, SOCKET_FILE, StarterLock, StarterLockBusy};
use dc_model::wire::{FrameBuffer, FromStarter, OutputPosition, StarterConnectionKind, ToStarter};
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, open, renameat};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::socket::{
    AddressFamily, Backlog, MsgFlags, SockFlag, SockType, UnixAddr, accept4, bind, getsockopt, listen, recv,
    send, socket,
};
use nix::sys::stat::{FchmodatFlags, Mode, fchmodat, fstat, fstatat};
use nix::unistd::{UnlinkatFlags, geteuid, unlinkat};
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use thiserror::Error;

/// Maximum number of connections that have not sent their first message yet; above it the oldest is closed.
const UNIDENTIFIED_CONNECTIONS_MAX: usize = 8;
const LISTEN_BACKLOG: i32 = 16;
const FIRST_MESSAGE_READ_BYTES: usize = 4096;
const EPOLL_EVENTS_MAX: usize = 16;
const LISTENER_TOKEN: u64 = u64::MAX;
/// The epoll token of the lease's timer, which wakes the loop by the same descriptor.
pub const LEASE_TIMER_TOKEN: u64 = u64::MAX - 1;

/// Why a starter cannot listen in a job's directory.
#[derive(Debug, Error)]
pub enum StarterListenError {
    /// The directory is not private to this user.
    #[error("{dir} cannot be used: it must be a directory of this user, with mode 0700")]
    NotPrivate {
        /// The directory's path, escaped.
        dir: String,
    },
    #[error("{dir} has a starter already")]
    AlreadyServed {
        /// The directory's path, escaped.
        dir: String,
    },
    #[error("{dir} cannot be served: {what}: {source}")]
    Os {
        /// The directory's path, escaped.
        dir: String,
        what: &'static str,
        source: io::Error,
    },
}

/// A new connection, classified by its first message.
#[derive(Debug)]
pub enum IncomingStarterConnection {
    /// Commands and reports; with the bytes that followed the first message.
    Control(UnixStream, FrameBuffer),
    Output(UnixStream, FrameBuffer, Option<OutputPosition>),
    /// Access to the files of the job's directory.
    Data(UnixStream),
    ExecSession(UnixStream, Option<dc_model::SubtaskId>),
}

#[derive(Debug)]
struct UnidentifiedConnection {
    token: u64,
    socket: UnixStream,
    frames: FrameBuffer,
}

#[derive(Debug)]
pub struct StarterListener {
    epoll: Epoll,
    listener: OwnedFd,
    unidentified: VecDeque<UnidentifiedConnection>,
    tokens: u64,
    dir: OwnedFd,
    lock: StarterLock,
    /// Closed for a moment when descriptors have run out, so that a client can be accepted and closed.
    spare_fd: Option<File>,
}

impl StarterListener {
    /// Takes the lock of this directory, and listens in it.
    pub fn open(path: &Path) -> Result<Self, StarterListenError> {
        let name = || path.to_string_lossy().escape_debug().to_string();
        let os = |what| move |source: io::Error| StarterListenError::Os { dir: name(), what, source };
        let errno =
            |what| move |errno: Errno| StarterListenError::Os { dir: name(), what, source: errno.into() };
        let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC | OFlag::O_RDONLY;
        let dir = open(path, flags, Mode::empty()).map_err(errno("open"))?;
        let stat = fstat(&dir).map_err(errno("stat"))?;
        if stat.st_uid != geteuid().as_raw() || stat.st_mode & 0o077 != 0 {
            return Err(StarterListenError::NotPrivate { dir: name() });
        }
        let lock = match StarterLock::try_acquire(&dir).map_err(os("lock"))? {
            Ok(lock) => lock,
            Err(StarterLockBusy) => return Err(StarterListenError::AlreadyServed { dir: name() }),
        };
        let listener = listen_in(&dir).map_err(errno("listen"))?;
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC).map_err(errno("epoll"))?;
        epoll.add(&listener, EpollEvent::new(EpollFlags::EPOLLIN, LISTENER_TOKEN)).map_err(errno("epoll"))?;
        let spare_fd = File::open("/dev/null").ok();
        Ok(Self { epoll, listener, unidentified: VecDeque::new(), tokens: 0, dir, lock, spare_fd })
    }

    /// An epoll descriptor that is readable when [`StarterListener::take_connections`] has something.
    #[must_use]
    pub fn epoll(&self) -> &Epoll {
        &self.epoll
    }

    /// Writes the path of the job's cgroup into the lock file, for whoever finds this starter dead.
    pub fn write_cgroup_to_lock_file(&self, text: &[u8]) {
        let _ = self.lock.write_cgroup_path(text);
    }

    /// The connections that have sent their first message since the last call.
    pub fn take_connections(&mut self) -> Vec<IncomingStarterConnection> {
        let mut events = [EpollEvent::empty(); EPOLL_EVENTS_MAX];
        let count = self.epoll.wait(&mut events, EpollTimeout::ZERO).unwrap_or(0);
        let mut incoming = Vec::new();
        for event in &events[..count] {
            match event.data() {
                LISTENER_TOKEN => self.accept(),
                LEASE_TIMER_TOKEN => {}
                token => incoming.extend(self.read_first_message(token)),
            }
        }
        incoming
    }

    fn accept(&mut self) {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let fd = match accept4(&self.listener, flags) {
            Ok(fd) => fd,
            Err(Errno::EMFILE | Errno::ENFILE) => {
                self.unidentified.clear();
                self.spare_fd = None;
                drop(accept4(&self.listener, flags));
                self.spare_fd = File::open("/dev/null").ok();
                return;
            }
            Err(_) => return,
        };
        let may = |uid: u32| uid == 0 || uid == geteuid().as_raw();
        if !matches!(getsockopt(&fd, PeerCredentials), Ok(peer) if may(peer.uid())) {
            return;
        }
        self.tokens += 1;
        let token = self.tokens;
        let socket = UnixStream::from(fd);
        if self.epoll.add(&socket, EpollEvent::new(EpollFlags::EPOLLIN, token)).is_err() {
            return;
        }
        if self.unidentified.len() >= UNIDENTIFIED_CONNECTIONS_MAX {
            self.unidentified.pop_front();
        }
        self.unidentified.push_back(UnidentifiedConnection { token, socket, frames: FrameBuffer::default() });
    }

    fn read_first_message(&mut self, token: u64) -> Option<IncomingStarterConnection> {
        let at = self.unidentified.iter().position(|unidentified| unidentified.token == token)?;
        let unidentified = &mut self.unidentified[at];
        let mut bytes = [0; FIRST_MESSAGE_READ_BYTES];
        match recv(unidentified.socket.as_raw_fd(), &mut bytes, MsgFlags::MSG_DONTWAIT) {
            Err(Errno::EAGAIN | Errno::EINTR) => return None,
            Ok(count) if count > 0 => unidentified.frames.push(&bytes[..count]),
            _ => {
                self.unidentified.remove(at);
                return None;
            }
        }
        let first = match unidentified.frames.next_frame() {
            Ok(None) => return None,
            Ok(Some((kind, body))) => ToStarter::decode(kind, body),
            Err(e) => Err(e),
        };
        let UnidentifiedConnection { socket, frames, .. } = self.unidentified.remove(at)?;
        let _ = self.epoll.delete(&socket);
        match first {
            Ok(ToStarter::Open(StarterConnectionKind::Control)) => {
                Some(IncomingStarterConnection::Control(socket, frames))
            }
            Ok(ToStarter::Open(StarterConnectionKind::Output { received })) => {
                Some(IncomingStarterConnection::Output(socket, frames, received))
            }
            Ok(ToStarter::Open(StarterConnectionKind::Data)) if !frames.has_partial_frame() => {
                Some(IncomingStarterConnection::Data(socket))
            }
            Ok(ToStarter::Open(StarterConnectionKind::ExecSession)) if !frames.has_partial_frame() => {
                Some(IncomingStarterConnection::ExecSession(socket, None))
            }
            Ok(ToStarter::Open(StarterConnectionKind::TaskExecSession { task }))
                if !frames.has_partial_frame() =>
            {
                Some(IncomingStarterConnection::ExecSession(socket, Some(task)))
            }
            Ok(_) => send_refusal(&socket, "the first message must say what the connection is for"),
            Err(e) => send_refusal(&socket, &format!("the first message {e}")),
        }
    }

    /// Adds another descriptor to the listener's epoll set.
    pub fn watch(&self, other: impl AsFd, token: u64) -> nix::Result<()> {
        self.epoll.add(other, EpollEvent::new(EpollFlags::EPOLLIN, token))
    }

    /// Whether the starter's socket file, or its whole directory, was removed.
    pub fn is_removed(&self) -> bool {
        matches!(fstatat(&self.dir, SOCKET_FILE, AtFlags::AT_SYMLINK_NOFOLLOW), Err(Errno::ENOENT))
    }

    /// Removes the socket and then the lock file: in this order nobody mistakes the starter for dead.
    pub fn close(self) {
        for name in [SOCKET_FILE, LOCK_FILE] {
            let _ = unlinkat(&self.dir, name, UnlinkatFlags::NoRemoveDir);
        }
    }
}

fn send_refusal(socket: &UnixStream, text: &str) -> Option<IncomingStarterConnection> {
    let mut bytes = Vec::new();
    FromStarter::Refused { text: text.to_owned() }.encode(&mut bytes);
    let _ = send(socket.as_raw_fd(), &bytes, MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL);
    None
}

/// Listens under a temporary name and then renames the socket, so that whoever finds it can connect. Binds through the
/// directory's descriptor, because the kernel limits socket paths to about a hundred bytes.
fn listen_in(dir: &OwnedFd) -> nix::Result<OwnedFd> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let listener = socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
    let new = format!("{SOCKET_FILE}.new");
    // The lock is held, so that no other starter is using this name.
    match unlinkat(dir, new.as_str(), UnlinkatFlags::NoRemoveDir) {
        Ok(()) | Err(Errno::ENOENT) => {}
        Err(errno) => return Err(errno),
    }
    let path = format!("/proc/self/fd/{}/{new}", dir.as_raw_fd());
    bind(listener.as_raw_fd(), &UnixAddr::new(path.as_str())?)?;
    fchmodat(dir, new.as_str(), Mode::from_bits_truncate(0o600), FchmodatFlags::FollowSymlink)?;
    listen(&listener, Backlog::new(LISTEN_BACKLOG)?)?;
    renameat(dir, new.as_str(), dir, SOCKET_FILE)?;
    Ok(listener)
}
