//! The scheduler's listeners: the Unix socket and the TLS ports, the keys they trust, and the rules that check a frame
//! before it is decoded.

use super::poller::{Interest, Poller};
use super::settings::{self, Settings};
use dc_model::cluster::client::{ENROL, FROM_CLIENT, LIST_NODES};
use dc_model::cluster::{Kind, node::FROM_NODE};
use dc_net::{
    Acceptor, Admission, Caps, ClusterId, Endpoint, Gate, JoinError, JoinRequest, Joined, KeyPair,
    LocalListener, Name, Parties, Party, Peers, PeersError, PeersFile, Role, Rule, Rules, TokensFile,
    UnixSeconds,
};
use nix::errno::Errno;
use std::net::TcpListener;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;

/// Limit on bytes queued for one connection: the longest message, and room for answers behind it.
pub const OUTBOX_BYTES_MAX: usize = 20 << 20;

/// A client may be silent while its job runs or its user has suspended it, so the timeout is long. TCP keep-alive finds
/// dead hosts.
const IDLE_NS: u64 = 24 * 3600 * 1_000_000_000;

/// The message kinds that are accepted, by sender.
///
/// # Errors
/// One line, if the tables contradict each other: a bug.
pub fn rules() -> Result<Rules, String> {
    let of = |table: &[Kind], from: Parties| {
        let rule = move |kind: &Kind| Rule { kind: kind.0, from, body_bytes_max: kind.2 };
        table.iter().map(rule).collect::<Vec<_>>()
    };
    let nodes = of(FROM_NODE, Parties::of(&[Party::Node, Party::Local]));
    let mut clients = of(FROM_CLIENT, Parties::of(&[Party::Client, Party::Local]));
    for rule in clients.iter_mut().filter(|rule| rule.kind == ENROL) {
        rule.from = Parties::of(&[Party::Submit, Party::Node, Party::Local]);
    }
    for rule in clients.iter_mut().filter(|rule| rule.kind == LIST_NODES) {
        rule.from = Parties::of(&[Party::Client, Party::Submit, Party::Local]);
    }
    Rules::new(&[nodes, clients].concat()).map_err(|error| error.to_string())
}

/// The poll token of the Unix socket.
pub const LOCAL: u64 = 2;
/// The poll token of the first TLS port; the others follow.
pub const PORTS: u64 = 3;
/// Maximum number of TLS ports, so that their poll tokens suffice.
const PORTS_MAX: usize = 32;

/// How long accepting pauses after descriptors ran out or while the connection limit is reached.
const PAUSE_NS: u64 = 100_000_000;
/// Roles whose keys may connect.
const ROLES: [Role; 3] = [Role::Node, Role::Client, Role::Submit];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ListenerKind {
    Local,
    Tls,
}

pub struct TlsListener {
    endpoint: Endpoint,
    pub peers: PeersFile,
    tokens: TokensFile,
    gate: Gate,
    pub acceptors: Vec<Acceptor>,
    /// The peers that connections were last checked against, and when the next of their keys expires.
    in_force: (Arc<Peers>, Option<UnixSeconds>),
    /// The last error in reading the peers file.
    trouble: Option<String>,
}

pub struct Listeners {
    pub local: LocalListener,
    /// `None` if no TLS address is configured.
    pub tls: Option<TlsListener>,
    /// The settings of every session.
    pub session: dc_net::Settings,
    /// Until when accepting is paused, at the socket and at the ports.
    paused: [Option<u64>; 2],
}

impl Listeners {
    pub fn open(settings: &Settings, cluster: ClusterId) -> Result<Self, String> {
        let session = dc_net::Settings {
            idle_ns: IDLE_NS,
            outbox_bytes_max: OUTBOX_BYTES_MAX,
            ..dc_net::Settings::new(dc_model::VERSIONS, Arc::new(rules()?))
        };
        let tls = if settings.listen.is_empty() { None } else { Some(TlsListener::open(settings, cluster)?) };
        if let Some(dir) = settings.socket.parent()
            && settings.one_user
        {
            // Only for a cluster of one user, whose own directory this is. An error shows at the bind.
            let _ = std::fs::create_dir_all(dir);
        }
        let local =
            LocalListener::bind(&settings.socket, settings.policy()).map_err(|error| error.to_string())?;
        Ok(Self { local, tls, session, paused: [None; 2] })
    }

    fn fds(&self, kind: ListenerKind) -> Vec<(BorrowedFd<'_>, u64)> {
        match kind {
            ListenerKind::Local => vec![(self.local.as_fd(), LOCAL)],
            ListenerKind::Tls => {
                let ports = self.tls.iter().flat_map(|tls| &tls.acceptors).enumerate();
                ports.map(|(i, acceptor)| (acceptor.as_fd(), PORTS + i as u64)).collect()
            }
        }
    }

    /// Registers the listeners with the poller.
    pub fn wait_for(&self, poller: &Poller) -> Result<(), Errno> {
        let all = [self.fds(ListenerKind::Local), self.fds(ListenerKind::Tls)].concat();
        all.into_iter().try_for_each(|(fd, token)| poller.add(fd, token, Interest::READ))
    }

