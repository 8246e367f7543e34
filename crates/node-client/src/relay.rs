//! Reaches nodes that this host cannot connect to directly, through a relay. The relay only forwards bytes
//! and is not trusted. The result is a socket to the node either way, and the node is authenticated over it
//! as usual.

use crate::clock;
use dc_model::cluster::relay::{RELAY_REPLY_KINDS, RelayConnectReply, RelayConnectRequest};
use dc_model::codec::DecodeError;
use dc_net::{
    FrameRule, FrameRuleError, FrameRules, FrameSendError, FrameSender, FrameSenderSet, KeyAdmission,
    LinkConn, LinkError, LinkEvent, LinkSession, LinkSettings, PeerRole, StreamSocket, TlsEndpoint,
    UnixSeconds, connect_tcp,
};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use thiserror::Error;

/// Timeout of the direct connection before the relay is tried, in ns.
const DIRECT_TIMEOUT_NS: u64 = 1_500_000_000;
/// Timeout of a connection through the relay, in ns: the relay itself takes up to 5 s to connect to the node.
const RELAY_TIMEOUT_NS: u64 = 12_000_000_000;
/// How long the relay is tried before a direct connection, after a node was reachable only through it, in ns.
const PREFER_RELAY_NS: u64 = 60_000_000_000;

#[derive(Debug, Error)]
pub enum RelayDialError {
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
    Send(#[from] FrameSendError),
    /// A bug: the message table is inconsistent.
    #[error("internal error: inconsistent message table: {0}")]
    Rules(#[from] FrameRuleError),
}

#[derive(Debug, Error)]
#[error("the node cannot be reached at {to}: {direct}; and not by the relay {at}: {relay}")]
pub struct NodeUnreachableError {
    to: String,
    direct: io::Error,
    at: String,
    relay: Box<RelayDialError>,
}

/// Connects to nodes directly or through a relay, and remembers whether the relay is needed. Shared by everything that
/// dials nodes.
pub struct RelayDialer {
    at: String,
    endpoint: TlsEndpoint,
    /// Until when the relay is tried before a direct connection.
    prefer_relay_until_ns: AtomicU64,
    was_used: AtomicBool,
    on_first_use: Box<dyn Fn(&str) + Send + Sync>,
}

impl std::fmt::Debug for RelayDialer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Relay").field("at", &self.at).finish_non_exhaustive()
    }
}

impl RelayDialer {
    /// Creates a dialer for the relay at `HOST:PORT`. `on_first_use` is called once with that address, when the relay
    /// first reaches a node.
    pub fn new(
        at: String,
        endpoint: TlsEndpoint,
        on_first_use: impl Fn(&str) + Send + Sync + 'static,
    ) -> Self {
        let (prefer_relay_until_ns, was_used) = (AtomicU64::new(0), AtomicBool::new(false));
        Self { at, endpoint, prefer_relay_until_ns, was_used, on_first_use: Box::new(on_first_use) }
    }

    /// Opens a non-blocking socket to the node at this address: directly if possible, else through the relay.
    /// Blocks until connected.
    pub fn connect_to_node(&self, to: &str) -> Result<TcpStream, NodeUnreachableError> {
        let tries_first = self.prefer_relay_until_ns.load(Ordering::Relaxed) > clock::boottime_ns();
        if tries_first && let Ok(socket) = self.connect_via_relay(to) {
            return Ok(socket);
        }
        let direct = match connect_with_deadline(to, clock::boottime_ns().saturating_add(DIRECT_TIMEOUT_NS)) {
            Ok(socket) => {
                self.prefer_relay_until_ns.store(0, Ordering::Relaxed);
                return Ok(socket);
            }
            Err(error) => error,
        };
        match self.connect_via_relay(to) {
            Ok(socket) => {
                let until_ns = clock::boottime_ns().saturating_add(PREFER_RELAY_NS);
                self.prefer_relay_until_ns.store(until_ns, Ordering::Relaxed);
                if !self.was_used.swap(true, Ordering::Relaxed) {
                    (self.on_first_use)(&self.at);
                }
                Ok(socket)
            }
            Err(relay) => {
                let (at, relay) = (self.at.clone(), Box::new(relay));
                Err(NodeUnreachableError { to: to.to_owned(), direct, at, relay })
            }
        }
    }

    /// Opens a non-blocking socket to the node through the relay. Blocks until connected.
    pub fn connect_via_relay(&self, to: &str) -> Result<TcpStream, RelayDialError> {
        let end_ns = clock::boottime_ns().saturating_add(RELAY_TIMEOUT_NS);
        let socket = connect_with_deadline(&self.at, end_ns)?;
        let from = FrameSenderSet::new(&[FrameSender::Scheduler]);
        let rules: Vec<FrameRule> = RELAY_REPLY_KINDS
            .iter()
            .map(|(kind, bytes)| FrameRule { kind: *kind, from, body_bytes_max: *bytes })
            .collect();
        let settings = LinkSettings::new(Arc::new(FrameRules::new(&rules)?));
        // Any key is accepted: a relay can neither read the traffic nor change it unnoticed, as the node has
        // to prove its own key.
        let admission = KeyAdmission::any_key(PeerRole::Scheduler);
        let now = clock::boottime_ns();
        let session = LinkSession::dial(&self.endpoint, admission, settings, now, UnixSeconds::now())?;
        let mut conn = LinkConn::new(StreamSocket::Tcp(socket), session);
        loop {
            let answer = match conn.next_event()? {
                Some(LinkEvent::Frame { kind, body }) => Some(RelayConnectReply::decode(kind, body)?),
                Some(LinkEvent::Up(_)) => {
                    let connect = RelayConnectRequest::Connect { address: to.to_owned() };
                    conn.send(connect.kind(), &connect.body())?;
                    continue;
                }
                Some(LinkEvent::Ended { text }) => return Err(RelayDialError::Refused(text)),
                Some(_) => continue,
                None => None,
            };
            match answer {
                Some(RelayConnectReply::Refused { text }) => return Err(RelayDialError::Refused(text)),
                Some(RelayConnectReply::Opened) => {
                    return match conn.into_plain() {
                        Some((StreamSocket::Tcp(socket), _)) => Ok(socket),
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
            let ready = poll_until(conn.as_fd(), flags, until_ns);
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

fn poll_until(fd: std::os::fd::BorrowedFd<'_>, flags: PollFlags, until_ns: u64) -> PollFlags {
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
pub fn connect_with_deadline(to: &str, end_ns: u64) -> io::Result<TcpStream> {
    let mut last = io::Error::other("the name has no address");
    for address in to.to_socket_addrs()? {
        let tried = connect_tcp(address).and_then(|socket| {
            loop {
                let ready = poll_until(socket.as_fd(), PollFlags::POLLOUT, end_ns);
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
