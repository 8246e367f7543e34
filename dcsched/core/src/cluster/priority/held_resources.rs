//! What jobs hold, and what they need to start, in the units of limits: cores, GPUs and runs.

use super::limits::LimitedResource;
use crate::cluster::{Cluster, JobId, JobSubmission, NodeId};
use crate::job::Job;
use dc_model::node::gres::GPU_KIND;
use dc_model::{GresCounts, GresDevice};

pub(crate) fn count_gpus(devices: &[GresDevice]) -> u64 {
    devices.iter().filter(|device| device.kind == GPU_KIND).count() as u64
}

fn requested_gpus(request: &GresCounts) -> u64 {
    request.get(GPU_KIND).unwrap_or(0).into()
}

impl Cluster {
    /// Whether a job is an array whose tasks get their cores one by one.
    pub(crate) fn is_scheduled_per_task(&self, id: JobId) -> bool {
        self.is_array(id) && !self.allocations.contains_key(&id)
    }

    /// How many runs a job counts as against limits on running jobs. An allocation's runs count while its nodes are
    /// disconnected, too.
    pub(crate) fn runs_held(&self, id: JobId) -> u64 {
        if let Some(holds) = self.allocation_cpus(id) {
            return if holds.is_empty() { 0 } else { self.array_lane_count(id).into() };
        }
        let Some(live) = self.jobs.get(&id).filter(|live| !live.node_shares.is_empty()) else { return 0 };
        match live.job.as_ref().map(|job| job.spec()).filter(|spec| spec.options.array.is_some()) {
            None => 1,
            Some(_) if self.is_exclusive(id) => live.node_shares.node_count().into(),
            Some(spec) => {
                live.node_shares.cores().div_ceil(spec.needs.first().map_or(1, |it| it.cores.max(1))).into()
            }
        }
    }

    /// The GPUs that a job has, or its allocation.
    #[must_use]
    pub fn gpus_held(&self, id: JobId) -> u64 {
        match self.durable.allocations.get(&id) {
            Some(held) => held.devices.values().map(|devices| count_gpus(devices)).sum(),
            None => self.jobs.get(&id).map_or(0, |live| live.node_shares.gpus()),
        }
    }

    fn gpus_of_node(&self, node: NodeId) -> u64 {
        self.nodes.get(&node).map_or(0, |node| count_gpus(&node.cores.device_pool.all))
    }

    /// The smallest GPU count among these nodes that is at least `asked`; `asked` if no node has that many.
    fn smallest_node_gpus(&self, nodes: impl Iterator<Item = NodeId>, asked: u64) -> u64 {
        let mut fewest = None;
        for gpus in nodes.map(|node| self.gpus_of_node(node)).filter(|gpus| *gpus >= asked) {
            if gpus == asked {
                return asked;
            }
            fewest = Some(fewest.map_or(gpus, |fewest| gpus.min(fewest)));
        }
        fewest.unwrap_or(asked)
    }

    /// The least amount of cores, GPUs or runs that a job must be allowed to add in order to start anything now.
    pub(crate) fn min_amount_to_start(&self, id: JobId, kind: LimitedResource) -> u64 {
        match kind {
            LimitedResource::Cores => self.min_cores_to_start(id),
            LimitedResource::Gpus => self.min_gpus_to_start(id),
            LimitedResource::Runs if self.is_scheduled_per_task(id) => 1,
            LimitedResource::Runs if self.runs_held(id) > 0 => 0,
            LimitedResource::Runs => self.array_lane_count(id).into(),
        }
    }

    fn min_gpus_to_start(&self, id: JobId) -> u64 {
        let asked = self.gres_request(id).map_or(0, requested_gpus);
        if let Some(held) = self.durable.allocations.get(&id) {
            let nodes = self
                .nodes
                .keys()
                .copied()
                .filter(|node| self.is_node_eligible(id, &held.request.nodes, *node));
            return held.missing_node_count() as u64
                * if held.request.cores == 0 { self.smallest_node_gpus(nodes, asked) } else { asked };
        }
        let nodes = self.nodes_needed(id);
        asked * u64::from(self.job_with_gres(id).and_then(Job::gang_size).unwrap_or(nodes).max(1))
    }

    /// The fewest GPUs that a submitted job can start with.
    pub(crate) fn gpus_at_start(&self, job: &JobSubmission, queue: usize) -> u64 {
        let (spec, request) = (job.decoded.spec(), &job.resource_request);
        let Some(holds) = &request.own_allocation else {
            let ranks = if spec.is_gang() { spec.options.ranks } else { request.nodes.nodes_min };
            return requested_gpus(&spec.options.resources) * u64::from(ranks.max(1));
        };
        let asked = requested_gpus(&holds.resources);
        let nodes = self.nodes_in_queue(queue).filter(|node| holds.nodes.allows_node(self.node_name(*node)));
        u64::from(holds.nodes.nodes_min)
            * if holds.cores == 0 { self.smallest_node_gpus(nodes, asked) } else { asked }
    }

    /// How many groups of `ranks` ranks fit into the GPU limit of the job being scheduled.
    pub(crate) fn fit_count_in_gpu_limit(&self, id: JobId, ranks: u32) -> u32 {
        let left = self
            .queue_index
            .eligibility
            .map(|eligibility| eligibility.gpus_left)
            .filter(|left| *left < u64::MAX);
        let times =
            left.and_then(|left| left.checked_div(requested_gpus(self.gres_request(id)?) * u64::from(ranks)));
        times.and_then(|times| u32::try_from(times).ok()).unwrap_or(u32::MAX)
    }

    /// Whether the limits of the job being scheduled allow all GPUs of a node, which come with a whole node.
    pub(crate) fn is_within_gpu_limit(&self, id: JobId, node: NodeId) -> bool {
        self.queue_index.eligibility.filter(|eligibility| eligibility.gpus_left < u64::MAX).is_none_or(
            |eligibility| {
                let whole = self.durable.allocations.get(&id).filter(|held| held.request.cores == 0);
                whole.is_none_or(|held| {
                    self.gpus_of_node(node) * held.missing_node_count() as u64 <= eligibility.gpus_left
                })
            },
        )
    }
}
