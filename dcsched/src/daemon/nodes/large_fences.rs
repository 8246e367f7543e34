//! Sends large fence replies in pieces. All nodes are served from one copy, and each gets its next piece only when its
//! socket has taken all other messages. So memory does not grow with the nodes, and lease renewals pass between the
//! pieces.

use crate::daemon::clock;
use crate::daemon::net::connections::{ConnectionId, Connections};
use dc_model::cluster::ToNode;
use dc_model::wire::{MpiFence, MpiFenceId, ToStarter};
use dc_model::{JobUuid, Tick};
use dcsched_core::cluster::NodeId;
use std::collections::BTreeMap;

pub const FENCE_PIECE_BYTES: usize = 64 << 10;
/// Limit on the bytes of MPI fence replies that are queued on all connections together. At the limit no more pieces are
/// queued.
const QUEUED_FENCE_BYTES_MAX: usize = 32 << 20;
/// How long a large MPI fence reply is kept after its last use, for nodes that have lost a piece of it.
const FENCE_REPLY_RETENTION_NS: u64 = 60_000_000_000;

#[derive(Default, Debug)]
struct FenceDelivery {
    sent_bytes: usize,
    /// The bytes of the last piece, until the socket has taken them.
    queued_bytes: usize,
    /// The connection on which the first piece was sent.
    connection: Option<ConnectionId>,
}

impl FenceDelivery {
    fn next_piece(&mut self, answer: &MpiFence) -> MpiFence {
        let before = self.sent_bytes;
        let length = answer.bytes.len();
        self.sent_bytes = length.min(before + FENCE_PIECE_BYTES);
        self.queued_bytes = self.sent_bytes - before;
        let piece =
            MpiFence::unchunked(answer.id, answer.nodes, answer.bytes[before..self.sent_bytes].to_vec());
        MpiFence { bytes_before: before as u32, bytes_after: (length - self.sent_bytes) as u32, ..piece }
    }
}

#[derive(Debug)]
struct LargeFenceReply {
    job: JobUuid,
    whole: MpiFence,
    deliveries: BTreeMap<NodeId, FenceDelivery>,
    last_used: Tick,
}

#[derive(Default, Debug)]
pub struct LargeFenceReplies(Vec<LargeFenceReply>);

impl LargeFenceReplies {
    /// Starts sending a large MPI fence reply to the nodes that contributed `parts`.
    pub fn add(&mut self, job: JobUuid, whole: MpiFence, parts: &BTreeMap<NodeId, MpiFence>) {
        let deliveries = parts.keys().map(|node| (*node, FenceDelivery::default())).collect();
        self.0.push(LargeFenceReply { job, whole, deliveries, last_used: 0 });
    }

    /// Sends the stored reply to an MPI fence again to a node that repeated its contribution, unless the reply is
    /// already on its way. Returns whether the reply is still stored.
    pub fn resend(&mut self, job: JobUuid, node: NodeId, part: &MpiFence) -> bool {
        let answer = self.0.iter_mut().find(|answer| (answer.job, answer.whole.id) == (job, part.id));
        answer.map(|answer| answer.deliveries.entry(node).or_default()).is_some()
    }

    pub fn forget(&mut self, job: JobUuid, is_over: impl Fn(MpiFenceId) -> bool) {
        self.0.retain(|answer| answer.job != job || !is_over(answer.whole.id));
    }

    /// Queues the next piece for each node whose socket has drained. Returns whether any piece was queued.
    pub fn send_pieces(
        &mut self,
        connections: &mut Connections,
        node_connections: &BTreeMap<NodeId, ConnectionId>,
    ) -> bool {
        let now = clock::now();
        let mut queued_bytes = 0;
        for answer in self.0.iter_mut().filter(|answer| !answer.deliveries.is_empty()) {
            answer.last_used = now;
            answer.deliveries.retain(|node, delivery| {
                // After a lost connection the node asks again.
                let Some(&connection) = node_connections.get(node) else { return false };
                if connections.is_drained(connection) {
                    delivery.queued_bytes = 0;
                }
                let is_done = delivery.sent_bytes == answer.whole.bytes.len() && delivery.queued_bytes == 0;
                *delivery.connection.get_or_insert(connection) == connection && !is_done
            });
            queued_bytes += answer.deliveries.values().map(|delivery| delivery.queued_bytes).sum::<usize>();
        }
        let mut has_sent = false;
        for LargeFenceReply { job, whole, deliveries, .. } in &mut self.0 {
            for delivery in deliveries.values_mut() {
                if queued_bytes < QUEUED_FENCE_BYTES_MAX
                    && let Some(connection) = delivery.connection
                    && connections.is_drained(connection)
                {
                    let mut frames = Vec::new();
                    ToStarter::FenceComplete(delivery.next_piece(whole)).encode(&mut frames);
                    connections.send_to_node(connection, &ToNode::StarterFrames { job: *job, frames });
                    queued_bytes += delivery.queued_bytes;
                    has_sent = true;
                }
            }
        }
        self.0.retain(|answer| now < answer.last_used + FENCE_REPLY_RETENTION_NS);
        has_sent
    }
}
