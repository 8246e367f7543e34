//! This node's contributions to the fences (exchanges) between a gang's nodes. Any message may be lost, so a
//! contribution is resent until it is answered, and kept for nodes that missed the answer.

use crate::control::socket::ControlSocket;
use dc_model::Attempt;
use dc_model::wire::{FromStarter, MpiFence, MpiFenceId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Time without an answer after which a node resends its contribution to an MPI fence. Starts at the first value and
/// doubles up to the second.
const FENCE_RESEND_INTERVALS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(8)];

#[derive(Debug)]
struct PendingFence {
    part: MpiFence,
    /// The pieces of the answer so far.
    answer: Vec<u8>,
    /// Whether a piece has come since the last deadline.
    is_arriving: bool,
    resend_interval: Duration,
}

/// This node's fence contributions, by group. They outlive the ranks, which may end while those of another node wait in
/// the last barrier.
#[derive(Default, Debug)]
pub struct FenceContributions {
    pending: BTreeMap<u64, PendingFence>,
    /// The last answered contribution of each group. One is enough: an answer shows that all nodes have passed the
    /// fence before it.
    answered: BTreeMap<u64, MpiFence>,
}

impl FenceContributions {
    pub(super) fn start_fence(
        &mut self,
        attempt: Attempt,
        group: u64,
        nodes: u32,
        bytes: Vec<u8>,
    ) -> MpiFenceId {
        let last = self.pending.get(&group).map(|pending| &pending.part).or(self.answered.get(&group));
        let number = match last {
            Some(last) => last.id.number + 1,
            None => 1,
        };
        let id = MpiFenceId { attempt, group, number };
        let part = MpiFence::unchunked(id, nodes, bytes);
        self.pending.insert(
            group,
            PendingFence {
                part,
                answer: Vec::new(),
                is_arriving: false,
                resend_interval: FENCE_RESEND_INTERVALS[0],
            },
        );
        id
    }

    fn pending(&mut self, id: MpiFenceId) -> Option<&mut PendingFence> {
        self.pending.get_mut(&id.group).filter(|pending| pending.part.id == id)
    }

    fn get(&self, id: MpiFenceId) -> Option<&MpiFence> {
        let pending = self.pending.get(&id.group).map(|pending| &pending.part);
        pending.into_iter().chain(self.answered.get(&id.group)).find(|part| part.id == id)
    }

    /// Decides whether to send this node's contribution to a fence, at its start and at each resend deadline. Returns
    /// the contribution, if it must be sent, and the time to the next deadline.
    pub(super) fn on_deadline(&mut self, id: MpiFenceId) -> Option<(Option<MpiFence>, Duration)> {
        let pending = self.pending(id)?;
        let wait = pending.resend_interval;
        pending.resend_interval = FENCE_RESEND_INTERVALS[1].min(wait * 2);
        if std::mem::take(&mut pending.is_arriving) {
            return Some((None, wait));
        }
        Some((Some(pending.part.clone()), wait))
    }

    /// Adds a chunk of a fence's answer, and returns the whole answer after the last one. After a gap, chunks are
    /// dropped until they restart from the beginning.
    pub fn on_answer_chunk(&mut self, piece: MpiFence) -> Option<MpiFence> {
        let pending = self.pending(piece.id)?;
        if piece.bytes_before == 0 {
            pending.answer.clear();
        }
        if piece.bytes_before as usize != pending.answer.len() {
            return None;
        }
        pending.answer.extend_from_slice(&piece.bytes);
        pending.is_arriving = true;
        if piece.bytes_after > 0 {
            return None;
        }
        Some(MpiFence::unchunked(piece.id, piece.nodes, std::mem::take(&mut pending.answer)))
    }

    /// Marks a fence as answered; returns whether this node was waiting for the answer.
    pub fn on_answer(&mut self, id: MpiFenceId) -> bool {
        let is_awaited = self.pending(id).is_some();
        if is_awaited {
            self.answered.extend(self.pending.remove(&id.group).map(|pending| (id.group, pending.part)));
        }
        is_awaited
    }

    /// Sends a contribution again, because another node has missed the answer.
    pub fn resend(&self, id: MpiFenceId, control: &mut ControlSocket) {
        if let Some(part) = self.get(id) {
            control.send(&FromStarter::Fence(part.clone()));
        }
    }

    /// Handles the scheduler's refusal of a fence. Returns whether this node was waiting for it, so that its ranks have
    /// to be killed.
    pub fn on_too_large(&mut self, id: MpiFenceId, control: &mut ControlSocket) -> bool {
        let is_awaited = self.on_answer(id);
        if is_awaited {
            control.send_notice(oversized_fence_notice(MpiFence::BYTES_MAX, ""));
        }
        is_awaited
    }
}

pub(super) fn oversized_fence_notice(bytes_max: usize, place: &str) -> String {
    let mib = bytes_max >> 20;
    format!("the MPI ranks are killed: their addresses exceed {mib} MiB{place}; use fewer ranks")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contribution_is_kept_until_next_fence_is_answered() {
        let mut parts = FenceContributions::default();
        let first = parts.start_fence(Attempt(1), MpiFence::ALL_RANKS_GROUP, 2, b"a".to_vec());
        assert!(parts.on_answer(first));
        let second = parts.start_fence(Attempt(1), MpiFence::ALL_RANKS_GROUP, 2, b"b".to_vec());
        assert!(!parts.on_answer(first), "a repeated answer does not end the next barrier");
        assert_eq!([first, second].map(|id| &parts.get(id).unwrap().bytes[..]), [b"a", b"b"]);
        assert!(parts.on_answer(second));
        assert_eq!(parts.get(first), None);
    }

    #[test]
    fn resend_backs_off_and_pauses_while_pieces_arrive() {
        let parts = &mut FenceContributions::default();
        let id = parts.start_fence(Attempt(1), MpiFence::ALL_RANKS_GROUP, 2, b"a".to_vec());
        let piece = |bytes_before, text: &str, bytes_after| MpiFence {
            bytes_before,
            bytes_after,
            ..MpiFence::unchunked(id, 2, text.into())
        };
        let deadline = |parts: &mut FenceContributions| {
            parts.on_deadline(id).map(|(part, wait)| (part.is_some(), wait.as_secs()))
        };
        assert_eq!([(); 5].map(|()| deadline(parts)), [1, 2, 4, 8, 8].map(|wait| Some((true, wait))));
        assert_eq!(parts.on_answer_chunk(piece(0, "a", 2)), None);
        assert_eq!(deadline(parts), Some((false, 8)));
        assert_eq!(parts.on_answer_chunk(piece(2, "c", 0)), None, "a piece was lost");
        assert_eq!(deadline(parts), Some((true, 8)));
        assert_eq!(parts.on_answer_chunk(piece(0, "ab", 1)), None);
        assert_eq!(parts.on_answer_chunk(piece(2, "c", 0)), Some(piece(0, "abc", 0)));
    }
}
