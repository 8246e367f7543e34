//! The relay: a process of its own, on a host that reaches commands and nodes. A command that cannot connect
//! to a node names it, and the relay copies bytes both ways without looking at them. They are TLS between the
//! command and the node, so the relay needs no trust.
//!
//! - `nodes`: the addresses of the cluster's nodes; the relay connects to nothing else.
//! - `handshake`: sets up one connection to its node, in a thread of its own.
//! - `forwarder`, `pair`: copy the bytes of all established connections, in one loop.

mod forwarder;
mod handshake;
mod nodes;
mod pair;

use crate::daemon::{DaemonSignals, SignalAction};
use dc_config::{HostPort, RelaySetting, SiteConfig};
use dc_net::{
    ConnectionLimiter, ConnectionLimits, KeyAdmission, KeyPair, PeerRole, PeersFile, TlsAcceptor,
    TlsEndpoint, UnixSeconds,
};
use forwarder::RelayForwarder;
use handshake::RelayHandshake;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nodes::RelayNodeDirectory;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use thiserror::Error;
use tracing::{debug, info, warn};

/// Maximum number of relayed connections, if file descriptors suffice. Each takes two, and up to 32 KiB of buffers.
const CONNECTIONS_MAX: usize = 8192;
/// Maximum number of relayed connections per user and address. It is high because a job has one connection for each of
/// its nodes.
const CONNECTIONS_PER_USER_MAX: usize = CONNECTIONS_MAX / 4 * 3;
/// The most connections that are still being set up: each has a thread.
const HANDSHAKES_MAX: usize = 256;
/// The most unauthenticated connections from one address.
const UNAUTHENTICATED_PER_ADDRESS_MAX: usize = 64;
/// File descriptors kept free for other uses than relayed connections: files that are read, the scheduler, listeners.
const RESERVED_DESCRIPTORS: u64 = 64;
/// Maximum number of connections accepted per address and loop iteration.
const ACCEPTS_PER_ITERATION_MAX: usize = 64;
/// Timeout of the relay's `poll`, in ms. It must wake up because the peers file may have changed or handshake threads
/// may have ended.
const POLL_TIMEOUT_MS: u16 = 200;

/// Command-line options of the relay.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RelayOptions {
    /// The configuration file, where one was named.
    pub config: Option<PathBuf>,
    /// Overrides `streams.relay` as the address to listen at.
    pub listen: Option<String>,
}

/// Why the relay cannot run, in one line.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{0}")]
pub struct RelayServerError(String);

fn to_relay_error(error: impl std::fmt::Display) -> RelayServerError {
    RelayServerError(error.to_string())
}

pub struct RelayServer {
    acceptors: Vec<TlsAcceptor>,
    endpoint: TlsEndpoint,
    peers: PeersFile,
    nodes: Arc<RelayNodeDirectory>,
    forwarder: Arc<RelayForwarder>,
    signals: DaemonSignals,
    handshakes: Arc<AtomicUsize>,
}

fn load_config(options: &RelayOptions) -> Result<SiteConfig, RelayServerError> {
    let user_dirs = dc_config::UserDirs::from_environment();
    match &options.config {
        Some(path) => dc_config::read_config_file(path, &user_dirs),
        None => dc_config::load(&user_dirs),
    }
    .map_err(to_relay_error)
}

fn listen_addresses(
    options: &RelayOptions,
    config: &SiteConfig,
) -> Result<Vec<SocketAddr>, RelayServerError> {
    let at = match (&options.listen, &config.streams.relay) {
        (Some(given), _) => {
            HostPort::parse(given).map_err(|why| RelayServerError(format!("--listen {given}: {why}")))?
        }
        (None, RelaySetting::At(at)) => at.clone(),
        (None, RelaySetting::None) => {
            return Err(RelayServerError(
                "dc.toml names no relay: set relay = \"HOST:PORT\" in [streams], which commands connect to"
                    .to_owned(),
            ));
        }
    };
    let numeric = at.socket_addresses();
    if !numeric.is_empty() {
        return Ok(numeric);
    }
    let found = (at.host.as_str(), at.port).to_socket_addrs();
    found
        .map(Iterator::collect)
        .map_err(|error| RelayServerError(format!("{} has no address: {error}", at.host)))
}

fn listen(at: &[SocketAddr], limiter: &ConnectionLimiter) -> Result<Vec<TlsAcceptor>, RelayServerError> {
    let mut acceptors = Vec::new();
    let mut last = None;
    for address in at {
        match TcpListener::bind(address).and_then(|listener| TlsAcceptor::new(listener, limiter.clone())) {
            Ok(acceptor) => acceptors.push(acceptor),
            // The second address of `*` may be covered by the first, or the host lacks its address family;
            // one address of a name may belong to another network.
            Err(error) => {
                last = Some(RelayServerError(format!(
                    "cannot listen at {address}: {error}; choose another address with --listen"
                )))
            }
        }
    }
    match last {
        Some(error) if acceptors.is_empty() => Err(error),
        _ => Ok(acceptors),
    }
}

