//! Which nodes a job may use, and how many of their cores it could have.

use super::unequal_nodes::LayoutSearch;
use crate::cluster::{JobId, NodeId, Tables};
use dc_job::job::CoreDemand;
use dc_model::CpuSet;
use dc_model::cluster::NodeRequest;

impl Tables {
    pub(crate) fn is_exclusive(&self, id: JobId) -> bool {
        let Some(entry) = self.jobs.get(id) else { return false };
        entry.resource_request.nodes.exclusive
    }

    /// Whether a node is known to have the CPUs of no entry of a CPU map.
    pub(crate) fn lacks_cpus_of_map(&self, node: NodeId, cpu_map: Option<&[CpuSet]>) -> bool {
        let Some(entries) = cpu_map else { return false };
        let Some(live) = self.nodes.live(node) else { return false };
        let Some(topology) = live.cores.topology() else { return false };
        let cpus = topology.cpus();
        !entries.iter().any(|entry| entry.is_subset(&cpus))
    }

    /// Whether the node's current dcd has reported that it cannot run this job.
    pub(crate) fn has_node_refused(&self, node: NodeId, id: JobId) -> bool {
        let Some(live) = self.jobs.live(id) else { return false };
        let Some((refuser, _)) = live.faults().refused_by.get(&node) else { return false };
        let Some(live_node) = self.nodes.live(node) else { return false };
        live_node.incarnation == *refuser
    }

    pub(crate) fn is_node_eligible(&self, id: JobId, request: &NodeRequest, node: NodeId) -> bool {
        self.node_eligibility(id, request)(node)
    }

    /// Returns a test of whether the job's or allocation's constraints allow a node, and the node can run it. An
    /// allocation holds each node only once. The job is looked up once for all nodes.
    pub(crate) fn node_eligibility(&self, id: JobId, request: &NodeRequest) -> impl Fn(NodeId) -> bool {
        let tables = self;
        let is_inside = tables.is_inside_allocation(id);
        let held = tables.allocation_cpus(id);
        let has_gres = tables.gres_request(id).is_some();
        let mut may_be_refused = false;
        let mut declining_job = None;
        let mut cpu_map = None;
        if let Some(live) = tables.jobs.live(id) {
            cpu_map = live.cpu_map();
            may_be_refused = !live.faults().refused_by.is_empty();
            declining_job = live.job.as_deref().filter(|job| job.spec().options.declining_status.is_some());
        }
        move |node| {
            if is_inside {
                if !tables.parent_task_has_node(id, node) {
                    return false;
                }
            } else if let Some(held) = held
                && held.contains_key(&node)
            {
                return false;
            }
            if tables.pass.is_node_excluded(node) {
                return false;
            }
            let Some(node_record) = tables.durable.nodes.get(&node) else { return false };
            if !request.allows_node(&node_record.name) || !tables.is_node_in_job_queue(id, node) {
                return false;
            }
            if may_be_refused && tables.has_node_refused(node, id) {
                return false;
            }
            if let Some(job) = declining_job
                && !job.has_use_for_node(node.0)
            {
                return false;
            }
            !tables.lacks_cpus_of_map(node, cpu_map)
                && tables.does_node_outlast_job(node, id)
                && (!has_gres || self.has_requested_gres(id, node))
                && tables.meets_constraint(id, node)
        }
    }

    pub(crate) fn can_use_node(&self, id: JobId, request: &NodeRequest, node: NodeId) -> bool {
        let tables = self;
        if !self.is_node_eligible(id, request, node) {
            return false;
        }
        // Inside its allocation neither exclusivity nor reservations matter.
        if tables.is_inside_allocation(id) {
            return true;
        }
        // An exclusive job shares its node with no other.
        if let Some(other) = tables.sole_job_on(node)
            && other != id
            && tables.is_exclusive(other)
        {
            return false;
        }
        if self.is_turn_limited() && !tables.uses_allocations(id) && !self.limits_allow_node(id, node, None) {
            return false;
        }
        if !request.exclusive {
            return true;
        }
        if tables.jobs_sharing_node(node).any(|other| other != id) || tables.occupancies.has_kept_cores(node)
        {
            return false;
        }
        let Some(pool) = tables.core_pool_for_job(id, node) else { return false };
        pool.free_count() == self.free_cores_for(id, node)
    }

    /// How many nodes a job has to get at once. Independent subtasks need those of `-N` only for their first start, and
    /// no more than their script has left.
    pub(crate) fn nodes_needed(&self, id: JobId) -> u32 {
        let Some(entry) = self.jobs.get(id) else { return 1 };
        let asked = entry.resource_request.nodes.nodes_min;
        if asked <= 1 {
            return 1;
        }
        if let Some(live) = self.jobs.live(id) {
            if live.is_gang() {
                return asked;
            }
            if !live.node_shares.is_empty() {
                return 1;
            }
        }
        if entry.started_at.is_some() {
            return 1;
        }
        if let Some(outer) = entry.resource_request.allocation
            && let Some(left) = self.nodes_left_for(id, outer)
        {
            return asked.min(left.max(1) as u32);
        }
        asked
    }

    /// How many cores of a node a job could have now.
    pub(crate) fn available_cores(
        &self,
        id: JobId,
        request: &NodeRequest,
        node: NodeId,
        demand: CoreDemand,
    ) -> u32 {
        let Some(live) = self.jobs.live(id) else { return 0 };
        let Some(cores) = self.core_pool_for_job(id, node) else { return 0 };
        if demand.piece_mem_bytes == 0
            && cores.memory_bytes() > 0
            && self.is_array_of_subtasks(id)
            && self.memory_share_of_cores(id, node, 1, 0) == 0
        {
            // A task without a request would use memory that is promised to others.
            return 0;
        }
        let piece = demand.piece.max(1);
        if live.cpu_map().is_some()
            && let Some(placed) =
                LayoutSearch::new(self).mapped_subtasks_on(id, request, node, demand, u32::MAX)
        {
            return placed.ranks.saturating_mul(piece);
        }
        let mut slots = self.free_cores_for(id, node) / piece;
        if request.ranks_per_node > 0 {
            slots = slots.min(request.ranks_per_node.saturating_sub(live.node_shares.cores_on(node) / piece));
        }
        if let Some(fitting) = cores.memory_free_bytes().checked_div(demand.piece_mem_bytes) {
            slots = slots.min(u32::try_from(fitting).unwrap_or(u32::MAX));
        }
        let ranks = self.ranks_per_piece(id, demand);
        slots = slots.min(self.ranks_fitting_free_gres(id, cores) / ranks);
        slots = slots.min(self.ranks_fitting_spare(id, node, demand.piece_mem_bytes, ranks));
        slots.saturating_mul(piece)
    }
}
