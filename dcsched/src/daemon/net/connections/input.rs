//! Reads connections and decodes their messages. A connection whose request has to wait is parked: nothing more is read
//! from it, so that its requests keep their order.

use super::table::ParkedRequest;
use super::{ConnectionId, Connections, PeerConnection};
use crate::daemon::clock;
use crate::daemon::journal::JournalBackpressure;
use crate::daemon::net::poller::PollEvent;
use dc_model::cluster::node::FROM_NODE_KIND;
use dc_model::cluster::{FromClient, FromNode};
use dc_model::codec::DecodeError;
use dc_net::{JoinRequest, LinkEvent, PeerIdentity};
use std::collections::{BTreeSet, VecDeque};

/// A decoded event from a connection.
pub enum IncomingEvent {
    Authenticated(PeerIdentity),
    Node(FromNode),
    Client(FromClient),
    Join(JoinRequest),
    Ended(String),
}

fn decode_frame(kind: u8, body: &[u8]) -> Result<IncomingEvent, DecodeError> {
    if kind == FROM_NODE_KIND {
        FromNode::decode(kind, body).map(IncomingEvent::Node)
    } else {
        FromClient::decode(kind, body).map(IncomingEvent::Client)
    }
}

/// Decodes a connection's next message. The session rules have already checked its kind, sender and length.
fn decode_next_event(peer: &mut PeerConnection) -> Result<Option<IncomingEvent>, String> {
    let incoming = match peer.conn.next_event().map_err(|error| error.to_string())? {
        None => return Ok(None),
        Some(LinkEvent::Up(identity)) => IncomingEvent::Authenticated(identity.clone()),
        Some(LinkEvent::Frame { kind, body }) => decode_frame(kind, body)
            .map_err(|error| format!("its message of kind {kind:#04x} cannot be read: {error}"))?,
        Some(LinkEvent::Join(request)) => IncomingEvent::Join(request),
        Some(LinkEvent::Joined(_)) => return Err("it sent an unexpected reply".to_owned()),
        Some(LinkEvent::Ended { text }) => IncomingEvent::Ended(text),
    };
    Ok(Some(incoming))
}

impl Connections {
    /// Writes to and reads from a socket that the poller has reported. Returns whether it may have messages to process.
    pub fn on_ready(&mut self, ready: PollEvent, backpressure: JournalBackpressure) -> bool {
        let now = clock::now();
        let connection = ready.token;
        let Some(peer) = self.table.get_mut(connection) else { return false };
        if ready.write
            && let Err(error) = peer.conn.on_writable(now)
        {
            self.close_later(connection, error.to_string());
            return false;
        }
        if !ready.read {
            return false;
        }
        if peer.parked.is_some() || peer.is_throttled || peer.is_read_paused(backpressure) {
            if ready.is_closed {
                // Requests without an answer were not acknowledged: they may be dropped.
                self.close_later(connection, "the connection was lost");
            }
            return false;
        }
        // A connection that does not want to read has buffered input that was not taken yet; that comes first.
        if peer.conn.want_read()
            && let Err(error) = peer.conn.on_readable(now)
        {
            self.close_later(connection, error.to_string());
            return false;
        }
        true
    }

    /// Takes a connection's next event, unless it has none or must wait. Input that cannot be read closes it.
    pub fn next_event(
        &mut self,
        connection: ConnectionId,
        backpressure: JournalBackpressure,
    ) -> Option<IncomingEvent> {
        let peer = self.table.get_mut(connection)?;
        if peer.is_read_paused(backpressure) {
            return None;
        }
        if peer.has_too_many_unread_replies() {
            peer.is_throttled = true;
            return None;
        }
        if peer.parked.is_some() {
            return None;
        }
        match decode_next_event(peer) {
            Ok(incoming) => incoming,
            Err(why) => {
                self.close_later(connection, why);
                None
            }
        }
    }

    pub fn has_unread_input(&self) -> bool {
        !self.with_unread_input.is_empty()
    }

    /// Has a connection's buffered messages processed without a further event of its socket.
    pub fn mark_unread_input(&mut self, connection: ConnectionId) {
        self.with_unread_input.insert(connection);
    }

    pub fn take_with_unread_input(&mut self) -> BTreeSet<ConnectionId> {
        std::mem::take(&mut self.with_unread_input)
    }

    /// Looks at all connections again, after the journal has caught up.
    pub fn resume_reading(&mut self) {
        for connection in self.table.ids() {
            // This touches the connection, so that the next flush updates its poll interest.
            self.table.get_mut(connection);
            self.with_unread_input.insert(connection);
        }
    }

    /// Defers a request, and with it all later requests of the connection.
    pub fn park_request(&mut self, connection: ConnectionId, request: FromClient) {
        if let Some(peer) = self.table.get_mut(connection) {
            peer.parked = Some(ParkedRequest::Request(Box::new(request)));
            self.parked.push_back(connection);
        }
    }

    /// Takes the connections with a deferred request. Each must be given to [`Self::keep_parked`] or [`Self::unpark`].
    pub fn take_parked(&mut self) -> VecDeque<ConnectionId> {
        std::mem::take(&mut self.parked)
    }

    pub fn keep_parked(&mut self, connection: ConnectionId) {
        self.parked.push_back(connection);
    }

    /// Takes a connection's deferred request.
    pub fn unpark(&mut self, connection: ConnectionId) -> Option<FromClient> {
        match self.table.get_mut(connection)?.parked.take()? {
            ParkedRequest::Request(request) => Some(*request),
            ParkedRequest::InWorker => None,
        }
    }

    /// Has a connection's later requests wait while a thread works on this one. Returns false if it is closed.
    pub fn park_for_worker(&mut self, connection: ConnectionId) -> bool {
        let Some(peer) = self.table.get_mut(connection) else { return false };
        peer.parked = Some(ParkedRequest::InWorker);
        true
    }

    /// Reads a connection again after a thread has finished its request. Returns false if it is closed: that client got
    /// no reply, and will ask again.
    pub fn resume_after_worker(&mut self, connection: ConnectionId) -> bool {
        let Some(peer) = self.table.get_mut(connection) else { return false };
        peer.parked = None;
        self.with_unread_input.insert(connection);
        true
    }
}
