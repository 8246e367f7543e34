//! What jobs hold, and the least that they need to start, in the units of limits.

use super::node_fit::{min_cores_to_start, node_eligibility, nodes_needed};
use super::shape::shape_demand;
use dc_job::job::Job;
use dc_model::cluster::{JobKind, MemoryRequest, NodeSize, ResourceRequest};
use dc_model::node::gres::{SHARD_KIND, gres_request_matches, split_gres_name};
use dc_model::{GresCounts, JobId, NodeId};
use dcsched_fit::{HeldAmounts, HeldResource, ShapeDemand};
use dcsched_policy::CoresByNode;
use dcsched_state::Tables;

/// How many of the requested devices are known to have this name, such as `gpu` or `gpu:a100`.
fn requested_count(request: &GresCounts, name: &str) -> u64 {
    let named = request.iter().filter(|(asked, _)| gres_request_matches(name, split_gres_name(asked)));
    named.map(|(_, count)| u64::from(count)).sum()
}

/// The devices of each kind that all of these nodes have at least.
pub(crate) fn fewest_devices<'a>(
    sizes: impl Iterator<Item = &'a NodeSize>,
    gpu_types: &[String],
) -> HeldAmounts {
    let mut all = sizes.map(|size| HeldAmounts::of_devices(&size.devices, gpu_types));
    let mut fewest = all.next().unwrap_or_default();
    for amounts in all {
        fewest.lower_to(&amounts);
    }
    fewest
}

/// The least of a start. The memory and the devices follow from it.
pub(crate) struct SmallestStart<'a> {
    pub request: &'a ResourceRequest,
    pub shape: Option<&'a ShapeDemand>,
    pub cores: u64,
    pub nodes: u64,
    /// The ranks of a job without a shape, and the devices of each.
    pub ranks: u64,
    pub per_rank: Option<&'a GresCounts>,
    /// What comes with each node of a job that takes whole ones.
    pub of_whole_node: HeldAmounts,
}

impl SmallestStart<'_> {
    pub(crate) fn amounts(&self, gpu_types: &[String]) -> HeldAmounts {
        let mut amounts = HeldAmounts { cores: self.cores, nodes: self.nodes, ..HeldAmounts::NONE };
        for (resource, name) in HeldResource::devices(gpu_types) {
            let with_nodes = self.of_whole_node.get(resource) * self.nodes;
            *amounts.get_mut(resource) = self.requested_devices(name).max(with_nodes);
        }
        amounts.mem_bytes = self.mem_bytes(amounts.gpus);
        amounts
    }

    pub(crate) fn requested_devices(&self, name: &str) -> u64 {
        let Some(demand) = self.shape else {
            return match self.per_rank {
                Some(per_rank) => requested_count(per_rank, name) * self.ranks,
                None => 0,
            };
        };
        let shape = &demand.request;
        let tasks = match shape.tasks {
            0 => shape.nodes_min.saturating_mul(shape.tasks_per_node.max(1)),
            tasks => tasks.max(shape.nodes_min),
        };
        let by_nodes = requested_count(&shape.gres_per_node, name) * self.nodes;
        let by_tasks = requested_count(&shape.gres_per_task, name) * u64::from(tasks);
        by_nodes.max(by_tasks + requested_count(&shape.gpus, name))
    }

    pub(crate) fn names_gpu_type(&self) -> bool {
        let mut requests = Vec::from_iter(self.per_rank);
        if let Some(ShapeDemand { request, .. }) = self.shape {
            requests.extend([&request.gres_per_node, &request.gres_per_task, &request.gpus]);
        }
        requests.iter().flat_map(|request| request.iter()).any(|(name, _)| name.contains(':'))
    }

    fn mem_bytes(&self, gpus: u64) -> u64 {
        // This is the memory of the largest rank, or of the largest node of a shape.
        let largest_bytes = self.request.scheduling.mem_bytes;
        let Some(demand) = self.shape else { return largest_bytes.saturating_mul(self.ranks) };
        let at_most = largest_bytes.saturating_mul(self.nodes);
        match demand.request.memory {
            MemoryRequest::Default => self.nodes,
            MemoryRequest::PerNode(bytes) => bytes.saturating_mul(self.nodes),
            MemoryRequest::PerCpu(bytes) => bytes.saturating_mul(self.cores).min(at_most),
            MemoryRequest::PerGpu(bytes) => bytes.saturating_mul(gpus).min(at_most),
            MemoryRequest::All => at_most,
        }
    }
}