fn connections_max() -> usize {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return CONNECTIONS_MAX };
    let has = match soft < hard && setrlimit(Resource::RLIMIT_NOFILE, hard, hard).is_ok() {
        true => hard,
        false => soft,
    };
    let room = usize::try_from(has.saturating_sub(RESERVED_DESCRIPTORS) / 2).unwrap_or(usize::MAX);
    if room < CONNECTIONS_MAX {
        warn!("the limit on open files is {has}: {room} connections at most (ulimit -n)");
    }
    room.clamp(1, CONNECTIONS_MAX)
}

/// Reads the relay's configuration and keys, and opens its listening sockets.
pub fn open(options: &RelayOptions) -> Result<RelayServer, RelayServerError> {
    let signals = DaemonSignals::install().map_err(to_relay_error)?;
    let config = load_config(options)?;
    // On the scheduler's host its key is used, elsewhere the key of this user's commands.
    let (key, peers) = match config.scheduler.key.exists() {
        true => (&config.scheduler.key, &config.scheduler.peers),
        false => (&config.client.key, &config.client.peers),
    };
    let endpoint = TlsEndpoint::new(&KeyPair::read(key).map_err(to_relay_error)?).map_err(to_relay_error)?;
    let peers = PeersFile::open(peers).map_err(to_relay_error)?;
    let connections_max = connections_max();
    let limiter = ConnectionLimiter::new(ConnectionLimits {
        connections_max,
        unauthenticated_max: HANDSHAKES_MAX,
        per_user_max: CONNECTIONS_PER_USER_MAX.min(connections_max),
        unauthenticated_per_address_max: UNAUTHENTICATED_PER_ADDRESS_MAX,
    });
    let acceptors = listen(&listen_addresses(options, &config)?, &limiter)?;
    let forwarder = Arc::new(
        RelayForwarder::start()
            .map_err(|error| to_relay_error(format!("cannot start the event loop: {error}")))?,
    );
    let nodes = Arc::new(RelayNodeDirectory::from_config(&config));
    Ok(RelayServer { acceptors, endpoint, peers, nodes, forwarder, signals, handshakes: Arc::default() })
}

impl RelayServer {
    /// Runs the relay until a signal ends it. That cuts its connections; commands and nodes reconnect and resume.
    pub fn run(mut self) -> Result<(), RelayServerError> {
        for acceptor in &self.acceptors {
            let at = acceptor.local_addr().map_err(to_relay_error)?;
            info!("listens at {at} as a relay, key {}", self.endpoint.fingerprint());
        }
        loop {
            while let Some(signal_action) = self.signals.next_action() {
                match signal_action {
                    SignalAction::Shutdown => {
                        info!("ends");
                        return Ok(());
                    }
                    SignalAction::Reload => debug!("its configuration is read at the next start"),
                }
            }
            let now = crate::daemon::now();
            let has_room = self.handshakes.load(Ordering::Relaxed) < HANDSHAKES_MAX;
            let mut fds = vec![PollFd::new(self.signals.as_fd(), PollFlags::POLLIN)];
            for acceptor in &self.acceptors {
                let mut flags = PollFlags::empty();
                flags.set(PollFlags::POLLIN, has_room && acceptor.want_accept(now));
                fds.push(PollFd::new(acceptor.as_fd(), flags));
            }
            // An interrupted wait is no error: whatever is ready is handled.
            let _ = poll(&mut fds, PollTimeout::from(POLL_TIMEOUT_MS));
            if has_room {
                self.accept();
            }
        }
    }

    fn accept(&mut self) {
        if let Err(error) = self.peers.reload_if_changed() {
            warn!("the peers file was not reloaded: {error}");
        }
        let admission = KeyAdmission::from_peers(
            self.peers.peers(),
            &[PeerRole::Client, PeerRole::Submit, PeerRole::Node],
        );
        let Ok(settings) = handshake::session_settings() else { return };
        for acceptor in &mut self.acceptors {
            // Many at once, since the kernel's queue is short: a connection that finds it full retries only
            // after seconds.
            for _ in 0..ACCEPTS_PER_ITERATION_MAX {
                if self.handshakes.load(Ordering::Relaxed) >= HANDSHAKES_MAX {
                    return;
                }
                let now = crate::daemon::now();
                match acceptor.accept(&self.endpoint, &admission, &settings, now, UnixSeconds::now()) {
                    Ok(Some((conn, from))) => {
                        let nodes = Arc::clone(&self.nodes);
                        let forwarder = Arc::clone(&self.forwarder);
                        RelayHandshake { conn, from, nodes, forwarder }.spawn(&self.handshakes);
                    }
                    Ok(None) => break,
                    Err(error) => debug!("{error}"),
                }
            }
        }
    }
}
