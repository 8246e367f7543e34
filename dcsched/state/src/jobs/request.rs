//! What a job asks for at present, after changes of its size or queue.

use super::live::LiveJob;
use crate::tables::Tables;
use dc_job::job::{Job, JobSpec, SubtaskNeed};
use dc_model::cluster::{NodeRequest, ResourceRequest, ShapeRequest};
use dc_model::{GresCounts, JobId, NodeId, Tick};
use dcsched_fit::ShapeRules;

pub fn time_limit_ns(request: &ResourceRequest) -> Option<u64> {
    match &request.own_allocation {
        Some(allocation) => allocation.time_limit_ns,
        None => request.time_limit_ns,
    }
}

pub fn can_yield_cores(live: &LiveJob, request: &ResourceRequest) -> bool {
    request.time_limit_ns.is_none()
        && request.own_allocation.is_none()
        && request.allocation.is_none()
        && live.job.is_some()
        && !live.is_gang()
}

/// The time limit of a job's allocation, or else its own; 0 if it has none.
pub fn requested_time_ns(request: &ResourceRequest) -> u64 {
    if let Some(holds) = &request.own_allocation
        && let Some(limit_ns) = holds.time_limit_ns
    {
        return limit_ns;
    }
    request.time_limit_ns.unwrap_or(0)
}

impl Tables {
    /// Whether a job names several queues, and has had no cores since it last waited.
    pub fn is_queue_undecided(&self, id: JobId) -> bool {
        let Some(entry) = self.jobs.get(id) else { return false };
        if entry.resource_request.policy().queues.is_empty()
            || entry.started_at.is_some()
            || entry.end.is_some()
        {
            return false;
        }
        if matches!(self.allocation_cpus(id), Some(held) if !held.is_empty()) {
            return false;
        }
        match self.jobs.live(id) {
            Some(live) => live.node_shares.is_empty(),
            None => true,
        }
    }

    /// The queue name to show for a job. A job that names several queues shows all, separated by commas, until it has
    /// started in one.
    #[must_use]
    pub fn queue_label(&self, id: JobId) -> String {
        let Some(entry) = self.jobs.get(id) else { return String::new() };
        if self.is_queue_undecided(id) {
            entry.resource_request.policy().queues.join(",")
        } else {
            entry.resource_request.scheduling.queue.clone()
        }
    }

    /// The names of nodes that a job is restricted to.
    pub fn node_request_of(&self, id: JobId) -> Option<&NodeRequest> {
        Some(self.jobs.get(id)?.resource_request.node_request())
    }

    /// The rules of a job's queue, or of the one in which it is being scheduled.
    pub fn shape_rules_of(&self, id: JobId) -> ShapeRules {
        let index = &self.queue_index;
        let queue = if let Some(eligibility) = self.pass.eligibility()
            && eligibility.priority_key.id == id
        {
            eligibility.queue
        } else if let Some(subqueue) = index.subqueue_of(id) {
            subqueue.queue
        } else {
            0
        };
        index.policy().queues[queue].shape_rules
    }

    /// All that a script or one task of an array asks for.
    pub fn whole_shape_request(&self, id: JobId) -> Option<ShapeRequest> {
        let held = self.durable.allocations.get(&id);
        let request = &self.jobs.get(id)?.resource_request;
        match request.shape.as_deref() {
            Some(shape) if held.is_some() || shape.has_task_allocations => Some(shape.clone()),
            _ => Some(ShapeRequest::from_equal_nodes(&held?.request, request.scheduling.mem_bytes)),
        }
    }

    /// Whether a job can yield a core to another after each subtask. A job with a time limit keeps its cores, or it
    /// could run out of time through no fault of its own.
    pub fn can_yield_cores(&self, id: JobId) -> bool {
        let Some(live) = self.jobs.live(id) else { return false };
        let entry = &self.jobs[id];
        can_yield_cores(live, &entry.resource_request)
    }

    /// Whether a job has another size than its record and the variables in it.
    #[must_use]
    pub fn is_resized(&self, id: JobId) -> bool {
        self.durable.control.resized.contains(&id)
    }

    /// Corrects the spec from the record of an array whose tasks have got allocations since its submission. These give
    /// them their cores and memory.
    pub fn with_present_size(&self, id: JobId, mut spec: JobSpec) -> JobSpec {
        let is_sized = matches!(spec.needs.first(), Some(need) if need.cores > 1 || need.mem_bytes > 0);
        if is_sized && self.has_task_allocations(id) {
            spec.needs =
                spec.needs.iter().map(|need| SubtaskNeed { cores: 1, mem_bytes: 0, ..*need }).collect();
        }
        spec
    }

    pub fn time_needed_ns(&self, now: Tick, id: JobId) -> u64 {
        let Some(entry) = self.jobs.get(id) else { return 0 };
        let ran_ns = now.saturating_sub(entry.started_at.unwrap_or(now));
        requested_time_ns(&entry.resource_request).saturating_sub(ran_ns)
    }

    /// The job, if its ranks ask for counted resources.
    pub fn job_with_gres(&self, id: JobId) -> Option<&Job> {
        self.decoded_job(id).filter(|job| !job.spec().options.resources.is_empty())
    }

    /// The counted resources that must be free on a node for one rank of a job. Allocations have a shape instead.
    pub fn gres_request(&self, id: JobId) -> Option<&GresCounts> {
        if self.durable.allocations.contains_key(&id) {
            return None;
        }
        Some(&self.job_with_gres(id)?.spec().options.resources)
    }

    pub fn is_exclusive(&self, id: JobId) -> bool {
        let Some(entry) = self.jobs.get(id) else { return false };
        entry.resource_request.nodes.exclusive
    }

    /// Whether the node's current dcd has reported that it cannot run this job.
    pub fn has_node_refused(&self, node: NodeId, id: JobId) -> bool {
        let Some(live) = self.jobs.live(id) else { return false };
        let Some((refuser, _)) = live.faults().refused_by.get(&node) else { return false };
        let Some(live_node) = self.nodes.live(node) else { return false };
        live_node.incarnation == *refuser
    }
}
