//! The listener: one thread accepts connections, waits for each to authenticate, and then gives it a thread
//! of its own. No message is decoded before that.

use super::serve::{PeerPortContext, serve_peer_connection};
use super::trust::TrustedKeys;
use dc_model::cluster::MessageKindSpec;
use dc_model::cluster::data::DATA_REQUEST_KINDS;
use dc_model::cluster::peer::FROM_PEER_KINDS;
use dc_net::{
    AcceptError, ConnectionLimiter, ConnectionLimits, FrameRuleError, KeyAdmission, LinkConn, LinkError,
    LinkEvent, LinkSession, LinkSettings, LocalListener, LocalSocketError, LocalSocketPolicy, PeerIdentity,
    PeerRole, StreamSocket, TlsAcceptor, TlsEndpoint, UnixSeconds,
};
use dc_node_client::{PEER_PORT_CLIENTS, clock, peer_port_settings};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use thiserror::Error;
use tracing::{debug, warn};

/// Limit of simultaneous connections to the peer port: each takes a thread and up to 2 MiB.
const CONNECTIONS_MAX: usize = 512;
/// Interval between checks that the keys of open connections are still trusted, in ms: keys may expire, and the peers
/// file may change. Also the longest wait in poll.
const RECHECK_INTERVAL_MS: u16 = 1000;
/// How long a connection with an unknown key is held open, in ns: a client can reach the node sooner than the
/// scheduler's message with its new key. Shorter than the handshake's timeout.
const UNKNOWN_KEY_WAIT_NS: u64 = 3_000_000_000;
/// How often to check whether the unknown key of a waiting connection has become trusted, in ms.
const KEY_POLL_INTERVAL_MS: u16 = 10;
const ACCEPTED_PEER_ROLES: &[PeerRole] = &[PeerRole::Client, PeerRole::Submit, PeerRole::Node];

/// Why the node's peer port cannot be opened.
#[derive(Debug, Error)]
pub enum PeerPortError {
    /// None of the addresses can be listened on.
    #[error("cannot listen at {at}: {source}; choose another node.listen, or stop the program that uses it")]
    PeerPortAddress { at: String, source: io::Error },
    /// The Unix socket failed.
    #[error(transparent)]
    Local(#[from] LocalSocketError),
    #[error("cannot start a thread for the peer port: {0}")]
    Thread(io::Error),
    /// A bug: the message table is inconsistent.
    #[error("internal error: inconsistent message table: {0}")]
    Rules(#[from] FrameRuleError),
}

#[derive(Debug)]
pub enum PeerPortAddress {
    /// TLS, on the first of these addresses that works.
    Tls { at: Vec<SocketAddr>, endpoint: TlsEndpoint, trust: TrustedKeys },
    /// A Unix socket, and whose processes may connect.
    Local(PathBuf, LocalSocketPolicy),
}

enum PeerPortListener {
    Tls { acceptor: TlsAcceptor, endpoint: TlsEndpoint, trust: TrustedKeys },
    Local(LocalListener),
}

/// The peer port. It stays open until the process ends.
#[derive(Debug)]
pub struct RunningPeerPort {
    /// The listening address; `None` for a Unix socket.
    pub address: Option<SocketAddr>,
}

impl RunningPeerPort {
    /// Starts listening and serving, in threads of its own.
    pub fn open(listen: PeerPortAddress, serving: PeerPortContext) -> Result<Self, PeerPortError> {
        let kinds: Vec<MessageKindSpec> = FROM_PEER_KINDS.iter().chain(DATA_REQUEST_KINDS).copied().collect();
        let settings = peer_port_settings(PEER_PORT_CLIENTS, &kinds)?;
        let (listener, address) = match listen {
            PeerPortAddress::Tls { at: address, endpoint, trust } => {
                let failed = |source| {
                    let address = address.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(", ");
                    PeerPortError::PeerPortAddress { at: address, source }
                };
                let listener = TcpListener::bind(&address[..]).map_err(failed)?;
                let caps = ConnectionLimits {
                    connections_max: CONNECTIONS_MAX,
                    unauthenticated_max: 64,
                    per_user_max: CONNECTIONS_MAX / 2,
                    unauthenticated_per_address_max: 16,
                };
                let acceptor = TlsAcceptor::new(listener, ConnectionLimiter::new(caps)).map_err(failed)?;
                let bound = acceptor.local_addr().map_err(failed)?;
                (PeerPortListener::Tls { acceptor, endpoint, trust }, Some(bound))
            }
            PeerPortAddress::Local(path, policy) => {
                (PeerPortListener::Local(LocalListener::bind(&path, policy)?), None)
            }
        };
        let accept_loop = PeerAcceptLoop {
            listener,
            settings,
            unauthenticated: Vec::new(),
            serving,
            threads: Arc::default(),
        };
        let spawned =
            std::thread::Builder::new().name("peer port".to_owned()).spawn(move || accept_loop.run());
        spawned.map_err(PeerPortError::Thread)?;
        Ok(Self { address })
    }
}

struct PeerAcceptLoop {
    listener: PeerPortListener,
    settings: LinkSettings,
    unauthenticated: Vec<UnauthenticatedPeer>,
    serving: PeerPortContext,
    threads: Arc<AtomicUsize>,
}

struct UnauthenticatedPeer {
    conn: LinkConn,
    accepted_ns: u64,
    /// The peer authenticated with a key that is not known yet: nothing is read or sent.
    is_held: bool,
}

impl PeerPortListener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Tls { acceptor, .. } => acceptor.as_fd(),
            Self::Local(listener) => listener.as_fd(),
        }
    }

    fn trust(&self) -> Option<&TrustedKeys> {
        match self {
            Self::Tls { trust, .. } => Some(trust),
            Self::Local(_) => None,
        }
    }
}

