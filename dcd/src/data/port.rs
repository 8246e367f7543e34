//! The listener: one thread accepts connections, waits for each to authenticate, and then gives it a thread
//! of its own. No message is decoded before that.

use super::serve::{Serving, serve};
use super::trust::Trust;
use dc_model::cluster::Kind;
use dc_model::cluster::data::FROM_DATA;
use dc_model::cluster::peer::FROM_PEER;
use dc_net::{
    AcceptError, Acceptor, Admission, BadRule, Caps, Conn, Endpoint, Event, Gate, Identity, LinkError,
    LocalError, LocalListener, LocalPolicy, Role, Session, Settings, Socket, UnixSeconds,
};
use dc_node_client::{DIALLERS, clock, settings};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use thiserror::Error;
use tracing::{debug, warn};

/// Limit of connections: each takes a thread and up to 2 MiB.
const CONNECTIONS_MAX: usize = 512;
/// Longest wait in poll, in ms: keys may expire, and the peers file may change.
const LOOK_AGAIN_MS: u16 = 1000;
/// How long a connection with an unknown key is held, in ns: a command can reach the node sooner than the
/// scheduler's message with its new key. Shorter than the handshake's timeout.
const KEY_WAIT_NS: u64 = 3_000_000_000;
/// How often the key of a held connection is looked up, in ms.
const KEY_LOOK_MS: u16 = 10;
const ROLES: &[Role] = &[Role::Client, Role::Submit, Role::Node];

/// Why the port cannot be opened.
#[derive(Debug, Error)]
pub enum PortError {
    /// None of the addresses can be listened on.
    #[error("cannot listen at {at}: {source}; choose another node.listen, or stop the program that uses it")]
    Listen { at: String, source: io::Error },
    /// The Unix socket failed.
    #[error(transparent)]
    Local(#[from] LocalError),
    #[error("cannot start a thread for the peer port: {0}")]
    Thread(io::Error),
    /// A bug: the message table is inconsistent.
    #[error("internal error: inconsistent message table: {0}")]
    Rules(#[from] BadRule),
}

#[derive(Debug)]
pub enum Listen {
    /// TLS, on the first of these addresses that works.
    Tls { at: Vec<SocketAddr>, endpoint: Endpoint, trust: Trust },
    /// A Unix socket, and whose processes may connect.
    Local(PathBuf, LocalPolicy),
}

enum Listener {
    Tls { acceptor: Acceptor, endpoint: Endpoint, trust: Trust },
    Local(LocalListener),
}

/// The peer port. It stays open until the process ends.
#[derive(Debug)]
pub struct Port {
    /// The listening address; `None` for a Unix socket.
    pub at: Option<SocketAddr>,
}

impl Port {
    /// Starts listening and serving, in threads of its own.
    pub fn open(listen: Listen, serving: Serving) -> Result<Self, PortError> {
        let kinds: Vec<Kind> = FROM_PEER.iter().chain(FROM_DATA).copied().collect();
        let settings = settings(DIALLERS, &kinds)?;
        let (listener, at) = match listen {
            Listen::Tls { at, endpoint, trust } => {
                let failed = |source| {
                    let at = at.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(", ");
                    PortError::Listen { at, source }
                };
                let listener = TcpListener::bind(&at[..]).map_err(failed)?;
                let caps = Caps {
                    connections_max: CONNECTIONS_MAX,
                    unproved_max: 64,
                    per_user_max: CONNECTIONS_MAX / 2,
                    unproved_per_address_max: 16,
                };
                let acceptor = Acceptor::new(listener, Gate::new(caps)).map_err(failed)?;
                let bound = acceptor.local_addr().map_err(failed)?;
                (Listener::Tls { acceptor, endpoint, trust }, Some(bound))
            }
            Listen::Local(path, policy) => (Listener::Local(LocalListener::bind(&path, policy)?), None),
        };
        let accept_loop =
            AcceptLoop { listener, settings, unproved: Vec::new(), serving, threads: Arc::default() };
        let spawned =
            std::thread::Builder::new().name("peer port".to_owned()).spawn(move || accept_loop.run());
        spawned.map_err(PortError::Thread)?;
        Ok(Self { at })
    }
}

struct AcceptLoop {
    listener: Listener,
    settings: Settings,
    unproved: Vec<Unproved>,
    serving: Serving,
    threads: Arc<AtomicUsize>,
}

struct Unproved {
    conn: Conn,
    accepted_ns: u64,
    /// The peer authenticated with a key that is not known yet: nothing is read or sent.
    is_held: bool,
}

impl Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Tls { acceptor, .. } => acceptor.as_fd(),
            Self::Local(listener) => listener.as_fd(),
        }
    }

    fn trust(&self) -> Option<&Trust> {
        match self {
            Self::Tls { trust, .. } => Some(trust),
            Self::Local(_) => None,
        }
    }
}

