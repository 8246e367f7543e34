//! Fences of MPI jobs, before their ranks can communicate: each node sends some bytes (addresses of its
//! ranks), and when all have, each gets the bytes of all.

use super::Daemon;
use dc_model::wire::{Fence, ToStarter};
use dc_model::{Attempt, JobUuid};
use dcsched_core::cluster::NodeId;
use std::collections::BTreeMap;
use tracing::warn;

/// The most bytes of all nodes together: one message to each.
const BYTES_MAX: usize = 15 << 20;
/// From this many groups of a job on, complete exchanges are forgotten.
const GROUPS_MAX: usize = 4096;

#[derive(Default, Debug)]
struct Exchange {
    of: (Attempt, u32),
    /// What each node has sent.
    came: BTreeMap<NodeId, Vec<u8>>,
    /// The last complete fence, for nodes that missed it and ask again.
    last: Option<Fence>,
}

#[derive(Default, Debug)]
pub struct Fences {
    /// By job and group.
    jobs: BTreeMap<JobUuid, BTreeMap<u64, Exchange>>,
}

impl Fences {
    pub fn on_ended(&mut self, job: JobUuid) {
        self.jobs.remove(&job);
    }

    /// A node has reached a fence. Once all have: the nodes to be told, and the bytes of all.
    fn on_fence(&mut self, node: NodeId, job: JobUuid, fence: Fence) -> Option<(Vec<NodeId>, Fence)> {
        let groups = self.jobs.entry(job).or_default();
        if groups.len() >= GROUPS_MAX {
            groups.retain(|group, exchange| *group == fence.group || !exchange.came.is_empty());
        }
        let exchange = groups.entry(fence.group).or_default();
        let of = (fence.attempt, fence.number);
        if let Some(last) = exchange.last.as_ref().filter(|last| (last.attempt, last.number) == of) {
            return Some((vec![node], last.clone()));
        }
        if of < exchange.of {
            return None;
        }
        if of != exchange.of {
            (exchange.of, exchange.came) = (of, BTreeMap::new());
        }
        exchange.came.insert(node, fence.bytes);
        if exchange.came.len() < fence.nodes as usize {
            return None;
        }
        let came = std::mem::take(&mut exchange.came);
        let nodes = came.keys().copied().collect();
        let all = Fence { bytes: came.into_values().flatten().collect(), ..fence };
        exchange.last = Some(all.clone());
        Some((nodes, all))
    }
}

impl Daemon {
    pub(super) fn on_fence(&mut self, node: NodeId, job: JobUuid, fence: Fence) {
        let Some((nodes, fence)) = self.fences.on_fence(node, job, fence) else { return };
        if fence.bytes.len() > BYTES_MAX {
            warn!(%job, bytes = fence.bytes.len(), "its MPI ranks tell each other too much: they will wait for ever");
            return;
        }
        for node in nodes {
            self.order(node, job, &ToStarter::Fenced(fence.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_nodes_get_what_all_have_sent() {
        let (job, mut fences) = (JobUuid([1; 16]), Fences::default());
        let fence = |number, text: &str| Fence {
            attempt: Attempt(1),
            group: Fence::ALL,
            number,
            nodes: 2,
            bytes: text.into(),
        };
        assert_eq!(fences.on_fence(7, job, fence(1, "a")), None);
        assert_eq!(fences.on_fence(7, job, fence(1, "a")), None, "it asks again");
        assert_eq!(fences.on_fence(9, job, fence(1, "b")), Some((vec![7, 9], fence(1, "ab"))));
        assert_eq!(fences.on_fence(9, job, fence(2, "c")), None);
        let of_some = |text| Fence { group: 5, ..fence(1, text) };
        assert_eq!(fences.on_fence(7, job, of_some("x")), None);
        assert_eq!(fences.on_fence(8, job, of_some("y")), Some((vec![7, 8], of_some("xy"))));
        assert_eq!(
            fences.on_fence(7, job, fence(1, "a")),
            Some((vec![7], fence(1, "ab"))),
            "it was lost on its way"
        );
        assert_eq!(fences.on_fence(7, job, fence(2, "d")), Some((vec![7, 9], fence(2, "dc"))));
        let again = Fence { attempt: Attempt(2), ..fence(1, "e") };
        assert_eq!(fences.on_fence(7, job, again.clone()), None);
        assert_eq!(fences.on_fence(9, job, fence(3, "old")), None);
        assert_eq!(fences.on_fence(9, job, again.clone()).map(|(nodes, _)| nodes), Some(vec![7, 9]));
    }
}
