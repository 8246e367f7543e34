//! What jobs hold, and what they need to start, in the units of limits: cores, GPUs and runs.

use super::charge::asks_for_shards;
use super::limits::LimitedResource;
use crate::cluster::Admission;
use crate::cluster::Allocations;
use crate::cluster::Queues;
use crate::cluster::{JobId, JobKind, JobSubmission, NodeId};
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
    pub(crate) fn runs_held(self, id: JobId) -> u64 {
        if let Some(holds) = self.tables.jobs().allocation_cpus(id) {
            return if holds.is_empty() { 0 } else { self.array_lane_count(id).into() };
        }
        if self.tables.allocations.has_any_of_tasks(id) {
            return self.of_job(id).count() as u64;
        }
        let Some(live) = self.tables.jobs.live.get(&id).filter(|live| !live.node_shares.is_empty()) else {
            return 0;
        };
        match live.job.as_ref().map(|job| job.spec()).filter(|spec| spec.options.array.is_some()) {
            None => 1,
            Some(_) if self.tables.jobs().is_exclusive(id) => live.node_shares.node_count().into(),
            Some(spec) => {
                live.node_shares.cores().div_ceil(spec.needs.first().map_or(1, |it| it.cores.max(1))).into()
            }
        }
    }

    /// The GPUs that a job has, or its allocation.
    #[must_use]
    pub fn gpus_held(self, id: JobId) -> u64 {
        let holdings = self.of_job(id).flat_map(|allocation| allocation.holdings());
        let mut gpus = holdings.map(|held| count_gpus(held.devices)).sum();
        // A script's node share is a part of its allocation.
        if !self.tables.allocations.has_own(id)
            && let Some(live) = self.tables.jobs.live.get(&id)
        {
            gpus += live.node_shares.gpus();
        }
        gpus
    }
}

impl Admission<'_> {
    /// The fewest GPUs that a submitted job can start with.
    pub(crate) fn gpus_at_start(self, job: &JobSubmission, queue: usize) -> u64 {
        let (spec, request) = (job.decoded.spec(), &job.resource_request);
        if let Some(demand) = self.submitted_demand(request, queue) {
            let may_have = demand.request.has_gres() || demand.request.is_exclusive;
            return if may_have {
                self.expected_shape(request, &demand, queue).iter().map(|it| it.gpus).sum()
            } else {
                0
            };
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
        let entry = self.tables.durable.jobs.get(&id);
        self.min_gpus_to_start(id) > 0
            || entry.is_some_and(|entry| {
                asks_for_shards(&entry.resource_request, self.tables.jobs().gres_request(id))
            })
    }

    fn min_gpus_to_start(self, id: JobId) -> u64 {
        if self.tables.durable.allocations.get(&id).is_some_and(|held| held.missing_node_count() == 0) {
            return 0;
        }
        if let Some(demand) = self.tables.placement().shape_demand(id) {
            let request = &demand.request;
            let tasks = request.tasks.max(request.nodes_min.saturating_mul(if request.tasks == 0 {
                request.tasks_per_node.max(1)
            } else {
                1
            }));
            let mut per_node = requested_gpus(&request.gres_per_node);
            if request.is_exclusive {
                // A whole node comes with all its GPUs.
                let is_eligible = |node: &&NodeId| {
                    self.tables
                        .jobs()
                        .node_request_of(id)
                        .is_some_and(|it| self.tables.placement().is_node_eligible(id, it, **node))
                };
                let offers =
                    self.tables.nodes.live.keys().filter(is_eligible).filter_map(|node| {
                        Some(demand.idle_offer(*node, self.tables.nodes().node_size(*node)?))
                    });
                let fewest =
                    offers.filter(|offer| demand.capacity(offer).is_some()).map(|offer| offer.all_gpus).min();
                per_node = per_node.max(fewest.unwrap_or(0).into());
            }
            let in_all =
                requested_gpus(&request.gres_per_task) * u64::from(tasks) + u64::from(request.gpu_total());
            return (per_node * u64::from(request.nodes_min)).max(in_all);
        }
        let asked = self.tables.jobs().gres_request(id).map_or(0, requested_gpus);
        let nodes = self.tables.placement().nodes_needed(id);
        asked
            * u64::from(self.tables.jobs().job_with_gres(id).and_then(Job::gang_size).unwrap_or(nodes).max(1))
    }

    /// How many groups of `ranks` ranks fit into the GPU limit of the job being scheduled.
    pub(crate) fn fit_count_in_gpu_limit(self, id: JobId, ranks: u32) -> u32 {
        let left = self
            .tables
            .pass
            .eligibility
            .map(|eligibility| eligibility.gpus_left)
            .filter(|left| *left < u64::MAX);
        let times = left.and_then(|left| {
            left.checked_div(requested_gpus(self.tables.jobs().gres_request(id)?) * u64::from(ranks))
        });
        times.and_then(|times| u32::try_from(times).ok()).unwrap_or(u32::MAX)
    }
}
