//! The scheduler's listeners: the Unix socket and the TLS ports, the keys they trust, and the rules that check a frame
//! before it is decoded.

use super::poller::{EventPoller, PollInterest};
use crate::daemon::settings;
use crate::daemon::settings::DaemonSettings;
use dc_model::cluster::client::{ENROL_KIND, FROM_CLIENT_KINDS, LIST_NODES_KIND, NODE_COMMAND_KINDS};
use dc_model::cluster::{MessageKindSpec, node::FROM_NODE_KINDS};
use dc_net::{
    ClusterId, ConnectionLimiter, ConnectionLimits, FrameRule, FrameRules, FrameSender, FrameSenderSet,
    JoinError, JoinGrant, JoinRequest, KeyAdmission, KeyFingerprint, KeyPair, LocalListener, PeerName,
    PeerRole, PeersFile, PeersFileError, TlsAcceptor, TlsEndpoint, TokensFile, TrustedPeers, UnixSeconds,
};
use nix::errno::Errno;
use std::net::TcpListener;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use tracing::{info, warn};

/// Limit on bytes queued for one connection: the longest message, and room for answers behind it.
pub const OUTBOX_BYTES_MAX: usize = 20 << 20;

/// How long a connection may be idle. It is long because a client may be silent while its job runs or its user has
/// suspended it. TCP keep-alive finds dead hosts.
const IDLE_TIMEOUT_NS: u64 = 24 * 3600 * 1_000_000_000;

/// Builds the rules that say which message kinds each type of sender may send, and how long they may be.
///
/// # Errors
/// Returns a one-line error if the tables of message kinds contradict each other, which is a bug.
pub fn build_frame_rules() -> Result<FrameRules, String> {
    let of = |table: &[MessageKindSpec], from: FrameSenderSet| {
        let rule = move |kind: &MessageKindSpec| FrameRule { kind: kind.0, from, body_bytes_max: kind.1 };
        table.iter().map(rule).collect::<Vec<_>>()
    };
    let nodes = of(FROM_NODE_KINDS, FrameSenderSet::new(&[FrameSender::Node, FrameSender::Local]));
    let mut clients = of(FROM_CLIENT_KINDS, FrameSenderSet::new(&[FrameSender::Client, FrameSender::Local]));
    for rule in clients.iter_mut().filter(|rule| rule.kind == ENROL_KIND) {
        rule.from = FrameSenderSet::new(&[FrameSender::Submit, FrameSender::Node, FrameSender::Local]);
    }
    for rule in clients.iter_mut().filter(|rule| NODE_COMMAND_KINDS.contains(&rule.kind)) {
        let senders = [FrameSender::Client, FrameSender::Node, FrameSender::Local, FrameSender::Submit];
        rule.from = FrameSenderSet::new(if rule.kind == LIST_NODES_KIND { &senders } else { &senders[..3] });
    }
    FrameRules::new(&[nodes, clients].concat()).map_err(|error| error.to_string())
}

/// The poll token of the Unix socket.
pub const LOCAL_SOCKET_POLL_TOKEN: u64 = 2;
/// The poll token of the first TLS port; the others follow.
pub const FIRST_TLS_PORT_POLL_TOKEN: u64 = 3;
/// Maximum number of TLS ports, so that their poll tokens suffice.
const TLS_PORTS_MAX: usize = 32;

/// How long accepting pauses after descriptors ran out or while the connection limit is reached.
const ACCEPT_PAUSE_NS: u64 = 100_000_000;
/// Roles whose keys may connect.
const ACCEPTED_ROLES: [PeerRole; 3] = [PeerRole::Node, PeerRole::Client, PeerRole::Submit];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ListenerKind {
    Local,
    Tls,
}

pub struct TlsListener {
    endpoint: TlsEndpoint,
    pub peers: PeersFile,
    tokens: TokensFile,
    limiter: ConnectionLimiter,
    pub acceptors: Vec<TlsAcceptor>,
    /// The peers that connections were last checked against, and when the next of their keys expires.
    effective_peers: (Arc<TrustedPeers>, Option<UnixSeconds>),
    /// The last error in reading the peers file.
    error: Option<String>,
}

pub struct SchedulerListeners {
    pub local: LocalListener,
    /// `None` if no TLS address is configured.
    pub tls: Option<TlsListener>,
    /// The settings of every session.
    pub session: dc_net::LinkSettings,
    /// Until when accepting is paused, at the socket and at the ports.
    paused_until: [Option<u64>; 2],
}