impl PeerAcceptLoop {
    fn run(mut self) {
        let mut recheck_ns = 0;
        loop {
            let now = clock::boottime_ns();
            let may_accept = self.threads.load(Ordering::Relaxed) + self.unauthenticated.len()
                < CONNECTIONS_MAX
                && match &self.listener {
                    PeerPortListener::Tls { acceptor, .. } => acceptor.want_accept(now),
                    PeerPortListener::Local(_) => true,
                };
            let mut flags = PollFlags::empty();
            flags.set(PollFlags::POLLIN, may_accept);
            let mut fds = vec![PollFd::new(self.listener.as_fd(), flags)];
            for UnauthenticatedPeer { conn, is_held, .. } in &self.unauthenticated {
                let mut flags = PollFlags::empty();
                flags.set(PollFlags::POLLIN, conn.want_read() && !is_held);
                flags.set(PollFlags::POLLOUT, conn.want_write() && !is_held);
                fds.push(PollFd::new(conn.as_fd(), flags));
            }
            // Handshake timeouts are some seconds, so checking them at this interval is enough.
            let wait_ms = if self.unauthenticated.iter().any(|it| it.is_held) {
                KEY_POLL_INTERVAL_MS
            } else {
                RECHECK_INTERVAL_MS
            };
            let polled = poll(&mut fds, PollTimeout::from(wait_ms));
            let ready: Vec<PollFlags> = match polled {
                Ok(_) => fds.iter().map(|fd| fd.revents().unwrap_or(PollFlags::empty())).collect(),
                Err(_) => vec![PollFlags::empty(); fds.len()],
            };
            let now = clock::boottime_ns();
            if let Some(trust) = self.listener.trust()
                && now >= recheck_ns
            {
                recheck_ns = now.saturating_add(u64::from(RECHECK_INTERVAL_MS) * 1_000_000);
                trust.recheck_connections();
            }
            self.advance_handshakes(&ready[1..], now);
            if ready[0].contains(PollFlags::POLLIN) {
                self.accept(now);
            }
        }
    }

