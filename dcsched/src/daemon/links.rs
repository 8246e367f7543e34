//! Open connections: the peer of each, its poll interest, and its next deadline.

use super::authority::Party;
use super::journal::Holds;
use super::poller::{Interest, Poller};
use dc_model::cluster::node::Incarnation;
use dc_net::{Conn, SendError};
use dcsched_core::cluster::NodeId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use tracing::debug;

/// Identifies a connection. Ids are never reused.
pub type LinkId = u64;

/// Connections use poll tokens from here up; lower ones belong to other descriptors.
pub const LINKS_FROM: LinkId = 64;

/// Limit on a node's backlog, beside its connection's queue; a node further behind has to register again.
const NODE_BACKLOG_BYTES_MAX: usize = 64 << 20;

/// The kind of peer, as far as it is known.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Side {
    /// The peer has sent nothing yet.
    Silent,
    /// A node that waits for its id.
    Registering(NodeLink),
    Node(NodeId, NodeLink),
    Client,
}

/// Above this backlog only urgent messages are sent.
const CONGESTED_BYTES: usize = 1 << 20;
/// A client's requests are not read while it has this many unread bytes. A subscriber never has so much waiting,
/// because its acknowledgements must always be read.
const UNREAD_BYTES_MAX: usize = 4 << 20;

/// Data from a node's registration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeLink {
    pub name: String,
    /// The current run of the node's dcd.
    pub incarnation: Incarnation,
    /// Digest of the keys that the node knows.
    pub keys: [u8; 32],
}

#[derive(Debug)]
pub enum Parked {
    /// The request waits for space in the journal.
    Request(Box<dc_model::cluster::FromClient>),
    /// A background thread is working on the request.
    Checked,
}

pub struct Link {
    pub conn: Conn,
    pub from: String,
    pub side: Side,
    /// The authenticated peer.
    pub party: Option<Party>,
    /// The name of a remote node's key in the peers file.
    pub key_name: Option<String>,
    /// The user of a local connection, counted against the user's share.
    pub local_uid: Option<u32>,
    /// The job that the client claims to run in, and the index of its array task.
    pub in_job: Option<(u64, Option<u32>)>,
    /// Nothing more is read from the connection until this request is done.
    pub parked: Option<Parked>,
    /// Messages that did not fit into the connection's queue.
    backlog: VecDeque<(u8, Vec<u8>)>,
    backlog_bytes: usize,
    interest: Interest,
    timer: Option<u64>,
    /// The client has too many unread replies, and is not read until it has taken some.
    pub owes_reading: bool,
    /// Time of the last message sent, for keep-alives.
    pub sent_ns: u64,
}

#[derive(Default)]
pub struct Settled {
    /// Connections that failed, with the reason, or are finished.
    pub ended: Vec<(LinkId, Option<String>)>,
    /// Connections that have caught up on their replies, whose buffered input is to be processed.
    pub again: Vec<LinkId>,
}

/// The backlog is full: the connection has to be closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Overrun;

impl Link {
    fn new(conn: Conn, from: String, local_uid: Option<u32>) -> Self {
        Self {
            conn,
            from,
            side: Side::Silent,
            party: None,
            key_name: None,
            local_uid,
            in_job: None,
            parked: None,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            interest: Interest::default(),
            timer: None,
            owes_reading: false,
            sent_ns: 0,
        }
    }

    #[must_use]
    pub fn node(&self) -> Option<NodeId> {
        match self.side {
            Side::Node(node, _) => Some(node),
            _ => None,
        }
    }

    /// Whether reading is paused because the disk is behind.
    #[must_use]
    pub fn is_held(&self, holds: Holds) -> bool {
        match holds {
            Holds::Nobody => false,
            Holds::Commands => self.side == Side::Client,
            Holds::All => true,
        }
    }

    /// Whether a client has too many unread replies to make further requests.
    #[must_use]
    pub fn has_unread_answers(&mut self) -> bool {
        let waits = !self.backlog.is_empty() || self.conn.session().queued_bytes() > UNREAD_BYTES_MAX;
        waits && self.side == Side::Client
    }

    /// Whether the backlog is so long that only urgent messages are to be sent.
    #[must_use]
    pub fn is_congested(&mut self) -> bool {
        !self.backlog.is_empty() || self.conn.session().queued_bytes() > CONGESTED_BYTES
    }

    /// Whether the socket has taken all messages.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.backlog.is_empty() && !self.conn.want_write()
    }

    /// Sends a message, or queues it until there is room.
    fn send(&mut self, kind: u8, body: Vec<u8>, now_ns: u64) -> Result<(), Overrun> {
        self.sent_ns = now_ns;
        if self.backlog.is_empty() {
            match self.conn.send(kind, &body) {
                Ok(()) => return Ok(()),
                Err(SendError::Full { .. }) => {}
                // The connection has ended; its own event will report that.
                Err(SendError::NotUp) => return Ok(()),
                Err(error) => {
                    debug!(from = self.from, "a message of kind {kind:#04x} cannot be sent: {error}");
                    return Ok(());
                }
            }
        }
        self.backlog_bytes += body.len();
        self.backlog.push_back((kind, body));
        if self.backlog_bytes > NODE_BACKLOG_BYTES_MAX { Err(Overrun) } else { Ok(()) }
    }

    fn push_backlog(&mut self) {
        while let Some((kind, body)) = self.backlog.front() {
            if matches!(self.conn.send(*kind, body), Err(SendError::Full { .. })) {
                break;
            }
            self.backlog_bytes -= body.len();
            self.backlog.pop_front();
        }
    }
}

