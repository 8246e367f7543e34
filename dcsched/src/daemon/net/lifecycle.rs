//! The lifecycle of connections: accept, authenticate, close and clean up.

use super::authorization::Principal;
use super::connections::{ConnectionId, PeerKind};
use super::listeners::ListenerKind;
use crate::daemon::{Daemon, DaemonError, clock};
use dc_net::{AcceptError, JoinRequest, LinkConn, LinkSession, LocalSocketError, PeerIdentity, StreamSocket};
use dc_sys::files::escaped;
use dcsched_core::cluster::ClusterEvent;
use nix::sys::socket::{setsockopt, sockopt};
use std::time::Duration;
use tracing::{debug, info, warn};

/// Maximum number of connections accepted per listener and loop iteration.
const ACCEPTS_PER_ITERATION_MAX: usize = 64;
/// How many Unix socket connections beyond a user's limit are accepted, only so that they can be told why they are
/// refused.
const OVER_LIMIT_CONNECTIONS_MAX: usize = 4;
/// Maximum number of log lines per second about refused connections: a flood must not fill the log's disk.
const REFUSAL_LOGS_MAX: u32 = 10;
const REFUSAL_LOG_WINDOW_NS: u64 = 1_000_000_000;

/// Counts the log lines written and suppressed in the current second.
#[derive(Default, Debug)]
pub struct LogRateLimiter {
    since_ns: u64,
    written: u32,
    suppressed: u64,
}