/// How many runs a job counts as against limits on running jobs. An allocation's runs count while its nodes are
/// disconnected, too.
pub(crate) fn runs_held(tables: &Tables, id: JobId) -> u64 {
    if let Some(holds) = tables.allocation_cpus(id) {
        return (!holds.is_empty()).into();
    }
    if tables.allocations.has_any_of_tasks(id) {
        return tables.allocation_for_job(id).count() as u64;
    }
    let Some(live) = tables.jobs.live(id) else { return 0 };
    if live.node_shares.is_empty() {
        return 0;
    }
    let Some(job) = &live.job else { return 1 };
    if job.spec().options.array.is_none() {
        return 1;
    }
    if tables.is_exclusive(id) {
        return live.node_shares.node_count().into();
    }
    let cores_per_task = match job.spec().needs.first() {
        Some(need) => need.cores.max(1),
        None => 1,
    };
    live.node_shares.cores().div_ceil(cores_per_task).into()
}

/// The cores that a job keeps from others on each of its nodes.
pub(crate) fn cores_held_by_node(tables: &Tables, id: JobId) -> CoresByNode {
    let mut by_node = CoresByNode::new();
    if tables.allocations.has_any(id) {
        for held in tables.allocation_for_job(id).flat_map(|allocation| allocation.holdings()) {
            let threads = match tables.node_size(held.node) {
                Some(size) => size.threads_per_core.max(1),
                None => 1,
            };
            *by_node.entry(held.node).or_default() += (held.cpus.len() as u32).div_ceil(threads).max(1);
        }
    } else if let Some(live) = tables.jobs.live(id) {
        by_node.clone_from(live.node_shares.cores_by_node());
    }
    if tables.holds_whole_nodes(id) {
        for (node, cores) in &mut by_node {
            if let Some(size) = tables.node_size(*node) {
                *cores = size.cores;
            }
        }
    }
    by_node
}

/// Whether a job is an array whose tasks get their cores one by one.
pub(crate) fn is_scheduled_per_task(tables: &Tables, id: JobId) -> bool {
    tables.decoded_kind(id) == Some(JobKind::Array)
}

/// What the limits on each job count of a job. Each task of an array has these limits to itself.
pub(crate) fn held_by_itself(tables: &Tables, id: JobId) -> HeldAmounts {
    if tables.job_kind(id) == Some(JobKind::Array) {
        return HeldAmounts::NONE;
    }
    tables.queue_index.held_load(id).amounts
}

/// The fewest runs that a job adds when it starts anything.
pub(crate) fn min_runs_to_start(tables: &Tables, id: JobId) -> u64 {
    (is_scheduled_per_task(tables, id) || runs_held(tables, id) == 0).into()
}