    fn set(&self, poller: &Poller, kind: ListenerKind, interest: Interest) -> bool {
        self.fds(kind).into_iter().all(|(fd, token)| poller.change(fd, token, interest).is_ok())
    }

    /// Stops accepting for a moment.
    pub fn pause(&mut self, poller: &Poller, kind: ListenerKind, now_ns: u64) {
        if self.set(poller, kind, Interest::default()) {
            self.paused[kind as usize] = Some(now_ns.saturating_add(PAUSE_NS));
        }
    }

    /// Resumes accepting where the pause is over.
    pub fn open_paused(&mut self, poller: &Poller, now_ns: u64) {
        for kind in [ListenerKind::Local, ListenerKind::Tls] {
            let is_over = self.paused[kind as usize].is_some_and(|until| now_ns >= until);
            if is_over && self.set(poller, kind, Interest::READ) {
                self.paused[kind as usize] = None;
            }
        }
    }

    /// When [`SchedulerListeners::resume_if_due`] is to be called.
    #[must_use]
    pub fn due(&self) -> Option<u64> {
        self.paused.into_iter().flatten().min()
    }
}

impl TlsListener {
    fn open(settings: &Settings, cluster: ClusterId) -> Result<Self, String> {
        let pair = KeyPair::read_or_make(&settings.key).map_err(|error| error.to_string())?;
        let endpoint = Endpoint::new(&pair).map_err(|error| error.to_string())?;
        let peers = match PeersFile::open(&settings.peers) {
            // A new cluster: makes the file, with the scheduler's own line.
            Err(PeersError::Missing(path)) => {
                let name = Name::parse("scheduler").map_err(|error| error.to_string())?;
                let found = dc_net::found(cluster, &name, &settings.key, &path);
                found.map_err(|error| error.to_string())?.1
            }
            other => other.map_err(|error| error.to_string())?,
        };
        settings::check_cluster(&peers, settings, cluster)?;
        let tokens = TokensFile::open(&settings.tokens, &peers).map_err(|error| error.to_string())?;
        let gate = Gate::new(settings.caps);
        let mut acceptors: Vec<Acceptor> = Vec::new();
        for (i, mut address) in settings.listen.iter().copied().take(PORTS_MAX).enumerate() {
            // Port 0 becomes the same port at all addresses.
            if let Some(first) = acceptors.first().and_then(|first| first.local_addr().ok()) {
                address.set_port(first.port());
            }
            let bound = TcpListener::bind(address).and_then(|listener| Acceptor::new(listener, gate.clone()));
            match bound {
                Ok(acceptor) => acceptors.push(acceptor),
                // `*` is two addresses; where the first bind covers both, the second finds the port in use by
                // this process.
                Err(error) if i > 0 && error.kind() == std::io::ErrorKind::AddrInUse => {}
                Err(error) => return Err(format!("cannot listen at {address}: {error}")),
            }
        }
        let in_force = (peers.peers(), next_end(&peers.peers(), UnixSeconds::now()));
        Ok(Self { endpoint, peers, tokens, gate, acceptors, in_force, trouble: None })
    }

    #[must_use]
    pub fn fingerprint(&self) -> dc_net::Fingerprint {
        self.endpoint.fingerprint()
    }

    /// Changes the limits for new connections.
    pub fn set_caps(&self, caps: Caps) {
        self.gate.set_caps(caps);
    }

    /// Reloads the peers file if another process has replaced it. A read error is returned only once, and the previous
    /// peers stay in force.
    pub fn look_at_file(&mut self) -> Result<(), String> {
        let trouble = self.peers.maybe_reload().err().map(|error| error.to_string());
        if trouble == self.trouble {
            return Ok(());
        }
        self.trouble.clone_from(&trouble);
        trouble.map_or(Ok(()), |error| Err(format!("the peers file was not reloaded: {error}")))
    }

    /// The peers, if they have changed or a key has expired since the last call.
    pub fn news(&mut self) -> Option<Arc<Peers>> {
        let (peers, now) = (self.peers.peers(), UnixSeconds::now());
        let (old, end) = &self.in_force;
        if Arc::ptr_eq(old, &peers) && end.is_none_or(|end| now < end) {
            return None;
        }
        self.in_force = (Arc::clone(&peers), next_end(&peers, now));
        Some(peers)
    }

    /// Accepts a connection at a port.
    pub fn accept(
        &mut self,
        port: usize,
        session: &dc_net::Settings,
        now_ns: u64,
    ) -> Result<Option<(dc_net::Conn, std::net::SocketAddr)>, dc_net::AcceptError> {
        let Some(acceptor) = self.acceptors.get_mut(port) else { return Ok(None) };
        // An unknown key is let in to show a token, which is checked when it asks to join.
        let admission = Admission::of(self.peers.peers(), &ROLES).or_joiners(true);
        acceptor.accept(&self.endpoint, &admission, session, now_ns, UnixSeconds::now())
    }

    /// Checks the token of a request to join.
    pub fn try_join(&mut self, request: &JoinRequest) -> Result<Joined, JoinError> {
        self.tokens.try_join(request, &mut self.peers, UnixSeconds::now())
    }
}

fn next_end(peers: &Peers, now: UnixSeconds) -> Option<UnixSeconds> {
    peers.iter().filter_map(|peer| peer.not_after).filter(|end| *end > now).min()
}
