//! The gather of a job: an MPI job that brings its results to one node for its merge. The gather names that job as its
//! allocation. It shares one core of each node with whatever runs there, as a direct fetch does, and so waits for no
//! other job. `early_gather.rs` is about those that start before the merge. docs/design/cluster-states.md has the rules.

use crate::cluster::Admission;
use crate::cluster::Allocations;
use crate::cluster::Nodes;
use crate::cluster::Tables;
use crate::cluster::allocations::allocation::STOPPED_BY_SIGTERM;
use crate::cluster::allocations::{NodePools, PoolCopy};
use crate::cluster::priority::policy::SECOND_NS;
use crate::cluster::request::Request;
use crate::cluster::{JobId, JobSubmission, NodeId};
use dc_job::node_pool::NodeCorePool;
use std::collections::{BTreeMap, BTreeSet};

/// The base time limit of a gather job, in ns. A second is added for every [`GATHER_BYTES_PER_S_MIN`] bytes of results.
const GATHER_BASE_TIME_NS: u64 = 60 * SECOND_NS;
const GATHER_BYTES_PER_S_MIN: u64 = 10 << 20;
pub(super) const SWITCHED_OFF: &str = "this cluster has switched it off (gather in dc.toml)";

/// The gather job that brings another job's results to one node. Stored until that job ends or gets another.
#[derive(Debug)]
pub(crate) struct GatherJob {
    pub id: JobId,

    /// Whether it was submitted before the merge was due. Only such a gather can be followed by another.
    is_early: bool,
}

impl Nodes<'_> {
    /// Whether another job, or another allocation than this job's, has the node exclusively.
    pub(super) fn is_exclusive_to_other(self, id: JobId, node: NodeId) -> bool {
        let is_alone = |other: &JobId| match self.tables.durable.allocations.get(other) {
            Some(allocation) => allocation.request.nodes.exclusive,
            None => {
                self.tables.jobs().is_exclusive(*other)
                    && !self.tables.allocations().is_inside_allocation(*other)
            }
        };
        let is_other =
            |other: &&JobId| **other != id && Some(**other) != self.tables.jobs().allocation_of(id);
        self.tables.nodes.live.get(&node).is_some_and(|node| node.jobs.iter().filter(is_other).any(is_alone))
    }
}

impl Allocations<'_> {
    /// Whether job `id` has a merge ahead, so that a job submitted into it is a gather.
    pub(crate) fn takes_gather(self, id: JobId) -> bool {
        let Some(view) =
            self.tables.jobs().get(id).filter(|_| !self.tables.durable.allocations.contains_key(&id))
        else {
            return false;
        };
        view.waits_for_merge()
            || !self.tables.jobs().is_being_stopped(id)
                && view.job().is_some_and(|job| job.spec().has_merge())
    }

    /// Whether job `id` is the gather of a job that has not ended.
    #[must_use]
    pub fn is_gather(self, id: JobId) -> bool {
        self.tables
            .jobs()
            .allocation_of(id)
            .and_then(|of| self.tables.gathers.get(&of))
            .is_some_and(|gather| gather.id == id)
    }

    /// How long a gather may take for the results that job `of` has so far, in ns.
    pub(super) fn gather_time_limit_ns(self, of: JobId) -> u64 {
        let subtasks = self
            .tables
            .jobs()
            .get(of)
            .and_then(|view| view.job())
            .into_iter()
            .flat_map(|job| &job.durable().subtasks);
        let bytes =
            subtasks.filter_map(|it| it.result.as_ref()).fold(0, |sum: u64, it| sum.saturating_add(it.len));
        GATHER_BASE_TIME_NS.saturating_add((bytes / GATHER_BYTES_PER_S_MIN).saturating_mul(SECOND_NS))
    }
}

