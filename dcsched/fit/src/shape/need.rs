//! What a number of tasks and GPUs needs on one node, and how many of them a node has room for.

use crate::amounts::or_unlimited;
use crate::amounts::{count_gpus, has_gpus_or_shards};
use crate::nearness::rule::NearnessRule;
use crate::tier::NodeTier;
use dc_job::node_pool::NodeCorePool;
use dc_model::cluster::{MemoryRequest, NodeSize, ShapeRequest};
use dc_model::node::gres::GPU_KIND;
use dc_model::{GresCounts, NodeId, Tick};
use std::borrow::Cow;

/// A queue's defaults and limits for the memory and cores of its jobs.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ShapeRules {
    pub memory_default: MemoryRequest,
    /// A maximum for each CPU is met by giving a job more cores.
    pub memory_max: MemoryRequest,
    /// Cores for each GPU of a job that names no number of CPUs.
    pub cores_per_gpu: u32,
    /// Whether each job is exclusive.
    pub has_whole_nodes: bool,
    /// The most nodes of a job; 0 for any number.
    pub nodes_max: u32,
    /// The memory for each GPU of a job that has GPUs and names no memory; 0 for `memory_default`.
    pub memory_per_gpu: u64,
    /// The most cores of a node that the queue's jobs have together; 0 for all.
    pub cores_per_node_max: u32,
    /// For each GPU of a node, the cores that jobs without GPUs leave.
    pub cores_kept_per_gpu: u32,
}

impl ShapeRules {
    pub fn has_core_cap(&self) -> bool {
        self.cores_per_node_max > 0 || self.cores_kept_per_gpu > 0
    }

    /// The cores of a node that jobs without GPUs may have together.
    pub fn cores_without_gpus(&self, cores: u32, gpus: u32) -> u32 {
        cores.saturating_sub(self.cores_kept_per_gpu.saturating_mul(gpus))
    }

    /// The memory of a job that names none.
    #[must_use]
    pub fn default_memory(&self, has_gpus: bool) -> MemoryRequest {
        match self.memory_default {
            _ if has_gpus && self.memory_per_gpu > 0 => MemoryRequest::PerGpu(self.memory_per_gpu),
            MemoryRequest::PerGpu(_) if !has_gpus => MemoryRequest::Default,
            memory => memory,
        }
    }

    /// The most memory that a job with these CPUs and GPUs may have on a node.
    pub fn memory_max_bytes(&self, cpus: u64, gpus: u64) -> Option<u64> {
        match self.memory_max {
            MemoryRequest::PerNode(bytes) => Some(bytes),
            MemoryRequest::PerCpu(bytes) => Some(bytes.saturating_mul(cpus)),
            MemoryRequest::PerGpu(bytes) => Some(bytes.saturating_mul(gpus.max(1))),
            MemoryRequest::Default | MemoryRequest::All => None,
        }
    }
}

/// A request, with the rules of the queue in which it is tried.
#[derive(Clone, Debug)]
pub struct ShapeDemand {
    pub request: ShapeRequest,
    rules: ShapeRules,
    /// One of the GPUs in total.
    pub one_gpu: GresCounts,
    /// The request's GPUs as numbers, since each offered node needs them: for a node, for a task, and in total.
    gpus_per_node: u32,
    gpus_per_task: u32,
    pub gpu_total: u32,
    /// If this is set, each offer must have a real node's number, because the rule looks up its position.
    pub nearness: Option<NearnessRule>,
}

/// What a job could have of one node.
#[derive(Clone, Debug)]
pub struct NodeOffer {
    pub node: NodeId,
    pub tier: NodeTier,
    pub cores: u32,
    pub mem_bytes: u64,
    pub all_cores: u32,
    pub all_mem_bytes: u64,
    pub all_gpus: u32,
    pub cpus_per_core: u32,
    pub device_fits: DeviceFits,
    /// If cores are bound to GPUs: the cores of each NUMA domain that has such a GPU, the most first.
    pub cores_near_gpus: Option<Vec<u32>>,
    /// Set if the job requires the node: its exact number of tasks, or 0 for any.
    pub required_tasks: Option<u32>,
}

/// How often each of a job's requests for devices fits on a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DeviceFits {
    pub per_node: u32,
    pub per_task: u32,
    /// How many of the job's GPUs in total fit.
    pub gpus: u32,
}

