//! Open connections: the peer of each, its poll interest, and its next deadline.

use crate::daemon::journal::JournalBackpressure;
use crate::daemon::net::authorization::Principal;
use crate::daemon::net::poller::{EventPoller, PollInterest};
use dc_model::cluster::node::NodeIncarnation;
use dc_net::{FrameSendError, LinkConn};
use dcsched_core::cluster::{JobId, NodeId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use tracing::debug;

/// Identifies a connection. Ids are never reused.
pub type ConnectionId = u64;

/// Connections use poll tokens from here up; lower ones belong to other descriptors.
pub const FIRST_CONNECTION_POLL_TOKEN: ConnectionId = 64;

/// Limit on the bytes waiting for a node in addition to its connection's send queue. A node further behind has to
/// register again.
const NODE_BACKLOG_BYTES_MAX: usize = 64 << 20;

/// The kind of peer, as far as it is known.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerKind {
    /// The peer has sent nothing yet.
    Unknown,
    /// A node that waits for its id.
    Registering(NodeConnectionInfo),
    Node(NodeId, NodeConnectionInfo),
    Client,
}

/// A connection with more than this many bytes queued is congested, and is sent only urgent messages.
const CONGESTION_THRESHOLD_BYTES: usize = 1 << 20;
/// A client's requests are not read while this many bytes of replies wait for it. A subscriber never has so much
/// waiting, because its acknowledgements must always be read.
const UNREAD_REPLY_BYTES_MAX: usize = 4 << 20;

/// Data from a node's registration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeConnectionInfo {
    pub name: String,
    /// The current run of the node's dcd.
    pub incarnation: NodeIncarnation,
    /// Digest of the keys that the node knows.
    pub keys_digest: [u8; 32],
}

#[derive(Debug)]
pub enum ParkedRequest {
    /// The request waits for space in the journal.
    Request(Box<dc_model::cluster::FromClient>),
    /// A background thread is working on the request.
    InWorker,
}

pub struct PeerConnection {
    pub conn: LinkConn,
    pub from: String,
    pub peer_kind: PeerKind,
    /// The authenticated peer.
    pub principal: Option<Principal>,
    /// The name of a remote node's key in the peers file.
    pub key_name: Option<String>,
    /// The user of a local connection, counted against the user's share.
    pub local_uid: Option<u32>,
    /// The job that the client claims to run in, and the index of its array task.
    pub in_job: Option<(JobId, Option<u32>)>,
    /// Nothing more is read from the connection until this request is done.
    pub parked: Option<ParkedRequest>,
    /// Messages that did not fit into the connection's queue.
    backlog: VecDeque<(u8, Vec<u8>)>,
    backlog_bytes: usize,
    interest: PollInterest,
    timer: Option<u64>,
    /// The client has too many unread replies, and is not read until it has taken some.
    pub is_throttled: bool,
    /// Time of the last message sent, for keep-alives.
    pub sent_ns: u64,
}

#[derive(Default)]
pub struct FlushOutcome {
    /// Connections that failed, with the reason, or are finished.
    pub ended: Vec<(ConnectionId, Option<String>)>,
    /// Connections that have caught up on their replies, whose buffered input is to be processed.
    pub resumed: Vec<ConnectionId>,
}

/// Error: a connection's backlog of unsent messages is full, so the connection has to be closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BacklogOverflow;

impl PeerConnection {
    fn new(conn: LinkConn, from: String, local_uid: Option<u32>) -> Self {
        Self {
            conn,
            from,
            peer_kind: PeerKind::Unknown,
            principal: None,
            key_name: None,
            local_uid,
            in_job: None,
            parked: None,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            interest: PollInterest::default(),
            timer: None,
            is_throttled: false,
            sent_ns: 0,
        }
    }

    #[must_use]
    pub fn node(&self) -> Option<NodeId> {
        match self.peer_kind {
            PeerKind::Node(node, _) => Some(node),
            _ => None,
        }
    }

