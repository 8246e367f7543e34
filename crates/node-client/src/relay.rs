//! Reaches nodes that this host cannot connect to directly, through a relay. The relay only forwards bytes
//! and is not trusted. The result is a socket to the node either way, and the node is authenticated over it
//! as usual.

use crate::clock;
use dc_model::cluster::relay::{FromRelayed, TO_RELAYED, ToRelayed};
use dc_model::codec::DecodeError;
use dc_net::{
    Admission, BadRule, Conn, Endpoint, Event, LinkError, Parties, Party, Role, Rule, Rules, SendError,
    Session, Settings, Socket, UnixSeconds, connect_tcp,
};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use thiserror::Error;

/// Timeout of the direct connection before the relay is tried, in ns.
const DIRECT_NS: u64 = 1_500_000_000;
/// Timeout of a connection through the relay, in ns: the relay itself takes up to 5 s to connect to the node.
const RELAY_NS: u64 = 12_000_000_000;
/// How long the relay is tried first after only it could reach a node, in ns.
const REMEMBERED_NS: u64 = 60_000_000_000;

#[derive(Debug, Error)]
pub enum RelayError {
    #[error("it cannot be reached: {0}")]
    Connect(#[from] io::Error),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error("it refuses: {0}")]
    Refused(String),
    /// Invalid message received.
    #[error("it sent a message that {0}")]
    Message(#[from] DecodeError),
    /// A message could not be sent.
    #[error(transparent)]
    Send(#[from] SendError),
    /// A bug: the message table is inconsistent.
    #[error("internal error: inconsistent message table: {0}")]
    Rules(#[from] BadRule),
}

#[derive(Debug, Error)]
#[error("the node cannot be reached at {to}: {direct}; and not by the relay {at}: {relay}")]
pub struct Unreachable {
    to: String,
    direct: io::Error,
    at: String,
    relay: Box<RelayError>,
}

/// A relay, and whether it is needed. Shared by everything that dials nodes.
pub struct Relay {
    at: String,
    endpoint: Endpoint,
    /// Until when the relay is tried before a direct connection.
    first_until_ns: AtomicU64,
    was_used: AtomicBool,
    told: Box<dyn Fn(&str) + Send + Sync>,
}

impl std::fmt::Debug for Relay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Relay").field("at", &self.at).finish_non_exhaustive()
    }
}

impl Relay {
    /// Creates a dialer for the relay at `HOST:PORT`. `on_first_use` is called once with that address, when the relay
    /// first reaches a node.
    pub fn new(at: String, endpoint: Endpoint, told: impl Fn(&str) + Send + Sync + 'static) -> Self {
        let (first_until_ns, was_used) = (AtomicU64::new(0), AtomicBool::new(false));
        Self { at, endpoint, first_until_ns, was_used, told: Box::new(told) }
    }

    /// Opens a non-blocking socket to the node at this address: directly if possible, else through the relay.
    /// Blocks until connected.
    pub fn socket(&self, to: &str) -> Result<TcpStream, Unreachable> {
        let tries_first = self.first_until_ns.load(Ordering::Relaxed) > clock::boottime_ns();
        if tries_first && let Ok(socket) = self.relayed(to) {
            return Ok(socket);
        }
        let direct = match connected(to, clock::boottime_ns().saturating_add(DIRECT_NS)) {
            Ok(socket) => {
                self.first_until_ns.store(0, Ordering::Relaxed);
                return Ok(socket);
            }
            Err(error) => error,
        };
        match self.relayed(to) {
            Ok(socket) => {
                let until_ns = clock::boottime_ns().saturating_add(REMEMBERED_NS);
                self.first_until_ns.store(until_ns, Ordering::Relaxed);
                if !self.was_used.swap(true, Ordering::Relaxed) {
                    (self.told)(&self.at);
                }
                Ok(socket)
            }
            Err(relay) => {
                let (at, relay) = (self.at.clone(), Box::new(relay));
                Err(Unreachable { to: to.to_owned(), direct, at, relay })
            }
        }
    }

    /// Opens a non-blocking socket to the node through the relay. Blocks until connected.
    pub fn relayed(&self, to: &str) -> Result<TcpStream, RelayError> {
        let end_ns = clock::boottime_ns().saturating_add(RELAY_NS);
        let socket = connected(&self.at, end_ns)?;
        let from = Parties::of(&[Party::Scheduler]);
        let rules: Vec<Rule> = TO_RELAYED
            .iter()
            .map(|(kind, _, bytes)| Rule { kind: *kind, from, body_bytes_max: *bytes })
            .collect();
        let settings = Settings::new(dc_model::VERSIONS, Arc::new(Rules::new(&rules)?));
        // Any key is accepted: a relay can neither read the traffic nor change it unnoticed, as the node has
        // to prove its own key.
        let admission = Admission::any(Role::Scheduler);
        let now = clock::boottime_ns();
        let session = Session::dial(&self.endpoint, admission, settings, now, UnixSeconds::now())?;
        let mut conn = Conn::new(Socket::Tcp(socket), session);
        loop {
            let answer = match conn.next_event()? {
                Some(Event::Frame { kind, body }) => Some(ToRelayed::decode(kind, body)?),
                Some(Event::Up(_)) => {
                    let connect = FromRelayed::Connect { address: to.to_owned() };
                    conn.send(connect.kind(), &connect.body())?;
                    continue;
                }
                Some(Event::Ended { text }) => return Err(RelayError::Refused(text)),
                Some(_) => continue,
                None => None,
            };
            match answer {
                Some(ToRelayed::Refused { text }) => return Err(RelayError::Refused(text)),
                Some(ToRelayed::Opened) => {
                    return match conn.into_plain() {
                        Some((Socket::Tcp(socket), _)) => Ok(socket),
                        _ => Err(LinkError::Lost { partial: true }.into()),
                    };
                }
                None => {}
            }
            let now = clock::boottime_ns();
            if now >= end_ns {
                return Err(io::Error::from(io::ErrorKind::TimedOut).into());
            }
            let mut flags = PollFlags::empty();
            flags.set(PollFlags::POLLIN, conn.want_read());
            flags.set(PollFlags::POLLOUT, conn.want_write());
            let until_ns = conn.deadline_ns().map_or(end_ns, |at| at.min(end_ns));
            let ready = wait(conn.as_fd(), flags, until_ns);
            let now = clock::boottime_ns();
            if ready.intersects(PollFlags::POLLOUT | PollFlags::POLLERR) {
                conn.on_writable(now)?;
            }
            if ready.intersects(PollFlags::POLLIN | PollFlags::POLLHUP | PollFlags::POLLERR) {
                conn.on_readable(now)?;
            }
            conn.on_tick(now)?;
        }
    }
}

fn wait(fd: std::os::fd::BorrowedFd<'_>, flags: PollFlags, until_ns: u64) -> PollFlags {
    let ms = until_ns.saturating_sub(clock::boottime_ns()).div_ceil(1_000_000);
    let mut fds = [PollFd::new(fd, flags)];
    // Errors are ignored: the caller checks the time.
    let _ = poll(&mut fds, PollTimeout::try_from(ms).unwrap_or(PollTimeout::MAX));
    fds[0].revents().unwrap_or(PollFlags::empty())
}

/// Connects to the first address of a `HOST:PORT` that answers, until `end_ns`.
///
/// # Errors
/// The error of the last address, or a timeout.
pub fn connected(to: &str, end_ns: u64) -> io::Result<TcpStream> {
    let mut last = io::Error::other("the name has no address");
    for address in to.to_socket_addrs()? {
        let tried = connect_tcp(address).and_then(|socket| {
            loop {
                let ready = wait(socket.as_fd(), PollFlags::POLLOUT, end_ns);
                if !ready.is_empty() {
                    return socket.take_error()?.map_or(Ok(socket), Err);
                }
                if clock::boottime_ns() >= end_ns {
                    return Err(io::ErrorKind::TimedOut.into());
                }
            }
        });
        match tried {
            Ok(socket) => return Ok(socket),
            Err(error) => last = error,
        }
    }
    Err(last)
}
