//! Nodes with free cores, in the order in which they are offered. The order is kept as cores change, so that
//! giving one core does not sort a thousand nodes.

use crate::cluster::{Cluster, JobId, NodeId};
use crate::job::CoreDemand;
use dc_model::cluster::NodeRequest;
use std::cmp::Reverse;

/// Sort key of a node with free cores: most free cores first, then the fastest, then by node number.
pub(crate) type FreeNodeKey = (Reverse<u32>, Reverse<u32>, NodeId);

/// Which of the nodes with free cores are offered to a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NodeOfferMode {
    /// Enough nodes for the job's demand.
    Enough,
    /// All nodes that the job may use.
    All,
    /// The node with the fewest free cores that is large enough.
    BestFit,
}

impl Cluster {
    /// Updates a node's entry among the free nodes, after its free cores may have changed.
    pub(crate) fn update_free_node(&mut self, id: NodeId) {
        let is_usable = self.is_node_usable(id);
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let free = node.cores.free_count();
        let key =
            (is_usable && free > 0).then(|| (Reverse(free), Reverse(node.effective_speed_permille()), id));
        // A change of the measured speed alone takes effect with the next change of free cores.
        if node.free_node_key.map(|(free, ..)| free) == key.map(|(free, ..)| free) {
            return;
        }
        if let Some(old) = std::mem::replace(&mut node.free_node_key, key) {
            self.free_nodes.remove(&old);
        }
        self.free_nodes.extend(key);
    }

    /// Returns the nodes whose free cores a job may take, in the order of [`FreeNodeKey`]. `scan_budget` counts down
    /// how many more nodes may be examined.
    pub(crate) fn offered_nodes(
        &self,
        id: JobId,
        request: &NodeRequest,
        demand: CoreDemand,
        offer: NodeOfferMode,
        scan_budget: &mut u32,
    ) -> Vec<NodeId> {
        if self.queue_index.eligibility.is_some_and(|eligibility| !eligibility.can_start_now) {
            return Vec::new();
        }
        let piece = demand.piece.max(1);
        let mut fits = |node: NodeId| {
            *scan_budget = scan_budget.saturating_sub(1);
            self.free_cores_for(id, node) >= piece
                && self.can_use_node(id, request, node)
                && self.available_cores(id, request, node, demand) > 0
        };
        if offer == NodeOfferMode::BestFit && self.allocation_of(id).is_none() {
            return self.best_fit_node(piece, fits);
        }
        let named = self.restricted_free_nodes(id, request);
        let all = self.free_nodes.iter().filter(|_| named.is_none());
        let mut nodes = Vec::new();
        let mut cores: u64 = 0;
        for &(Reverse(free), _, node) in named.iter().flatten().chain(all) {
            if free < piece || (offer == NodeOfferMode::Enough && cores >= demand.cores) {
                break;
            }
            if fits(node) {
                cores += u64::from(self.available_cores(id, request, node, demand));
                nodes.push(node);
            }
        }
        nodes
    }

    /// The free nodes among those that the job names or its allocation holds; `None` if the job has no such
    /// restriction.
    fn restricted_free_nodes(&self, id: JobId, request: &NodeRequest) -> Option<Vec<FreeNodeKey>> {
        if let Some(allocation) = self.allocation_of(id) {
            let cores = self.allocation_pools(id, allocation);
            let key = |(node, cores): (&NodeId, &crate::cluster::state::core_pool::NodeCorePool)| {
                let speed = self.nodes.get(node).map_or(0, |node| node.effective_speed_permille());
                (Reverse(cores.free_count()), Reverse(speed), *node)
            };
            let mut free_nodes: Vec<_> = cores.into_iter().flatten().map(key).collect();
            free_nodes.retain(|(free, _, node)| free.0 > 0 && self.is_node_usable_for(id, *node));
            if id != allocation {
                free_nodes.sort_unstable();
            } else {
                // A script runs on the first node of its list.
                free_nodes.sort_by_key(|(.., node)| {
                    dc_model::syntax::hostlist::natural_sort_key(self.node_name(*node))
                });
            }
            return Some(free_nodes);
        }
        if request.only.is_empty() {
            return None;
        }
        let ids = request.only.iter().filter_map(|name| self.durable.node_by_name.get(name));
        let mut free_nodes: Vec<_> = ids.filter_map(|id| self.nodes.get(id)?.free_node_key).collect();
        free_nodes.sort_unstable();
        free_nodes.dedup();
        Some(free_nodes)
    }

    fn best_fit_node(&self, piece: u32, mut fits: impl FnMut(NodeId) -> bool) -> Vec<NodeId> {
        let large = self.free_nodes.iter().rev().filter(|(Reverse(free), ..)| *free >= piece);
        let Some(least) = large.copied().find(|(_, _, node)| fits(*node)).map(|(free, ..)| free) else {
            return Vec::new();
        };
        // Among equally tight nodes the fastest, then the lowest number.
        let as_tight = (least, Reverse(u32::MAX), 0)..=(least, Reverse(0), NodeId::MAX);
        self.free_nodes.range(as_tight).map(|(.., node)| *node).find(|node| fits(*node)).into_iter().collect()
    }
}
