//! The gather of a job: an MPI job that brings its results to one node for its merge. The gather names that job as its
//! allocation. It shares one core of each node with whatever runs there, as a direct fetch does, and so waits for no
//! other job. `early_gather.rs` is about those that start before the merge. docs/design/cluster-states.md has the rules.

use crate::cluster::Cluster;
use crate::cluster::ClusterAction;
use crate::cluster::allocations::allocation::STOPPED_BY_SIGTERM;
use crate::cluster::allocations::{NodePools, PoolCopy};
use crate::cluster::priority::policy::SECOND_NS;
use crate::cluster::{JobId, JobSubmission, NodeId, Tables};
use dc_job::node_pool::NodeCorePool;
use dc_model::Tick;
use dc_model::cluster::control::RebootStage;
use std::collections::{BTreeMap, BTreeSet};

/// The base time limit of a gather job, in ns. A second is added for every [`GATHER_BYTES_PER_S_MIN`] bytes of results.
const GATHER_BASE_TIME_NS: u64 = 60 * SECOND_NS;
const GATHER_BYTES_PER_S_MIN: u64 = 10 << 20;
pub(super) const SWITCHED_OFF: &str = "this cluster has switched it off (gather in dc.toml)";

/// The gather job that brings another job's results to one node. Stored until that job ends or gets another.
#[derive(Debug)]
struct GatherJob {
    id: JobId,
    /// Whether it was submitted before the merge was due. Only such a gather can be followed by another.
    is_early: bool,
}

#[derive(Default, Debug)]
pub(crate) struct GatherJobs {
    /// The key is the job whose results the gather collects.
    by_job: BTreeMap<JobId, GatherJob>,
}

impl GatherJobs {
    #[inline]
    pub fn has_gather_of(&self, id: JobId) -> bool {
        self.by_job.contains_key(&id)
    }
}

impl Tables {
    /// Whether another job, or another allocation than this job's, has the node exclusively.
    pub(super) fn is_exclusive_to_other(&self, id: JobId, node: NodeId) -> bool {
        let Some(live_node) = self.nodes.live(node) else { return false };
        let own_allocation = self.allocation_of(id);
        for &other in &live_node.jobs {
            if other == id || Some(other) == own_allocation {
                continue;
            }
            let is_exclusive = match self.durable.allocations.get(&other) {
                Some(allocation) => allocation.request.nodes.exclusive,
                None => self.is_exclusive(other) && !self.is_inside_allocation(other),
            };
            if is_exclusive {
                return true;
            }
        }
        false
    }

    /// Whether job `id` has a merge ahead, so that a job submitted into it is a gather.
    pub(crate) fn takes_gather(&self, id: JobId) -> bool {
        let Some(view) = self.job(id) else { return false };
        if self.durable.allocations.contains_key(&id) {
            return false;
        }
        if view.waits_for_merge() {
            return true;
        }
        !self.is_being_stopped(id) && matches!(view.job(), Some(job) if job.spec().has_merge())
    }

    /// Whether job `id` is the gather of a job that has not ended.
    #[must_use]
    pub fn is_gather(&self, id: JobId) -> bool {
        let Some(of) = self.allocation_of(id) else { return false };
        matches!(self.gathers.by_job.get(&of), Some(gather) if gather.id == id)
    }

    /// How long a gather may take for the results that job `of` has so far, in ns.
    pub(super) fn gather_time_limit_ns(&self, of: JobId) -> u64 {
        let Some(job) = self.decoded_job(of) else { return GATHER_BASE_TIME_NS };
        let mut bytes = 0u64;
        for subtask in &job.durable().subtasks {
            if let Some(result) = &subtask.result {
                bytes = bytes.saturating_add(result.len);
            }
        }
        GATHER_BASE_TIME_NS.saturating_add((bytes / GATHER_BYTES_PER_S_MIN).saturating_mul(SECOND_NS))
    }