    /// The user that the peer acts for, if any.
    #[must_use]
    pub fn uid(&self) -> Option<u32> {
        self.principal?.uid()
    }

    #[must_use]
    pub fn parked_request(&self) -> Option<&dc_model::cluster::FromClient> {
        match &self.parked {
            Some(ParkedRequest::Request(request)) => Some(request),
            Some(ParkedRequest::InWorker) | None => None,
        }
    }

    /// Whether reading from this connection is paused because the journal's disk is behind.
    #[must_use]
    pub fn is_read_paused(&self, backpressure: JournalBackpressure) -> bool {
        match backpressure {
            JournalBackpressure::Off => false,
            JournalBackpressure::Clients => self.peer_kind == PeerKind::Client,
            JournalBackpressure::All => true,
        }
    }

    /// Whether a client has too many unread replies to make further requests.
    #[must_use]
    pub fn has_too_many_unread_replies(&mut self) -> bool {
        let waits = !self.backlog.is_empty() || self.conn.session().queued_bytes() > UNREAD_REPLY_BYTES_MAX;
        waits && self.peer_kind == PeerKind::Client
    }

    /// Whether so much is queued for this connection that only urgent messages should be sent.
    #[must_use]
    pub fn is_congested(&mut self) -> bool {
        !self.backlog.is_empty() || self.conn.session().queued_bytes() > CONGESTION_THRESHOLD_BYTES
    }

    /// Whether all messages for this connection have been written to its socket.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.backlog.is_empty() && !self.conn.want_write()
    }

    /// Sends a message, or queues it until there is room.
    fn send(&mut self, kind: u8, body: Vec<u8>, now_ns: u64) -> Result<(), BacklogOverflow> {
        self.sent_ns = now_ns;
        if self.backlog.is_empty() {
            match self.conn.send(kind, &body) {
                Ok(()) => return Ok(()),
                Err(FrameSendError::Full { .. }) => {}
                // The connection has ended; its own event will report that.
                Err(FrameSendError::NotUp) => return Ok(()),
                Err(error) => {
                    debug!(from = self.from, "a message of kind {kind:#04x} cannot be sent: {error}");
                    return Ok(());
                }
            }
        }
        self.backlog_bytes += body.len();
        self.backlog.push_back((kind, body));
        if self.backlog_bytes > NODE_BACKLOG_BYTES_MAX { Err(BacklogOverflow) } else { Ok(()) }
    }

    fn flush_backlog(&mut self) {
        while let Some((kind, body)) = self.backlog.front() {
            if matches!(self.conn.send(*kind, body), Err(FrameSendError::Full { .. })) {
                break;
            }
            self.backlog_bytes -= body.len();
            self.backlog.pop_front();
        }
    }
}

#[derive(Default)]
pub struct ConnectionTable {
    all: BTreeMap<ConnectionId, PeerConnection>,
    by_uid: BTreeMap<u32, usize>,
    timers: BTreeSet<(u64, ConnectionId)>,
    /// Connections used in this loop iteration, whose poll interest may have changed.
    touched: BTreeSet<ConnectionId>,
    last: ConnectionId,
}

impl ConnectionTable {
    /// Adds a connection. Returns `None` if the poller refuses it.
    pub fn add(
        &mut self,
        poller: &EventPoller,
        conn: LinkConn,
        from: String,
        local_uid: Option<u32>,
    ) -> Option<ConnectionId> {
        self.last = self.last.max(FIRST_CONNECTION_POLL_TOKEN) + 1;
        let id = self.last;
        let mut connection = PeerConnection::new(conn, from, local_uid);
        connection.interest = PollInterest { read: true, write: connection.conn.want_write() };
        poller.add(&connection.conn, id, connection.interest).ok()?;
        if let Some(uid) = local_uid {
            *self.by_uid.entry(uid).or_default() += 1;
        }
        self.all.insert(id, connection);
        self.touched.insert(id);
        Some(id)
    }