#[derive(Default)]
pub struct Links {
    all: BTreeMap<LinkId, Link>,
    by_uid: BTreeMap<u32, usize>,
    timers: BTreeSet<(u64, LinkId)>,
    /// Connections used in this loop iteration, whose poll interest may have changed.
    touched: BTreeSet<LinkId>,
    last: LinkId,
}

impl Links {
    /// Adds a connection. Returns `None` if the poller refuses it.
    pub fn add(
        &mut self,
        poller: &Poller,
        conn: Conn,
        from: String,
        local_uid: Option<u32>,
    ) -> Option<LinkId> {
        self.last = self.last.max(LINKS_FROM) + 1;
        let id = self.last;
        let mut link = Link::new(conn, from, local_uid);
        link.interest = Interest { read: true, write: link.conn.want_write() };
        poller.add(&link.conn, id, link.interest).ok()?;
        if let Some(uid) = local_uid {
            *self.by_uid.entry(uid).or_default() += 1;
        }
        self.all.insert(id, link);
        self.touched.insert(id);
        Some(id)
    }

    /// Removes a connection and returns it.
    pub fn remove(&mut self, id: LinkId) -> Option<Link> {
        let link = self.all.remove(&id)?;
        if let Some(at) = link.timer {
            self.timers.remove(&(at, id));
        }
        self.touched.remove(&id);
        if let Some(uid) = link.local_uid
            && let Some(count) = self.by_uid.get_mut(&uid)
        {
            *count -= 1;
            if *count == 0 {
                self.by_uid.remove(&uid);
            }
        }
        Some(link)
    }

    #[must_use]
    pub fn get(&self, id: LinkId) -> Option<&Link> {
        self.all.get(&id)
    }

    /// Borrows a connection, and marks it for the next [`ConnectionTable::flush_touched`].
    pub fn get_mut(&mut self, id: LinkId) -> Option<&mut Link> {
        let link = self.all.get_mut(&id)?;
        self.touched.insert(id);
        Some(link)
    }

    pub fn ids(&self) -> Vec<LinkId> {
        self.all.keys().copied().collect()
    }

    /// Counts the Unix socket connections: in total, and of this user.
    #[must_use]
    pub fn local_counts(&self, uid: u32) -> (usize, usize) {
        (self.by_uid.values().sum(), self.by_uid.get(&uid).copied().unwrap_or(0))
    }

    /// Sends a message; on an error the connection has to be closed.
    pub fn send(&mut self, id: LinkId, kind: u8, body: Vec<u8>, now_ns: u64) -> Result<(), Overrun> {
        self.get_mut(id).map_or(Ok(()), |link| link.send(kind, body, now_ns))
    }

    /// The earliest deadline of a connection.
    #[must_use]
    pub fn due(&self) -> Option<u64> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Takes a connection whose deadline has passed.
    pub fn take_due(&mut self, now_ns: u64) -> Option<LinkId> {
        let (at, id) = self.timers.first().copied().filter(|(at, _)| *at <= now_ns)?;
        self.timers.remove(&(at, id));
        if let Some(link) = self.get_mut(id) {
            link.timer = None;
        }
        Some(id)
    }

    /// Flushes the connections used in this loop iteration and updates their poll interest. Reading is paused as
    /// `backpressure` says.
    pub fn settle(&mut self, poller: &Poller, holds: Holds, now_ns: u64) -> Settled {
        let mut settled = Settled::default();
        for id in std::mem::take(&mut self.touched) {
            let Some(link) = self.all.get_mut(&id) else { continue };
            link.push_backlog();
            if link.conn.want_write()
                && let Err(error) = link.conn.on_writable(now_ns)
            {
                settled.ended.push((id, Some(error.to_string())));
                continue;
            }
            link.push_backlog();
            if link.conn.is_finished() {
                settled.ended.push((id, None));
                continue;
            }
            if link.owes_reading && !link.has_unread_answers() {
                link.owes_reading = false;
                settled.again.push(id);
            }
            let read =
                !link.owes_reading && link.conn.want_read() && link.parked.is_none() && !link.is_held(holds);
            let interest = Interest { read, write: link.conn.want_write() };
            if interest != link.interest && poller.change(&link.conn, id, interest).is_ok() {
                link.interest = interest;
            }
            // A deadline that moved to a later time is found when the earlier timer fires.
            let deadline = link.conn.deadline_ns();
            if let Some(at) = deadline
                && link.timer.is_none_or(|timer| at < timer)
            {
                if let Some(timer) = link.timer.replace(at) {
                    self.timers.remove(&(timer, id));
                }
                self.timers.insert((at, id));
            }
        }
        settled
    }
}
