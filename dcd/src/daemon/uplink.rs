//! The connection to dcsched: dials and redials it, and switches from a silent scheduler to a new leader. Messages are
//! decoded here and handled by the daemon.

use super::backoff::RedialBackoff;
use super::clock;
use super::settings::NodeSettings;
use crate::data::TrustedKeys;
use dc_config::{ServiceEndpoint, are_several_schedulers};
use dc_leader::{LEADER_SILENCE_TIMEOUT, LeaderConnection, tls_as_member};
use dc_model::cluster::node::{FromNode, TO_NODE_KINDS, ToNode};
use dc_net::{
    FrameRule, FrameRules, FrameSender, FrameSenderSet, KeyFileError, KeyPair, LinkConn, LinkEvent,
    LocalSocketPolicy, PeerIdentity, PeersFile, PeersFileError, TlsEndpoint, TrustedPeers, UnixSeconds,
};
use nix::poll::PollFlags;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use thiserror::Error;

/// Size limit of the send queue to dcsched, in bytes: twice the longest message.
const OUTBOX_BYTES_MAX: usize = 32 << 20;
/// Idle timeout until dcsched has announced the length of a lease, in ns.
const INITIAL_IDLE_TIMEOUT_NS: u64 = 60_000_000_000;
/// How long one search for the leader among several schedulers lasts; then the reason for its failure is logged.
const LEADER_SEARCH_TIMEOUT: Duration = Duration::from_secs(6);
/// The longest delay between two searches for the leader, if there are several schedulers.
const SEARCH_RETRY_DELAY_MAX: Duration = Duration::from_secs(1);

/// Why dcd cannot set up its connection to dcsched.
#[derive(Debug, Error)]
pub enum UplinkError {
    #[error(transparent)]
    Key(#[from] KeyFileError),
    #[error(transparent)]
    Peers(#[from] PeersFileError),
    /// The TLS library refuses the key.
    #[error("the key in {path} cannot be used for TLS: {why}")]
    Tls { path: String, why: String },
    /// A bug: the message table is inconsistent.
    #[error("internal error: inconsistent message table: {0}")]
    Rules(#[from] dc_net::FrameRuleError),
}

/// This node's TLS identity, and the keys it trusts.
#[derive(Debug)]
pub struct NodeCredentials {
    pub endpoint: TlsEndpoint,
    /// The node's own peers file: decides which scheduler is accepted.
    pub peers: PeersFile,
    /// The keys accepted at this node's peer port.
    pub trust: TrustedKeys,
}

impl NodeCredentials {
    pub fn read(key: &Path, peers: &Path) -> Result<Self, UplinkError> {
        let pair = KeyPair::read(key)?;
        let endpoint = TlsEndpoint::new(&pair).map_err(|error| UplinkError::Tls {
            path: key.to_string_lossy().escape_debug().to_string(),
            why: error.to_string(),
        })?;
        let trust = TrustedKeys::new(PeersFile::open(peers)?);
        Ok(Self { endpoint, peers: PeersFile::open(peers)?, trust })
    }
}

/// A scheduler connection after the handshake.
struct UplinkConnection {
    conn: LinkConn,
    place: ServiceEndpoint,
    /// When the oldest unanswered registration or heartbeat was sent.
    unanswered_since_ns: Option<u64>,
}

impl std::fmt::Debug for SchedulerUplink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Uplink").field("places", &self.places).finish_non_exhaustive()
    }
}

#[derive(Debug)]
pub enum UplinkEvent {
    /// The handshake is complete; the peer's identity, for the log.
    Up(String),
    Message(ToNode),
    /// The connection is lost, and why. Redialling is automatic.
    Lost(String),
}

pub struct SchedulerUplink {
    places: Vec<ServiceEndpoint>,
    connected: Option<UplinkConnection>,
    /// The flag that stops the running search for the scheduler.
    search: Option<Arc<AtomicBool>>,
    /// The earliest time for the next search.
    next_search_ns: u64,
    backoff: RedialBackoff,
    rules: Arc<FrameRules>,
    idle_ns: u64,
}

/// A search for the leading scheduler, to be run on a worker thread.
pub struct UplinkSearch {
    places: Vec<ServiceEndpoint>,
    settings: dc_net::LinkSettings,
    keys: Option<(TlsEndpoint, Arc<TrustedPeers>)>,
    except: Option<ServiceEndpoint>,
    epoch_min: u32,
    stop: Arc<AtomicBool>,
}

/// The outcome of a search for the leading scheduler, for [`SchedulerUplink::on_search_done`].
pub struct UplinkSearchResult {
    found: Result<LeaderConnection, String>,
    stop: Arc<AtomicBool>,
}

impl std::fmt::Debug for UplinkSearchResult {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Searched").finish_non_exhaustive()
    }
}

