//! Sets up one relayed connection: authenticates the client, reads which node it wants, and connects there. Runs in a
//! thread, because it resolves names and may query the scheduler. The caller bounds the number of threads.

use super::forwarder::RelayForwarder;
use super::nodes::RelayNodeDirectory;
use super::pair::RelayedSocketPair;
use dc_model::cluster::relay::{RELAY_REQUEST_KINDS, RelayConnectReply, RelayConnectRequest};
use dc_net::{
    FrameRule, FrameRuleError, FrameRules, FrameSender, FrameSenderSet, LinkConn, LinkError, LinkEvent,
    LinkSettings, PeerIdentity, StreamSocket, connect_tcp,
};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::io;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tracing::{debug, warn};

/// Time allowed until the client has named its node.
const HANDSHAKE_TIMEOUT_NS: u64 = 5_000_000_000;
const CONNECT_TIMEOUT_NS: u64 = 5_000_000_000;
const REPLY_TIMEOUT_NS: u64 = 2_000_000_000;
/// Stack size of a relay handshake thread; nothing in it needs more.
const HANDSHAKE_STACK_BYTES: usize = 512 << 10;

/// Returns the link settings for the relay's handshake, which accept only the message that names the node to connect
/// to.
pub(super) fn session_settings() -> Result<LinkSettings, FrameRuleError> {
    let from = FrameSenderSet::new(&[FrameSender::Client, FrameSender::Submit, FrameSender::Node]);
    let rules: Vec<FrameRule> = RELAY_REQUEST_KINDS
        .iter()
        .map(|(kind, bytes)| FrameRule { kind: *kind, from, body_bytes_max: *bytes })
        .collect();
    let mut session_settings = LinkSettings::new(Arc::new(FrameRules::new(&rules)?));
    session_settings.handshake_timeout_ns = HANDSHAKE_TIMEOUT_NS;
    session_settings.outbox_bytes_max = 64 << 10;
    Ok(session_settings)
}

/// A connection that the relay has just accepted, and has yet to authenticate and connect to its node.
pub(super) struct RelayHandshake {
    pub conn: LinkConn,
    pub from: SocketAddr,
    pub nodes: Arc<RelayNodeDirectory>,
    pub forwarder: Arc<RelayForwarder>,
}

/// Decrements the count of handshake threads when a thread ends, however it ends.
struct HandshakeCountGuard(Arc<AtomicUsize>);

impl Drop for HandshakeCountGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl RelayHandshake {
    /// Starts a thread that performs this handshake. `count` is raised for as long as it runs.
    pub fn spawn(self, count: &Arc<AtomicUsize>) {
        count.fetch_add(1, Ordering::Relaxed);
        let count = HandshakeCountGuard(Arc::clone(count));
        let thread = std::thread::Builder::new().name("greet".to_owned()).stack_size(HANDSHAKE_STACK_BYTES);
        let spawned = thread.spawn(move || {
            let _count = count;
            let from = self.from;
            if let Err(why) = self.connect_to_node() {
                debug!("{from}: {why}");
            }
        });
        if let Err(error) = spawned {
            warn!("a connection is dropped: no thread for it: {error}");
        }
    }

    fn connect_to_node(mut self) -> Result<(), String> {
        let (who, wanted) = self.read_request()?;
        let connected = self.nodes.check_node_address(&wanted).and_then(|()| {
            let end_ns = crate::daemon::now().saturating_add(CONNECT_TIMEOUT_NS);
            connect(&wanted, end_ns)
                .map_err(|error| format!("{wanted} cannot be reached from the relay: {error}"))
        });
        let (answer, node) = match connected {
            Ok(node) => (RelayConnectReply::Opened, node),
            Err(text) => {
                let refused = RelayConnectReply::Refused { text: text.clone() };
                self.send_reply(&refused, true)?;
                return Err(format!("{who} is refused: {text}"));
            }
        };
        self.send_reply(&answer, false)?;
        match self.conn.into_plain() {
            Some((StreamSocket::Tcp(client), permit)) => {
                let what = format!("{} ({who}) to {wanted}", self.from);
                self.forwarder.add_pair(RelayedSocketPair::new([client, node], permit, what));
                Ok(())
            }
            _ => Err(format!("{who} sent more than it may before its node was connected")),
        }
    }

