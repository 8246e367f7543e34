//! What jobs hold, and what they need to start, in the units of limits: cores, GPUs and runs.

use super::charge::asks_for_shards;
use super::limits::LimitedResource;
use crate::cluster::shape::ShapeDemand;
use crate::cluster::{Admission, Allocations, JobId, JobKind, JobSubmission, NodeId, Queues};
use dc_job::job::Job;
use dc_model::node::gres::GPU_KIND;
use dc_model::{GresCounts, GresDevice};

pub(crate) fn count_gpus(devices: &[GresDevice]) -> u64 {
    devices.iter().filter(|device| device.kind == GPU_KIND).count() as u64
}

fn requested_gpus(request: &GresCounts) -> u64 {
    request.get(GPU_KIND).unwrap_or(0).into()
}

impl Allocations<'_> {
    /// How many runs a job counts as against limits on running jobs. An allocation's runs count while its nodes are
    /// disconnected, too.
    pub(super) fn runs_held(self, id: JobId) -> u64 {
        if let Some(holds) = self.tables.jobs().allocation_cpus(id) {
            return if holds.is_empty() { 0 } else { self.array_lane_count(id).into() };
        }
        if self.tables.allocations.has_any_of_tasks(id) {
            return self.of_job(id).count() as u64;
        }
        let Some(live) = self.tables.jobs.live(id) else { return 0 };
        if live.node_shares.is_empty() {
            return 0;
        }
        let Some(job) = &live.job else { return 1 };
        if job.spec().options.array.is_none() {
            return 1;
        }
        if self.tables.jobs().is_exclusive(id) {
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
    pub fn gpus_held(self, id: JobId) -> u64 {
        let holdings = self.of_job(id).flat_map(|allocation| allocation.holdings());
        let mut gpus = holdings.map(|held| count_gpus(held.devices)).sum();
        // A script's node share is a part of its allocation.
        if !self.tables.allocations.has_own(id)
            && let Some(live) = self.tables.jobs.live(id)
        {
            gpus += live.node_shares.gpus();
        }
        gpus
    }
}

impl Admission<'_> {
    /// The fewest GPUs that a submitted job can start with.
    pub(crate) fn gpus_at_start(self, job: &JobSubmission, queue: usize) -> u64 {
        let spec = job.decoded.spec();
        let request = &job.resource_request;
        if let Some(demand) = self.submitted_demand(request, queue) {
            if !demand.request.has_gres() && !demand.request.is_exclusive {
                return 0;
            }
            return self.expected_shape(request, &demand, queue).iter().map(|part| part.gpus).sum();
        }
        let ranks = if spec.is_gang() { spec.options.ranks } else { request.nodes.nodes_min };
        requested_gpus(&spec.options.resources) * u64::from(ranks.max(1))
    }
}

impl Queues<'_> {
    /// Whether a job is an array whose tasks get their cores one by one.
    pub(crate) fn is_scheduled_per_task(self, id: JobId) -> bool {
        self.tables.jobs().decoded_kind(id) == Some(JobKind::Array) && !self.tables.allocations.has_own(id)
    }

    /// The least amount of cores, GPUs or runs that a job must be allowed to add in order to start anything now.
    pub(crate) fn min_amount_to_start(self, id: JobId, kind: LimitedResource) -> u64 {
        match kind {
            LimitedResource::Cores => self.tables.rules().min_cores_to_start(id),
            LimitedResource::Gpus => self.min_gpus_to_start(id),
            LimitedResource::Runs if self.is_scheduled_per_task(id) => 1,
            LimitedResource::Runs if self.tables.allocations().runs_held(id) > 0 => 0,
            LimitedResource::Runs => self.tables.allocations().array_lane_count(id).into(),
        }
    }

    /// Whether a job can start nothing without GPUs or shards.
    pub(crate) fn needs_gpus(self, id: JobId) -> bool {
        if self.min_gpus_to_start(id) > 0 {
            return true;
        }
        let Some(entry) = self.tables.durable.jobs.get(&id) else { return false };
        asks_for_shards(&entry.resource_request, self.tables.jobs().gres_request(id))
    }

    fn min_gpus_to_start(self, id: JobId) -> u64 {
        if let Some(held) = self.tables.durable.allocations.get(&id)
            && held.missing_node_count() == 0
        {
            return 0;
        }
        if let Some(demand) = self.tables.placement().shape_demand(id) {
            return self.min_gpus_of_shape(id, &demand);
        }
        let jobs = self.tables.jobs();
        let Some(per_rank) = jobs.gres_request(id) else { return 0 };
        let ranks = match jobs.job_with_gres(id).and_then(Job::gang_size) {
            Some(ranks) => ranks,
            None => self.tables.placement().nodes_needed(id),
        };
        requested_gpus(per_rank) * u64::from(ranks.max(1))
    }

    fn min_gpus_of_shape(self, id: JobId, demand: &ShapeDemand) -> u64 {
        let request = &demand.request;
        let tasks = match request.tasks {
            0 => request.nodes_min.saturating_mul(request.tasks_per_node.max(1)),
            tasks => tasks.max(request.nodes_min),
        };
        let mut per_node = requested_gpus(&request.gres_per_node);
        if request.is_exclusive {
            // A whole node comes with all its GPUs.
            per_node = per_node.max(self.fewest_gpus_of_suitable_node(id, demand).unwrap_or(0).into());
        }
        let in_all =
            requested_gpus(&request.gres_per_task) * u64::from(tasks) + u64::from(request.gpu_total());
        (per_node * u64::from(request.nodes_min)).max(in_all)
    }

    fn fewest_gpus_of_suitable_node(self, id: JobId, demand: &ShapeDemand) -> Option<u32> {
        let request = self.tables.jobs().node_request_of(id)?;
        let is_eligible = self.tables.placement().node_eligibility(id, request);
        let gpus_if_suitable = |node: &NodeId| {
            let offer = demand.idle_offer(*node, self.tables.nodes().node_size(*node)?);
            demand.capacity(&offer)?;
            Some(offer.all_gpus)
        };
        self.tables
            .nodes
            .all_live()
            .keys()
            .filter(|node| is_eligible(**node))
            .filter_map(gpus_if_suitable)
            .min()
    }

    /// How many groups of `ranks` ranks fit into the GPU limit of the job being scheduled.
    pub(crate) fn fit_count_in_gpu_limit(self, id: JobId, ranks: u32) -> u32 {
        if let Some(eligibility) = self.tables.pass.eligibility()
            && eligibility.gpus_left < u64::MAX
            && let Some(per_rank) = self.tables.jobs().gres_request(id)
            && let Some(times) =
                eligibility.gpus_left.checked_div(requested_gpus(per_rank) * u64::from(ranks))
        {
            return u32::try_from(times).unwrap_or(u32::MAX);
        }
        u32::MAX
    }
}
