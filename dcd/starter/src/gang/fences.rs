//! This node's contributions to the fences (exchanges) between a gang's nodes. Any message may be lost, so a
//! contribution is resent until it is answered, and kept for nodes that missed the answer.

use super::{Deadline, Starter};
use crate::timers::Timer;
use dc_model::Attempt;
use dc_model::wire::{Fence, FenceId, FromStarter};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Time without an answer after which a contribution is resent. Doubles up to the second value.
const REPEAT: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(8)];

#[derive(Debug)]
struct Pending {
    part: Fence,
    /// The pieces of the answer so far.
    answer: Vec<u8>,
    /// Whether a piece has come since the last deadline.
    is_arriving: bool,
    wait: Duration,
}

/// This node's fence contributions, by group. They outlive the ranks, which may end while those of another node wait in
/// the last barrier.
#[derive(Default, Debug)]
pub struct Parts {
    pending: BTreeMap<u64, Pending>,
    /// The last answered contribution of each group. One is enough: an answer shows that all nodes have passed the
    /// fence before it.
    answered: BTreeMap<u64, Fence>,
}

impl Parts {
    fn begin(&mut self, attempt: Attempt, group: u64, nodes: u32, bytes: Vec<u8>) -> FenceId {
        let last = self.pending.get(&group).map(|pending| &pending.part).or(self.answered.get(&group));
        let id = FenceId { attempt, group, number: last.map_or(1, |last| last.id.number + 1) };
        let part = Fence { takes_pieces: true, ..Fence::whole(id, nodes, bytes) };
        self.pending.insert(group, Pending { part, answer: Vec::new(), is_arriving: false, wait: REPEAT[0] });
        id
    }

    fn pending(&mut self, id: FenceId) -> Option<&mut Pending> {
        self.pending.get_mut(&id.group).filter(|pending| pending.part.id == id)
    }

    fn get(&self, id: FenceId) -> Option<&Fence> {
        let pending = self.pending.get(&id.group).map(|pending| &pending.part);
        pending.into_iter().chain(self.answered.get(&id.group)).find(|part| part.id == id)
    }

    /// Called at the start of a fence and at each deadline. Returns the contribution, if it must be sent, and the time
    /// to the next deadline.
    fn on_deadline(&mut self, id: FenceId) -> Option<(Option<Fence>, Duration)> {
        let pending = self.pending(id)?;
        let wait = pending.wait;
        pending.wait = REPEAT[1].min(wait * 2);
        let is_silent = !std::mem::take(&mut pending.is_arriving);
        Some((is_silent.then(|| pending.part.clone()), wait))
    }

    /// Adds a piece, and returns the whole answer after the last one. After a gap, pieces are dropped until they
    /// restart from the beginning.
    fn on_piece(&mut self, piece: Fence) -> Option<Fence> {
        let pending = self.pending(piece.id)?;
        if piece.before == 0 {
            pending.answer.clear();
        }
        if piece.before as usize != pending.answer.len() {
            return None;
        }
        pending.answer.extend_from_slice(&piece.bytes);
        pending.is_arriving = true;
        (piece.after == 0).then(|| Fence::whole(piece.id, piece.nodes, std::mem::take(&mut pending.answer)))
    }

    /// Returns whether this node was waiting for the answer.
    pub(super) fn on_answer(&mut self, id: FenceId) -> bool {
        let is_awaited = self.pending(id).is_some();
        if is_awaited {
            self.answered.extend(self.pending.remove(&id.group).map(|pending| (id.group, pending.part)));
        }
        is_awaited
    }
}

impl Starter {
    pub(super) fn fence_of(&mut self, group: u64, nodes: Option<u32>, bytes: Vec<u8>) {
        let Some(native) = self.gang.as_ref().and_then(|gang| gang.native.as_ref()) else { return };
        if bytes.len() > Fence::PART_BYTES_MAX {
            return self.refuse_fence(Fence::PART_BYTES_MAX, " on one node");
        }
        let id = self.fence_parts.begin(native.attempt, group, nodes.unwrap_or(native.nodes), bytes);
        self.send_pending_part(id);
    }

    pub(super) fn send_pending_part(&mut self, id: FenceId) {
        if let (Some(gang), Some((part, wait))) = (&self.gang, self.fence_parts.on_deadline(id)) {
            part.into_iter().for_each(|part| self.control.tell(&FromStarter::Fence(part)));
            self.timers.set(Instant::now() + wait, Timer::Gang(gang.serial, Deadline::OtherNodes(id)));
        }
    }

    pub(crate) fn on_fence_piece(&mut self, piece: Fence) {
        if let Some(answer) = self.fence_parts.on_piece(piece) {
            self.on_fenced(&answer);
        }
    }

    pub(crate) fn on_fence_wanted(&mut self, id: FenceId) {
        if let Some(part) = self.fence_parts.get(id) {
            self.control.tell(&FromStarter::Fence(part.clone()));
        }
    }

    pub(crate) fn on_fence_too_large(&mut self, id: FenceId) {
        if self.fence_parts.on_answer(id) {
            self.refuse_fence(Fence::BYTES_MAX, "");
        }
    }

    fn refuse_fence(&mut self, bytes_max: usize, place: &str) {
        let mib = bytes_max >> 20;
        self.control.notice(format!(
            "the MPI ranks are killed: their addresses exceed {mib} MiB{place}; use fewer ranks"
        ));
        self.kill_ranks();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_kept_until_the_next_one_is_answered() {
        let mut parts = Parts::default();
        let first = parts.begin(Attempt(1), Fence::ALL, 2, b"a".to_vec());
        assert!(parts.on_answer(first));
        let second = parts.begin(Attempt(1), Fence::ALL, 2, b"b".to_vec());
        assert!(!parts.on_answer(first), "a repeated answer does not end the next barrier");
        assert_eq!([first, second].map(|id| &parts.get(id).unwrap().bytes[..]), [b"a", b"b"]);
        assert!(parts.on_answer(second));
        assert_eq!(parts.get(first), None);
    }

    #[test]
    fn a_part_is_repeated_ever_more_rarely_and_not_while_pieces_arrive() {
        let parts = &mut Parts::default();
        let id = parts.begin(Attempt(1), Fence::ALL, 2, b"a".to_vec());
        let piece = |before, text: &str, after| Fence { before, after, ..Fence::whole(id, 2, text.into()) };
        let deadline =
            |parts: &mut Parts| parts.on_deadline(id).map(|(part, wait)| (part.is_some(), wait.as_secs()));
        assert_eq!([(); 5].map(|()| deadline(parts)), [1, 2, 4, 8, 8].map(|wait| Some((true, wait))));
        assert_eq!(parts.on_piece(piece(0, "a", 2)), None);
        assert_eq!(deadline(parts), Some((false, 8)));
        assert_eq!(parts.on_piece(piece(2, "c", 0)), None, "a piece was lost");
        assert_eq!(deadline(parts), Some((true, 8)));
        assert_eq!(parts.on_piece(piece(0, "ab", 1)), None);
        assert_eq!(parts.on_piece(piece(2, "c", 0)), Some(piece(0, "abc", 0)));
    }
}
