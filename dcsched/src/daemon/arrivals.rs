//! The lifecycle of connections: accept, authenticate, close and clean up.

use super::authority::Party;
use super::links::{LinkId, Side};
use super::listeners::ListenerKind;
use super::{Daemon, Failed, clock};
use dc_net::{AcceptError, Conn, Identity, JoinRequest, LocalError, Session, Socket};
use dc_sys::files::shown;
use dcsched_core::cluster::Event;
use nix::sys::socket::{setsockopt, sockopt};
use std::time::Duration;
use tracing::{debug, info, warn};

/// Maximum number of connections accepted per listener and loop iteration.
const ACCEPTS_MAX: usize = 64;
/// Local connections beyond a user's limit that wait for their refusal.
const TOLD_MAX: usize = 4;
/// Log lines about refused connections, per second: a flood must not fill the log's disk.
const LINES_MAX: u32 = 10;
const LINES_NS: u64 = 1_000_000_000;

/// Counts the log lines written and suppressed in the current second.
#[derive(Default, Debug)]
pub struct Lines {
    since_ns: u64,
    written: u32,
    left_out: u64,
}

impl Lines {
    /// If another line may be logged, returns the number of lines suppressed before it.
    fn next(&mut self, now_ns: u64) -> Option<u64> {
        if now_ns.saturating_sub(self.since_ns) >= LINES_NS {
            (self.since_ns, self.written) = (now_ns, 0);
        }
        if self.written >= LINES_MAX {
            self.left_out += 1;
            return None;
        }
        self.written += 1;
        Some(std::mem::take(&mut self.left_out))
    }
}

impl Daemon {
    /// Records the identity of a peer that has authenticated, and applies the connection limits.
    pub(super) fn on_up(&mut self, link: LinkId, identity: &Identity) -> Result<(), String> {
        let party = match identity {
            Identity::Local(credentials) => Some(Party::Local(credentials.uid)),
            Identity::Joiner(_) => None,
            Identity::Peer(peer) if peer.role == dc_net::Role::Node => {
                if peer.owner.is_some() && !self.settings.one_user {
                    return Err(format!(
                        "node {} is restricted to one user (owner= in the peers file), and this scheduler \
                         gives every node to all users",
                        peer.name
                    ));
                }
                Some(Party::Node)
            }
            Identity::Peer(peer) if peer.role == dc_net::Role::Submit => {
                if self.settings.one_user {
                    return Err(format!("{} vouches for users, and this cluster is one user's", peer.name));
                }
                Some(Party::Submit)
            }
            Identity::Peer(peer) => Some(Party::Remote(self.uid_of(peer)?)),
        };
        if let Some(it) = self.links.get_mut(link) {
            it.party = party;
            if let Identity::Peer(peer) = identity {
                let one = match party {
                    Some(Party::Remote(uid)) => format!("user {uid}"),
                    _ => format!("{} {}", peer.role, peer.name),
                };
                let counted = it.conn.count_for(&one);
                counted.map_err(|why| format!("{why} (connections_from_one_max of dc.toml)"))?;
                it.key_name = Some(peer.name.as_str().to_owned());
                it.from = format!("{} ({} {})", it.from, peer.role, peer.name);
            }
        }
        self.count_connection(link, party)
    }

    /// Returns the uid that a client's key stands for.
    fn uid_of(&self, peer: &dc_net::Peer) -> Result<u32, String> {
        if self.settings.one_user {
            return Ok(self.own_uid);
        }
        let Some(owner) = &peer.owner else {
            return Err(format!(
                "the key of {} has no owner= in the peers file, so it has no rights",
                peer.name
            ));
        };
        match nix::unistd::User::from_name(owner.as_str()) {
            Ok(Some(user)) => Ok(user.uid.as_raw()),
            Ok(None) => {
                Err(format!("the key of {} belongs to user {owner}, whom this host does not know", peer.name))
            }
            Err(errno) => Err(format!("user {owner} cannot be looked up: {}", errno.desc())),
        }
    }

    pub(super) fn on_join(&mut self, link: LinkId, request: &JoinRequest) -> Result<(), Failed> {
        let Some(tls) = &mut self.listeners.tls else { return Ok(()) };
        let answer = tls.try_join(request);
        let from = self.links.get(link).map_or("", |it| &it.from);
        match &answer {
            Ok(joined) => info!(from, "{} {} has joined", joined.role, joined.name),
            Err(error) => warn!(from, "a request to join is refused: {error}"),
        }
        self.answer_join(link, answer.map_err(|error| error.to_tell()))
    }

