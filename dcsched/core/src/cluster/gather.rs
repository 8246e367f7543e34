//! The gather of a job: an MPI job that brings its results to one node while it waits for its merge. The gather names
//! that job as its allocation. It shares one core of each node with whatever runs there, as a direct fetch does, and so
//! waits for no other job. docs/design/cluster-states.md has the rules.

use super::allocation::STOPPED;
use super::cores::Cores;
use super::policy::SECOND_NS;
use super::{Action, Cluster, JobId, NodeId, Submission};
use dc_model::Tick;
use std::collections::{BTreeMap, BTreeSet};

/// A gather may take this long, plus a second for every [`GATHER_BYTES_PER_S_MIN`] bytes of results.
const TIME_NS: u64 = 60 * SECOND_NS;
const RATE_MIN: u64 = 10 << 20;

/// A job's gather. Stored until the merging job ends, so that each job has only one.
#[derive(Debug)]
pub(super) struct Gather {
    pub id: JobId,
    pub pools: BTreeMap<NodeId, Cores>,
}

impl Cluster {
    /// Whether job `id` waits for its merge, so that a job submitted into it is a gather.
    pub(super) fn is_merging(&self, id: JobId) -> bool {
        !self.durable.allocations.contains_key(&id) && self.job(id).is_some_and(|job| job.waits_for_merge())
    }

    /// Returns the cores for the gather of job `of`, or why it cannot start at once. Sets the gather's time limit.
    pub(super) fn admit_gather(
        &self,
        of: JobId,
        job: &mut Submission,
    ) -> Result<BTreeMap<NodeId, Cores>, String> {
        let merging = self.job(of).filter(|view| view.uid() == job.uid).and_then(|view| view.job());
        let merging = merging.ok_or_else(|| format!("job {of} is another user's"))?;
        if self.gathers.contains_key(&of) {
            return Err(format!("job {of} has had a gather already"));
        }
        let (spec, wants) = (job.told.spec(), &job.wants);
        let is_gather = spec.may_spread()
            && !spec.has_merge()
            && spec.needs.len() == wants.nodes.only.len()
            && spec.needs.iter().all(|need| need.cores == 1 && need.mem_bytes == 0)
            && spec.options.resources.is_empty()
            && wants.holds.is_none()
            && wants.waits.is_empty();
        if !is_gather {
            return Err(format!("job {of} is no allocation: only the gather of its results runs in it"));
        }
        let results =
            merging.durable().entries.iter().filter_map(|it| Some((it.node, it.result.as_ref()?.len)));
        let bytes = results.clone().fold(0, |sum: u64, (_, len)| sum.saturating_add(len));
        let with_results: BTreeSet<NodeId> = results.map(|(node, _)| node).collect();
        let mut pools = BTreeMap::new();
        for name in &wants.nodes.only {
            let refused = |why: &str| format!("node {} {why}", name.escape_debug());
            let node = self.node_by_name(name).filter(|node| self.is_ready(*node));
            let node = node.ok_or_else(|| refused("does not answer"))?;
            if self.is_kept_from(of, node) {
                return Err(refused("runs an exclusive job"));
            }
            let pool = self.pool(of, node).filter(|_| self.is_in_queue(of, node)).and_then(Cores::one_shared);
            pools.insert(node, pool.ok_or_else(|| refused("is not open to the job"))?);
        }
        // One node without results is allowed: the one that receives them.
        if pools.len() < spec.needs.len()
            || pools.keys().filter(|node| !with_results.contains(node)).count() > 1
        {
            return Err(format!("a gather has one rank on each node with results of job {of}"));
        }
        let most_ns = TIME_NS.saturating_add((bytes / RATE_MIN).saturating_mul(SECOND_NS));
        job.wants.time_limit_ns = Some(job.wants.time_limit_ns.map_or(most_ns, |ns| ns.min(most_ns)));
        Ok(pools)
    }

    /// Whether another job, or another allocation than this job's, has the node exclusively.
    fn is_kept_from(&self, id: JobId, node: NodeId) -> bool {
        let is_alone = |other: &JobId| match self.durable.allocations.get(other) {
            Some(allocation) => allocation.wants.nodes.exclusive,
            None => self.is_exclusive(*other) && !self.is_inside(*other),
        };
        let is_other = |other: &&JobId| **other != id && Some(**other) != self.allocation_of(id);
        self.nodes.get(&node).is_some_and(|node| node.jobs.iter().filter(is_other).any(is_alone))
    }

    /// Stops the gather of a job that has ended.
    pub(super) fn end_gather(&mut self, now: Tick, of: JobId, out: &mut Vec<Action>) {
        let gather = self.gathers.remove(&of).map(|gather| gather.id);
        if let Some(id) = gather.filter(|id| self.job(*id).is_some_and(|job| job.ended().is_none())) {
            self.stop_job(now, id, STOPPED, format!("job {of} has ended"), out);
        }
    }

    /// Stops all gathers after a restart, when they have no cores. Their dcruns fetch the results directly.
    pub(super) fn stop_gathers(&mut self, now: Tick, out: &mut Vec<Action>) {
        let gathers = self.durable.jobs.iter().filter(|(_, kept)| {
            kept.over.is_none()
                && kept.wants.step.is_none()
                && kept.wants.allocation.is_some_and(|of| !self.durable.allocations.contains_key(&of))
        });
        for id in gathers.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.stop_job(now, id, STOPPED, "the scheduler was restarted".to_owned(), out);
        }
    }
}

#[cfg(test)]
#[path = "gather_tests.rs"]
mod tests;
