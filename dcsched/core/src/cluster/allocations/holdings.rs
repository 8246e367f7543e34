//! What a running script or task of an array holds on each of its nodes.

use crate::cluster::Allocations;
use crate::cluster::Jobs;
use crate::cluster::Nodes;
use crate::cluster::priority::held_resources::count_gpus;
use crate::cluster::{JobId, NodeId, RunId};
use dc_model::GresDevice;
use dc_model::cluster::{HoldingShare, MemoryRequest, ShapeRequest};
use dc_model::syntax::hostlist;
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

impl<'a> Jobs<'a> {
    pub(crate) fn shape_of(self, id: JobId) -> Option<&'a ShapeRequest> {
        self.durable.jobs.get(&id)?.resource_request.shape.as_deref()
    }

    /// Whether a job is an array of scripts whose tasks need no allocations of their own.
    pub(crate) fn is_array_of_subtasks(self, id: JobId) -> bool {
        self.durable.jobs.get(&id).map(|entry| &entry.resource_request).is_some_and(|request| {
            request.own_allocation.is_none()
                && request.shape.as_ref().is_some_and(|it| !it.has_task_allocations)
        })
    }
}

impl Nodes<'_> {
    /// The CPUs that a core of this node counts as at the site.
    #[must_use]
    pub fn cpus_per_core(self, node: NodeId) -> u32 {
        self.node_size(node)
            .filter(|_| self.tables.queue_index.policy.counts_threads)
            .map_or(1, |size| size.threads_per_core)
    }
}