    /// Closes a connection and cleans up after it.
    pub(super) fn close(&mut self, id: LinkId, why: Option<String>) -> Result<(), Failed> {
        let Some(mut link) = self.links.remove(id) else { return Ok(()) };
        let now = clock::now();
        if let Some(why) = &why {
            debug!(from = link.from, "closed: {}", shown(why));
            link.conn.session().close(why);
        }
        // Flush the last messages, as far as the socket takes them.
        let _ = link.conn.on_writable(now);
        self.parked.retain(|parked| *parked != id);
        self.again.remove(&id);
        self.queues.on_closed(id, link.party);
        if let Some(node) = link.node()
            && self.by_node.get(&node) == Some(&id)
        {
            self.by_node.remove(&node);
            self.on_nodes_changed();
            self.orders.retain(|(of, _), _| *of != node);
            let name = self.node_name(node);
            info!(
                node = name,
                "disconnected: {}",
                shown(why.as_deref().unwrap_or("it has ended the connection"))
            );
            self.step(Event::Gone { node })?;
        } else if link.side == Side::Silent
            && let Some(why) = &why
        {
            let from = std::mem::take(&mut link.from);
            self.tell_turned_away(&from, why);
        }
        drop(link);
        self.mergers.retain(|(merger, ..)| *merger != id);
        self.congested.retain(|(follower, _)| *follower != id);
        for (job, was_merging) in self.followers.drop_link(id) {
            let count = self.followers.count(job);
            self.step(Event::Followers { job, count })?;
            if was_merging {
                self.ask_to_merge(job);
            }
        }
        Ok(())
    }

    pub(super) fn accept_local(&mut self) {
        self.listeners.session.epoch = self.journal.epoch();
        for _ in 0..ACCEPTS_MAX {
            let (stream, credentials) = match self.listeners.local.accept() {
                Ok(Some(taken)) => taken,
                Ok(None) => return,
                Err(error @ LocalError::User { .. }) => {
                    self.tell_turned_away("a local process", &error.to_string());
                    continue;
                }
                Err(error) => {
                    warn!("{error}");
                    self.listeners.pause(&self.poller, ListenerKind::Local, clock::now());
                    return;
                }
            };
            let (uid, pid) = (credentials.uid, credentials.pid);
            let (all, of_user) = self.links.local_counts(uid);
            // A few extra connections are accepted, so that they can be sent the limit after their handshake.
            if all >= self.settings.caps.connections_max
                || of_user >= self.settings.caps.per_user_max + TOLD_MAX
            {
                let why = format!("there are {all} local connections, {of_user} of that user");
                self.tell_turned_away(&format!("process {pid} of user {uid}"), &why);
                continue;
            }
            let session = Session::local(credentials, self.listeners.session.clone(), clock::now());
            let from = format!("process {pid} of user {uid}");
            let conn = Conn::new(Socket::Unix(stream), session);
            if self.links.add(&self.poller, conn, from, Some(uid)).is_none() {
                self.listeners.pause(&self.poller, ListenerKind::Local, clock::now());
                return;
            }
        }
    }

    pub(super) fn accept_tls(&mut self, port: usize) {
        self.listeners.session.epoch = self.journal.epoch();
        let now = clock::now();
        for _ in 0..ACCEPTS_MAX {
            // A key trusted a moment ago must count already.
            self.look_at_peers_file();
            let Some(tls) = &mut self.listeners.tls else { return };
            let (conn, from) = match tls.accept(port, &self.listeners.session, clock::now()) {
                Ok(Some(taken)) => taken,
                Ok(None) => {
                    let has_room = tls.acceptors.get(port).is_none_or(|it| it.want_accept(clock::now()));
                    if !has_room {
                        // Waiting peers stay in the kernel's queue; the Unix socket stays open.
                        self.listeners.pause(&self.poller, ListenerKind::Tls, now);
                    }
                    return;
                }
                Err(AcceptError::TurnedAway { from, why }) => {
                    self.tell_turned_away(&from.to_string(), &why.to_string());
                    continue;
                }
                Err(error) => {
                    warn!("{error}");
                    self.listeners.pause(&self.poller, ListenerKind::Tls, now);
                    return;
                }
            };
            keep_alive(&conn);
            if self.links.add(&self.poller, conn, from.to_string(), None).is_none() {
                self.listeners.pause(&self.poller, ListenerKind::Tls, now);
                return;
            }
        }
    }

    /// Logs a refused connection, unless there are too many.
    pub(super) fn tell_turned_away(&mut self, from: &str, why: &str) {
        if let Some(left_out) = self.lines.next(clock::now()) {
            let others = if left_out > 0 {
                format!(" (and {left_out} earlier ones, not logged)")
            } else {
                String::new()
            };
            warn!(from, "refused a connection: {}{others}", shown(why));
        }
    }
}

/// TCP keep-alive finds dead hosts: a command may be silent for hours.
fn keep_alive(conn: &Conn) {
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
