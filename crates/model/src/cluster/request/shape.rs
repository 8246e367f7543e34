//! What a batch script asks for, without regard to the nodes that it may get. The scheduler chooses the *shape* when
//! the script starts: the nodes, and the tasks, cores, memory and GPUs on each.

use super::resources::AllocationRequest;
use crate::cluster::query::detail::ResourceTotals;
use crate::codec::{BoundedList, BoundedText, ByteFormat};
use crate::node::gres::GPU_KIND;
use crate::{CpuSet, GresCounts, GresDevice, NodeId, layouts};

/// The resources of a script, or of each task of an array. A count of 0 was not given.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ShapeRequest {
    pub nodes_min: u32,
    pub nodes_max: u32,
    /// Whether the job takes as many nodes as it can, instead of as few.
    pub prefers_most_nodes: bool,
    /// Whether tasks are spread evenly over the nodes, instead of filling one after another.
    pub spreads_tasks: bool,
    /// Tasks in all. Without it each node gets `tasks_per_node`, or one.
    pub tasks: u32,
    /// With `tasks`, the most on a node.
    pub tasks_per_node: u32,
    pub cpus_per_task: u32,
    /// Whether all tasks of a node share the CPUs of one.
    pub overcommits: bool,
    pub cpus_per_gpu: u32,
    pub cpus_per_node_min: u32,
    pub memory: MemoryRequest,
    pub gres_per_node: GresCounts,
    /// Has no kind that `gres_per_node` has.
    pub gres_per_task: GresCounts,
    /// GPUs in all, of one type, at least one on each node. Only if the other counts name no GPUs.
    pub gpus: GresCounts,
    /// With `gpus` and without `tasks`: the tasks that a node gets for each of its GPUs.
    pub tasks_per_gpu: u32,
    /// Whole nodes, with all their counted resources.
    pub is_exclusive: bool,
    /// Whether all cores must be in the NUMA domains of the job's GPUs (`--gres-flags=enforce-binding`).
    pub binds_cores_to_gpus: bool,
    /// Nodes that must be among the job's.
    pub required_nodes: Vec<RequiredNode>,
    /// Whether a CPU is a hardware thread. The scheduler clears this at a site that counts cores.
    pub counts_threads: bool,
    /// Set by the scheduler for an array whose tasks each get an allocation. Other arrays' tasks are plain subtasks.
    pub has_task_allocations: bool,
    /// `--retry-mem`: a run that is out of memory is repeated with this many thousandths of it; 0: it is not.
    pub retry_mem_permille: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum MemoryRequest {
    /// The queue's default, or else a share that goes with the cores and is no limit.
    #[default]
    Default,
    PerNode(u64),
    PerCpu(u64),
    PerGpu(u64),
    /// All memory of each node (`--mem=0`).
    All,
}

impl MemoryRequest {
    /// The amount for each node, CPU or GPU, if one is given.
    #[must_use]
    pub fn bytes(self) -> Option<u64> {
        match self {
            Self::PerNode(bytes) | Self::PerCpu(bytes) | Self::PerGpu(bytes) => Some(bytes),
            Self::Default | Self::All => None,
        }
    }

    /// A request of the same kind for another amount.
    #[must_use]
    pub fn with_bytes(self, bytes: u64) -> Self {
        match self {
            Self::PerCpu(_) => Self::PerCpu(bytes),
            Self::PerGpu(_) => Self::PerGpu(bytes),
            Self::PerNode(_) | Self::Default | Self::All => Self::PerNode(bytes),
        }
    }

    /// The option of dcbatch that takes the amount.
    #[must_use]
    pub fn option(self) -> &'static str {
        match self {
            Self::PerCpu(_) => "--mem-per-cpu",
            Self::PerGpu(_) => "--mem-per-gpu",
            Self::PerNode(_) | Self::Default | Self::All => "--mem",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RequiredNode {
    pub name: String,
    /// The exact number of tasks there; 0: any.
    pub tasks: u32,
}

/// What a job holds on one node.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct NodeHolding {
    pub node: NodeId,
    pub cpus: CpuSet,
    pub devices: Vec<GresDevice>,
    pub share: HoldingShare,
}

/// The part of a job's shape that one node has, besides CPUs and devices.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct HoldingShare {
    /// The number of nodes of the whole shape.
    pub node_count: u32,
    pub tasks: u32,
    pub mem_bytes: u64,
    /// Whether the memory was requested, and so is a limit.
    pub is_memory_limit: bool,
}

/// The hardware that a node offers to jobs.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct NodeSize {
    pub cores: u32,
    /// Hardware threads of the core that has the fewest.
    pub threads_per_core: u32,
    pub mem_bytes: u64,
    pub devices: Vec<GresDevice>,
}

/// Where the tasks of a step run. A node is an index among the step's nodes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct StepLayout {
    /// The tasks in order, as runs of (node, number of tasks). Nodes first appear in the order of their indices.
    pub task_runs: Vec<(u32, u32)>,
    /// For each node, the devices that its tasks share. Empty: those of the [`super::step::StepRequest`].
    pub resources: Vec<GresCounts>,
    /// Whether the tasks of a node divide all cores that the script has there.
    pub takes_all_cores: bool,
    /// Whether the tasks may be divided otherwise, if other steps are in the way.
    pub may_shift_tasks: bool,
    /// Whether the tasks of each node divide its GPUs in their order, instead of following the step's GPU masks.
    pub divides_gpus: bool,
}