/// The least that a job must be allowed to add in order to start anything.
pub(crate) fn min_amounts_to_start(tables: &Tables, id: JobId) -> HeldAmounts {
    let runs = min_runs_to_start(tables, id);
    let held = tables.durable.allocations.get(&id);
    let has_cores = tables.queue_index.jobs_with_cores().contains(&id);
    let has_whole_nodes = tables.holds_whole_nodes(id);
    // An exclusive job may take back the cores of its own nodes.
    let needs_nothing =
        matches!(held, Some(held) if held.missing_node_count() == 0) || has_whole_nodes && has_cores;
    let Some(entry) = tables.jobs.get(id).filter(|_| !needs_nothing) else {
        return HeldAmounts { runs, ..HeldAmounts::NONE };
    };
    let request = &*entry.resource_request;
    let demand = shape_demand(tables, id);
    let mut cores = min_cores_to_start(tables, id);
    let mut nodes = u64::from(nodes_needed(tables, id));
    let mut ranks = nodes;
    if let Some(demand) = &demand {
        nodes = demand.request.nodes_min.into();
        if !has_cores || request.has_task_allocations() {
            nodes = nodes.max(request.node_request().nodes_min.into());
        }
    } else if let Some(gang_size) = tables.decoded_job(id).and_then(Job::gang_size) {
        ranks = gang_size.max(1).into();
    }
    let mut of_whole_node = HeldAmounts::NONE;
    if has_whole_nodes || matches!(&demand, Some(demand) if demand.request.is_exclusive) {
        of_whole_node = least_of_suitable_nodes(tables, id, demand.as_ref());
    }
    if has_whole_nodes {
        cores = cores.max(of_whole_node.cores * nodes);
    }
    let per_rank = tables.gres_request(id);
    let start =
        SmallestStart { request, shape: demand.as_ref(), cores, nodes, ranks, per_rank, of_whole_node };
    let mut amounts = start.amounts(&tables.queue_index.policy().limited_gpu_types);
    amounts.runs = runs;
    if has_cores && demand.is_none() {
        amounts.nodes = 0;
    }
    amounts
}

/// Whether a job can start nothing without GPUs or shards.
pub(crate) fn needs_gpus(tables: &Tables, id: JobId) -> bool {
    if min_amounts_to_start(tables, id).gpus > 0 {
        return true;
    }
    let Some(entry) = tables.jobs.get(id) else { return false };
    asks_for_shards(&entry.resource_request, tables.gres_request(id))
}

/// Whether a job holds GPUs or shards on any node that has some. A whole node comes with all of them.
pub(crate) fn gets_gpus_of_node(tables: &Tables, id: JobId) -> bool {
    tables.holds_whole_nodes(id)
        || matches!(shape_demand(tables, id), Some(demand) if demand.request.is_exclusive)
        || needs_gpus(tables, id)
}

/// The cores and devices that each node which could serve a job has at least.
fn least_of_suitable_nodes(tables: &Tables, id: JobId, demand: Option<&ShapeDemand>) -> HeldAmounts {
    let Some(request) = tables.node_request_of(id) else { return HeldAmounts::NONE };
    let is_eligible = node_eligibility(tables, id, request);
    let size_if_suitable = |node: &NodeId| {
        let size = tables.node_size(*node)?;
        if let Some(demand) = demand {
            demand.capacity(&demand.idle_offer(*node, size))?;
        }
        Some(size)
    };
    let eligible = tables.nodes.all_live().keys().filter(|node| is_eligible(**node));
    let mut sizes: Vec<&NodeSize> = eligible.filter_map(size_if_suitable).collect();
    sizes.dedup();
    let mut least = fewest_devices(sizes.iter().copied(), &tables.queue_index.policy().limited_gpu_types);
    least.cores = sizes.iter().map(|size| u64::from(size.cores)).min().unwrap_or(0);
    least
}

/// Whether a job asks for shards. `of_rank`: the devices for each of its ranks.
pub(crate) fn asks_for_shards(request: &ResourceRequest, of_rank: Option<&GresCounts>) -> bool {
    let has_shards = |counts: &GresCounts| counts.get(SHARD_KIND).is_some();
    if let Some(shape) = &request.shape
        && (has_shards(&shape.gres_per_node) || has_shards(&shape.gres_per_task))
    {
        return true;
    }
    if let Some(allocation) = &request.own_allocation
        && has_shards(&allocation.resources)
    {
        return true;
    }
    matches!(of_rank, Some(counts) if has_shards(counts))
}

pub(crate) fn licenses_of_job(tables: &Tables, id: JobId) -> Vec<(usize, u64)> {
    let Some(entry) = tables.jobs.get(id) else { return Vec::new() };
    tables.queue_index.policy().licenses_of(entry.resource_request.policy()).collect()
}
