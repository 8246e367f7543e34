//! The gather of a job: an MPI job that brings its results to one node for its merge. The gather names that job as its
//! allocation. It shares one core of each node with whatever runs there, as a direct fetch does, and so waits for no other
//! job. docs/design/cluster-states.md has the rules.

use crate::cluster::planning::demand::queue_nodes::is_node_in_job_queue;
use crate::cluster::planning::submission::JobSubmission;
use dc_job::node_pool::NodeCorePool;
use dc_model::cluster::control::RebootStage;
use dc_model::{JobId, NodeId};
use dcsched_fit::SECOND_NS;
use dcsched_state::{GatherJob, NodePools, PoolCopy, Tables};
use std::collections::{BTreeMap, BTreeSet};

/// The base time limit of a gather job, in ns. A second is added for every [`GATHER_BYTES_PER_S_MIN`] bytes of results.
const GATHER_BASE_TIME_NS: u64 = 60 * SECOND_NS;
pub(crate) const GATHER_BYTES_PER_S_MIN: u64 = 10 << 20;
pub(crate) const SWITCHED_OFF: &str = "this cluster has switched it off (gather in dc.toml)";

/// Whether another job, or another allocation than this job's, has the node exclusively.
pub(crate) fn is_exclusive_to_other(tables: &Tables, id: JobId, node: NodeId) -> bool {
    let Some(live_node) = tables.nodes.live(node) else { return false };
    let own_allocation = tables.allocation_of(id);
    for &other in &live_node.jobs {
        if other == id || Some(other) == own_allocation {
            continue;
        }
        let is_exclusive = match tables.durable.allocations.get(&other) {
            Some(allocation) => allocation.request.nodes.exclusive,
            None => tables.is_exclusive(other) && !tables.is_inside_allocation(other),
        };
        if is_exclusive {
            return true;
        }
    }
    false
}

/// How long a gather may take for the results that job `of` has so far, in ns.
pub(crate) fn gather_time_limit_ns(tables: &Tables, of: JobId) -> u64 {
    let Some(job) = tables.decoded_job(of) else { return GATHER_BASE_TIME_NS };
    let mut bytes = 0u64;
    for subtask in &job.durable().subtasks {
        if let Some(result) = &subtask.result {
            bytes = bytes.saturating_add(result.len);
        }
    }
    GATHER_BASE_TIME_NS.saturating_add((bytes / GATHER_BYTES_PER_S_MIN).saturating_mul(SECOND_NS))
}

/// Admits the gather job that collects the results of job `of`, and sets its time limit. Returns its core pools by
/// node, or why it cannot start at once.
pub(crate) fn admit_gather(tables: &Tables, of: JobId, job: &mut JobSubmission) -> Result<NodePools, String> {
    let own = tables.job(of).filter(|view| view.uid() == job.uid);
    let Some(merging) = own.and_then(|view| view.job()) else {
        return Err(format!("job {of} is another user's"));
    };
    if !tables.config.allows_mpi_gather {
        return Err(SWITCHED_OFF.to_owned());
    }
    if let Some(last) = tables.gathers.by_job.get(&of)
        && (!last.is_early || is_before_its_end(tables, last.id))
    {
        return Err(format!("job {of} has had a gather already"));
    }
    let spec = job.decoded.spec();
    let request = &mut *job.resource_request;
    let is_gather = spec.may_span_nodes()
        && !spec.has_merge()
        && spec.needs.len() == request.nodes.only.len()
        && spec.needs.iter().all(|need| need.cores == 1 && need.mem_bytes == 0)
        && spec.options.resources.is_empty()
        && request.own_allocation.is_none()
        && request.waits.is_empty();
    if !is_gather {
        return Err(format!("job {of} is no allocation: only the gather of its results runs in it"));
    }
    let is_early = is_before_merge(tables, of);
    let mut pools = BTreeMap::new();
    for name in &request.nodes.only {
        match gather_pool(tables, of, name, is_early) {
            Ok((node, pool)) => pools.insert(node, pool),
            Err(why) => return Err(format!("node {} {why}", name.escape_debug())),
        };
    }
    let with_results = merging.durable().subtasks.iter().filter(|subtask| subtask.result.is_some());
    let result_nodes: BTreeSet<NodeId> = with_results.map(|subtask| NodeId(subtask.node)).collect();
    let other_node_count = pools.keys().filter(|node| !result_nodes.contains(node)).count();
    // One node without results is allowed: the one that receives them.
    if pools.len() < spec.needs.len() || (!is_early && other_node_count > 1) {
        return Err(format!("a gather has one rank on each node with results of job {of}"));
    }
    if !is_early {
        let max_ns = gather_time_limit_ns(tables, of);
        request.time_limit_ns = Some(request.time_limit_ns.unwrap_or(max_ns).min(max_ns));
    }
    Ok(pools)
}

/// Returns the named node and the pool that the gather of job `of` gets there, or what is wrong with that node.
fn gather_pool(
    tables: &Tables,
    of: JobId,
    name: &str,
    is_early: bool,
) -> Result<(NodeId, NodeCorePool), &'static str> {
    let node = match tables.node_by_name(name) {
        Some(node) if tables.is_node_ready(node) => node,
        _ => return Err("does not answer"),
    };
    if let Some(RebootStage::Rebooting(_)) = tables.reboot_stage(node) {
        return Err("is being rebooted");
    }
    if is_exclusive_to_other(tables, of, node) {
        return Err("runs an exclusive job");
    }
    if is_early && tables.cores_on(of, node) == 0 {
        return Err("runs no rank of the job");
    }
    if let Some(pool) = tables.core_pool_for_job(of, node)
        && is_node_in_job_queue(tables, of, node)
        && let Some(shared) = pool.shared_single_core_pool()
    {
        return Ok((node, shared));
    }
    Err("is not open to the job")
}

fn is_before_merge(tables: &Tables, id: JobId) -> bool {
    matches!(tables.job(id), Some(view) if !view.waits_for_merge())
}

/// Whether a job is known, and its end is not even recorded.
pub(crate) fn is_before_its_end(tables: &Tables, id: JobId) -> bool {
    matches!(tables.job(id), Some(view) if view.ended_at().is_none())
}

pub(crate) fn add_gather(tables: &mut Tables, of: JobId, id: JobId, pools: NodePools) {
    let is_early = is_before_merge(tables, of);
    if is_early {
        tables.early_gathers.add(id);
    }
    tables.gathers.by_job.insert(of, GatherJob { id, is_early });
    tables.allocations.remove_copy(PoolCopy::GatherOf(of));
    tables.allocations.extend_copy(PoolCopy::GatherOf(of), pools);
}