impl ShapeRequest {
    /// The meaning of a stored request of release 0.3.0: equal nodes.
    #[must_use]
    pub fn from_equal_nodes(request: &AllocationRequest, mem_bytes: u64) -> Self {
        let nodes = request.nodes.nodes_min.max(1);
        Self {
            nodes_min: nodes,
            nodes_max: nodes,
            cpus_per_task: request.cores.max(1),
            memory: if mem_bytes > 0 { MemoryRequest::PerNode(mem_bytes) } else { MemoryRequest::Default },
            gres_per_node: request.resources.clone(),
            is_exclusive: request.cores == 0,
            ..Self::default()
        }
    }

    #[must_use]
    pub fn has_gres(&self) -> bool {
        [&self.gres_per_node, &self.gres_per_task, &self.gpus].iter().any(|it| !it.is_empty())
    }

    /// Whether the request names its tasks, or implies them by its GPUs. Only then has a script `SLURM_NTASKS`.
    #[must_use]
    pub fn has_task_count(&self) -> bool {
        self.tasks > 0 || self.tasks_per_node > 0 || self.tasks_per_gpu > 0 || !self.gres_per_task.is_empty()
    }

    /// The tasks in all, if the job gets this many nodes.
    #[must_use]
    pub fn task_count_on(&self, nodes: u32) -> u32 {
        match (self.tasks, self.tasks_per_gpu) {
            (0, 0) => nodes.saturating_mul(self.tasks_per_node.max(1)),
            (0, each) => self.gpu_total().saturating_mul(each),
            (tasks, _) => tasks,
        }
    }

    /// What the request comes to on this many nodes, where it takes this many cores.
    #[must_use]
    pub fn totals_on(&self, nodes: u32, cores: u32) -> ResourceTotals {
        let tasks = self.task_count_on(nodes);
        let gres = (self.gres_per_node.map_counts(|it| it.saturating_mul(nodes)))
            .plus(&self.gres_per_task.map_counts(|it| it.saturating_mul(tasks)))
            .plus(&self.gpus);
        let gpus = gres.get(GPU_KIND).unwrap_or(0);
        let of_tasks = if self.overcommits { nodes } else { tasks }.saturating_mul(self.cpus_per_task.max(1));
        let cpus = cores.max(of_tasks).max(gpus.saturating_mul(self.cpus_per_gpu));
        let mem_bytes = match self.memory {
            MemoryRequest::PerNode(bytes) => bytes.saturating_mul(nodes.into()),
            MemoryRequest::PerCpu(bytes) => bytes.saturating_mul(cpus.into()),
            MemoryRequest::PerGpu(bytes) => bytes.saturating_mul(gpus.into()),
            MemoryRequest::Default | MemoryRequest::All => 0,
        };
        ResourceTotals {
            cpus,
            tasks,
            mem_bytes,
            billing: None,
            gres: gres.iter().map(|(name, count)| (name.to_owned(), count)).collect(),
        }
    }

    /// The GPUs in all that `--gpus` asks for.
    #[must_use]
    pub fn gpu_total(&self) -> u32 {
        self.gpus.get(GPU_KIND).unwrap_or(0)
    }
}

impl StepLayout {
    /// Whether the runs have exactly these tasks and nodes.
    #[must_use]
    pub fn is_valid_for(&self, tasks: u32, nodes: u32) -> bool {
        let mut seen = 0;
        let is_ordered = self.task_runs.iter().all(|(node, tasks)| {
            seen += u32::from(*node == seen);
            *node < seen && *tasks > 0
        });
        is_ordered
            && seen == nodes
            && self.task_runs.iter().map(|run| u64::from(run.1)).sum::<u64>() == tasks.into()
            && [0, nodes as usize].contains(&self.resources.len())
    }
}

// Messages and files have the same layouts of these.
layouts! { [F: ByteFormat] F;
    struct ShapeRequest {
        nodes_min, nodes_max, prefers_most_nodes, spreads_tasks, tasks, tasks_per_node, cpus_per_task, overcommits, cpus_per_gpu,
        cpus_per_node_min, memory, gres_per_node, gres_per_task, gpus, tasks_per_gpu, is_exclusive, binds_cores_to_gpus,
        required_nodes: BoundedList<F, 65_536>, counts_threads, has_task_allocations, retry_mem_permille,
    }
    enum MemoryRequest: u8, "request for memory" { 0 => Default, 1 => PerNode(bytes), 2 => PerCpu(bytes), 3 => PerGpu(bytes), 4 => All }
    struct RequiredNode { name: BoundedText<64>, tasks }
    struct NodeHolding { node, cpus, devices, share }
    struct HoldingShare { node_count, tasks, mem_bytes, is_memory_limit }
    struct NodeSize { cores, threads_per_core, mem_bytes, devices }
    struct StepLayout { task_runs, resources, takes_all_cores, may_shift_tasks, divides_gpus }
}
