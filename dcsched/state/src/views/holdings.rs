//! What a running script or task of an array holds on each of its nodes.

use crate::jobs::view::JobView;
use crate::tables::Tables;
use dc_model::cluster::{HoldingShare, MemoryRequest, RunId, ShapeRequest};
use dc_model::syntax::hostlist;
use dc_model::{CpuSet, GresDevice, JobId, NodeId};
use dcsched_fit::{ShapeDemand, count_gpus};
use std::collections::BTreeMap;

/// One node of a running script or task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScriptNode {
    pub node: NodeId,
    pub cores: u32,
    /// Cores, or their hardware threads if the job counts those.
    pub cpus: u32,
    /// Cores, or their hardware threads if the site counts those.
    pub allocated_cpus: u32,
    pub tasks: u32,
    /// The limit on memory; 0: none.
    pub mem_bytes: u64,
    pub devices: Vec<GresDevice>,
}

impl ScriptNode {
    #[must_use]
    pub fn gpu_count(&self) -> u32 {
        count_gpus(&self.devices) as u32
    }
}

impl Tables {
    pub fn shape_of(&self, id: JobId) -> Option<&ShapeRequest> {
        self.jobs.get(id)?.resource_request.shape.as_deref()
    }

    /// Whether a job is an array of scripts whose tasks need no allocations of their own.
    pub fn is_array_of_subtasks(&self, id: JobId) -> bool {
        let Some(entry) = self.jobs.get(id) else { return false };
        let Some(shape) = &entry.resource_request.shape else { return false };
        entry.resource_request.own_allocation.is_none() && !shape.has_task_allocations
    }

    /// The CPUs that a core of this node counts as at the site.
    #[must_use]
    pub fn cpus_per_core(&self, node: NodeId) -> u32 {
        match self.node_size(node) {
            Some(size) if self.queue_index.policy().counts_threads => size.threads_per_core,
            _ => 1,
        }
    }

    /// The nodes that an allocation has, or those of an array's tasks, and how many cores of each.
    pub fn allocation_cores(&self, id: JobId) -> impl Iterator<Item = (NodeId, u32)> {
        let mut cores = BTreeMap::new();
        for (_, allocation) in self.allocations.of_job(id) {
            for (node, pool) in &allocation.pools {
                *cores.entry(*node).or_insert(0) += pool.carved_core_count();
            }
        }
        cores.into_iter()
    }

    /// Cores and memory in bytes that a script or task holds on each of its nodes; empty while one of them is away.
    pub fn allocation_node_sizes(&self, run: RunId) -> Vec<(u32, u64)> {
        let mut sizes = Vec::new();
        if let Some(allocation) = self.allocation_for_run(run)
            && allocation.pools().len() == allocation.node_count()
        {
            for pool in allocation.pools().values() {
                sizes.push((pool.carved_core_count(), pool.memory_bytes()));
            }
        }
        sizes
    }

    /// How many nodes are left for a job that was submitted into `outer`; `None` if no loss limits it.
    pub fn nodes_left_for(&self, id: JobId, outer: JobId) -> Option<usize> {
        if let Some(key) = self.allocations.key_of_parent_task(id)
            && let Some(allocation) = self.allocation_by_key(key)
        {
            let is_up = |node| matches!(self.durable.nodes.get(&node), Some(record) if record.is_up);
            return Some(allocation.holdings().filter(|held| is_up(held.node)).count());
        }
        let allocation = self.own_allocation(outer)?;
        if !allocation.has_lost_node() {
            return None;
        }
        Some(allocation.holdings().count())
    }

    /// Whether a node of an allocation belongs to the array task with this index. True for all nodes if `task` is
    /// `None`.
    #[must_use]
    pub fn task_has_node(&self, id: JobId, task: Option<u32>, node: NodeId) -> bool {
        self.allocation_for_task(RunId::new(id, task))
            .is_none_or(|allocation| allocation.holding(node).is_some())
    }

    /// False if a job was submitted by a task of an array, and the node is not one of that task's.
    pub fn parent_task_has_node(&self, id: JobId, node: NodeId) -> bool {
        self.outer_job(id).is_none_or(|array| self.task_has_node(array, self.array_task_of(id), node))
    }

    /// The CPUs that a running script or task has on one of its nodes; empty if it is not bound to CPUs.
    #[must_use]
    pub fn bound_cpus_of_script(&self, script: JobId, task: Option<u32>, node: NodeId) -> CpuSet {
        let Some(own) = self.placement_of(script, task) else { return CpuSet::default() };
        if !own.cpus.is_empty()
            && let Some(allocation) = self.allocation_for_task(RunId::new(script, task))
            && let Some(held) = allocation.holding(node)
        {
            return held.cpus.clone();
        }
        own.cpus.clone()
    }

    /// The cores of a node that a job holds for its allocation, or for those of its tasks.
    pub fn allocation_cores_on(&self, id: JobId, node: NodeId) -> u32 {
        let pools = self.allocations.of_job(id).filter_map(|(_, allocation)| allocation.pools.get(&node));
        pools.map(|pool| pool.carved_core_count()).sum()
    }

    /// The same for memory, in bytes.
    pub fn allocation_memory_on(&self, id: JobId, node: NodeId) -> u64 {
        let pools = self.allocations.of_job(id).filter_map(|(_, allocation)| allocation.pools.get(&node));
        pools.map(|pool| pool.memory_bytes()).sum()
    }

