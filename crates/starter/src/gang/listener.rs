//! The socket to which shims connect: abstract, for this user alone, and protected by a token that only the launcher's
//! processes know.

use crate::shim::protocol::{FromShim, SHIM_MESSAGE_BYTES_MAX, SHIM_TOKEN_BYTES};
use data_encoding::HEXLOWER;
use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::socket::{
    AddressFamily, Backlog, ControlMessage, MsgFlags, SockFlag, SockType, UnixAddr, accept4, bind,
    getsockopt, listen, recv, send, sendmsg, socket, sockopt,
};
use std::fs::File;
use std::io::{IoSlice, Read};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

const EPOLL_EVENTS_MAX: usize = 64;
/// Epoll tokens: the listening socket, the launcher's output, the PMIx server; connections use their index.
const LISTENER_TOKEN: u64 = u64::MAX;
const LAUNCHER_OUTPUT_TOKEN: u64 = u64::MAX - 1;
const PMIX_SERVER_TOKEN: u64 = u64::MAX - 2;
/// Base of the epoll token of a rank's socket; the world is added in the upper half, and the slot in the lower.
const RANK_TOKEN_BASE: u64 = 1 << 62;

#[derive(Debug)]
pub enum GangSocketEvent {
    /// A shim's message; `None` if the connection was closed, or sent something invalid.
    ShimMessage(usize, Option<FromShim>),
    /// The launcher has written output, or closed it.
    LauncherOutput,
    /// A rank that dc launched itself has written to its socket, or closed it.
    Rank { world: u32, slot: usize },
    /// The PMIx server has sent something, or is gone.
    PmixServer,
}

/// The sockets of a gang under one epoll descriptor: the listening socket for shims, their connections, and those of
/// ranks and the PMIx server.
#[derive(Debug)]
pub struct GangListener {
    epoll: Epoll,
    /// `None` if there are no shims.
    listener: Option<OwnedFd>,
    connections: Vec<Option<OwnedFd>>,
    pub token: [u8; SHIM_TOKEN_BYTES],
    name: String,
}

