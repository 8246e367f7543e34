//! Gangs whose user expects certain ranks on certain nodes. The nodes of a host file or an allocation have an order,
//! and rank 0 belongs on the first. A gang with a layout, as dcmpiexec makes it, names the node of every rank.

use super::free_nodes::NodeOfferMode;
use crate::cluster::{Cluster, JobId, NodeId, Tables};
use dc_job::job::{CoreDemand, GangShape};
use dc_model::cluster::NodeRequest;
use dc_model::syntax::hostlist::natural_sort_key;
use std::collections::BTreeMap;

/// The position of each node in the host file or allocation of a private scheduler; empty in a site's cluster.
#[derive(Default, Debug)]
pub(crate) struct HostOrder {
    positions: BTreeMap<String, u32>,
}

impl HostOrder {
    pub fn position(&self, name: &str) -> u32 {
        self.positions.get(name).copied().unwrap_or(u32::MAX)
    }
}

impl Tables {
    /// Whether a job's nodes are those of a host file or of the script that it runs in.
    pub(super) fn has_ordered_nodes(&self, id: JobId) -> bool {
        !self.nodes.host_order().positions.is_empty() || self.outer_job(id).is_some()
    }

    /// The sort key of ordered nodes. A script's nodes are listed by name.
    pub(super) fn host_order_key(&self, node: NodeId) -> impl Ord {
        let name = self.node_name(node);
        (self.nodes.host_order().position(name), natural_sort_key(name))
    }

    /// The nodes that have room for a rank, in order. Empty if they have no order, or if the first is partly in use:
    /// gangs that run side by side should each be on as few nodes as possible.
    pub(super) fn nodes_from_first_host(
        &self,
        id: JobId,
        request: &NodeRequest,
        ranks: &GangShape,
        scan_budget: &mut u32,
    ) -> Vec<NodeId> {
        if !self.has_ordered_nodes(id) {
            return Vec::new();
        }
        let piece = ranks.min_cores_per_rank();
        let one = CoreDemand { cores: piece.into(), piece, piece_mem_bytes: ranks.mem_bytes };
        let mut nodes = self.offered_nodes(id, request, one, NodeOfferMode::All, scan_budget);
        nodes.sort_by_cached_key(|node| self.host_order_key(*node));
        let first = nodes.first().and_then(|node| self.core_pool_for_job(id, *node));
        match first {
            Some(pool) if pool.free_count() == pool.own_core_count() => nodes,
            _ => Vec::new(),
        }
    }

    /// The ranks of each node, if a gang has a layout. The layout lapses while one of its nodes is out of service, so
    /// that the gang can restart on the others.
    pub(super) fn ranks_by_layout(&self, id: JobId, ranks: u32) -> Option<Vec<(NodeId, Vec<u32>)>> {
        let request = &self.jobs.get(id)?.resource_request;
        let runs = &request.step_layout.as_ref()?.task_runs;
        if runs.iter().map(|(_, count)| u64::from(*count)).sum::<u64>() != u64::from(ranks) {
            return None;
        }
        let mut ranks_by_node = BTreeMap::<NodeId, Vec<u32>>::new();
        let mut next = 0;
        for (at, count) in runs.iter().filter(|(_, count)| *count > 0) {
            let node = self.node_by_name(request.nodes.only.get(*at as usize)?)?;
            ranks_by_node.entry(node).or_default().extend(next..next + count);
            next += count;
        }
        let is_in_service = |node: &NodeId| {
            (self.is_node_in_service(*node) || self.is_node_usable_for(id, *node))
                && self.core_pool_for_job(id, *node).is_some()
                && !self.has_node_refused(*node, id)
        };
        if !ranks_by_node.keys().all(is_in_service) {
            return None;
        }
        let mut layout: Vec<_> = ranks_by_node.into_iter().collect();
        layout.sort_by_key(|(_, ranks)| ranks[0]);
        Some(layout)
    }

    /// Each node of a layout with its numbers of ranks and cores; empty unless all have room now.
    pub(super) fn fit_layout(
        &self,
        id: JobId,
        request: &NodeRequest,
        shape: &GangShape,
        layout: &[(NodeId, Vec<u32>)],
    ) -> Vec<(NodeId, u32, u32)> {
        let Some(job) = self.decoded_job(id) else { return Vec::new() };
        let mut cores_by_rank = Vec::new();
        for (ranks, cores) in &shape.ranks {
            cores_by_rank.extend(std::iter::repeat_n(*cores, *ranks as usize));
        }
        let mut slots = Vec::new();
        for (node, ranks) in layout {
            let Some(pool) = self.core_pool_for_job(id, *node) else {
                return Vec::new();
            };
            let count = ranks.len() as u32;
            let mut cores =
                ranks.iter().map(|rank| cores_by_rank[*rank as usize]).fold(0, u32::saturating_add);
            if job.spec().options.oversubscribe {
                cores = cores.min(pool.own_core_count());
            }
            let has_room = self.is_node_usable_for(id, *node)
                && self.can_use_node(id, request, *node)
                && self.free_cores_for(id, *node) >= cores
                && self.ranks_fitting_besides_cores(id, *node, shape.mem_bytes) >= count;
            if !has_room {
                return Vec::new();
            }
            slots.push((*node, count, cores));
        }
        slots
    }
}

impl Cluster {
    /// Gives the nodes of a private scheduler their order. Call before the first registers.
    pub fn set_host_order(&mut self, names: impl IntoIterator<Item = String>) {
        let positions = names.into_iter().zip(0..).collect();
        self.tables.nodes.set_host_order(HostOrder { positions });
    }
}