    /// The limit on the memory of a running script or task, and of all jobs in it, on one of its nodes; 0: none.
    #[must_use]
    pub fn script_memory_limit(&self, script: JobId, task: Option<u32>, node: NodeId) -> u64 {
        let held =
            self.allocation_for_run(RunId::new(script, task)).and_then(|allocation| allocation.holding(node));
        let limit_bytes = self.memory_limit_of(script, held.as_ref().map(|held| &held.share));
        if limit_bytes > 0 || self.shape_rules_of(script).memory_max == MemoryRequest::Default {
            return limit_bytes;
        }
        let nodes = self.nodes_of_script(script, task, node);
        let Some(own) = nodes.iter().find(|own| own.node == node) else { return 0 };
        self.queue_memory_max(script, node, own.cores, count_gpus(&own.devices)).unwrap_or(0)
    }

    /// The most memory that a job's queue allows with these cores and GPUs of a node. It is the limit of a job that has
    /// no request.
    #[must_use]
    pub fn queue_memory_max(&self, id: JobId, node: NodeId, cores: u32, gpus: u64) -> Option<u64> {
        let cpus = u64::from(cores) * u64::from(self.cpus_per_core(node));
        self.shape_rules_of(id).memory_max_bytes(cpus, gpus)
    }

    /// The most memory that a job's queue allows on a node, however many cores the job has there; 0: no such maximum.
    pub fn queue_memory_max_per_node(&self, id: JobId) -> u64 {
        match self.shape_rules_of(id).memory_max {
            MemoryRequest::PerNode(bytes) => bytes,
            _ => 0,
        }
    }

    /// The memory that a job without a request gets in its queue.
    #[must_use]
    pub fn queue_memory_default(&self, id: JobId) -> MemoryRequest {
        let rules = self.shape_rules_of(id);
        match self.whole_shape_request(id) {
            Some(shape) if rules.memory_per_gpu > 0 => ShapeDemand::new(shape, rules).request.memory,
            _ => rules.memory_default,
        }
    }

    fn memory_limit_of(&self, script: JobId, share: Option<&HoldingShare>) -> u64 {
        if let Some(share) = share
            && share.is_memory_limit
        {
            return share.mem_bytes;
        }
        match self.decoded_job(script) {
            Some(job) => job.max_need().mem_bytes,
            None => 0,
        }
    }

    /// The nodes of a script, or of the array's task with this index, which runs on `node`. That node is the first.
    #[must_use]
    pub fn nodes_of_script(&self, script: JobId, task: Option<u32>, node: NodeId) -> Vec<ScriptNode> {
        let Some(view) = self.job(script) else { return Vec::new() };
        let Some(job) = view.job() else { return Vec::new() };
        let Some(allocation) = self.allocation_for_run(RunId::new(script, task)) else {
            let cores = match self.node_size(node) {
                Some(size) if view.resource_request().nodes.exclusive => size.cores,
                _ => job.max_need().cores,
            };
            let devices = match self.placement_of(script, task) {
                Some(placement) => placement.devices.clone(),
                None => Vec::new(),
            };
            return vec![self.script_node(view, node, cores, None, devices)];
        };
        let mut own = Vec::new();
        for held in allocation.holdings() {
            if let Some(pool) = allocation.pools().get(&held.node) {
                let cores = pool.carved_core_count();
                own.push(self.script_node(view, held.node, cores, Some(&held.share), held.devices.to_vec()));
            }
        }
        own.sort_by_key(|held| (held.node != node, hostlist::natural_sort_key(self.node_name(held.node))));
        own
    }

    /// The nodes of a task whose script runs on `first`, beginning with that one. A lost node counts until it is replaced.
    #[must_use]
    pub fn nodes_of_task_with_lost(&self, array: JobId, task: Option<u32>, first: NodeId) -> Vec<NodeId> {
        let mut others = Vec::new();
        if let Some(allocation) = self.allocation_for_run(RunId::new(array, task)) {
            others.extend(allocation.holdings().map(|held| held.node));
        }
        others.retain(|node| *node != first);
        others.sort_by_key(|node| hostlist::natural_sort_key(self.node_name(*node)));
        others.insert(0, first);
        others
    }

    /// The CPUs that a running script or task holds on one of its nodes.
    #[must_use]
    pub fn cpus_of_script(&self, script: JobId, task: Option<u32>, node: NodeId) -> Option<&CpuSet> {
        match self.allocation_for_run(RunId::new(script, task)) {
            Some(allocation) => Some(allocation.holding(node)?.cpus),
            None => Some(&self.placement_of(script, task)?.cpus),
        }
    }

    /// Describes one node of a script. `share` is `None` for a task without an allocation.
    fn script_node(
        &self,
        script: JobView<'_>,
        node: NodeId,
        cores: u32,
        share: Option<&HoldingShare>,
        devices: Vec<GresDevice>,
    ) -> ScriptNode {
        let shape = script.resource_request().shape.as_deref();
        let counts_threads = matches!(shape, Some(shape) if shape.counts_threads);
        let cpus = match self.node_size(node) {
            Some(size) if counts_threads => cores * size.threads_per_core,
            _ => cores,
        };
        let tasks = match (share, shape) {
            (Some(share), _) => share.tasks,
            (None, Some(shape)) => shape.task_count_on(1),
            (None, None) => 1,
        };
        ScriptNode {
            node,
            cores,
            cpus,
            allocated_cpus: cpus.max(cores * self.cpus_per_core(node)),
            tasks: tasks.max(1),
            mem_bytes: self.memory_limit_of(script.id, share),
            devices,
        }
    }
}