    /// Removes a connection and returns it.
    pub fn remove(&mut self, id: ConnectionId) -> Option<PeerConnection> {
        let connection = self.all.remove(&id)?;
        if let Some(at) = connection.timer {
            self.timers.remove(&(at, id));
        }
        self.touched.remove(&id);
        if let Some(uid) = connection.local_uid
            && let Some(count) = self.by_uid.get_mut(&uid)
        {
            *count -= 1;
            if *count == 0 {
                self.by_uid.remove(&uid);
            }
        }
        Some(connection)
    }

    #[must_use]
    pub fn get(&self, id: ConnectionId) -> Option<&PeerConnection> {
        self.all.get(&id)
    }

    /// Borrows a connection, and marks it for the next [`ConnectionTable::flush_touched_connections`].
    pub fn get_mut(&mut self, id: ConnectionId) -> Option<&mut PeerConnection> {
        let connection = self.all.get_mut(&id)?;
        self.touched.insert(id);
        Some(connection)
    }

    pub fn ids(&self) -> Vec<ConnectionId> {
        self.all.keys().copied().collect()
    }

    #[must_use]
    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// Counts the Unix socket connections of all users.
    #[must_use]
    pub fn local_count(&self) -> usize {
        self.by_uid.values().sum()
    }

    /// Counts the Unix socket connections of one user.
    #[must_use]
    pub fn local_count_of(&self, uid: u32) -> usize {
        self.by_uid.get(&uid).copied().unwrap_or(0)
    }

    /// Sends a message; on an error the connection has to be closed.
    pub fn send(
        &mut self,
        id: ConnectionId,
        kind: u8,
        body: Vec<u8>,
        now_ns: u64,
    ) -> Result<(), BacklogOverflow> {
        match self.get_mut(id) {
            Some(connection) => connection.send(kind, body, now_ns),
            None => Ok(()),
        }
    }

    /// The earliest deadline of a connection.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Takes a connection whose deadline has passed.
    pub fn take_expired(&mut self, now_ns: u64) -> Option<ConnectionId> {
        let (at, id) = self.timers.first().copied().filter(|(at, _)| *at <= now_ns)?;
        self.timers.remove(&(at, id));
        if let Some(connection) = self.get_mut(id) {
            connection.timer = None;
        }
        Some(id)
    }

    /// Flushes the connections used in this loop iteration and updates their poll interest. Reading is paused as
    /// `backpressure` says.
    pub fn flush_touched_connections(
        &mut self,
        poller: &EventPoller,
        backpressure: JournalBackpressure,
        now_ns: u64,
    ) -> FlushOutcome {
        let mut outcome = FlushOutcome::default();
        for id in std::mem::take(&mut self.touched) {
            let Some(connection) = self.all.get_mut(&id) else { continue };
            connection.flush_backlog();
            if connection.conn.want_write()
                && let Err(error) = connection.conn.on_writable(now_ns)
            {
                outcome.ended.push((id, Some(error.to_string())));
                continue;
            }
            connection.flush_backlog();
            if connection.conn.is_finished() {
                outcome.ended.push((id, None));
                continue;
            }
            if connection.is_throttled && !connection.has_too_many_unread_replies() {
                connection.is_throttled = false;
                outcome.resumed.push(id);
            }
            let read = !connection.is_throttled
                && connection.conn.want_read()
                && connection.parked.is_none()
                && !connection.is_read_paused(backpressure);
            let interest = PollInterest { read, write: connection.conn.want_write() };
            if interest != connection.interest && poller.set_interest(&connection.conn, id, interest).is_ok()
            {
                connection.interest = interest;
            }
            // A deadline that moved to a later time is found when the earlier timer fires.
            let deadline = connection.conn.deadline_ns();
            if let Some(at) = deadline
                && !matches!(connection.timer, Some(timer) if timer <= at)
            {
                if let Some(timer) = connection.timer.replace(at) {
                    self.timers.remove(&(timer, id));
                }
                self.timers.insert((at, id));
            }
        }
        outcome
    }
}
