//! What jobs hold and what they have submitted, in the units of limits.

use crate::resource_amount::ResourceAmount;
use dc_model::cluster::limits::LIMITED_GPU_TYPES_MAX;
use dc_model::cluster::{LimitResource, NodeRequest, NodeSize};
use dc_model::node::gres::{GPU_KIND, SHARD_KIND, gres_request_matches};
use dc_model::{GresCounts, GresDevice};

pub const SECOND_NS: u64 = 1_000_000_000;

/// A resource that a job holds only while it runs. At a limit on it a job waits instead of being refused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum HeldResource {
    Cores,
    Gpus,
    Runs,
    Memory,
    Nodes,
    Shards,
    /// An index in `SchedulingPolicy::limited_gpu_types`.
    GpusOfType(usize),
}

impl HeldResource {
    pub fn all() -> impl Iterator<Item = Self> {
        let plain = [Self::Cores, Self::Gpus, Self::Runs, Self::Memory, Self::Nodes, Self::Shards];
        plain.into_iter().chain((0..LIMITED_GPU_TYPES_MAX).map(Self::GpusOfType))
    }

    /// The kinds of devices that limits count, each with its name in `--gres`.
    pub fn devices(gpu_types: &[String]) -> impl Iterator<Item = (Self, &str)> {
        let typed = gpu_types.iter().enumerate().map(|(at, name)| (Self::GpusOfType(at), name.as_str()));
        [(Self::Gpus, GPU_KIND), (Self::Shards, SHARD_KIND)].into_iter().chain(typed)
    }