impl DeviceFits {
    pub const UNLIMITED: Self = Self { per_node: u32::MAX, per_task: u32::MAX, gpus: u32::MAX };

    /// The lower count for each request.
    pub fn min(self, other: Self) -> Self {
        Self {
            per_node: self.per_node.min(other.per_node),
            per_task: self.per_task.min(other.per_task),
            gpus: self.gpus.min(other.gpus),
        }
    }
}

/// The most tasks, and GPUs of the total, that a node has room for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeCapacity {
    pub tasks: u32,
    pub gpus: u32,
}

impl ShapeDemand {
    pub fn new(mut request: ShapeRequest, rules: ShapeRules) -> Self {
        let gpus = [&request.gres_per_node, &request.gres_per_task, &request.gpus]
            .map(|counts| counts.get(GPU_KIND));
        if request.memory == MemoryRequest::Default {
            request.memory = rules.default_memory(gpus != [None; 3]);
        }
        request.nodes_min = request.nodes_min.max(1);
        request.is_exclusive |= rules.has_whole_nodes;
        let [gpus_per_node, gpus_per_task, gpu_total] = gpus.map(Option::unwrap_or_default);
        Self {
            one_gpu: request.gpus.map_counts(|_| 1),
            request,
            rules,
            gpus_per_node,
            gpus_per_task,
            gpu_total,
            nearness: None,
        }
    }