impl SchedulerListeners {
    pub fn open(settings: &DaemonSettings, cluster: ClusterId) -> Result<Self, String> {
        let session = dc_net::LinkSettings {
            idle_timeout_ns: IDLE_TIMEOUT_NS,
            outbox_bytes_max: OUTBOX_BYTES_MAX,
            ..dc_net::LinkSettings::new(Arc::new(build_frame_rules()?))
        };
        let tls = if settings.listen.is_empty() { None } else { Some(TlsListener::open(settings, cluster)?) };
        if let Some(dir) = settings.socket.parent()
            && settings.is_single_user
        {
            // Only for a cluster of one user, whose own directory this is. An error shows at the bind.
            let _ = std::fs::create_dir_all(dir);
        }
        let local = LocalListener::bind(&settings.socket, settings.local_socket_policy())
            .map_err(|error| error.to_string())?;
        Ok(Self { local, tls, session, paused_until: [None; 2] })
    }

    fn fds(&self, kind: ListenerKind) -> Vec<(BorrowedFd<'_>, u64)> {
        match kind {
            ListenerKind::Local => vec![(self.local.as_fd(), LOCAL_SOCKET_POLL_TOKEN)],
            ListenerKind::Tls => {
                let ports = self.tls.iter().flat_map(|tls| &tls.acceptors).enumerate();
                ports.map(|(i, acceptor)| (acceptor.as_fd(), FIRST_TLS_PORT_POLL_TOKEN + i as u64)).collect()
            }
        }
    }

    /// Registers the listeners with the poller.
    pub fn register_with(&self, poller: &EventPoller) -> Result<(), Errno> {
        let all = [self.fds(ListenerKind::Local), self.fds(ListenerKind::Tls)].concat();
        all.into_iter().try_for_each(|(fd, token)| poller.add(fd, token, PollInterest::READ))
    }

    fn set_interest(&self, poller: &EventPoller, kind: ListenerKind, interest: PollInterest) -> bool {
        self.fds(kind).into_iter().all(|(fd, token)| poller.set_interest(fd, token, interest).is_ok())
    }

    /// Stops accepting connections at one kind of listener for [`ACCEPT_PAUSE_NS`].
    pub fn pause_accepting(&mut self, poller: &EventPoller, kind: ListenerKind, now_ns: u64) {
        if self.set_interest(poller, kind, PollInterest::default()) {
            self.paused_until[kind as usize] = Some(now_ns.saturating_add(ACCEPT_PAUSE_NS));
        }
    }

    /// Resumes accepting connections at the listeners whose pause is over.
    pub fn resume_if_due(&mut self, poller: &EventPoller, now_ns: u64) {
        for kind in [ListenerKind::Local, ListenerKind::Tls] {
            let is_over = matches!(self.paused_until[kind as usize], Some(until) if now_ns >= until);
            if is_over && self.set_interest(poller, kind, PollInterest::READ) {
                self.paused_until[kind as usize] = None;
            }
        }
    }

    /// When [`SchedulerListeners::resume_if_due`] is to be called.
    #[must_use]
    pub fn resume_due(&self) -> Option<u64> {
        self.paused_until.into_iter().flatten().min()
    }

    pub fn log_addresses(&self) {
        info!("listens at {}", self.local.path().display());
        let Some(tls) = &self.tls else { return };
        for acceptor in &tls.acceptors {
            if let Ok(address) = acceptor.local_addr() {
                info!(key = %tls.fingerprint(), "listens at {address}");
            }
        }
    }

    /// The TLS port; 0 if there is none.
    pub fn tls_port(&self) -> u16 {
        let Some(tls) = &self.tls else { return 0 };
        for acceptor in &tls.acceptors {
            if let Ok(address) = acceptor.local_addr() {
                return address.port();
            }
        }
        0
    }

    /// Reloads the peers file if another process has replaced it. A read error is logged only once, and the previous
    /// peers stay in force.
    pub fn reload_peers_file(&mut self) {
        let Some(tls) = &mut self.tls else { return };
        let error = tls.peers.reload_if_changed().err().map(|error| error.to_string());
        if error != tls.error
            && let Some(error) = &error
        {
            warn!("the peers file was not reloaded: {error}");
        }
        tls.error = error;
    }

    /// The content of a node's peers file.
    pub fn node_peers_file_text(&self) -> String {
        let Some(tls) = &self.tls else { return String::new() };
        let peers = tls.peers.peers();
        let mut text = format!("cluster {}\n", peers.cluster());
        for peer in peers.iter().filter(|peer| peer.role == PeerRole::Scheduler) {
            text += &format!("{peer}\n");
        }
        text
    }

