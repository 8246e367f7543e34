//! Gangs whose user expects certain ranks on certain nodes. The nodes of a host file or an allocation have an order,
//! and rank 0 belongs on the first. A gang with a layout, as dcmpiexec makes it, names the node of every rank.

use super::free_nodes::NodeOfferMode;
use crate::cluster::Placement;
use crate::cluster::{Cluster, JobId, NodeId};
use dc_job::job::{CoreDemand, GangShape};
use dc_model::cluster::NodeRequest;
use dc_model::syntax::hostlist::natural_sort_key;
use std::collections::BTreeMap;

/// The position of each node in the host file or allocation of a private scheduler; empty in a site's cluster.
#[derive(Default, Debug)]
pub(crate) struct HostOrder(BTreeMap<String, u32>);

impl HostOrder {
    pub fn position(&self, name: &str) -> u32 {
        self.0.get(name).copied().unwrap_or(u32::MAX)
    }
}

impl<'a> Placement<'a> {
    /// Whether a job's nodes are those of a host file or of the script that it runs in.
    pub(super) fn has_ordered_nodes(self, id: JobId) -> bool {
        !self.tables.nodes.host_order.0.is_empty() || self.tables.jobs().outer_job(id).is_some()
    }

    /// The sort key of ordered nodes. A script's nodes are listed by name.
    pub(super) fn host_order_key(self, node: NodeId) -> impl Ord + 'a {
        let name = self.tables.nodes().node_name(node);
        (self.tables.nodes.host_order.position(name), natural_sort_key(name))
    }

    /// The nodes that have room for a rank, in order. Empty if they have no order, or if the first is partly in use:
    /// gangs that run side by side should each be on as few nodes as possible.
    pub(super) fn nodes_from_first_host(
        self,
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
        let first = nodes.first().and_then(|node| self.tables.allocations().core_pool_for_job(id, *node));
        if first.is_some_and(|pool| pool.free_count() == pool.own_core_count()) { nodes } else { Vec::new() }
    }

    /// The ranks of each node, if a gang has a layout. The layout lapses while one of its nodes is out of service, so
    /// that the gang can restart on the others.
    pub(super) fn ranks_by_layout(self, id: JobId, ranks: u32) -> Option<Vec<(NodeId, Vec<u32>)>> {
        let request = &self.tables.durable.jobs.get(&id)?.resource_request;
        let runs = &request.step_layout.as_ref()?.task_runs;
        if runs.iter().map(|(_, count)| u64::from(*count)).sum::<u64>() != u64::from(ranks) {
            return None;
        }
        let (mut nodes, mut next) = (BTreeMap::<NodeId, Vec<u32>>::new(), 0);
        for (at, count) in runs.iter().filter(|(_, count)| *count > 0) {
            let node = self.tables.nodes().node_by_name(request.nodes.only.get(*at as usize)?)?;
            nodes.entry(node).or_default().extend(next..next + count);
            next += count;
        }
        let is_in_service = |node: &NodeId| {
            (self.tables.nodes().is_node_in_service(*node)
                || self.tables.nodes().is_node_usable_for(id, *node))
                && self.tables.allocations().core_pool_for_job(id, *node).is_some()
                && !self.tables.nodes().has_node_refused(*node, id)
        };
        let mut nodes: Vec<_> = nodes.keys().all(is_in_service).then(|| nodes.into_iter().collect())?;
        nodes.sort_by_key(|(_, ranks): &(NodeId, Vec<u32>)| ranks[0]);
        Some(nodes)
    }

    /// Each node of a layout with its numbers of ranks and cores; empty unless all have room now.
    pub(super) fn fit_layout(
        self,
        id: JobId,
        request: &NodeRequest,
        shape: &GangShape,
        layout: &[(NodeId, Vec<u32>)],
    ) -> Vec<(NodeId, u32, u32)> {
        let each: Vec<u32> = shape
            .ranks
            .iter()
            .flat_map(|(ranks, cores)| std::iter::repeat_n(*cores, *ranks as usize))
            .collect();
        let fit = |(node, ranks): &(NodeId, Vec<u32>)| {
            let (pool, count) = (self.tables.allocations().core_pool_for_job(id, *node)?, ranks.len() as u32);
            let wanted = ranks.iter().fold(0u32, |sum, rank| sum.saturating_add(each[*rank as usize]));
            let may_share = self.tables.jobs().get(id)?.job()?.spec().options.oversubscribe;
            let cores = if may_share { wanted.min(pool.own_core_count()) } else { wanted };
            let has_room = self.tables.nodes().is_node_usable_for(id, *node)
                && self.can_use_node(id, request, *node)
                && self.free_cores_for(id, *node) >= cores
                && self.ranks_fitting_besides_cores(id, *node, shape.mem_bytes) >= count;
            has_room.then_some((*node, count, cores))
        };
        layout.iter().map(fit).collect::<Option<_>>().unwrap_or_default()
    }
}

impl Cluster {
    /// Gives the nodes of a private scheduler their order. Call before the first registers.
    pub fn set_host_order(&mut self, names: impl IntoIterator<Item = String>) {
        self.tables.nodes.host_order = HostOrder(names.into_iter().zip(0..).collect());
    }
}
