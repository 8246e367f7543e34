//! What a running script or task of an array holds on each of its nodes.

use crate::cluster::Allocations;
use crate::cluster::Jobs;
use crate::cluster::Nodes;
use crate::cluster::priority::held_resources::count_gpus;
use crate::cluster::{JobId, NodeId};
use dc_model::GresDevice;
use dc_model::cluster::{HoldingShare, MemoryRequest, NodeHolding, ShapeRequest};
use dc_model::syntax::hostlist;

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

impl Allocations<'_> {
    /// The journalled holdings of an allocation, or of an array's task; `None` if it has no allocation.
    pub(crate) fn holdings_of(self, script: JobId, task: Option<u32>) -> Option<Vec<NodeHolding>> {
        if let Some(task) = self.task_allocation(script, task) {
            return Some(task.holdings.clone());
        }
        let held = self.tables.durable.allocations.get(&script)?;
        let holding = |(&node, cpus): (&NodeId, &dc_model::CpuSet)| NodeHolding {
            node,
            cpus: cpus.clone(),
            devices: held.devices.get(&node).cloned().unwrap_or_default(),
            share: held.shares.get(&node).copied().unwrap_or_default(),
        };
        Some(held.cpus_by_node.iter().map(holding).collect())
    }

    /// The CPUs that a running script or task has on one of its nodes; empty if it is not bound to CPUs.
    #[must_use]
    pub fn bound_cpus_of_script(self, script: JobId, task: Option<u32>, node: NodeId) -> dc_model::CpuSet {
        let Some(own) = self.tables.jobs().placement_of(script, task) else { return Default::default() };
        let holdings = self.task_allocation(script, task).into_iter().flat_map(|task| &task.holdings);
        let elsewhere = holdings.filter(|_| !own.cpus.is_empty()).find(|it| it.node == node);
        elsewhere.map_or(&own.cpus, |it| &it.cpus).clone()
    }

    /// The cores of a node that a job holds for its allocation, or for those of its tasks.
    pub(crate) fn allocation_cores_on(self, id: JobId, node: NodeId) -> u32 {
        let own = self.tables.allocations.live.get(&id).and_then(|live| live.pools.get(&node));
        let of_tasks = self.tables.allocations.tasks.of_array(id).filter_map(|task| task.pools.get(&node));
        own.into_iter().chain(of_tasks).map(|pool| pool.carved_core_count()).sum()
    }

    /// The limit on the memory of a running script or task, and of all jobs in it, on one of its nodes; 0: none.
    #[must_use]
    pub fn script_memory_limit(self, script: JobId, task: Option<u32>, node: NodeId) -> u64 {
        let share = match self.task_allocation(script, task) {
            Some(task) => task.holdings.iter().find(|it| it.node == node).map(|it| &it.share),
            None => self.tables.durable.allocations.get(&script).and_then(|held| held.shares.get(&node)),
        };
        match self.memory_limit_of(script, share) {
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
        let Some(holdings) = self.holdings_of(script, task) else {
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
        let pools = match self.task_allocation(script, task) {
            Some(task) => Some(&task.pools),
            None => self.tables.allocations.live.get(&script).map(|live| &live.pools),
        };
        let own = holdings.into_iter().filter(|it| self.are_in_same_lane(script, node, it.node));
        let of_holding = |it: NodeHolding| {
            Some(describe(it.node, pools?.get(&it.node)?.carved_core_count(), Some(&it.share), it.devices))
        };
        let mut own: Vec<_> = own.filter_map(of_holding).collect();
        own.sort_by_key(|it| {
            (it.node != node, hostlist::natural_sort_key(self.tables.nodes().node_name(it.node)))
        });
        own
    }
}
