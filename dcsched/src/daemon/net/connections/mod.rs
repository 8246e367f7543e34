//! All connections of nodes and clients, and the poller that waits for them. [`Connections`] knows who is at the other
//! end and what is queued, and nothing about jobs.
//!
//! `table` keeps the sockets, `peer` authenticates them, `input` reads and parks requests, and `output` sends.

mod input;
mod output;
mod peer;
mod refusal_log;
mod table;

pub use input::IncomingEvent;
pub use output::WaitingClient;
pub use table::{ConnectionId, FIRST_CONNECTION_POLL_TOKEN, NodeConnectionInfo, PeerConnection, PeerKind};

use super::poller::{EventPoller, PollEvent};
use crate::daemon::clock;
use crate::daemon::journal::JournalBackpressure;
use dc_net::{ConnectionLimits, LinkConn};
use dc_sys::files::escaped;
use nix::errno::Errno;
use output::DeferredReply;
use refusal_log::LogRateLimiter;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use table::ConnectionTable;
use tracing::debug;

/// How many Unix socket connections beyond a user's limit are accepted, only so that they can be told why they are
/// refused.
const OVER_LIMIT_CONNECTIONS_MAX: usize = 4;

pub struct Connections {
    poller: EventPoller,
    table: ConnectionTable,
    /// Each user's authenticated connections.
    by_user: BTreeMap<u32, BTreeSet<ConnectionId>>,
    /// Connections with unread input left from the last loop iteration.
    with_unread_input: BTreeSet<ConnectionId>,
    /// Connections to close at the end of the loop iteration, with the reason.
    to_close: VecDeque<(ConnectionId, Option<String>)>,
    /// Connections whose requests are tried again in each loop iteration.
    parked: VecDeque<ConnectionId>,
    deferred_replies: VecDeque<DeferredReply>,
    refusal_log: LogRateLimiter,
}

impl Connections {
    pub fn new() -> Result<Self, Errno> {
        Ok(Self {
            poller: EventPoller::new()?,
            table: ConnectionTable::default(),
            by_user: BTreeMap::new(),
            with_unread_input: BTreeSet::new(),
            to_close: VecDeque::new(),
            parked: VecDeque::new(),
            deferred_replies: VecDeque::new(),
            refusal_log: LogRateLimiter::default(),
        })
    }

    /// The poller, with which the loop's other descriptors are registered too.
    pub fn poller(&self) -> &EventPoller {
        &self.poller
    }

    pub fn wait(&mut self, wait_ns: u64, ready: &mut Vec<PollEvent>) -> Result<(), Errno> {
        self.poller.wait(Some(wait_ns), ready)
    }

    pub fn get(&self, connection: ConnectionId) -> Option<&PeerConnection> {
        self.table.get(connection)
    }

    pub fn count(&self) -> usize {
        self.table.count()
    }

    /// Checks whether a further Unix socket connection of this user is accepted. An error says why it is not.
    pub fn check_room_for_local(&self, uid: u32, limits: ConnectionLimits) -> Result<(), String> {
        let all = self.table.local_count();
        let of_user = self.table.local_count_of(uid);
        // A few extra connections are accepted, so that they can be sent the limit after their handshake.
        if all >= limits.connections_max || of_user >= limits.per_user_max + OVER_LIMIT_CONNECTIONS_MAX {
            return Err(format!("there are {all} local connections, {of_user} of that user"));
        }
        Ok(())
    }

    /// Adds an accepted connection. Returns false if the poller refuses it.
    pub fn add(&mut self, conn: LinkConn, from: String, local_uid: Option<u32>) -> bool {
        self.table.add(&self.poller, conn, from, local_uid).is_some()
    }

    pub fn log_refused_connection(&mut self, from: &str, why: &str) {
        self.refusal_log.log_refused_connection(from, why);
    }

    /// The earliest deadline of a connection.
    pub fn next_deadline(&self) -> Option<u64> {
        self.table.next_deadline()
    }

    pub fn run_due_timers(&mut self, now: u64) {
        while let Some(connection) = self.table.take_expired(now) {
            if let Some(peer) = self.table.get_mut(connection)
                && let Err(error) = peer.conn.on_tick(now)
            {
                self.close_later(connection, error.to_string());
            }
        }
    }

    /// Writes what this loop iteration has queued. Reading is paused as `backpressure` says.
    pub fn flush(&mut self, backpressure: JournalBackpressure, now: u64) {
        let outcome = self.table.flush_touched_connections(&self.poller, backpressure, now);
        self.to_close.extend(outcome.ended);
        self.with_unread_input.extend(outcome.resumed);
    }

    /// Schedules a connection to be closed at the end of the loop iteration.
    pub fn close_later(&mut self, connection: ConnectionId, why: impl Into<String>) {
        self.to_close.push_back((connection, Some(why.into())));
    }

    pub fn on_ended_by_peer(&mut self, connection: ConnectionId) {
        self.to_close.push_back((connection, None));
    }

    /// Takes a connection that is to be closed, with the reason unless it has ended in order.
    pub fn take_next_to_close(&mut self) -> Option<(ConnectionId, Option<String>)> {
        self.to_close.pop_front()
    }

    /// Removes a connection, and tells its peer why. The socket is closed when the result is dropped.
    pub fn close(&mut self, connection: ConnectionId, why: Option<&str>) -> Option<PeerConnection> {
        let mut peer = self.table.remove(connection)?;
        if let Some(why) = why {
            debug!(from = peer.from, "closed: {}", escaped(why));
            peer.conn.session().close(why);
        }
        // The last messages are written as far as the socket takes them.
        let _ = peer.conn.on_writable(clock::now());
        self.parked.retain(|parked| *parked != connection);
        self.with_unread_input.remove(&connection);
        if let Some(uid) = peer.uid()
            && let Some(of_user) = self.by_user.get_mut(&uid)
        {
            of_user.remove(&connection);
            if of_user.is_empty() {
                self.by_user.remove(&uid);
            }
        }
        if peer.peer_kind == PeerKind::Unknown
            && let Some(why) = why
        {
            self.log_refused_connection(&peer.from, why);
        }
        Some(peer)
    }

    /// Closes all connections when the daemon ends.
    pub fn close_all(&mut self, why: &str) {
        for connection in self.table.ids() {
            if let Some(mut peer) = self.table.remove(connection) {
                peer.conn.session().close(why);
                let _ = peer.conn.on_writable(clock::now());
            }
        }
    }
}