    pub fn of_limit(resource: &LimitResource, gpu_types: &[String]) -> Option<Self> {
        match resource {
            LimitResource::Cores => Some(Self::Cores),
            LimitResource::Gpus => Some(Self::Gpus),
            LimitResource::Running => Some(Self::Runs),
            LimitResource::Memory => Some(Self::Memory),
            LimitResource::Nodes => Some(Self::Nodes),
            LimitResource::Shards => Some(Self::Shards),
            LimitResource::GpusOfType(gpu_type) => {
                let name = format!("{GPU_KIND}:{gpu_type}");
                gpu_types.iter().position(|known| *known == name).map(Self::GpusOfType)
            }
            LimitResource::Jobs
            | LimitResource::Submitted
            | LimitResource::Subtasks
            | LimitResource::Bytes
            | LimitResource::Time => None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct HeldAmounts {
    pub cores: u64,
    pub gpus: u64,
    /// 1 for a job that has cores; for an array its running tasks.
    pub runs: u64,
    pub mem_bytes: u64,
    pub nodes: u64,
    pub shards: u64,
    pub gpus_by_type: [u64; LIMITED_GPU_TYPES_MAX],
}

impl HeldAmounts {
    pub const NONE: Self = Self {
        cores: 0,
        gpus: 0,
        runs: 0,
        mem_bytes: 0,
        nodes: 0,
        shards: 0,
        gpus_by_type: [0; LIMITED_GPU_TYPES_MAX],
    };
    pub const UNLIMITED: Self = Self {
        cores: u64::MAX,
        gpus: u64::MAX,
        runs: u64::MAX,
        mem_bytes: u64::MAX,
        nodes: u64::MAX,
        shards: u64::MAX,
        gpus_by_type: [u64::MAX; LIMITED_GPU_TYPES_MAX],
    };

    pub fn of_devices(devices: &[GresDevice], gpu_types: &[String]) -> Self {
        let mut amounts = Self::default();
        for (resource, name) in HeldResource::devices(gpu_types) {
            let is_named = |device: &&GresDevice| gres_request_matches(name, (&device.kind, &device.model));
            *amounts.get_mut(resource) = devices.iter().filter(is_named).count() as u64;
        }
        amounts
    }

    /// What counts if a job takes this of a node, or with `is_whole` all its cores and devices. Devices of any type
    /// count for each type that the node may give for them.
    pub fn of_take(
        take: &ResourceAmount,
        size: Option<&NodeSize>,
        is_whole: bool,
        gpu_types: &[String],
    ) -> Self {
        let (all_cores, all_devices): (u32, &[GresDevice]) = match size {
            Some(size) => (size.cores, &size.devices),
            None => (take.cores, &[]),
        };
        let mut amounts = Self::NONE;
        if is_whole {
            amounts = Self::of_devices(all_devices, gpu_types);
            amounts.cores = all_cores.into();
        } else {
            amounts.cores = take.cores.into();
            for (resource, name) in HeldResource::devices(gpu_types) {
                *amounts.get_mut(resource) = take.most_devices_named(name, all_devices);
            }
        }
        amounts.mem_bytes = take.mem_bytes;
        amounts
    }

    /// A copy of a request that asks for no more nodes than these amounts allow.
    pub fn limit_node_request(&self, request: &NodeRequest) -> NodeRequest {
        let mut limited = request.clone();
        if let Ok(allowed) = u32::try_from(self.nodes) {
            limited.nodes_max = allowed.clamp(1, or_unlimited(request.nodes_max));
        }
        limited
    }

    pub fn get(&self, resource: HeldResource) -> u64 {
        match resource {
            HeldResource::Cores => self.cores,
            HeldResource::Gpus => self.gpus,
            HeldResource::Runs => self.runs,
            HeldResource::Memory => self.mem_bytes,
            HeldResource::Nodes => self.nodes,
            HeldResource::Shards => self.shards,
            HeldResource::GpusOfType(at) => self.gpus_by_type[at],
        }
    }

    pub fn get_mut(&mut self, resource: HeldResource) -> &mut u64 {
        match resource {
            HeldResource::Cores => &mut self.cores,
            HeldResource::Gpus => &mut self.gpus,
            HeldResource::Runs => &mut self.runs,
            HeldResource::Memory => &mut self.mem_bytes,
            HeldResource::Nodes => &mut self.nodes,
            HeldResource::Shards => &mut self.shards,
            HeldResource::GpusOfType(at) => &mut self.gpus_by_type[at],
        }
    }

    #[inline]
    fn combine(&mut self, other: &Self, operation: impl Fn(u64, u64) -> u64) {
        self.cores = operation(self.cores, other.cores);
        self.gpus = operation(self.gpus, other.gpus);
        self.runs = operation(self.runs, other.runs);
        self.mem_bytes = operation(self.mem_bytes, other.mem_bytes);
        self.nodes = operation(self.nodes, other.nodes);
        self.shards = operation(self.shards, other.shards);
        for (own, others) in self.gpus_by_type.iter_mut().zip(other.gpus_by_type) {
            *own = operation(*own, others);
        }
    }

    pub fn add(&mut self, other: &Self) {
        self.combine(other, u64::saturating_add);
    }

    /// Subtracts down to zero. An unlimited amount stays so.
    pub fn subtract(&mut self, other: &Self) {
        self.combine(other, |own, others| if own == u64::MAX { own } else { own.saturating_sub(others) });
    }

    pub fn lower_to(&mut self, other: &Self) {
        self.combine(other, u64::min);
    }

    pub fn lower(&mut self, resource: HeldResource, max: u64) {
        let own = self.get_mut(resource);
        *own = max.min(*own);
    }

    /// The first resource of which this is more than `allowed`.
    pub fn first_above(&self, allowed: &Self) -> Option<HeldResource> {
        HeldResource::all().find(|resource| self.get(*resource) > allowed.get(*resource))
    }

    /// How many times this fits into `allowed`.
    pub fn fit_count(&self, allowed: &Self) -> u32 {
        let times =
            HeldResource::all().filter_map(|resource| allowed.get(resource).checked_div(self.get(resource)));
        u32::try_from(times.min().unwrap_or(u64::MAX)).unwrap_or(u32::MAX)
    }
}

pub fn count_gpus(devices: &[GresDevice]) -> u64 {
    devices.iter().filter(|device| device.kind == GPU_KIND).count() as u64
}

pub fn has_gpus_or_shards(request: &GresCounts) -> bool {
    request.get(GPU_KIND).is_some() || request.get(SHARD_KIND).is_some()
}

/// A maximum for which 0 stands for any number.
pub fn or_unlimited(count: u32) -> u32 {
    if count == 0 { u32::MAX } else { count }
}
