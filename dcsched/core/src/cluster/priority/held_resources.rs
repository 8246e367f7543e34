//! What jobs hold, and the least that they need to start, in the units of limits.

use super::amounts::{HeldAmounts, HeldResource};
use super::charge::asks_for_shards;
use super::limits::CoresByNode;
use crate::cluster::scheduling::rank_layout::gang_memory_bytes;
use crate::cluster::shape::{ShapeDemand, or_unlimited};
use crate::cluster::{JobId, JobKind, JobSubmission, NodeId, Tables};
use dc_job::job::Job;
use dc_model::cluster::{MemoryRequest, NodeSize, ResourceRequest};
use dc_model::node::gres::{GPU_KIND, SHARD_KIND, gres_request_matches, split_gres_name};
use dc_model::{GresCounts, GresDevice};

pub(crate) fn count_gpus(devices: &[GresDevice]) -> u64 {
    devices.iter().filter(|device| device.kind == GPU_KIND).count() as u64
}

pub(crate) fn has_gpus_or_shards(request: &GresCounts) -> bool {
    request.get(GPU_KIND).is_some() || request.get(SHARD_KIND).is_some()
}

/// How many of the requested devices are known to have this name, such as `gpu` or `gpu:a100`.
fn requested_count(request: &GresCounts, name: &str) -> u64 {
    let named = request.iter().filter(|(asked, _)| gres_request_matches(name, split_gres_name(asked)));
    named.map(|(_, count)| u64::from(count)).sum()
}

/// The devices of each kind that all of these nodes have at least.
fn fewest_devices<'a>(sizes: impl Iterator<Item = &'a NodeSize>, gpu_types: &[String]) -> HeldAmounts {
    let mut all = sizes.map(|size| HeldAmounts::of_devices(&size.devices, gpu_types));
    let mut fewest = all.next().unwrap_or_default();
    for amounts in all {
        fewest.lower_to(&amounts);
    }
    fewest
}

/// The least of a start. The memory and the devices follow from it.
struct SmallestStart<'a> {
    request: &'a ResourceRequest,
    shape: Option<&'a ShapeDemand>,
    cores: u64,
    nodes: u64,
    /// The ranks of a job without a shape, and the devices of each.
    ranks: u64,
    per_rank: Option<&'a GresCounts>,
    /// What comes with each node of a job that takes whole ones.
    of_whole_node: HeldAmounts,
}

