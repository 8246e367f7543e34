//! The gather of a job: an MPI job that brings its results to one node while it waits for its merge. The gather names
//! that job as its allocation. It shares one core of each node with whatever runs there, as a direct fetch does, and so
//! waits for no other job. docs/design/cluster-states.md has the rules.

use super::allocation::STOPPED_BY_SIGTERM;
use crate::cluster::priority::policy::SECOND_NS;
use crate::cluster::state::core_pool::NodeCorePool;
use crate::cluster::{Cluster, ClusterAction, JobId, JobSubmission, NodeId};
use dc_model::Tick;
use std::collections::{BTreeMap, BTreeSet};

/// The base time limit of a gather job, in ns. A second is added for every [`GATHER_BYTES_PER_S_MIN`] bytes of results.
const GATHER_BASE_TIME_NS: u64 = 60 * SECOND_NS;
const GATHER_BYTES_PER_S_MIN: u64 = 10 << 20;

/// The gather job that brings another job's results to one node. Stored until the merging job ends, so that each job
/// has only one.
#[derive(Debug)]
pub(crate) struct GatherJob {
    pub id: JobId,
    pub pools: BTreeMap<NodeId, NodeCorePool>,
}

impl Cluster {
    /// Whether job `id` waits for its merge, so that a job submitted into it is a gather.
    pub(crate) fn is_merging(&self, id: JobId) -> bool {
        !self.durable.allocations.contains_key(&id) && self.job(id).is_some_and(|job| job.waits_for_merge())
    }

    /// Admits the gather job that collects the results of job `of`, and sets its time limit. Returns its core pools by
    /// node, or why it cannot start at once.
    pub(crate) fn admit_gather(
        &self,
        of: JobId,
        job: &mut JobSubmission,
    ) -> Result<BTreeMap<NodeId, NodeCorePool>, String> {
        let merging = self.job(of).filter(|view| view.uid() == job.uid).and_then(|view| view.job());
        let merging = merging.ok_or_else(|| format!("job {of} is another user's"))?;
        if !self.config.allows_mpi_gather {
            return Err("this cluster has switched it off (gather in dc.toml)".to_owned());
        }
        if self.gathers.contains_key(&of) {
            return Err(format!("job {of} has had a gather already"));
        }
        let (spec, request) = (job.decoded.spec(), &job.resource_request);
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
        let results =
            merging.durable().subtasks.iter().filter_map(|it| Some((it.node, it.result.as_ref()?.len)));
        let bytes = results.clone().fold(0, |sum: u64, (_, len)| sum.saturating_add(len));
        let with_results: BTreeSet<NodeId> = results.map(|(node, _)| node).collect();
        let mut pools = BTreeMap::new();
        for name in &request.nodes.only {
            let refused = |why: &str| format!("node {} {why}", name.escape_debug());
            let node = self.node_by_name(name).filter(|node| self.is_node_ready(*node));
            let node = node.ok_or_else(|| refused("does not answer"))?;
            if self.is_exclusive_to_other(of, node) {
                return Err(refused("runs an exclusive job"));
            }
            let pool = self
                .core_pool_for_job(of, node)
                .filter(|_| self.is_node_in_job_queue(of, node))
                .and_then(NodeCorePool::shared_single_core_pool);
            pools.insert(node, pool.ok_or_else(|| refused("is not open to the job"))?);
        }
        // One node without results is allowed: the one that receives them.
        if pools.len() < spec.needs.len()
            || pools.keys().filter(|node| !with_results.contains(node)).count() > 1
        {
            return Err(format!("a gather has one rank on each node with results of job {of}"));
        }
        let most_ns =
            GATHER_BASE_TIME_NS.saturating_add((bytes / GATHER_BYTES_PER_S_MIN).saturating_mul(SECOND_NS));
        job.resource_request.time_limit_ns =
            Some(job.resource_request.time_limit_ns.map_or(most_ns, |ns| ns.min(most_ns)));
        Ok(pools)
    }

    /// Whether another job, or another allocation than this job's, has the node exclusively.
    fn is_exclusive_to_other(&self, id: JobId, node: NodeId) -> bool {
        let is_alone = |other: &JobId| match self.durable.allocations.get(other) {
            Some(allocation) => allocation.request.nodes.exclusive,
            None => self.is_exclusive(*other) && !self.is_inside_allocation(*other),
        };
        let is_other = |other: &&JobId| **other != id && Some(**other) != self.allocation_of(id);
        self.nodes.get(&node).is_some_and(|node| node.jobs.iter().filter(is_other).any(is_alone))
    }

    /// Stops the gather of a job that has ended.
    pub(crate) fn end_gather(&mut self, now: Tick, of: JobId, out: &mut Vec<ClusterAction>) {
        let gather = self.gathers.remove(&of).map(|gather| gather.id);
        if let Some(id) = gather.filter(|id| self.job(*id).is_some_and(|job| job.ended_at().is_none())) {
            self.stop_job(now, id, STOPPED_BY_SIGTERM, format!("job {of} has ended"), out);
        }
    }

    /// Stops all gather jobs after a scheduler restart, which leaves them without cores. Their dcruns then fetch the
    /// results directly.
    pub(crate) fn stop_gathers(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        let gathers = self.durable.jobs.iter().filter(|(_, entry)| {
            entry.end.is_none()
                && entry.resource_request.step.is_none()
                && entry
                    .resource_request
                    .allocation
                    .is_some_and(|of| !self.durable.allocations.contains_key(&of))
        });
        for id in gathers.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.stop_job(now, id, STOPPED_BY_SIGTERM, "the scheduler was restarted".to_owned(), out);
        }
    }
}

#[cfg(test)]
#[path = "gather_tests.rs"]
mod tests;