impl UplinkSearch {
    pub fn run(self) -> UplinkSearchResult {
        let Self { places, settings, keys, except, epoch_min, stop } = self;
        let search = dc_leader::LeaderSearch {
            policy: LocalSocketPolicy::Own,
            clock: clock::boottime_ns,
            search_timeout: LEADER_SEARCH_TIMEOUT,
            excluded_address: except.as_ref(),
            epoch_min,
            is_stopped: &|| stop.load(Ordering::Relaxed),
            ..dc_leader::LeaderSearch::new(&places, settings)
        };
        let keys =
            || keys.map(|(endpoint, peers)| tls_as_member(endpoint, peers)).ok_or("this node has no key");
        UplinkSearchResult { found: search.run(keys).map_err(|missed| missed.to_string()), stop }
    }
}

fn duration_to_ns(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

impl SchedulerUplink {
    pub fn new(settings: &NodeSettings, seed: u64) -> Result<Self, UplinkError> {
        let from = FrameSenderSet::new(&[FrameSender::Scheduler, FrameSender::Local]);
        let rules: Vec<FrameRule> = TO_NODE_KINDS
            .iter()
            .map(|(kind, bytes)| FrameRule { kind: *kind, from, body_bytes_max: *bytes })
            .collect();
        let mut uplink = Self {
            places: settings.schedulers.clone(),
            connected: None,
            search: None,
            next_search_ns: 0,
            backoff: RedialBackoff::new(seed, u64::MAX),
            rules: Arc::new(FrameRules::new(&rules)?),
            idle_ns: INITIAL_IDLE_TIMEOUT_NS,
        };
        uplink.set_retry_max(settings.retry_max);
        Ok(uplink)
    }

    /// Adapts the redial delay, and the idle timeout of later connections, to the length of the lease.
    pub fn set_lease_ns(&mut self, lease_ns: u64) {
        self.backoff.set_lease_ns(lease_ns);
        self.idle_ns = lease_ns.clamp(1_000_000_000, INITIAL_IDLE_TIMEOUT_NS);
    }

    /// Sets the longest delay before redialling.
    pub fn set_retry_max(&mut self, longest: Duration) {
        self.backoff.set_longest_ns(duration_to_ns(if are_several_schedulers(&self.places) {
            longest.min(SEARCH_RETRY_DELAY_MAX)
        } else {
            longest
        }));
    }

    /// Resets the redial delay, once dcsched has accepted this node.
    pub fn on_success(&mut self) {
        self.backoff.on_success();
    }

    #[must_use]
    pub fn poll_interest(&self) -> Option<(BorrowedFd<'_>, PollFlags)> {
        let UplinkConnection { conn, .. } = self.connected.as_ref()?;
        let mut flags = PollFlags::empty();
        flags.set(PollFlags::POLLIN, conn.want_read());
        flags.set(PollFlags::POLLOUT, conn.want_write());
        Some((conn.as_fd(), flags))
    }

    /// Latest time to call [`SchedulerUplink::on_time`], in ns.
    #[must_use]
    pub fn deadline_ns(&self) -> Option<u64> {
        let of_connection = self.connected.as_ref().and_then(|it| it.conn.deadline_ns());
        of_connection.into_iter().chain(self.search_due_ns()).min()
    }

    /// When the next search for the leading scheduler is due. Searches run while there is no connection, or while the
    /// connected scheduler is silent and there are others.
    fn search_due_ns(&self) -> Option<u64> {
        match &self.connected {
            _ if self.search.is_some() => None,
            None => Some(self.next_search_ns),
            Some(it) if are_several_schedulers(&self.places) => Some(
                (it.unanswered_since_ns? + duration_to_ns(LEADER_SILENCE_TIMEOUT)).max(self.next_search_ns),
            ),
            Some(_) => None,
        }
    }

    /// Whether the connection to dcsched is congested, so that messages that can wait should be held back.
    #[must_use]
    pub fn is_congested(&mut self) -> bool {
        self.connected.as_mut().is_some_and(|it| it.conn.session().is_congested())
    }

    /// Closes the connection to dcsched if it has timed out. Returns a search for the scheduler to run, if one is due.
    pub fn on_time(
        &mut self,
        identities: Option<&NodeCredentials>,
        epoch_seen: u32,
        now_ns: u64,
        events: &mut Vec<UplinkEvent>,
    ) -> Option<UplinkSearch> {
        if let Some(Err(error)) = self.connected.as_mut().map(|it| it.conn.on_tick(now_ns)) {
            self.disconnect(error.to_string(), now_ns, events);
        }
        self.search_due_ns().filter(|due| *due <= now_ns)?;
        // Another address may lead to the silent scheduler too.
        let newer = self.connected.as_mut().map_or(0, |it| it.conn.session().peer_epoch().saturating_add(1));
        Some(UplinkSearch {
            places: self.places.clone(),
            settings: self.link_settings(),
            keys: identities.map(|own| (own.endpoint.clone(), own.peers.peers())),
            except: self.connected.as_ref().map(|it| it.place.clone()),
            epoch_min: epoch_seen.max(newer),
            stop: Arc::clone(self.search.insert(Arc::default())),
        })
    }

    pub fn on_search_done(
        &mut self,
        searched: UplinkSearchResult,
        identities: Option<&NodeCredentials>,
        now_ns: u64,
        events: &mut Vec<UplinkEvent>,
    ) {
        if searched.stop.load(Ordering::Relaxed) {
            return;
        }
        self.search = None;
        match searched.found {
            Ok(LeaderConnection { conn, place }) => {
                if let Some(old) = &self.connected {
                    events
                        .push(UplinkEvent::Lost(format!("{} does not answer, and {place} leads", old.place)));
                }
                self.connected = Some(UplinkConnection { conn, place, unanswered_since_ns: None });
                // The peers file may have changed during the search.
                identities
                    .into_iter()
                    .for_each(|identities| self.recheck_scheduler_key(identities, now_ns, events));
                self.on_ready(PollFlags::empty(), now_ns, events);
            }
            Err(_) if self.connected.is_some() => self.next_search_ns = now_ns + self.backoff.next_delay_ns(),
            Err(why) => self.disconnect(why, now_ns, events),
        }
    }

    fn link_settings(&self) -> dc_net::LinkSettings {
        let mut settings = dc_net::LinkSettings::new(Arc::clone(&self.rules));
        settings.outbox_bytes_max = OUTBOX_BYTES_MAX;
        settings.idle_timeout_ns = self.idle_ns;
        settings
    }

    /// Drops the connection; redials after a delay.
    pub fn close(&mut self, now_ns: u64) {
        cancel_search(&mut self.search);
        self.connected = None;
        self.next_search_ns = now_ns.saturating_add(self.backoff.next_delay_ns());
    }

    fn disconnect(&mut self, why: String, now_ns: u64, events: &mut Vec<UplinkEvent>) {
        self.close(now_ns);
        events.push(UplinkEvent::Lost(why));
    }

    /// Sends dcsched the reason why the connection is about to be closed.
    pub fn send_close_reason(&mut self, why: &str, now_ns: u64) {
        if let Some(UplinkConnection { conn, .. }) = &mut self.connected {
            conn.session().close(why);
            let _ = conn.on_writable(now_ns);
        }
    }

    pub fn on_ready(&mut self, flags: PollFlags, now_ns: u64, events: &mut Vec<UplinkEvent>) {
        if let Err(why) = self.handle_ready_socket(flags, now_ns, events) {
            self.disconnect(why, now_ns, events);
        }
    }

    fn handle_ready_socket(
        &mut self,
        flags: PollFlags,
        now_ns: u64,
        events: &mut Vec<UplinkEvent>,
    ) -> Result<(), String> {
        let Some(UplinkConnection { conn, unanswered_since_ns, .. }) = &mut self.connected else {
            return Ok(());
        };
        let describe = |error: dc_net::LinkError| error.to_string();
        if flags.intersects(PollFlags::POLLOUT | PollFlags::POLLERR) {
            conn.on_writable(now_ns).map_err(describe)?;
        }
        if flags.intersects(PollFlags::POLLIN | PollFlags::POLLHUP | PollFlags::POLLERR) {
            conn.on_readable(now_ns).map_err(describe)?;
        }
        loop {
            match conn.next_event().map_err(describe)? {
                None => return Ok(()),
                Some(LinkEvent::Up(identity)) => events.push(UplinkEvent::Up(describe_identity(identity))),
                Some(LinkEvent::Frame { kind, body }) => {
                    *unanswered_since_ns = None;
                    cancel_search(&mut self.search);
                    let message = ToNode::decode(kind, body)
                        .map_err(|error| format!("it sent a message that {error}"))?;
                    events.push(UplinkEvent::Message(message));
                }
                Some(LinkEvent::Ended { text }) => return Err(format!("it said: {text}")),
                Some(LinkEvent::Join(_) | LinkEvent::Joined(_)) => {
                    return Err("it sent an unexpected join request".to_owned());
                }
            }
        }
    }

    /// Whether the connection to dcsched is established, so that messages can be sent.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.connected.is_some()
    }

    /// Queues a message and sends what the socket takes. Dropped when the connection is down: the next
    /// connection reports everything anew.
    pub fn send(&mut self, message: &FromNode, now_ns: u64) -> Result<(), String> {
        let Some(UplinkConnection { conn, unanswered_since_ns, .. }) = &mut self.connected else {
            return Ok(());
        };
        if matches!(message, FromNode::Register(_) | FromNode::Heartbeat { .. }) {
            unanswered_since_ns.get_or_insert(now_ns);
        }
        let sent = conn.send(message.kind(), &message.body()).map_err(|error| error.to_string());
        let sent = sent.and_then(|()| conn.on_writable(now_ns).map_err(|error| error.to_string()));
        sent.inspect_err(|_| self.close(now_ns))
    }

    /// After a change of the peers file: closes the connection if the scheduler's key is no longer accepted.
    pub fn recheck_scheduler_key(
        &mut self,
        identities: &NodeCredentials,
        now_ns: u64,
        events: &mut Vec<UplinkEvent>,
    ) {
        let Some(UplinkConnection { conn, .. }) = &mut self.connected else { return };
        if let Err(error) = conn.session().recheck(&identities.peers.peers(), UnixSeconds::now()) {
            // Try to send the reason.
            let _ = conn.on_writable(now_ns);
            self.disconnect(error.to_string(), now_ns, events);
        }
    }
}

fn cancel_search(search: &mut Option<Arc<AtomicBool>>) {
    if let Some(stop) = search.take() {
        stop.store(true, Ordering::Relaxed);
    }
}

fn describe_identity(identity: &PeerIdentity) -> String {
    match identity {
        PeerIdentity::Peer(peer) => format!("{} {}", peer.role.as_str(), peer.name.as_str()),
        PeerIdentity::Local(who) => format!("process {} of user {}", who.pid, who.uid),
        PeerIdentity::Joiner(_) => "a joiner".to_owned(),
    }
}