    /// Authenticates the peer. Returns its name and the node address that it asks for.
    fn read_request(&mut self) -> Result<(String, String), String> {
        let end_ns = crate::daemon::now().saturating_add(HANDSHAKE_TIMEOUT_NS);
        let mut who = String::new();
        loop {
            match self.conn.next_event().map_err(|error| error.to_string())? {
                Some(LinkEvent::Up(PeerIdentity::Peer(peer))) => {
                    who = format!("{} {}", peer.role, peer.name);
                    let one = match &peer.owner {
                        Some(owner) => format!("user {owner}"),
                        None => who.clone(),
                    };
                    self.conn.count_for_user(&one).map_err(|error| error.to_string())?;
                }
                Some(LinkEvent::Frame { kind, body }) => {
                    let RelayConnectRequest::Connect { address } = RelayConnectRequest::decode(kind, body)
                        .map_err(|error| format!("a message that {error}"))?;
                    return Ok((who, address));
                }
                Some(LinkEvent::Ended { text }) => return Err(format!("it has disconnected: {text}")),
                Some(_) => return Err("it is not a member of the cluster".to_owned()),
                None => self.poll_once(end_ns).map_err(|error| error.to_string())?,
            }
        }
    }

    fn poll_once(&mut self, end_ns: u64) -> Result<(), LinkError> {
        let now = crate::daemon::now();
        if now >= end_ns {
            return Err(LinkError::HandshakeTimeout);
        }
        let mut flags = PollFlags::empty();
        flags.set(PollFlags::POLLIN, self.conn.want_read());
        flags.set(PollFlags::POLLOUT, self.conn.want_write());
        let until_ns = self.conn.deadline_ns().unwrap_or(end_ns).min(end_ns);
        let ready = poll_fd_until(self.conn.as_fd(), flags, until_ns);
        let now = crate::daemon::now();
        if ready.intersects(PollFlags::POLLOUT | PollFlags::POLLERR) {
            self.conn.on_writable(now)?;
        }
        if ready.intersects(PollFlags::POLLIN | PollFlags::POLLHUP | PollFlags::POLLERR) {
            self.conn.on_readable(now)?;
        }
        self.conn.on_tick(now)
    }

    /// Sends the relay's whole reply to the client, and closes the session after it if `last` is set. Nothing more is
    /// read.
    fn send_reply(&mut self, message: &RelayConnectReply, last: bool) -> Result<(), String> {
        let end_ns = crate::daemon::now().saturating_add(REPLY_TIMEOUT_NS);
        self.conn.send(message.kind(), &message.body()).map_err(|error| error.to_string())?;
        if last {
            self.conn.session().close("");
        }
        loop {
            let now = crate::daemon::now();
            self.conn.on_writable(now).map_err(|error| error.to_string())?;
            if !self.conn.want_write() {
                return Ok(());
            }
            if now >= end_ns {
                return Err("it does not read the reply".to_owned());
            }
            poll_fd_until(self.conn.as_fd(), PollFlags::POLLOUT, end_ns);
        }
    }
}

fn poll_fd_until(fd: BorrowedFd<'_>, flags: PollFlags, until_ns: u64) -> PollFlags {
    let ms = until_ns.saturating_sub(crate::daemon::now()).div_ceil(1_000_000);
    let mut fds = [PollFd::new(fd, flags)];
    // An interrupted wait is no error: the caller checks the time.
    let _ = poll(&mut fds, PollTimeout::try_from(ms).unwrap_or(PollTimeout::MAX));
    fds[0].revents().unwrap_or(PollFlags::empty())
}

/// Connects to the first of a node's addresses that answers before `end_ns`.
fn connect(to: &str, end_ns: u64) -> io::Result<TcpStream> {
    let mut last = io::Error::other("the name has no address");
    for address in to.to_socket_addrs()? {
        match connect_one(address, end_ns) {
            Ok(socket) => return Ok(socket),
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn connect_one(to: SocketAddr, end_ns: u64) -> io::Result<TcpStream> {
    let socket = connect_tcp(to)?;
    while poll_fd_until(socket.as_fd(), PollFlags::POLLOUT, end_ns).is_empty() {
        if crate::daemon::now() >= end_ns {
            return Err(io::ErrorKind::TimedOut.into());
        }
    }
    match socket.take_error()? {
        Some(error) => Err(error),
        None => Ok(socket),
    }
}
