//! This node's parts of the exchanges between a gang's nodes. Any message of an exchange may be lost, so a part is
//! repeated until it is answered, and kept for nodes that have missed the answer.

use super::{Deadline, Starter};
use crate::starter::timers::Timer;
use dc_model::Attempt;
use dc_model::wire::{Fence, FenceId, FromStarter};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Time without an answer after which a part is repeated.
const REPEAT: Duration = Duration::from_secs(1);

/// The parts by group. They outlive the ranks, which may end while those of another node wait in the last barrier.
#[derive(Default, Debug)]
pub struct Parts {
    pending: BTreeMap<u64, Fence>,
    /// One for each group is enough: an answer shows that all nodes have passed the exchange before it.
    answered: BTreeMap<u64, Fence>,
}

impl Parts {
    fn begin(&mut self, attempt: Attempt, group: u64, nodes: u32, bytes: Vec<u8>) -> FenceId {
        let last = self.pending.get(&group).or(self.answered.get(&group));
        let id = FenceId { attempt, group, number: last.map_or(1, |last| last.id.number + 1) };
        self.pending.insert(group, Fence { id, nodes, bytes });
        id
    }

    fn pending(&self, id: FenceId) -> Option<&Fence> {
        self.pending.get(&id.group).filter(|part| part.id == id)
    }

    fn get(&self, id: FenceId) -> Option<&Fence> {
        self.pending(id).or(self.answered.get(&id.group).filter(|part| part.id == id))
    }

    /// Returns whether this node was waiting for the answer.
    pub(super) fn on_answer(&mut self, id: FenceId) -> bool {
        let is_awaited = self.pending(id).is_some();
        if is_awaited {
            self.answered.extend(self.pending.remove_entry(&id.group));
        }
        is_awaited
    }
}

impl Starter {
    pub(super) fn fence_of(&mut self, group: u64, nodes: Option<u32>, bytes: Vec<u8>) {
        let Some(native) = self.gang.as_ref().and_then(|gang| gang.native.as_ref()) else { return };
        if bytes.len() > Fence::BYTES_MAX {
            return self.refuse_fence();
        }
        let id = self.fence_parts.begin(native.attempt, group, nodes.unwrap_or(native.nodes), bytes);
        self.send_pending_part(id);
    }

    pub(super) fn send_pending_part(&mut self, id: FenceId) {
        if let (Some(gang), Some(part)) = (&self.gang, self.fence_parts.pending(id)) {
            self.control.tell(&FromStarter::Fence(part.clone()));
            self.timers.set(Instant::now() + REPEAT, Timer::Gang(gang.serial, Deadline::OtherNodes(id)));
        }
    }

    pub(in crate::starter) fn on_fence_wanted(&mut self, id: FenceId) {
        if let Some(part) = self.fence_parts.get(id) {
            self.control.tell(&FromStarter::Fence(part.clone()));
        }
    }

    pub(in crate::starter) fn on_fence_too_large(&mut self, id: FenceId) {
        if self.fence_parts.on_answer(id) {
            self.refuse_fence();
        }
    }

    fn refuse_fence(&mut self) {
        let mib = Fence::BYTES_MAX >> 20;
        self.control
            .notice(format!("the MPI ranks are killed: their addresses exceed {mib} MiB; use fewer ranks"));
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
}