impl AcceptLoop {
    fn run(mut self) {
        let mut look_ns = 0;
        loop {
            let now = clock::boottime_ns();
            let may_accept = self.threads.load(Ordering::Relaxed) + self.unproved.len() < CONNECTIONS_MAX
                && match &self.listener {
                    Listener::Tls { acceptor, .. } => acceptor.want_accept(now),
                    Listener::Local(_) => true,
                };
            let mut flags = PollFlags::empty();
            flags.set(PollFlags::POLLIN, may_accept);
            let mut fds = vec![PollFd::new(self.listener.as_fd(), flags)];
            for Unproved { conn, is_held, .. } in &self.unproved {
                let mut flags = PollFlags::empty();
                flags.set(PollFlags::POLLIN, conn.want_read() && !is_held);
                flags.set(PollFlags::POLLOUT, conn.want_write() && !is_held);
                fds.push(PollFd::new(conn.as_fd(), flags));
            }
            // Handshake timeouts are some seconds, so checking them at this interval is enough.
            let wait_ms = if self.unproved.iter().any(|it| it.is_held) { KEY_LOOK_MS } else { LOOK_AGAIN_MS };
            let polled = poll(&mut fds, PollTimeout::from(wait_ms));
            let ready: Vec<PollFlags> = match polled {
                Ok(_) => fds.iter().map(|fd| fd.revents().unwrap_or(PollFlags::empty())).collect(),
                Err(_) => vec![PollFlags::empty(); fds.len()],
            };
            let now = clock::boottime_ns();
            if let Some(trust) = self.listener.trust()
                && now >= look_ns
            {
                look_ns = now.saturating_add(u64::from(LOOK_AGAIN_MS) * 1_000_000);
                trust.look_again();
            }
            self.on_unproved(&ready[1..], now);
            if ready[0].contains(PollFlags::POLLIN) {
                self.accept(now);
            }
        }
    }

    fn accept(&mut self, now: u64) {
        match &mut self.listener {
            Listener::Tls { acceptor, endpoint, trust } => {
                let admission = Admission::of(trust.peers(), ROLES).or_joiners(true);
                match acceptor.accept(endpoint, &admission, &self.settings, now, UnixSeconds::now()) {
                    Ok(Some((conn, _))) => self.unproved.push(Unproved::new(conn, now)),
                    Ok(None) => {}
                    Err(AcceptError::TurnedAway { from, why }) => debug!("{from} was refused: {why}"),
                    Err(error) => warn!("peer port: {error}"),
                }
            }
            Listener::Local(listener) => match listener.accept() {
                Ok(Some((stream, who))) => {
                    let session = Session::local(who, self.settings.clone(), now);
                    self.unproved.push(Unproved::new(Conn::new(Socket::Unix(stream), session), now));
                }
                Ok(None) => {}
                Err(error) => warn!("peer port: {error}"),
            },
        }
    }

    fn on_unproved(&mut self, ready: &[PollFlags], now: u64) {
        let mut kept = Vec::new();
        let flags = ready.iter().copied().chain(std::iter::repeat(PollFlags::empty()));
        for (mut unproved, flags) in std::mem::take(&mut self.unproved).into_iter().zip(flags) {
            match unproved.try_prove(self.listener.trust(), flags, now) {
                Ok(false) => kept.push(unproved),
                Ok(true) => self.hand_over(unproved.conn),
                Err(error) => debug!("peer port: {error}"),
            }
        }
        self.unproved = kept;
    }

    fn hand_over(&self, mut conn: Conn) {
        let (serving, threads) = (self.serving.clone(), Arc::clone(&self.threads));
        threads.fetch_add(1, Ordering::Relaxed);
        let count = Counted(threads);
        let served = self.listener.trust().and_then(|trust| trust.serve(&mut conn));
        let spawned = std::thread::Builder::new().name("peer".to_owned()).spawn(move || {
            let _held = (count, served);
            serve(conn, &serving);
        });
        if let Err(error) = spawned {
            warn!("a connection is dropped: no thread for it: {error}");
        }
    }
}

/// Counts a connection's thread until it ends, even by a panic.
struct Counted(Arc<AtomicUsize>);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Unproved {
    fn new(conn: Conn, accepted_ns: u64) -> Self {
        Self { conn, accepted_ns, is_held: false }
    }

    /// Advances the handshake; returns whether the connection is up.
    fn try_prove(&mut self, trust: Option<&Trust>, flags: PollFlags, now: u64) -> Result<bool, LinkError> {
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
        if let (Some(&Identity::Joiner(key)), Some(trust)) = (conn.session().identity(), trust) {
            let (peers, today) = (trust.peers(), UnixSeconds::now());
            let is_early = now < self.accepted_ns.saturating_add(KEY_WAIT_NS);
            self.is_held = is_early && peers.check(key, ROLES, today).is_err();
            if self.is_held {
                return Ok(false);
            }
            conn.admit_joiner(&peers, ROLES, today, now)?;
        }
        // Takes only the first event: later frames are left for the connection's thread.
        Ok(matches!(conn.next_event()?, Some(Event::Up(_))))
    }
}
