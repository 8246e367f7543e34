//! Sends messages to nodes and clients. A message to a closed connection is dropped, and a peer that falls too far
//! behind is closed.

use super::{ConnectionId, Connections};
use crate::daemon::clock;
use crate::daemon::journal::SchedulerJournal;
use crate::daemon::text::sanitize_line;
use dc_model::cluster::{ToClient, ToNode};
use dc_model::exit;
use dc_net::{JoinGrant, JoinRefusal};

/// A client that waits for the reply to a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WaitingClient {
    pub connection: ConnectionId,
    /// The client's id of the request.
    pub request: u64,
}

/// A reply that is held back until its decision is durable.
#[derive(Debug)]
pub struct DeferredReply {
    mark: u64,
    connection: ConnectionId,
    kind: u8,
    body: Vec<u8>,
}

impl Connections {
    pub fn send_to_node(&mut self, connection: ConnectionId, message: &ToNode) {
        if self.table.send(connection, message.kind(), message.body(), clock::now()).is_err() {
            self.close_later(connection, "the node is too far behind; it must register again");
        }
    }

    pub fn send_to_client(&mut self, connection: ConnectionId, message: &ToClient) {
        self.send_encoded_reply(connection, message.kind(), message.body());
    }

    fn send_encoded_reply(&mut self, connection: ConnectionId, kind: u8, body: Vec<u8>) {
        if self.table.send(connection, kind, body, clock::now()).is_err() {
            self.close_later(connection, "it does not read its answers");
        }
    }

    pub fn refuse_request(&mut self, client: WaitingClient, why: &str) {
        let refusal =
            ToClient::Refused { request: client.request, status: exit::DC_ERROR, text: sanitize_line(why) };
        self.send_to_client(client.connection, &refusal);
    }

    /// Sends a reply to a client once all decisions made so far are durable in the journal.
    pub fn reply_when_durable(
        &mut self,
        journal: &SchedulerJournal,
        connection: ConnectionId,
        message: &ToClient,
    ) {
        let mark = journal.last_appended_record();
        self.deferred_replies.push_back(DeferredReply {
            mark,
            connection,
            kind: message.kind(),
            body: message.body(),
        });
        self.send_durable_replies(journal);
    }

    /// Sends a message that must not overtake the replies which are held back for this client.
    pub fn send_after_deferred_replies(&mut self, connection: ConnectionId, message: &ToClient) {
        let Some(last) = self.deferred_replies.iter().rposition(|reply| reply.connection == connection)
        else {
            return self.send_to_client(connection, message);
        };
        let mark = self.deferred_replies[last].mark;
        let reply = DeferredReply { mark, connection, kind: message.kind(), body: message.body() };
        self.deferred_replies.insert(last + 1, reply);
    }

    pub fn send_durable_replies(&mut self, journal: &SchedulerJournal) {
        while matches!(self.deferred_replies.front(), Some(reply) if journal.is_durable(reply.mark))
            && let Some(reply) = self.deferred_replies.pop_front()
        {
            self.send_encoded_reply(reply.connection, reply.kind, reply.body);
        }
    }

    pub fn send_join_reply(&mut self, connection: ConnectionId, answer: &Result<JoinGrant, JoinRefusal>) {
        if let Some(peer) = self.table.get_mut(connection) {
            peer.conn.session().answer_join(answer.as_ref().map_err(|refusal| *refusal));
        }
    }

    /// Whether a connection is closed, or has so much queued that only urgent messages should be sent.
    pub fn is_congested(&mut self, connection: ConnectionId) -> bool {
        match self.table.get_mut(connection) {
            Some(peer) => peer.is_congested(),
            None => true,
        }
    }

    /// Whether a connection is open, and its socket has taken all its messages.
    pub fn is_drained(&self, connection: ConnectionId) -> bool {
        matches!(self.table.get(connection), Some(peer) if peer.is_drained())
    }
}