impl GangListener {
    /// Opens a listening socket for the shims of this many ranks.
    pub fn open(ranks: usize) -> nix::Result<Self> {
        let mut random = [0; 2 * SHIM_TOKEN_BYTES];
        let drawn = File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut random));
        drawn.map_err(|error| Errno::from_raw(error.raw_os_error().unwrap_or(nix::libc::EIO)))?;
        let (token, rest) = random.split_first_chunk::<SHIM_TOKEN_BYTES>().ok_or(Errno::EIO)?;
        let name = format!("dc-gang-{}", HEXLOWER.encode(rest));
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let listener = socket(AddressFamily::Unix, SockType::SeqPacket, flags, None)?;
        bind(listener.as_raw_fd(), &UnixAddr::new_abstract(name.as_bytes())?)?;
        let backlog = i32::try_from(ranks).unwrap_or(i32::MAX).clamp(1, 4096);
        listen(&listener, Backlog::new(backlog)?)?;
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        epoll.add(&listener, EpollEvent::new(EpollFlags::EPOLLIN, LISTENER_TOKEN))?;
        Ok(Self { epoll, listener: Some(listener), connections: Vec::new(), token: *token, name })
    }

    /// Creates a listener without a listening socket, for ranks that dc launches itself.
    pub fn for_native_ranks() -> nix::Result<Self> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        Ok(Self {
            epoll,
            listener: None,
            connections: Vec::new(),
            token: [0; SHIM_TOKEN_BYTES],
            name: String::new(),
        })
    }

    pub fn watch_rank_socket(&self, world: u32, slot: usize, socket: impl AsFd) -> nix::Result<()> {
        self.epoll.add(
            socket,
            EpollEvent::new(EpollFlags::EPOLLIN, RANK_TOKEN_BASE | u64::from(world) << 32 | slot as u64),
        )
    }

    /// The socket's name and token, as the value of the environment variable by which shims find the starter.
    #[must_use]
    pub fn address(&self) -> String {
        format!("{}:{}", self.name, HEXLOWER.encode(&self.token))
    }

    pub fn watch_pmix_socket(&self, socket: impl AsFd) -> nix::Result<()> {
        self.epoll.add(socket, EpollEvent::new(EpollFlags::EPOLLIN, PMIX_SERVER_TOKEN))
    }

    /// Watches the launcher's output.
    pub fn watch_launcher_output(&self, pipe: &OwnedFd) -> nix::Result<()> {
        self.epoll.add(pipe, EpollEvent::new(EpollFlags::EPOLLIN, LAUNCHER_OUTPUT_TOKEN))
    }

    /// Stops watching the launcher's output, which has ended.
    pub fn unwatch_launcher_output(&self, pipe: &OwnedFd) {
        let _ = self.epoll.delete(pipe);
    }

    /// An epoll descriptor that is readable when [`GangListener::take_events`] has something.
    #[must_use]
    pub fn epoll(&self) -> &Epoll {
        &self.epoll
    }

    /// Returns the pending events, with at most one message per connection.
    pub fn take_events(&mut self) -> Vec<GangSocketEvent> {
        let mut events = [EpollEvent::empty(); EPOLL_EVENTS_MAX];
        let ready = self.epoll.wait(&mut events, EpollTimeout::ZERO).unwrap_or(0);
        let mut incoming = Vec::new();
        for event in &events[..ready] {
            match event.data() {
                LISTENER_TOKEN => self.accept(),
                LAUNCHER_OUTPUT_TOKEN => incoming.push(GangSocketEvent::LauncherOutput),
                PMIX_SERVER_TOKEN => incoming.push(GangSocketEvent::PmixServer),
                token if token & RANK_TOKEN_BASE != 0 => incoming.push(GangSocketEvent::Rank {
                    world: ((token & !RANK_TOKEN_BASE) >> 32) as u32,
                    slot: token as u32 as usize,
                }),
                index => incoming.extend(self.receive(index as usize)),
            }
        }
        incoming
    }

    fn accept(&mut self) {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let Some(listener) = &self.listener else { return };
        while let Ok(connection) = accept4(listener, flags) {
            let peer = getsockopt(&connection, sockopt::PeerCredentials);
            if !matches!(peer, Ok(peer) if peer.uid() == nix::unistd::geteuid().as_raw()) {
                continue;
            }
            let event = EpollEvent::new(EpollFlags::EPOLLIN, self.connections.len() as u64);
            if self.epoll.add(&connection, event).is_ok() {
                self.connections.push(Some(connection));
            }
        }
    }

    fn receive(&mut self, index: usize) -> Option<GangSocketEvent> {
        let connection = self.connections.get(index)?.as_ref()?;
        let mut bytes = [0; SHIM_MESSAGE_BYTES_MAX];
        match recv(connection.as_raw_fd(), &mut bytes, MsgFlags::MSG_DONTWAIT) {
            Err(Errno::EAGAIN | Errno::EINTR) => None,
            Ok(len) if len > 0 => {
                Some(GangSocketEvent::ShimMessage(index, FromShim::decode(&bytes[..len]).ok()))
            }
            _ => Some(GangSocketEvent::ShimMessage(index, None)),
        }
    }

    /// Sends a shim a message of one byte, with descriptors.
    pub fn send(&self, index: usize, word: u8, fds: &[BorrowedFd<'_>]) -> nix::Result<()> {
        let connection = self.connections.get(index).and_then(Option::as_ref).ok_or(Errno::ENOTCONN)?;
        let flags = MsgFlags::MSG_NOSIGNAL | MsgFlags::MSG_DONTWAIT;
        if fds.is_empty() {
            return send(connection.as_raw_fd(), &[word], flags).map(drop);
        }
        let raw: Vec<i32> = fds.iter().map(AsRawFd::as_raw_fd).collect();
        let control = [ControlMessage::ScmRights(&raw)];
        sendmsg::<UnixAddr>(connection.as_raw_fd(), &[IoSlice::new(&[word])], &control, flags, None).map(drop)
    }

    pub fn close(&mut self, index: usize) {
        if let Some(connection) = self.connections.get_mut(index) {
            *connection = None;
        }
    }
}
