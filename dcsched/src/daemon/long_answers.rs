//! Sends large fence replies in pieces. All nodes are served from one copy, and each gets its next piece only when its
//! socket has taken all other messages. So memory does not grow with the nodes, and lease renewals pass between the
//! pieces.

use super::links::LinkId;
use super::{Daemon, clock};
use dc_model::cluster::ToNode;
use dc_model::wire::{Fence, FenceId, ToStarter};
use dc_model::{JobUuid, Tick};
use dcsched_core::cluster::NodeId;
use std::collections::BTreeMap;

pub const PIECE_BYTES: usize = 64 << 10;
/// No more pieces are queued while the connections together hold this many bytes of them.
const QUEUED_BYTES_MAX: usize = 32 << 20;
/// How long an answer is kept after its last use, for nodes that have lost a piece.
const KEPT_NS: u64 = 60_000_000_000;

#[derive(Debug)]
struct Delivery {
    piece_bytes: usize,
    sent_bytes: usize,
    /// The bytes of the last piece, until the socket has taken them.
    queued_bytes: usize,
    /// The connection on which the first piece was sent.
    link: Option<LinkId>,
}

impl Delivery {
    fn of(part: &Fence) -> Self {
        let piece_bytes = if part.takes_pieces { PIECE_BYTES } else { Fence::WHOLE_BYTES_MAX };
        Self { piece_bytes, sent_bytes: 0, queued_bytes: 0, link: None }
    }

    fn next_piece(&mut self, answer: &Fence) -> Fence {
        let (before, length) = (self.sent_bytes, answer.bytes.len());
        self.sent_bytes = length.min(before + self.piece_bytes);
        self.queued_bytes = self.sent_bytes - before;
        let piece = Fence::whole(answer.id, answer.nodes, answer.bytes[before..self.sent_bytes].to_vec());
        Fence { before: before as u32, after: (length - self.sent_bytes) as u32, ..piece }
    }
}

#[derive(Debug)]
struct Answer {
    job: JobUuid,
    whole: Fence,
    deliveries: BTreeMap<NodeId, Delivery>,
    used: Tick,
}

#[derive(Default, Debug)]
pub struct LongAnswers(Vec<Answer>);

impl LongAnswers {
    /// Starts sending a reply to the senders of these parts.
    pub fn add(&mut self, job: JobUuid, whole: Fence, parts: &BTreeMap<NodeId, Fence>) {
        let deliveries = parts.iter().map(|(node, part)| (*node, Delivery::of(part))).collect();
        self.0.push(Answer { job, whole, deliveries, used: 0 });
    }

    /// Resends the reply to this part, unless it is on its way. Returns whether the reply is still stored.
    pub fn repeat(&mut self, job: JobUuid, node: NodeId, part: &Fence) -> bool {
        let answer = self.0.iter_mut().find(|answer| (answer.job, answer.whole.id) == (job, part.id));
        answer.map(|answer| answer.deliveries.entry(node).or_insert(Delivery::of(part))).is_some()
    }

    pub fn forget(&mut self, job: JobUuid, is_over: impl Fn(FenceId) -> bool) {
        self.0.retain(|answer| answer.job != job || !is_over(answer.whole.id));
    }
}

impl Daemon {
    /// Queues a piece for each node that is ready for one; returns whether there was any.
    pub(super) fn send_pieces(&mut self) -> bool {
        let (LongAnswers(mut answers), now) = (std::mem::take(&mut self.fences.long), clock::now());
        let mut queued_bytes = 0;
        for answer in answers.iter_mut().filter(|answer| !answer.deliveries.is_empty()) {
            answer.used = now;
            answer.deliveries.retain(|node, delivery| {
                // After a lost connection the node asks again.
                let Some(&link) = self.by_node.get(node) else { return false };
                if self.links.get(link).is_some_and(|link| link.is_drained()) {
                    delivery.queued_bytes = 0;
                }
                let is_done = delivery.sent_bytes == answer.whole.bytes.len() && delivery.queued_bytes == 0;
                *delivery.link.get_or_insert(link) == link && !is_done
            });
            queued_bytes += answer.deliveries.values().map(|delivery| delivery.queued_bytes).sum::<usize>();
        }
        let mut has_sent = false;
        for Answer { job, whole, deliveries, .. } in &mut answers {
            for (node, delivery) in deliveries {
                let link = delivery.link.and_then(|link| self.links.get(link));
                if queued_bytes < QUEUED_BYTES_MAX && link.is_some_and(|link| link.is_drained()) {
                    let mut frames = Vec::new();
                    ToStarter::Fenced(delivery.next_piece(whole)).encode(&mut frames);
                    self.send_node(*node, &ToNode::Order { job: *job, frames });
                    queued_bytes += delivery.queued_bytes;
                    has_sent = true;
                }
            }
        }
        answers.retain(|answer| now < answer.used + KEPT_NS);
        self.fences.long = LongAnswers(answers);
        has_sent
    }
}