impl<'a> Allocations<'a> {
    /// The nodes that an allocation has, or those of an array's tasks, and how many cores of each.
    pub fn allocation_cores(self, id: JobId) -> impl Iterator<Item = (NodeId, u32)> + 'a {
        let mut cores = BTreeMap::new();
        for (_, allocation) in self.tables.allocations.of_job(id) {
            for (node, pool) in &allocation.pools {
                *cores.entry(*node).or_insert(0) += pool.carved_core_count();
            }
        }
        cores.into_iter()
    }

    /// Cores and memory in bytes that a script or task holds on each of its nodes; empty while one of them is away.
    pub(crate) fn allocation_node_sizes(self, run: RunId) -> Vec<(u32, u64)> {
        let mut sizes = Vec::new();
        if let Some(allocation) = self.of_run(run)
            && allocation.pools().len() == allocation.node_count()
        {
            for (node, pool) in allocation.pools() {
                if self.task_has_node(run.job, run.task, *node) {
                    sizes.push((pool.carved_core_count(), pool.memory_bytes()));
                }
            }
        }
        sizes
    }

    /// How many nodes a script or task holds or waits for. A task in a lane has its part of the array's nodes.
    pub(crate) fn node_count_of_run(self, run: RunId) -> Option<usize> {
        let allocation = self.of_run(run)?;
        if allocation.key.is_own() && run.task.is_some() {
            return Some(allocation.node_count() / self.array_lane_count(run.job) as usize);
        }
        Some(allocation.node_count())
    }

    /// How many nodes are left for a job that was submitted into `outer`; `None` if no loss limits it.
    pub(crate) fn nodes_left_for(self, id: JobId, outer: JobId) -> Option<usize> {
        if let Some(key) = self.tables.allocations.key_of_parent_task(id)
            && let Some(allocation) = self.by_key(key)
        {
            let is_up = |node| matches!(self.tables.durable.nodes.get(&node), Some(record) if record.is_up);
            return Some(allocation.holdings().filter(|held| is_up(held.node)).count());
        }
        let allocation = self.own(outer)?;
        if !allocation.has_lost_node() {
            return None;
        }
        Some(allocation.holdings().filter(|held| self.is_allowed_by_lanes(id, held.node)).count())
    }

    /// Whether a node of an allocation belongs to the array task with this index. True for all nodes if `task` is
    /// `None`.
    #[must_use]
    pub fn task_has_node(self, id: JobId, task: Option<u32>, node: NodeId) -> bool {
        match self.of_task(RunId::new(id, task)) {
            Some(allocation) => allocation.holding(node).is_some(),
            None => self.is_in_lane_of_task(id, task, node),
        }
    }

    /// The CPUs that a running script or task has on one of its nodes; empty if it is not bound to CPUs.
    #[must_use]
    pub fn bound_cpus_of_script(self, script: JobId, task: Option<u32>, node: NodeId) -> dc_model::CpuSet {
        let Some(own) = self.tables.jobs().placement_of(script, task) else { return Default::default() };
        if !own.cpus.is_empty()
            && let Some(allocation) = self.of_task(RunId::new(script, task))
            && let Some(held) = allocation.holding(node)
        {
            return held.cpus.clone();
        }
        own.cpus.clone()
    }

    /// The cores of a node that a job holds for its allocation, or for those of its tasks.
    pub(crate) fn allocation_cores_on(self, id: JobId, node: NodeId) -> u32 {
        let pools =
            self.tables.allocations.of_job(id).filter_map(|(_, allocation)| allocation.pools.get(&node));
        pools.map(|pool| pool.carved_core_count()).sum()
    }

    /// The limit on the memory of a running script or task, and of all jobs in it, on one of its nodes; 0: none.
    #[must_use]
    pub fn script_memory_limit(self, script: JobId, task: Option<u32>, node: NodeId) -> u64 {
        let held = self.of_run(RunId::new(script, task)).and_then(|allocation| allocation.holding(node));
        match self.memory_limit_of(script, held.as_ref().map(|held| &held.share)) {
            0 if self.tables.queues().shape_rules_of(script).memory_max != MemoryRequest::Default => {
                let own = self.nodes_of_script(script, task, node).into_iter().find(|it| it.node == node);
                own.and_then(|it| self.queue_memory_max(script, node, it.cores, count_gpus(&it.devices)))
                    .unwrap_or(0)
            }
            bytes => bytes,
        }
    }

    /// The most memory that a job's queue allows with these cores and GPUs of a node. It is the limit of a job that has
    /// no request.
    #[must_use]
    pub fn queue_memory_max(self, id: JobId, node: NodeId, cores: u32, gpus: u64) -> Option<u64> {
        self.tables
            .queues()
            .shape_rules_of(id)
            .memory_max_bytes(u64::from(cores) * u64::from(self.tables.nodes().cpus_per_core(node)), gpus)
    }

    /// The memory that a job without a request gets in its queue.
    #[must_use]
    pub fn queue_memory_default(self, id: JobId) -> MemoryRequest {
        self.tables.queues().shape_rules_of(id).memory_default
    }

    fn memory_limit_of(self, script: JobId, share: Option<&HoldingShare>) -> u64 {
        match share.filter(|share| share.is_memory_limit) {
            Some(share) => share.mem_bytes,
            None => self
                .tables
                .jobs()
                .get(script)
                .and_then(|view| view.job())
                .map_or(0, |job| job.max_need().mem_bytes),
        }
    }

    /// The nodes of a script, or of the array's task with this index, which runs on `node`. That node is the first.
    #[must_use]
    pub fn nodes_of_script(self, script: JobId, task: Option<u32>, node: NodeId) -> Vec<ScriptNode> {
        let Some(view) = self.tables.jobs().get(script) else { return Vec::new() };
        let Some(need) = view.job().map(|job| job.max_need()) else { return Vec::new() };
        let shape = view.resource_request().shape.as_deref();
        let describe = |node: NodeId, cores: u32, share: Option<&HoldingShare>, devices| {
            let threads =
                self.tables.nodes().node_size(node).filter(|_| shape.is_some_and(|it| it.counts_threads));
            let cpus = cores * threads.map_or(1, |size| size.threads_per_core);
            let asked = shape.map(|it| it.task_count_on(1));
            let tasks = share.map(|share| share.tasks).or(asked).unwrap_or(1).max(1);
            let allocated_cpus = cpus.max(cores * self.tables.nodes().cpus_per_core(node));
            ScriptNode {
                node,
                cores,
                cpus,
                allocated_cpus,
                tasks,
                mem_bytes: self.memory_limit_of(script, share),
                devices,
            }
        };
        let Some(allocation) = self.of_run(RunId::new(script, task)) else {
            let whole =
                self.tables.nodes().node_size(node).filter(|_| view.resource_request().nodes.exclusive);
            let devices = self
                .tables
                .jobs()
                .placement_of(script, task)
                .map(|at| at.devices.clone())
                .unwrap_or_default();
            return vec![describe(node, whole.map_or(need.cores, |size| size.cores), None, devices)];
        };
        let mut own = Vec::new();
        for held in allocation.holdings() {
            if let Some(pool) = allocation.pools().get(&held.node)
                && self.are_in_same_lane(script, node, held.node)
            {
                own.push(describe(
                    held.node,
                    pool.carved_core_count(),
                    Some(&held.share),
                    held.devices.to_vec(),
                ));
            }
        }
        own.sort_by_key(|it| {
            (it.node != node, hostlist::natural_sort_key(self.tables.nodes().node_name(it.node)))
        });
        own
    }
}