impl Admission<'_> {
    /// Admits the gather job that collects the results of job `of`, and sets its time limit. Returns its core pools by
    /// node, or why it cannot start at once.
    pub(crate) fn admit_gather(self, of: JobId, job: &mut JobSubmission) -> Result<NodePools, String> {
        let merging =
            self.tables.jobs().get(of).filter(|view| view.uid() == job.uid).and_then(|view| view.job());
        let merging = merging.ok_or_else(|| format!("job {of} is another user's"))?;
        if !self.tables.config.allows_mpi_gather {
            return Err(SWITCHED_OFF.to_owned());
        }
        let has_ended = |id| self.tables.jobs().get(id).is_none_or(|job| job.ended_at().is_some());
        if self.tables.gathers.get(&of).is_some_and(|last| !last.is_early || !has_ended(last.id)) {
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
        let is_early = self.tables.jobs().get(of).is_some_and(|job| !job.waits_for_merge());
        let with_results: BTreeSet<NodeId> =
            merging.durable().subtasks.iter().filter(|it| it.result.is_some()).map(|it| it.node).collect();
        let mut pools = BTreeMap::new();
        for name in &request.nodes.only {
            let refused = |why: &str| format!("node {} {why}", name.escape_debug());
            let node = self
                .tables
                .nodes()
                .node_by_name(name)
                .filter(|node| self.tables.nodes().is_node_ready(*node));
            let node = node.ok_or_else(|| refused("does not answer"))?;
            if self.tables.nodes().is_exclusive_to_other(of, node) {
                return Err(refused("runs an exclusive job"));
            }
            if is_early && !self.tables.jobs().has_cores_on(of, node) {
                return Err(refused("runs no rank of the job"));
            }
            let pool = self
                .tables
                .allocations()
                .core_pool_for_job(of, node)
                .filter(|_| self.tables.rules().is_node_in_job_queue(of, node))
                .and_then(NodeCorePool::shared_single_core_pool);
            pools.insert(node, pool.ok_or_else(|| refused("is not open to the job"))?);
        }
        // One node without results is allowed: the one that receives them.
        if pools.len() < spec.needs.len()
            || !is_early && pools.keys().filter(|node| !with_results.contains(node)).count() > 1
        {
            return Err(format!("a gather has one rank on each node with results of job {of}"));
        }
        if !is_early {
            let (most_ns, limit_ns) =
                (self.tables.allocations().gather_time_limit_ns(of), &mut job.resource_request.time_limit_ns);
            *limit_ns = Some(limit_ns.map_or(most_ns, |ns| ns.min(most_ns)));
        }
        Ok(pools)
    }
}

pub(crate) fn add_gather(tables: &mut Tables, of: JobId, id: JobId, pools: NodePools) {
    let is_early = tables.jobs().get(of).is_some_and(|job| !job.waits_for_merge());
    if is_early {
        tables.early_gathers.add(id);
    }
    tables.gathers.insert(of, GatherJob { id, is_early });
    tables.allocations.remove_copy(PoolCopy::GatherOf(of));
    tables.allocations.extend_copy(PoolCopy::GatherOf(of), pools);
}

/// Stops the gather of a job that has ended, or forgets that job if it was an early gather.
pub(crate) fn end_gather(tables: &mut Tables, of: JobId) -> Vec<Request> {
    let mut requests = Vec::new();
    tables.early_gathers.remove(of);
    tables.allocations.remove_copy(PoolCopy::GatherOf(of));
    let gather = tables.gathers.remove(&of).map(|gather| gather.id);
    if let Some(id) = gather.filter(|id| tables.jobs().get(*id).is_some_and(|job| job.ended_at().is_none())) {
        requests.push(Request::StopJob {
            job: id,
            reason: STOPPED_BY_SIGTERM,
            why: format!("job {of} has ended"),
        });
    }
    requests
}

/// Stops all gather jobs after a scheduler restart, which leaves them without cores. Their dcruns then fetch the
/// results directly.
pub(crate) fn stop_gathers(tables: &mut Tables) -> Vec<Request> {
    let mut requests = Vec::new();
    let gathers = tables.durable.jobs.iter().filter(|(_, entry)| {
        entry.end.is_none()
            && entry.resource_request.step.is_none()
            && entry.resource_request.array_task.is_none()
            && entry
                .resource_request
                .allocation
                .is_some_and(|of| !tables.durable.allocations.contains_key(&of))
    });
    for id in gathers.map(|(id, _)| *id).collect::<Vec<_>>() {
        requests.push(Request::StopJob {
            job: id,
            reason: STOPPED_BY_SIGTERM,
            why: "the scheduler was restarted".to_owned(),
        });
    }
    requests
}

#[cfg(test)]
#[path = "gather_tests.rs"]
mod tests;