    /// The fingerprint that identifies a node's port to others: its `authenticated` key or, for a node on the Unix
    /// socket, the key for its name in the peers file. `None` if that key is no longer trusted.
    pub fn node_fingerprint(&self, name: &str, authenticated: &str) -> Option<String> {
        let peers = self.tls.as_ref()?.peers.peers();
        let key = if authenticated.is_empty() {
            peers.find_by_name(PeerRole::Node, &PeerName::parse(name).ok()?)?.fingerprint
        } else {
            KeyFingerprint::parse(authenticated).ok()?
        };
        peers.check_key(key, &[PeerRole::Node], UnixSeconds::now()).ok()?;
        Some(if authenticated.is_empty() { key.to_string() } else { authenticated.to_owned() })
    }
}

impl TlsListener {
    fn open(settings: &DaemonSettings, cluster: ClusterId) -> Result<Self, String> {
        let pair = KeyPair::read_or_create(&settings.key).map_err(|error| error.to_string())?;
        let endpoint = TlsEndpoint::new(&pair).map_err(|error| error.to_string())?;
        let peers = match PeersFile::open(&settings.peers) {
            // A new cluster: makes the file, with the scheduler's own line.
            Err(PeersFileError::Missing(path)) => {
                let name = PeerName::parse("scheduler").map_err(|error| error.to_string())?;
                let found = dc_net::create_cluster_files(cluster, &name, &settings.key, &path);
                found.map_err(|error| error.to_string())?.1
            }
            other => other.map_err(|error| error.to_string())?,
        };
        settings::check_peers_belong_to_cluster(&peers, settings, cluster)?;
        let tokens = TokensFile::open(&settings.tokens, &peers).map_err(|error| error.to_string())?;
        let limiter = ConnectionLimiter::new(settings.connection_limits);
        let mut acceptors: Vec<TlsAcceptor> = Vec::new();
        for (i, mut address) in settings.listen.iter().copied().take(TLS_PORTS_MAX).enumerate() {
            // Port 0 becomes the same port at all addresses.
            if let Some(first) = acceptors.first().and_then(|first| first.local_addr().ok()) {
                address.set_port(first.port());
            }
            let bound =
                TcpListener::bind(address).and_then(|listener| TlsAcceptor::new(listener, limiter.clone()));
            match bound {
                Ok(acceptor) => acceptors.push(acceptor),
                // `*` is two addresses; where the first bind covers both, the second finds the port in use by
                // this process.
                Err(error) if i > 0 && error.kind() == std::io::ErrorKind::AddrInUse => {}
                Err(error) => return Err(format!("cannot listen at {address}: {error}")),
            }
        }
        let effective_peers = (peers.peers(), next_key_expiry(&peers.peers(), UnixSeconds::now()));
        Ok(Self { endpoint, peers, tokens, limiter, acceptors, effective_peers, error: None })
    }

    #[must_use]
    pub fn fingerprint(&self) -> KeyFingerprint {
        self.endpoint.fingerprint()
    }

    /// Changes the limits for new connections.
    pub fn set_limits(&self, caps: ConnectionLimits) {
        self.limiter.set_limits(caps);
    }

    /// Returns the trusted peers if the peers file has changed or a key has expired since the last call.
    pub fn take_changed_peers(&mut self) -> Option<Arc<TrustedPeers>> {
        let peers = self.peers.peers();
        let now = UnixSeconds::now();
        let (old, next_expiry) = &self.effective_peers;
        let has_expired_key = matches!(next_expiry, Some(expiry) if *expiry <= now);
        if Arc::ptr_eq(old, &peers) && !has_expired_key {
            return None;
        }
        self.effective_peers = (Arc::clone(&peers), next_key_expiry(&peers, now));
        Some(peers)
    }

    /// Accepts a connection at a port.
    pub fn accept(
        &mut self,
        port: usize,
        session: &dc_net::LinkSettings,
        now_ns: u64,
    ) -> Result<Option<(dc_net::LinkConn, std::net::SocketAddr)>, dc_net::AcceptError> {
        let Some(acceptor) = self.acceptors.get_mut(port) else { return Ok(None) };
        // An unknown key is let in to show a token, which is checked when it asks to join.
        let admission = KeyAdmission::from_peers(self.peers.peers(), &ACCEPTED_ROLES).or_joiners(true);
        acceptor.accept(&self.endpoint, &admission, session, now_ns, UnixSeconds::now())
    }

    /// Checks the token of a request to join.
    pub fn try_join(&mut self, request: &JoinRequest) -> Result<JoinGrant, JoinError> {
        self.tokens.try_join(request, &mut self.peers, UnixSeconds::now())
    }
}

fn next_key_expiry(peers: &TrustedPeers, now: UnixSeconds) -> Option<UnixSeconds> {
    peers.iter().filter_map(|peer| peer.not_after).filter(|end| *end > now).min()
}