impl SmallestStart<'_> {
    fn amounts(&self, gpu_types: &[String]) -> HeldAmounts {
        let mut amounts = HeldAmounts { cores: self.cores, nodes: self.nodes, ..HeldAmounts::NONE };
        for (resource, name) in HeldResource::devices(gpu_types) {
            let with_nodes = self.of_whole_node.get(resource) * self.nodes;
            *amounts.get_mut(resource) = self.requested_devices(name).max(with_nodes);
        }
        amounts.mem_bytes = self.mem_bytes(amounts.gpus);
        amounts
    }

    fn requested_devices(&self, name: &str) -> u64 {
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

    fn names_gpu_type(&self) -> bool {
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

impl Tables {
    /// Whether a job without an allocation keeps all others off its nodes. It then counts with all their cores and
    /// devices, also with those that it does not use.
    pub(crate) fn holds_whole_nodes(&self, id: JobId) -> bool {
        let Some(entry) = self.jobs.get(id) else { return false };
        let request = &entry.resource_request;
        request.nodes.exclusive && request.allocation.is_none() && !request.has_allocations()
    }

    /// How many runs a job counts as against limits on running jobs. An allocation's runs count while its nodes are
    /// disconnected, too.
    pub(super) fn runs_held(&self, id: JobId) -> u64 {
        if let Some(holds) = self.allocation_cpus(id) {
            return (!holds.is_empty()).into();
        }
        if self.allocations.has_any_of_tasks(id) {
            return self.allocation_for_job(id).count() as u64;
        }
        let Some(live) = self.jobs.live(id) else { return 0 };
        if live.node_shares.is_empty() {
            return 0;
        }
        let Some(job) = &live.job else { return 1 };
        if job.spec().options.array.is_none() {
            return 1;
        }
        if self.is_exclusive(id) {
            return live.node_shares.node_count().into();
        }
        let cores_per_task = match job.spec().needs.first() {
            Some(need) => need.cores.max(1),
            None => 1,
        };
        live.node_shares.cores().div_ceil(cores_per_task).into()
    }

    /// The GPUs that a job has, or its allocation.
    #[must_use]
    pub fn gpus_held(&self, id: JobId) -> u64 {
        if self.holds_whole_nodes(id) {
            return self.devices_held(id).gpus;
        }
        let holdings = self.allocation_for_job(id).flat_map(|allocation| allocation.holdings());
        let mut gpus = holdings.map(|held| count_gpus(held.devices)).sum();
        // A script's node share is a part of its allocation.
        if !self.allocations.has_own(id)
            && let Some(live) = self.jobs.live(id)
        {
            gpus += live.node_shares.gpus();
        }
        gpus
    }

    /// A job's devices of all kinds that limits count. This is slower than [`Self::gpus_held`].
    pub(super) fn devices_held(&self, id: JobId) -> HeldAmounts {
        let tables = self;
        let gpu_types = &tables.queue_index.policy().limited_gpu_types;
        let mut amounts = HeldAmounts::NONE;
        let mut add = |devices: &[GresDevice]| amounts.add(&HeldAmounts::of_devices(devices, gpu_types));
        if tables.allocations.has_any(id) {
            for held in self.allocation_for_job(id).flat_map(|allocation| allocation.holdings()) {
                add(held.devices);
            }
        } else if let Some(live) = tables.jobs.live(id) {
            if self.holds_whole_nodes(id) {
                for size in live.node_shares.cores_by_node().keys().filter_map(|node| tables.node_size(*node))
                {
                    add(&size.devices);
                }
            } else if tables.job_with_gres(id).is_some() {
                for (_, share) in live.node_shares.iter() {
                    if let Some(pool) = self.core_pool_for_job(id, share.node) {
                        add(&pool.device_pool.devices_of_cores(&share.held_cores()));
                    }
                }
            }
        }
        amounts
    }

    /// The cores that a job keeps from others on each of its nodes.
    pub(super) fn cores_held_by_node(&self, id: JobId) -> CoresByNode {
        let tables = self;
        let mut by_node = CoresByNode::new();
        if tables.allocations.has_any(id) {
            for held in self.allocation_for_job(id).flat_map(|allocation| allocation.holdings()) {
                let threads = match tables.node_size(held.node) {
                    Some(size) => size.threads_per_core.max(1),
                    None => 1,
                };
                *by_node.entry(held.node).or_default() += (held.cpus.len() as u32).div_ceil(threads).max(1);
            }
        } else if let Some(live) = tables.jobs.live(id) {
            by_node.clone_from(live.node_shares.cores_by_node());
        }
        if self.holds_whole_nodes(id) {
            for (node, cores) in &mut by_node {
                if let Some(size) = tables.node_size(*node) {
                    *cores = size.cores;
                }
            }
        }
        by_node
    }

    /// The least that a submitted job, or one task of an array, can start with.
    pub(crate) fn amounts_at_start(&self, job: &JobSubmission, queue: usize) -> HeldAmounts {
        let spec = job.decoded.spec();
        let request = &*job.resource_request;
        let gpu_types = &self.queue_index.policy().limited_gpu_types;
        let queue_size = self.queue_size(queue);
        let demand = self.submitted_demand(request, queue);
        let cores = u64::from(request.scheduling.cores_min);
        let mut nodes = u64::from(request.node_request().nodes_min.max(1));
        let mut ranks = nodes;
        if spec.is_gang() && demand.is_none() {
            ranks = spec.options.ranks.max(1).into();
            let mem_bytes = spec.needs.iter().map(|need| need.mem_bytes).min().unwrap_or(0);
            // A range of ranks shrinks to the nodes that a limit allows.
            let fewest_ranks = u64::from(spec.ranks_min());
            nodes = nodes.max(fewest_ranks.div_ceil(or_unlimited(request.nodes.ranks_per_node).into()));
            nodes = nodes.max(queue_size.fewest_nodes_with(cores * fewest_ranks / ranks));
            nodes = nodes.max(queue_size.fewest_nodes_for_ranks(
                fewest_ranks,
                mem_bytes,
                &spec.options.resources,
            ));
        }
        let mut of_whole_node = HeldAmounts::NONE;
        if request.nodes.exclusive && demand.is_none() {
            let per_rank = &spec.options.resources;
            let suits =
                |size: &&NodeSize| per_rank.is_empty() || per_rank.times_fitting_in(&size.devices) > 0;
            of_whole_node = fewest_devices(queue_size.distinct_sizes.keys().filter(suits), gpu_types);
        }
        let per_rank = Some(&spec.options.resources);
        let start =
            SmallestStart { request, shape: demand.as_ref(), cores, nodes, ranks, per_rank, of_whole_node };
        let mut amounts = start.amounts(gpu_types);
        if spec.is_gang() && demand.is_none() {
            // A rank with several subtasks needs the memory of them all.
            amounts.mem_bytes = amounts.mem_bytes.max(gang_memory_bytes(spec));
        }
        amounts.runs = 1;
        if let Some(demand) = &demand
            && (demand.request.has_gres() || demand.request.is_exclusive)
        {
            amounts.gpus = self.expected_shape(request, demand, queue).iter().map(|part| part.gpus).sum();
        }
        // A job that names no type gets the only one that its queue has.
        let mut offered = HeldAmounts::NONE;
        queue_size
            .distinct_sizes
            .keys()
            .for_each(|size| offered.add(&HeldAmounts::of_devices(&size.devices, gpu_types)));
        let are_all_known = queue_size.node_sizes.len() == queue_size.node_count;
        // On a node with several types it counts for each. Later ranks of dcrun count only as they start.
        let counts_for_each = are_all_known && (demand.is_some() || ranks == 1) && !start.names_gpu_type();
        for (resource, _) in HeldResource::devices(gpu_types).filter(|(_, name)| name.contains(':')) {
            if counts_for_each {
                let with_gpus = queue_size.distinct_sizes.keys().filter(|size| count_gpus(&size.devices) > 0);
                let least =
                    fewest_devices(with_gpus, gpu_types).get(resource).min(start.requested_devices(GPU_KIND));
                *amounts.get_mut(resource) = least.max(amounts.get(resource));
            }
            if are_all_known && offered.gpus > 0 && offered.get(resource) == offered.gpus {
                *amounts.get_mut(resource) = amounts.gpus;
            }
        }
        amounts
    }

    /// Whether a job is an array whose tasks get their cores one by one.
    pub(crate) fn is_scheduled_per_task(&self, id: JobId) -> bool {
        self.decoded_kind(id) == Some(JobKind::Array)
    }

    /// What the limits on each job count of a job. Each task of an array has these limits to itself.
    pub(crate) fn held_by_itself(&self, id: JobId) -> HeldAmounts {
        if self.job_kind(id) == Some(JobKind::Array) {
            return HeldAmounts::NONE;
        }
        self.queue_index.held_load(id).amounts
    }

    /// The fewest runs that a job adds when it starts anything.
    pub(crate) fn min_runs_to_start(&self, id: JobId) -> u64 {
        (self.is_scheduled_per_task(id) || self.runs_held(id) == 0).into()
    }

    /// The least that a job must be allowed to add in order to start anything.
    pub(crate) fn min_amounts_to_start(&self, id: JobId) -> HeldAmounts {
        let tables = self;
        let runs = self.min_runs_to_start(id);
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
        let demand = tables.shape_demand(id);
        let mut cores = tables.min_cores_to_start(id);
        let mut nodes = u64::from(tables.nodes_needed(id));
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
            of_whole_node = self.least_of_suitable_nodes(id, demand.as_ref());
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
    pub(crate) fn needs_gpus(&self, id: JobId) -> bool {
        if self.min_amounts_to_start(id).gpus > 0 {
            return true;
        }
        let Some(entry) = self.jobs.get(id) else { return false };
        asks_for_shards(&entry.resource_request, self.gres_request(id))
    }

    /// Whether a job holds GPUs or shards on any node that has some. A whole node comes with all of them.
    pub(crate) fn gets_gpus_of_node(&self, id: JobId) -> bool {
        self.holds_whole_nodes(id)
            || matches!(self.shape_demand(id), Some(demand) if demand.request.is_exclusive)
            || self.needs_gpus(id)
    }

    /// The cores and devices that each node which could serve a job has at least.
    fn least_of_suitable_nodes(&self, id: JobId, demand: Option<&ShapeDemand>) -> HeldAmounts {
        let tables = self;
        let Some(request) = tables.node_request_of(id) else { return HeldAmounts::NONE };
        let is_eligible = tables.node_eligibility(id, request);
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
}
