//! What jobs hold, and what they need to start, in the units of limits: cores, GPUs and runs.

use super::limits::Held;
use super::{Cluster, JobId, NodeId, Submission};
use crate::job::Job;
use dc_model::resources::GPU;
use dc_model::{Counts, Device};

pub(super) fn gpus_among(devices: &[Device]) -> u64 {
    devices.iter().filter(|device| device.kind == GPU).count() as u64
}

fn gpus_in(request: &Counts) -> u64 {
    request.get(GPU).unwrap_or(0).into()
}

impl Cluster {
    /// Whether a job is an array whose tasks get their cores one by one.
    pub(super) fn runs_by_task(&self, id: JobId) -> bool {
        self.is_array(id) && !self.allocations.contains_key(&id)
    }

    /// How many runs a job counts as against limits on running jobs. An allocation's runs count while its nodes are
    /// disconnected, too.
    pub(super) fn runs_held(&self, id: JobId) -> u64 {
        if let Some(holds) = self.holds(id) {
            return if holds.is_empty() { 0 } else { self.lanes(id).into() };
        }
        let Some(live) = self.jobs.get(&id).filter(|live| !live.parts.is_empty()) else { return 0 };
        match live.job.as_ref().map(|job| job.spec()).filter(|spec| spec.options.array.is_some()) {
            None => 1,
            Some(_) if self.is_exclusive(id) => live.parts.nodes().into(),
            Some(spec) => {
                live.parts.cores().div_ceil(spec.needs.first().map_or(1, |it| it.cores.max(1))).into()
            }
        }
    }

    /// The GPUs that a job has, or its allocation.
    #[must_use]
    pub fn gpus_held(&self, id: JobId) -> u64 {
        match self.durable.allocations.get(&id) {
            Some(held) => held.devices.values().map(|devices| gpus_among(devices)).sum(),
            None => self.jobs.get(&id).map_or(0, |live| live.parts.gpus()),
        }
    }

    fn gpus_of_node(&self, node: NodeId) -> u64 {
        self.nodes.get(&node).map_or(0, |node| gpus_among(&node.cores.stock.all))
    }

    /// The smallest GPU count among these nodes that is not below the request.
    fn fewest_gpus(&self, nodes: impl Iterator<Item = NodeId>, asked: u64) -> u64 {
        let mut fewest = None;
        for gpus in nodes.map(|node| self.gpus_of_node(node)).filter(|gpus| *gpus >= asked) {
            if gpus == asked {
                return asked;
            }
            fewest = Some(fewest.map_or(gpus, |fewest| gpus.min(fewest)));
        }
        fewest.unwrap_or(asked)
    }

    /// The smallest amount of this resource that a job can add now.
    pub(super) fn least(&self, id: JobId, kind: Held) -> u64 {
        match kind {
            Held::Cores => self.least_cores(id),
            Held::Gpus => self.least_gpus(id),
            Held::Runs if self.runs_by_task(id) => 1,
            Held::Runs if self.runs_held(id) > 0 => 0,
            Held::Runs => self.lanes(id).into(),
        }
    }

    fn least_gpus(&self, id: JobId) -> u64 {
        let asked = self.request(id).map_or(0, gpus_in);
        if let Some(held) = self.durable.allocations.get(&id) {
            let nodes =
                self.nodes.keys().copied().filter(|node| self.is_asked_for(id, &held.wants.nodes, *node));
            return held.missing() as u64
                * if held.wants.cores == 0 { self.fewest_gpus(nodes, asked) } else { asked };
        }
        let nodes = self.nodes_needed(id);
        asked * u64::from(self.counting(id).and_then(Job::gang_size).unwrap_or(nodes).max(1))
    }

    /// The fewest GPUs that a submitted job can start with.
    pub(super) fn gpus_at_start(&self, job: &Submission, queue: usize) -> u64 {
        let (spec, wants) = (job.told.spec(), &job.wants);
        let Some(holds) = &wants.holds else {
            let ranks = if spec.is_gang() { spec.options.ranks } else { wants.nodes.nodes_min };
            return gpus_in(&spec.options.resources) * u64::from(ranks.max(1));
        };
        let asked = gpus_in(&holds.resources);
        let nodes = self.nodes_of(queue).filter(|node| holds.nodes.allows(self.name_of(*node)));
        u64::from(holds.nodes.nodes_min)
            * if holds.cores == 0 { self.fewest_gpus(nodes, asked) } else { asked }
    }

    /// How many times the GPUs of this many ranks fit into the limits of the job being scheduled.
    pub(super) fn times_within_gpu_limit(&self, id: JobId, ranks: u32) -> u32 {
        let left = self.order.gate.map(|gate| gate.gpus_left).filter(|left| *left < u64::MAX);
        let times = left.and_then(|left| left.checked_div(gpus_in(self.request(id)?) * u64::from(ranks)));
        times.and_then(|times| u32::try_from(times).ok()).unwrap_or(u32::MAX)
    }

    /// Whether the limits of the job being scheduled allow all GPUs of a node, which come with a whole node.
    pub(super) fn is_within_gpu_limit(&self, id: JobId, node: NodeId) -> bool {
        self.order.gate.filter(|gate| gate.gpus_left < u64::MAX).is_none_or(|gate| {
            let whole = self.durable.allocations.get(&id).filter(|held| held.wants.cores == 0);
            whole.is_none_or(|held| self.gpus_of_node(node) * held.missing() as u64 <= gate.gpus_left)
        })
    }
}
