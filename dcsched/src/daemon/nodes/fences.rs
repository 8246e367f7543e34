//! Fences of MPI jobs, which run before the ranks can communicate. Each node sends a part with the addresses of its
//! ranks; once all have, each node gets all parts.
//!
//! Fences are not journalled. A node without a reply repeats its part; the other nodes are then asked for theirs, and
//! the exchange completes again (docs/design/starter-states.md). Large replies are sent in pieces by [`LargeFenceReplies`].

use super::NodeLinks;
use super::large_fences::{FENCE_PIECE_BYTES, LargeFenceReplies};
use crate::daemon::clock;
use crate::daemon::net::connections::Connections;
use dc_model::wire::{MpiFence, MpiFenceId, ToStarter};
use dc_model::{JobUuid, Tick};
use dcsched_core::cluster::{Cluster, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// Minimum time between two requests for the missing contributions to an MPI fence, however many nodes wait.
const FENCE_REQUEST_INTERVAL_NS: u64 = 1_000_000_000;

#[derive(Default, Debug)]
struct FenceExchange {
    parts: BTreeMap<NodeId, MpiFence>,
    next_request: Tick,
}

#[derive(Default, Debug)]
pub struct MpiFences {
    /// The incomplete exchanges.
    jobs: BTreeMap<JobUuid, BTreeMap<MpiFenceId, FenceExchange>>,
    large_replies: LargeFenceReplies,
}

impl MpiFences {
    pub fn on_ended(&mut self, job: JobUuid) {
        self.jobs.remove(&job);
        self.large_replies.forget(job, |_| true);
    }

    /// Records one node's contribution to an MPI fence; `nodes` are all nodes of the job. Returns a small message to
    /// send in response, if any, and the nodes to send it to.
    fn on_fence_contribution(
        &mut self,
        now: Tick,
        job: JobUuid,
        nodes: &BTreeSet<NodeId>,
        node: NodeId,
        part: MpiFence,
    ) -> Option<(ToStarter, Vec<NodeId>)> {
        if self.large_replies.resend(job, node, &part) {
            return None;
        }
        let id = part.id;
        let count = part.nodes;
        let open = self.jobs.entry(job).or_default();
        let exchange = open.entry(id).or_default();
        if exchange.parts.insert(node, part).is_some() && now >= exchange.next_request {
            exchange.next_request = now + FENCE_REQUEST_INTERVAL_NS;
            let missing = nodes.iter().copied().filter(|node| !exchange.parts.contains_key(node));
            return Some((ToStarter::FenceWanted(id), missing.collect()));
        }
        if exchange.parts.len() < count as usize {
            return None;
        }
        let parts = std::mem::take(&mut exchange.parts);
        let is_over =
            |other: MpiFenceId| other <= id && (other.attempt != id.attempt || other.group == id.group);
        open.retain(|other, _| !is_over(*other));
        self.large_replies.forget(job, is_over);
        let receivers = parts.keys().copied().collect();
        let bytes: Vec<&[u8]> = parts.values().map(|part| &part.bytes[..]).collect();
        let length: usize = bytes.iter().map(|bytes| bytes.len()).sum();
        if length > MpiFence::BYTES_MAX {
            return Some((ToStarter::FenceTooLarge(id), receivers));
        }
        let answer = MpiFence::unchunked(id, count, bytes.concat());
        if length <= FENCE_PIECE_BYTES {
            return Some((ToStarter::FenceComplete(answer), receivers));
        }
        self.large_replies.add(job, answer, &parts);
        None
    }
}

impl NodeLinks {
    pub fn on_fence(
        &mut self,
        connections: &mut Connections,
        core: &Cluster,
        node: NodeId,
        job: JobUuid,
        part: MpiFence,
    ) {
        if let Some(id) = core.tables().job_by_uuid(job)
            && let Some(nodes) = self.starter_nodes.get(&id)
            && let Some((message, receivers)) =
                self.fences.on_fence_contribution(clock::now(), job, nodes, node, part)
        {
            for receiver in receivers {
                self.queue_for_starter(connections, receiver, job, &message);
            }
        }
    }

    /// Queues the next piece of a large MPI fence reply for each node whose socket has drained. Returns whether any
    /// piece was queued.
    pub fn send_fence_pieces(&mut self, connections: &mut Connections) -> bool {
        self.fences.large_replies.send_pieces(connections, &self.node_connections)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::Attempt;

    const JOB: JobUuid = JobUuid([1; 16]);
    const FIRST: MpiFenceId = MpiFenceId { attempt: Attempt(1), group: MpiFence::ALL_RANKS_GROUP, number: 1 };
    const SECOND: MpiFenceId = MpiFenceId { number: 2, ..FIRST };
    type FenceMessage = Option<(ToStarter, Vec<NodeId>)>;

    fn send(fences: &mut MpiFences, now: Tick, node: NodeId, id: MpiFenceId, text: &str) -> FenceMessage {
        fences.on_fence_contribution(
            now,
            JOB,
            &[NodeId(7), NodeId(9)].into(),
            node,
            MpiFence::unchunked(id, 2, text.into()),
        )
    }

    fn answer(id: MpiFenceId, text: &str) -> FenceMessage {
        Some((ToStarter::FenceComplete(MpiFence::unchunked(id, 2, text.into())), vec![NodeId(7), NodeId(9)]))
    }

    #[test]
    fn fences_of_groups_and_attempts_are_independent() {
        let fences = &mut MpiFences::default();
        let (group, again) = (MpiFenceId { group: 5, ..FIRST }, MpiFenceId { attempt: Attempt(2), ..FIRST });
        assert_eq!(send(fences, 0, NodeId(9), FIRST, "b"), None);
        assert_eq!(send(fences, 0, NodeId(7), group, "x"), None);
        assert_eq!(send(fences, 0, NodeId(9), group, "y"), answer(group, "xy"));
        assert_eq!(send(fences, 0, NodeId(7), FIRST, "a"), answer(FIRST, "ab"));
        assert_eq!(send(fences, 0, NodeId(7), again, "c"), None);
        assert_eq!(send(fences, 0, NodeId(9), group, "late"), None);
        assert_eq!(send(fences, 0, NodeId(9), again, "d"), answer(again, "cd"));
        assert!(fences.jobs[&JOB].is_empty());
    }

    #[test]
    fn lost_reply_is_rebuilt_while_other_node_is_a_fence_ahead() {
        let (fences, request) =
            (&mut MpiFences::default(), Some((ToStarter::FenceWanted(FIRST), vec![NodeId(7)])));
        assert_eq!(send(fences, 0, NodeId(7), SECOND, "c"), None);
        assert_eq!(send(fences, 0, NodeId(9), FIRST, "b"), None);
        assert_eq!(send(fences, 0, NodeId(9), FIRST, "b"), request);
        assert_eq!(send(fences, 1, NodeId(9), FIRST, "b"), None);
        let later = FENCE_REQUEST_INTERVAL_NS;
        assert_eq!(send(fences, later, NodeId(9), FIRST, "b"), request, "the request was lost too");
        assert_eq!(send(fences, later, NodeId(7), FIRST, "a"), answer(FIRST, "ab"));
        assert_eq!(send(fences, later, NodeId(9), SECOND, "d"), answer(SECOND, "cd"));
    }

    #[test]
    fn oversized_fence_reply_is_refused() {
        let fences = &mut MpiFences::default();
        assert_eq!(send(fences, 0, NodeId(7), FIRST, &"a".repeat(MpiFence::BYTES_MAX)), None);
        assert_eq!(
            send(fences, 0, NodeId(9), FIRST, "b"),
            Some((ToStarter::FenceTooLarge(FIRST), vec![NodeId(7), NodeId(9)]))
        );
    }
}