    pub fn without_nearness(&self) -> Cow<'_, Self> {
        match self.nearness {
            Some(_) => Cow::Owned(Self { nearness: None, ..self.clone() }),
            None => Cow::Borrowed(self),
        }
    }

    /// When the job stops waiting for its `--switches`, if it still does.
    pub fn switch_wait_end(&self) -> Option<Tick> {
        self.nearness.as_ref()?.switch_wait_end()
    }

    /// What the job will ask for at a later time.
    pub fn as_of(&self, at: Tick) -> Cow<'_, Self> {
        match (&self.nearness, self.switch_wait_end()) {
            (Some(rule), Some(end)) if end <= at => {
                Cow::Owned(Self { nearness: rule.after_switch_wait(), ..self.clone() })
            }
            _ => Cow::Borrowed(self),
        }
    }

    pub fn without_memory_max(&self) -> Self {
        Self { rules: ShapeRules { memory_max: MemoryRequest::Default, ..self.rules }, ..self.clone() }
    }

    /// The most nodes that the queue allows; 0 for any number.
    pub fn queue_nodes_max(&self) -> u32 {
        self.rules.nodes_max
    }

    pub fn without_queue_nodes_max(&self) -> Self {
        Self { rules: ShapeRules { nodes_max: 0, ..self.rules }, ..self.clone() }
    }

    /// An offer of a whole idle node.
    pub fn idle_offer(&self, node: NodeId, size: &NodeSize) -> NodeOffer {
        let whole = self.offer_without_devices(node, size);
        self.reduced_offer(whole, (size.cores, size.mem_bytes), |asked| asked.times_fitting_in(&size.devices))
    }

    /// An offer of a node's cores and memory, in which devices are no limit.
    pub fn offer_without_devices(&self, node: NodeId, size: &NodeSize) -> NodeOffer {
        let all_gpus = count_gpus(&size.devices) as u32;
        let mut cores = size.cores.min(or_unlimited(self.rules.cores_per_node_max));
        let devices = [&self.request.gres_per_node, &self.request.gres_per_task, &self.request.gpus];
        if self.rules.cores_kept_per_gpu > 0
            && !devices.into_iter().any(has_gpus_or_shards)
            && !self.request.is_exclusive
        {
            cores = cores.min(self.rules.cores_without_gpus(size.cores, all_gpus));
        }
        NodeOffer {
            node,
            tier: NodeTier::default(),
            cores,
            mem_bytes: size.mem_bytes,
            all_cores: size.cores,
            all_mem_bytes: size.mem_bytes,
            all_gpus,
            cpus_per_core: if self.request.counts_threads { size.threads_per_core.max(1) } else { 1 },
            device_fits: DeviceFits::UNLIMITED,
            cores_near_gpus: None,
            required_tasks: None,
        }
    }

    /// An offer with at most these cores and bytes, and with devices for `fit_count` times a request.
    pub fn reduced_offer(
        &self,
        offer: NodeOffer,
        (cores, mem_bytes): (u32, u64),
        fit_count: impl Fn(&GresCounts) -> u32,
    ) -> NodeOffer {
        let fits = |asked: &GresCounts, most: u32| {
            if asked.is_empty() { u32::MAX } else { fit_count(asked).min(most) }
        };
        let device_fits = DeviceFits {
            per_node: fits(&self.request.gres_per_node, offer.device_fits.per_node),
            per_task: fits(&self.request.gres_per_task, offer.device_fits.per_task),
            gpus: fits(&self.one_gpu, offer.device_fits.gpus),
        };
        NodeOffer {
            cores: cores.min(offer.cores),
            mem_bytes: mem_bytes.min(offer.mem_bytes),
            device_fits,
            ..offer
        }
    }

    /// The devices of a node that has these tasks, and these GPUs of the total.
    pub fn gres(&self, tasks: u32, gpus: u32) -> GresCounts {
        let of_tasks = self.request.gres_per_task.map_counts(|count| count.saturating_mul(tasks));
        self.request.gres_per_node.clone().plus(&of_tasks).plus(&self.one_gpu.map_counts(|_| gpus))
    }

    /// All GPUs of a node that has these tasks, and these GPUs of the total.
    pub fn gpu_count(&self, tasks: u32, gpus: u32) -> u64 {
        u64::from(self.gpus_per_node) + u64::from(self.gpus_per_task) * u64::from(tasks) + u64::from(gpus)
    }

    /// The cores, and the memory in bytes, that these tasks and GPUs of the total need on a node. The memory is 0 if
    /// none was requested.
    pub fn need(&self, offer: &NodeOffer, tasks: u32, gpus: u32) -> (u64, u64) {
        let request = &self.request;
        let per_core = u64::from(offer.cpus_per_core);
        let gpus = self.gpu_count(tasks, gpus);
        let cpus_per_gpu = match (request.cpus_per_gpu, request.cpus_per_task) {
            (0, 0) => u64::from(self.rules.cores_per_gpu) * per_core,
            (cpus, _) => cpus.into(),
        };
        let counted_tasks = if request.overcommits { 1 } else { u64::from(tasks) };
        let cpus_of_tasks = counted_tasks * u64::from(request.cpus_per_task.max(1));
        let cpus = cpus_of_tasks.max(gpus.saturating_mul(cpus_per_gpu)).max(request.cpus_per_node_min.into());
        let cores = cpus.div_ceil(per_core);
        let mem_bytes = match request.memory {
            MemoryRequest::Default => 0,
            MemoryRequest::PerNode(bytes) => bytes,
            MemoryRequest::PerCpu(bytes) => bytes.saturating_mul(cores.saturating_mul(per_core)),
            MemoryRequest::PerGpu(bytes) => bytes.saturating_mul(gpus),
            MemoryRequest::All => {
                offer.all_mem_bytes.min(self.memory_max(offer, offer.all_cores.into(), gpus))
            }
        };
        match self.rules.memory_max {
            MemoryRequest::PerCpu(most) => {
                (cores.max(mem_bytes.div_ceil(most.max(1)).div_ceil(per_core)), mem_bytes)
            }
            _ => (cores, mem_bytes),
        }
    }

    /// The memory of a whole node's job. What it asks for each CPU or GPU counts for all of them, as far as the node has it.
    pub fn exclusive_memory(&self, offer: &NodeOffer, needed_bytes: u64) -> u64 {
        let cores = u64::from(offer.all_cores);
        let gpus = u64::from(offer.all_gpus);
        let for_all = match self.request.memory {
            MemoryRequest::PerCpu(bytes) => bytes.saturating_mul(cores * u64::from(offer.cpus_per_core)),
            MemoryRequest::PerGpu(bytes) => bytes.saturating_mul(gpus),
            _ => return needed_bytes,
        };
        for_all.min(offer.mem_bytes).min(self.memory_max(offer, cores, gpus))
    }

    /// The most memory that the queue allows on a node.
    fn memory_max(&self, offer: &NodeOffer, cores: u64, gpus: u64) -> u64 {
        self.rules
            .memory_max_bytes(cores.saturating_mul(offer.cpus_per_core.into()), gpus)
            .unwrap_or(u64::MAX)
    }

    pub fn fits(&self, offer: &NodeOffer, tasks: u32, gpus: u32) -> bool {
        let (cores, mem_bytes) = self.need(offer, tasks, gpus);
        let all_gpus = self.gpu_count(tasks, gpus);
        let mut cores_max = offer.cores;
        if let Some(near) = &offer.cores_near_gpus {
            cores_max = cores_max.min(near.iter().take(all_gpus as usize).sum());
        }
        cores <= cores_max.into() && mem_bytes <= offer.mem_bytes.min(self.memory_max(offer, cores, all_gpus))
    }

    /// The room for the job on a node; `None` if the node cannot be one of the job's.
    pub fn capacity(&self, offer: &NodeOffer) -> Option<NodeCapacity> {
        let request = &self.request;
        let DeviceFits { per_node: nodes, per_task: by_devices, gpus } = offer.device_fits;
        // A job without a request would use memory that is promised to others.
        let lacks_memory = offer.mem_bytes == 0 && offer.all_mem_bytes > 0;
        if nodes == 0 || lacks_memory || request.is_exclusive && offer.cores < offer.all_cores {
            return None;
        }
        let gpus = gpus.min(self.gpu_total);
        if request.tasks_per_gpu > 0 && self.gpu_total > 0 {
            let tasks = |gpus: u32| gpus.saturating_mul(request.tasks_per_gpu);
            let most = gpus.min(or_unlimited(request.tasks_per_node) / request.tasks_per_gpu);
            let gpus = largest(1, most, |gpus| self.fits(offer, tasks(gpus), gpus))?;
            return Some(NodeCapacity { tasks: tasks(gpus), gpus });
        }
        let (least, most) = match offer.required_tasks.filter(|tasks| *tasks > 0) {
            Some(tasks) => (tasks, tasks),
            None if request.tasks == 0 => (request.tasks_per_node.max(1), request.tasks_per_node.max(1)),
            None => (1, request.tasks.min(or_unlimited(request.tasks_per_node))),
        };
        let least_gpus = self.gpu_total.min(1);
        // More GPUs may bring more bound cores, or a higher maximum of memory, so fewer need not fit.
        let gpus = (least_gpus..=gpus).rev().find(|gpus| self.fits(offer, least, *gpus))?;
        let most = most.min(by_devices);
        Some(NodeCapacity { tasks: largest(least, most, |tasks| self.fits(offer, tasks, gpus))?, gpus })
    }
}

