//! Which nodes a job may use, and how many it needs.

use super::features::meets_constraint;
use super::queue_nodes::is_node_in_job_queue;
use dc_model::cluster::NodeRequest;
use dc_model::{CpuSet, JobId, NodeId};
use dcsched_state::Tables;

/// Whether a node is known to have the CPUs of no entry of a CPU map.
fn lacks_cpus_of_map(tables: &Tables, node: NodeId, cpu_map: Option<&[CpuSet]>) -> bool {
    let Some(entries) = cpu_map else { return false };
    let Some(live) = tables.nodes.live(node) else { return false };
    let Some(topology) = live.cores.topology() else { return false };
    let cpus = topology.cpus();
    !entries.iter().any(|entry| entry.is_subset(&cpus))
}

pub(crate) fn is_node_eligible(tables: &Tables, id: JobId, request: &NodeRequest, node: NodeId) -> bool {
    node_eligibility(tables, id, request)(node)
}

/// Returns a test of whether the job's or allocation's constraints allow a node, and the node can run it. An
/// allocation holds each node only once. The job is looked up once for all nodes.
pub(crate) fn node_eligibility(tables: &Tables, id: JobId, request: &NodeRequest) -> impl Fn(NodeId) -> bool {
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
        if !request.allows_node(&node_record.name) || !is_node_in_job_queue(tables, id, node) {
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
        !lacks_cpus_of_map(tables, node, cpu_map)
            && tables.does_node_outlast_job(node, id)
            && (!has_gres || has_requested_gres(tables, id, node))
            && meets_constraint(tables, id, node)
    }
}

/// How many nodes a job has to get at once. Independent subtasks need those of `-N` only for their first start, and
/// no more than their script has left.
pub(crate) fn nodes_needed(tables: &Tables, id: JobId) -> u32 {
    let Some(entry) = tables.jobs.get(id) else { return 1 };
    let asked = entry.resource_request.nodes.nodes_min;
    if asked <= 1 {
        return 1;
    }
    if let Some(live) = tables.jobs.live(id) {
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
        && let Some(left) = tables.nodes_left_for(id, outer)
    {
        return asked.min(left.max(1) as u32);
    }
    asked
}

/// The fewest cores that a job can take now.
pub(crate) fn min_cores_to_start(tables: &Tables, id: JobId) -> u64 {
    let Some(entry) = tables.jobs.get(id) else { return 1 };
    let cores_min = u64::from(entry.resource_request.scheduling.cores_min);
    if let Some(held) = tables.durable.allocations.get(&id) {
        return cores_min * held.missing_node_count() as u64 / held.node_count() as u64;
    }
    if entry.resource_request.has_task_allocations() {
        return cores_min;
    }
    let live = &tables.jobs[id].live;
    let nodes = u64::from(nodes_needed(tables, id));
    let demand = live.core_demand();
    if !live.is_gang() {
        return u64::from(demand.piece.max(1)) * nodes;
    }
    match tables.decoded_job(id) {
        // How many ranks share a core depends on the nodes that the gang gets.
        Some(job) if job.spec().options.oversubscribe => nodes.min(demand.cores),
        _ => demand.cores,
    }
}

/// Whether a node has the counted resources that a job requests, free or not.
pub(crate) fn has_requested_gres(tables: &Tables, id: JobId, node: NodeId) -> bool {
    let Some(each) = tables.gres_request(id) else { return true };
    let Some(live) = tables.nodes.live(node) else { return false };
    each.times_fitting_in(&live.cores.device_pool.all) > 0
}