    fn accept(&mut self, now: u64) {
        match &mut self.listener {
            PeerPortListener::Tls { acceptor, endpoint, trust } => {
                let admission = KeyAdmission::from_peers(trust.peers(), ACCEPTED_PEER_ROLES).or_joiners(true);
                match acceptor.accept(endpoint, &admission, &self.settings, now, UnixSeconds::now()) {
                    Ok(Some((conn, _))) => self.unauthenticated.push(UnauthenticatedPeer::new(conn, now)),
                    Ok(None) => {}
                    Err(AcceptError::OverLimit { from, why }) => debug!("{from} was refused: {why}"),
                    Err(error) => warn!("peer port: {error}"),
                }
            }
            PeerPortListener::Local(listener) => match listener.accept() {
                Ok(Some((stream, who))) => {
                    let session = LinkSession::local(who, self.settings.clone(), now);
                    self.unauthenticated.push(UnauthenticatedPeer::new(
                        LinkConn::new(StreamSocket::Unix(stream), session),
                        now,
                    ));
                }
                Ok(None) => {}
                Err(error) => warn!("peer port: {error}"),
            },
        }
    }

    fn advance_handshakes(&mut self, ready: &[PollFlags], now: u64) {
        let mut still_pending = Vec::new();
        let flags = ready.iter().copied().chain(std::iter::repeat(PollFlags::empty()));
        for (mut unauthenticated, flags) in std::mem::take(&mut self.unauthenticated).into_iter().zip(flags) {
            match unauthenticated.try_authenticate(self.listener.trust(), flags, now) {
                Ok(false) => still_pending.push(unauthenticated),
                Ok(true) => self.spawn_connection_thread(unauthenticated.conn),
                Err(error) => debug!("peer port: {error}"),
            }
        }
        self.unauthenticated = still_pending;
    }

    fn spawn_connection_thread(&self, mut conn: LinkConn) {
        let (serving, threads) = (self.serving.clone(), Arc::clone(&self.threads));
        threads.fetch_add(1, Ordering::Relaxed);
        let count = PeerThreadCountGuard(threads);
        let served = self.listener.trust().and_then(|trust| trust.register_connection(&mut conn));
        let spawned = std::thread::Builder::new().name("peer".to_owned()).spawn(move || {
            let _held = (count, served);
            serve_peer_connection(conn, &serving);
        });
        if let Err(error) = spawned {
            warn!("a connection is dropped: no thread for it: {error}");
        }
    }
}

/// Counts a connection's thread until it ends, even by a panic.
struct PeerThreadCountGuard(Arc<AtomicUsize>);

impl Drop for PeerThreadCountGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl UnauthenticatedPeer {
    fn new(conn: LinkConn, accepted_ns: u64) -> Self {
        Self { conn, accepted_ns, is_held: false }
    }

    /// Advances the handshake; returns whether the connection is up.
    fn try_authenticate(
        &mut self,
        trust: Option<&TrustedKeys>,
        flags: PollFlags,
        now: u64,
    ) -> Result<bool, LinkError> {
        let conn = &mut self.conn;
        conn.on_tick(now)?;
        if self.is_held && !flags.is_empty() {
            return Err(LinkError::Lost { partial: false });
        }
        if flags.intersects(PollFlags::POLLOUT | PollFlags::POLLERR) {
            conn.on_writable(now)?;
        }
        if flags.intersects(PollFlags::POLLIN | PollFlags::POLLHUP | PollFlags::POLLERR) {
            conn.on_readable(now)?;
        }
        if let (Some(&PeerIdentity::Joiner(key)), Some(trust)) = (conn.session().identity(), trust) {
            let (peers, today) = (trust.peers(), UnixSeconds::now());
            let is_early = now < self.accepted_ns.saturating_add(UNKNOWN_KEY_WAIT_NS);
            self.is_held = is_early && peers.check_key(key, ACCEPTED_PEER_ROLES, today).is_err();
            if self.is_held {
                return Ok(false);
            }
            conn.admit_joiner(&peers, ACCEPTED_PEER_ROLES, today, now)?;
        }
        // Takes only the first event: later frames are left for the connection's thread.
        Ok(matches!(conn.next_event()?, Some(LinkEvent::Up(_))))
    }
}
