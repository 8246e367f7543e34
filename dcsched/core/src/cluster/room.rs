//! Nodes with free cores, in the order in which they are offered. The order is kept as cores change, so that
//! giving one core does not sort a thousand nodes.

use super::{Cluster, JobId, NodeId};
use crate::job::Appetite;
use dc_model::cluster::NodeWants;
use std::cmp::Reverse;

/// Sort key of a node with free cores: most free cores first, then the fastest, then by node number.
pub(super) type Room = (Reverse<u32>, Reverse<u32>, NodeId);

/// How many nodes a job is offered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Offer {
    /// Enough nodes for the job's demand.
    Enough,
    /// All nodes that the job may use.
    All,
    /// The node with the fewest free cores that is large enough.
    Tightest,
}

impl Cluster {
    /// Updates a node's entry among the free nodes, after its free cores may have changed.
    pub(super) fn note_room(&mut self, id: NodeId) {
        let is_usable = self.is_usable(id);
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let free = node.cores.free();
        let room = (is_usable && free > 0).then(|| (Reverse(free), Reverse(node.speed()), id));
        // A change of the measured speed alone takes effect with the next change of free cores.
        if node.room.map(|(free, ..)| free) == room.map(|(free, ..)| free) {
            return;
        }
        if let Some(old) = std::mem::replace(&mut node.room, room) {
            self.rooms.remove(&old);
        }
        self.rooms.extend(room);
    }

    /// Nodes that have cores for a job, in the order of [`FreeNodeKey`]. `scan_budget`: how many more nodes may be
    /// examined.
    pub(super) fn offered(
        &self,
        id: JobId,
        wants: &NodeWants,
        appetite: Appetite,
        offer: Offer,
        looks: &mut u32,
    ) -> Vec<NodeId> {
        if self.order.gate.is_some_and(|gate| !gate.is_open) {
            return Vec::new();
        }
        let piece = appetite.piece.max(1);
        let mut fits = |node: NodeId| {
            *looks = looks.saturating_sub(1);
            self.free_for(id, node) >= piece
                && self.may_use(id, wants, node)
                && self.room(id, wants, node, appetite) > 0
        };
        if offer == Offer::Tightest && self.allocation_of(id).is_none() {
            return self.tightest(piece, fits);
        }
        let named = self.named(id, wants);
        let all = self.rooms.iter().filter(|_| named.is_none());
        let mut nodes = Vec::new();
        let mut cores: u64 = 0;
        for &(Reverse(free), _, node) in named.iter().flatten().chain(all) {
            if free < piece || (offer == Offer::Enough && cores >= appetite.cores) {
                break;
            }
            if fits(node) {
                cores += u64::from(self.room(id, wants, node, appetite));
                nodes.push(node);
            }
        }
        nodes
    }

    /// The free nodes among those that the job names or its allocation holds; `None` if the job has no such
    /// restriction.
    fn named(&self, id: JobId, wants: &NodeWants) -> Option<Vec<Room>> {
        if let Some(allocation) = self.allocation_of(id) {
            let cores = self.pools(id, allocation);
            let room = |(node, cores): (&NodeId, &super::cores::Cores)| {
                let speed = self.nodes.get(node).map_or(0, |node| node.speed());
                (Reverse(cores.free()), Reverse(speed), *node)
            };
            let mut rooms: Vec<_> = cores.into_iter().flatten().map(room).collect();
            rooms.retain(|(free, _, node)| free.0 > 0 && self.is_usable_for(id, *node));
            if id != allocation {
                rooms.sort_unstable();
            } else {
                // A script runs on the first node of its list.
                rooms.sort_by_key(|(.., node)| dc_model::hostlist::order(self.name_of(*node)));
            }
            return Some(rooms);
        }
        if wants.only.is_empty() {
            return None;
        }
        let ids = wants.only.iter().filter_map(|name| self.durable.by_name.get(name));
        let mut rooms: Vec<_> = ids.filter_map(|id| self.nodes.get(id)?.room).collect();
        rooms.sort_unstable();
        rooms.dedup();
        Some(rooms)
    }

    fn tightest(&self, piece: u32, mut fits: impl FnMut(NodeId) -> bool) -> Vec<NodeId> {
        let large = self.rooms.iter().rev().filter(|(Reverse(free), ..)| *free >= piece);
        let Some(least) = large.copied().find(|(_, _, node)| fits(*node)).map(|(free, ..)| free) else {
            return Vec::new();
        };
        // Among equally tight nodes the fastest, then the lowest number.
        let as_tight = (least, Reverse(u32::MAX), 0)..=(least, Reverse(0), NodeId::MAX);
        self.rooms.range(as_tight).map(|(.., node)| *node).find(|node| fits(*node)).into_iter().collect()
    }
}