    /// Admits the gather job that collects the results of job `of`, and sets its time limit. Returns its core pools by
    /// node, or why it cannot start at once.
    pub(crate) fn admit_gather(&self, of: JobId, job: &mut JobSubmission) -> Result<NodePools, String> {
        let own = self.job(of).filter(|view| view.uid() == job.uid);
        let Some(merging) = own.and_then(|view| view.job()) else {
            return Err(format!("job {of} is another user's"));
        };
        if !self.config.allows_mpi_gather {
            return Err(SWITCHED_OFF.to_owned());
        }
        if let Some(last) = self.gathers.by_job.get(&of)
            && (!last.is_early || is_before_its_end(self, last.id))
        {
            return Err(format!("job {of} has had a gather already"));
        }
        let spec = job.decoded.spec();
        let request = &mut *job.resource_request;
        let is_gather = spec.may_span_nodes()
            && !spec.has_merge()
            && spec.needs.len() == request.nodes.only.len()
            && spec.needs.iter().all(|need| need.cores == 1 && need.mem_bytes == 0)
            && spec.options.resources.is_empty()
            && request.own_allocation.is_none()
            && request.waits.is_empty();
        if !is_gather {
            return Err(format!("job {of} is no allocation: only the gather of its results runs in it"));
        }
        let is_early = is_before_merge(self, of);
        let mut pools = BTreeMap::new();
        for name in &request.nodes.only {
            match self.gather_pool(of, name, is_early) {
                Ok((node, pool)) => pools.insert(node, pool),
                Err(why) => return Err(format!("node {} {why}", name.escape_debug())),
            };
        }
        let with_results = merging.durable().subtasks.iter().filter(|subtask| subtask.result.is_some());
        let result_nodes: BTreeSet<NodeId> = with_results.map(|subtask| NodeId(subtask.node)).collect();
        let other_node_count = pools.keys().filter(|node| !result_nodes.contains(node)).count();
        // One node without results is allowed: the one that receives them.
        if pools.len() < spec.needs.len() || (!is_early && other_node_count > 1) {
            return Err(format!("a gather has one rank on each node with results of job {of}"));
        }
        if !is_early {
            let max_ns = self.gather_time_limit_ns(of);
            request.time_limit_ns = Some(request.time_limit_ns.unwrap_or(max_ns).min(max_ns));
        }
        Ok(pools)
    }

    /// Returns the named node and the pool that the gather of job `of` gets there, or what is wrong with that node.
    fn gather_pool(
        &self,
        of: JobId,
        name: &str,
        is_early: bool,
    ) -> Result<(NodeId, NodeCorePool), &'static str> {
        let node = match self.node_by_name(name) {
            Some(node) if self.is_node_ready(node) => node,
            _ => return Err("does not answer"),
        };
        if let Some(RebootStage::Rebooting(_)) = self.reboot_stage(node) {
            return Err("is being rebooted");
        }
        if self.is_exclusive_to_other(of, node) {
            return Err("runs an exclusive job");
        }
        if is_early && self.cores_on(of, node) == 0 {
            return Err("runs no rank of the job");
        }
        if let Some(pool) = self.core_pool_for_job(of, node)
            && self.is_node_in_job_queue(of, node)
            && let Some(shared) = pool.shared_single_core_pool()
        {
            return Ok((node, shared));
        }
        Err("is not open to the job")
    }
}

fn is_before_merge(tables: &Tables, id: JobId) -> bool {
    matches!(tables.job(id), Some(view) if !view.waits_for_merge())
}

/// Whether a job is known, and its end is not even recorded.
fn is_before_its_end(tables: &Tables, id: JobId) -> bool {
    matches!(tables.job(id), Some(view) if view.ended_at().is_none())
}

pub(crate) fn add_gather(tables: &mut Tables, of: JobId, id: JobId, pools: NodePools) {
    let is_early = is_before_merge(tables, of);
    if is_early {
        tables.early_gathers.add(id);
    }
    tables.gathers.by_job.insert(of, GatherJob { id, is_early });
    tables.allocations.remove_copy(PoolCopy::GatherOf(of));
    tables.allocations.extend_copy(PoolCopy::GatherOf(of), pools);
}

impl Cluster {
    /// Stops the gather of a job that has ended, or forgets that job if it was an early gather.
    pub(crate) fn end_gather(&mut self, now: Tick, of: JobId, out: &mut Vec<ClusterAction>) {
        self.tables.early_gathers.remove(of);
        self.tables.allocations.remove_copy(PoolCopy::GatherOf(of));
        let Some(gather) = self.tables.gathers.by_job.remove(&of) else { return };
        if is_before_its_end(&self.tables, gather.id) {
            self.stop_job(now, gather.id, STOPPED_BY_SIGTERM, format!("job {of} has ended"), out);
        }
    }

    /// Stops all gather jobs after a scheduler restart, which leaves them without cores. Their dcruns then fetch the
    /// results directly.
    pub(crate) fn stop_gathers(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        for job in Vec::from_iter(self.tables.jobs.ids()) {
            let entry = &self.tables.jobs[job];
            let request = &entry.resource_request;
            if entry.end.is_none()
                && request.step.is_none()
                && request.array_task.is_none()
                && let Some(of) = request.allocation
                && !self.tables.durable.allocations.contains_key(&of)
            {
                let why = "the scheduler was restarted".to_owned();
                self.stop_job(now, job, STOPPED_BY_SIGTERM, why, out);
            }
        }
    }
}

#[cfg(test)]
#[path = "gather_tests.rs"]
mod tests;