impl LogRateLimiter {
    /// If another line may be logged, returns the number of lines suppressed before it.
    fn try_acquire(&mut self, now_ns: u64) -> Option<u64> {
        if now_ns.saturating_sub(self.since_ns) >= REFUSAL_LOG_WINDOW_NS {
            (self.since_ns, self.written) = (now_ns, 0);
        }
        if self.written >= REFUSAL_LOGS_MAX {
            self.suppressed += 1;
            return None;
        }
        self.written += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

impl Daemon {
    /// Records the identity of a peer that has authenticated, and applies the connection limits.
    pub(crate) fn on_authenticated(
        &mut self,
        connection: ConnectionId,
        identity: &PeerIdentity,
    ) -> Result<(), String> {
        let principal = match identity {
            PeerIdentity::Local(credentials) => Some(Principal::Local(credentials.uid)),
            PeerIdentity::Joiner(_) => None,
            PeerIdentity::Peer(peer) if peer.role == dc_net::PeerRole::Node => {
                if peer.owner.is_some() && !self.settings.is_single_user {
                    return Err(format!(
                        "node {} is restricted to one user (owner= in the peers file), and this scheduler \
                         gives every node to all users",
                        peer.name
                    ));
                }
                Some(Principal::Node)
            }
            PeerIdentity::Peer(peer) if peer.role == dc_net::PeerRole::Submit => {
                if self.settings.is_single_user {
                    return Err(format!("{} vouches for users, and this cluster is one user's", peer.name));
                }
                Some(Principal::SubmitHost)
            }
            PeerIdentity::Peer(peer) => Some(Principal::Remote(self.uid_of_client_key(peer)?)),
        };
        if let Some(it) = self.connections.get_mut(connection) {
            it.principal = principal;
            if let PeerIdentity::Peer(peer) = identity {
                let one = match principal {
                    Some(Principal::Remote(uid)) => format!("user {uid}"),
                    _ => format!("{} {}", peer.role, peer.name),
                };
                let counted = it.conn.count_for_user(&one);
                counted.map_err(|why| format!("{why} (connections_from_one_max of dc.toml)"))?;
                it.key_name = Some(peer.name.as_str().to_owned());
                it.from = format!("{} ({} {})", it.from, peer.role, peer.name);
            }
        }
        self.count_user_connection(connection, principal)
    }

    /// Returns the uid that a client's key stands for.
    fn uid_of_client_key(&self, peer: &dc_net::TrustedPeer) -> Result<u32, String> {
        if self.settings.is_single_user {
            return Ok(self.own_uid);
        }
        let Some(owner) = &peer.owner else {
            return Err(format!(
                "the key of {} has no owner= in the peers file, so it has no rights: an operator must trust it again with --owner USER",
                peer.name
            ));
        };
        match nix::unistd::User::from_name(owner.as_str()) {
            Ok(Some(user)) => Ok(user.uid.as_raw()),
            Ok(None) => Err(format!(
                "the key of {} belongs to user {owner}, whom this host does not know: the account must exist on the scheduler's host",
                peer.name
            )),
            Err(errno) => Err(format!("user {owner} cannot be looked up: {}", errno.desc())),
        }
    }

    pub(crate) fn on_join_request(
        &mut self,
        connection: ConnectionId,
        request: &JoinRequest,
    ) -> Result<(), DaemonError> {
        let Some(tls) = &mut self.listeners.tls else { return Ok(()) };
        let answer = tls.try_join(request);
        let from = self.connections.get(connection).map_or("", |it| &it.from);
        match &answer {
            Ok(joined) => info!(from, "{} {} has joined", joined.role, joined.name),
            Err(error) => warn!(from, "a request to join is refused: {error}"),
        }
        self.reply_to_join(connection, answer.map_err(|error| error.to_refusal()))
    }

    /// Closes a connection and cleans up after it.
    pub(crate) fn close_connection(
        &mut self,
        id: ConnectionId,
        why: Option<String>,
    ) -> Result<(), DaemonError> {
        let Some(mut connection) = self.connections.remove(id) else { return Ok(()) };
        let now = clock::now();
        if let Some(why) = &why {
            debug!(from = connection.from, "closed: {}", escaped(why));
            connection.conn.session().close(why);
        }
        // Flush the last messages, as far as the socket takes them.
        let _ = connection.conn.on_writable(now);
        self.parked.retain(|parked| *parked != id);
        self.connections_with_input.remove(&id);
        self.queues.on_closed(id, connection.principal);
        if let Some(node) = connection.node()
            && self.node_connections.get(&node) == Some(&id)
        {
            self.node_connections.remove(&node);
            self.on_nodes_changed();
            self.starter_outbox.retain(|(of, _), _| *of != node);
            let name = self.node_name(node);
            info!(
                node = name,
                "disconnected: {}",
                escaped(why.as_deref().unwrap_or("it has ended the connection"))
            );
            self.step_core(ClusterEvent::NodeDisconnected { node })?;
        } else if connection.peer_kind == PeerKind::Unknown
            && let Some(why) = &why
        {
            let from = std::mem::take(&mut connection.from);
            self.log_refused_connection(&from, why);
        }
        drop(connection);
        self.pending_merge_requests.retain(|(merger, ..)| *merger != id);
        self.congested_subscribers.retain(|(subscriber, _)| *subscriber != id);
        for (job, was_merging) in self.subscribers.remove_connection(id) {
            let count = self.subscribers.attached_count(job);
            self.step_core(ClusterEvent::SubscriberCount { job, count })?;
            if was_merging {
                self.assign_merge(job);
            }
        }
        Ok(())
    }

    pub(crate) fn accept_local(&mut self) {
        self.listeners.session.epoch = self.journal.epoch();
        for _ in 0..ACCEPTS_PER_ITERATION_MAX {
            let (stream, credentials) = match self.listeners.local.accept() {
                Ok(Some(taken)) => taken,
                Ok(None) => return,
                Err(error @ LocalSocketError::User { .. }) => {
                    self.log_refused_connection("a local process", &error.to_string());
                    continue;
                }
                Err(error) => {
                    warn!("{error}");
                    self.listeners.pause_accepting(&self.poller, ListenerKind::Local, clock::now());
                    return;
                }
            };
            let (uid, pid) = (credentials.uid, credentials.pid);
            let (all, of_user) = self.connections.local_connection_counts(uid);
            // A few extra connections are accepted, so that they can be sent the limit after their handshake.
            if all >= self.settings.connection_limits.connections_max
                || of_user >= self.settings.connection_limits.per_user_max + OVER_LIMIT_CONNECTIONS_MAX
            {
                let why = format!("there are {all} local connections, {of_user} of that user");
                self.log_refused_connection(&format!("process {pid} of user {uid}"), &why);
                continue;
            }
            let session = LinkSession::local(credentials, self.listeners.session.clone(), clock::now());
            let from = format!("process {pid} of user {uid}");
            let conn = LinkConn::new(StreamSocket::Unix(stream), session);
            if self.connections.add(&self.poller, conn, from, Some(uid)).is_none() {
                self.listeners.pause_accepting(&self.poller, ListenerKind::Local, clock::now());
                return;
            }
        }
    }

    pub(crate) fn accept_tls(&mut self, port: usize) {
        self.listeners.session.epoch = self.journal.epoch();
        let now = clock::now();
        for _ in 0..ACCEPTS_PER_ITERATION_MAX {
            // A key trusted a moment ago must count already.
            self.reload_peers_file();
            let Some(tls) = &mut self.listeners.tls else { return };
            let (conn, from) = match tls.accept(port, &self.listeners.session, clock::now()) {
                Ok(Some(taken)) => taken,
                Ok(None) => {
                    let has_room = tls.acceptors.get(port).is_none_or(|it| it.want_accept(clock::now()));
                    if !has_room {
                        // Waiting peers stay in the kernel's queue; the Unix socket stays open.
                        self.listeners.pause_accepting(&self.poller, ListenerKind::Tls, now);
                    }
                    return;
                }
                Err(AcceptError::OverLimit { from, why }) => {
                    self.log_refused_connection(&from.to_string(), &why.to_string());
                    continue;
                }
                Err(error) => {
                    warn!("{error}");
                    self.listeners.pause_accepting(&self.poller, ListenerKind::Tls, now);
                    return;
                }
            };
            enable_tcp_keep_alive(&conn);
            if self.connections.add(&self.poller, conn, from.to_string(), None).is_none() {
                self.listeners.pause_accepting(&self.poller, ListenerKind::Tls, now);
                return;
            }
        }
    }

    /// Logs a refused connection, unless there are too many.
    pub(crate) fn log_refused_connection(&mut self, from: &str, why: &str) {
        if let Some(suppressed) = self.refusal_log_limiter.try_acquire(clock::now()) {
            let others = if suppressed > 0 {
                format!(" (and {suppressed} earlier ones, not logged)")
            } else {
                String::new()
            };
            warn!(from, "refused a connection: {}{others}", escaped(why));
        }
    }
}

/// Enables TCP keep-alive on a connection to detect dead hosts, since a live client may be silent for hours.
fn enable_tcp_keep_alive(conn: &LinkConn) {
    const IDLE_S: u32 = 30;
    const INTERVAL_S: u32 = 10;
    const PROBES: u32 = 4;
    let _ = setsockopt(conn, sockopt::KeepAlive, &true);
    let _ = setsockopt(conn, sockopt::TcpKeepIdle, &IDLE_S);
    let _ = setsockopt(conn, sockopt::TcpKeepInterval, &INTERVAL_S);
    let _ = setsockopt(conn, sockopt::TcpKeepCount, &PROBES);
    let lost = Duration::from_secs(u64::from(IDLE_S + INTERVAL_S * PROBES));
    let _ = setsockopt(conn, sockopt::TcpUserTimeout, &(lost.as_millis() as u32));
}