/// The largest number from `least` to `most` that fits, if all smaller ones do.
fn largest(least: u32, most: u32, fits: impl Fn(u32) -> bool) -> Option<u32> {
    if least > most || !fits(least) {
        return None;
    }
    let mut low = least;
    let mut high = most;
    while low < high {
        let middle = high - (high - low) / 2;
        if fits(middle) { low = middle } else { high = middle - 1 }
    }
    Some(low)
}

impl ShapeDemand {
    /// The requested GPUs, of any count.
    fn gpu_kinds(&self) -> GresCounts {
        self.gres(1, 1)
    }

    pub fn cores_per_node_min(&self) -> u32 {
        let request = &self.request;
        if request.counts_threads { 1 } else { request.cpus_per_task.max(request.cpus_per_node_min).max(1) }
    }

    /// A lower bound of the cores on all nodes.
    pub fn cores_min(&self) -> u64 {
        let tasks =
            if self.request.overcommits || self.request.counts_threads { 0 } else { self.request.tasks };
        u64::from(tasks) * u64::from(self.request.cpus_per_task.max(1))
    }

    /// False only if the job has no use for so many cores and bytes of a node.
    pub fn may_fit(&self, cores: u32, mem_bytes: u64, pool: &NodeCorePool) -> bool {
        let request = &self.request;
        let mem_bytes_min = match request.memory {
            MemoryRequest::PerNode(bytes) | MemoryRequest::PerCpu(bytes) => bytes,
            _ => 0,
        };
        let cores_min = if request.is_exclusive { pool.core_count() } else { self.cores_per_node_min() };
        cores >= cores_min && mem_bytes >= mem_bytes_min
    }

    /// Limits an offer to the cores near the job's GPUs, if it is bound to them.
    pub fn bind_offer(&self, offer: &mut NodeOffer, pool: &NodeCorePool) {
        if self.request.binds_cores_to_gpus && !self.request.is_exclusive && self.gpu_count(1, 1) > 0 {
            let domains = pool.domains_near(&self.gpu_kinds());
            offer.cores_near_gpus =
                domains.map(|domains| domains.into_iter().map(|(_, cores)| cores).collect());
        }
    }
}
