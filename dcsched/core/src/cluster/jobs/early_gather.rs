//! Gathers that have started while their job computes, and sleep until its merge. Such a gather has no time limit of its
//! own: it may stay as long as its job has cores on all its nodes, and keeps no other job from them.

use super::gather::SWITCHED_OFF;
use crate::cluster::Cluster;
use crate::cluster::ClusterAction;
use crate::cluster::allocations::PoolCopy;
use crate::cluster::allocations::allocation::STOPPED_BY_SIGTERM;
use crate::cluster::priority::policy::SECOND_NS;
use crate::cluster::{JobId, NodeId, Tables};
use dc_model::Tick;
use std::collections::BTreeMap;

/// The least time between two checks of all early gathers, in ns: a busy scheduler has many passes a second.
const CHECK_INTERVAL_NS: u64 = SECOND_NS;

/// For how long an early gather may stay.
#[derive(Clone, Copy, Debug)]
enum Stay {
    /// Its job has cores on all its nodes.
    WithRanks,
    /// Its job has left a node, and computes on others.
    AfterRanks { until: Tick },
    /// Its job waits for the merge.
    ForMerge { until: Tick },
}

#[derive(Default, Debug)]
pub(crate) struct EarlyGathers {
    /// By the gather's own number, until it has ended.
    stays: BTreeMap<JobId, Stay>,
    next_check: Tick,
}

impl EarlyGathers {
    pub fn add(&mut self, id: JobId) {
        self.stays.insert(id, Stay::WithRanks);
    }

    pub fn remove(&mut self, id: JobId) {
        self.stays.remove(&id);
    }
}

impl Tables {
    /// The jobs on a node that count for `--exclusive`.
    pub(crate) fn jobs_sharing_node(&self, node: NodeId) -> impl Iterator<Item = JobId> {
        let all = self.nodes.live(node).into_iter().flat_map(|node| node.jobs.iter().copied());
        all.filter(|id| !self.early_gathers.stays.contains_key(id))
    }

    /// The job that has a node to itself, if there is one.
    pub(crate) fn sole_job_on(&self, node: NodeId) -> Option<JobId> {
        let mut jobs = self.jobs_sharing_node(node);
        let first = jobs.next()?;
        if jobs.next().is_some() {
            return None;
        }
        Some(first)
    }
}

/// For how long the early gather of job `of` may stay from here on, or why it has to go.
fn next_stay(tables: &Tables, now: Tick, of: JobId, stay: Stay) -> Result<Stay, String> {
    // These are the gather's nodes that its job has left.
    let mut left = Vec::new();
    if let Some(pools) = tables.allocations.copy(PoolCopy::GatherOf(of)) {
        left.extend(pools.keys().copied().filter(|node| tables.cores_on(of, *node) == 0));
    }
    let is_merging = matches!(tables.job(of), Some(view) if view.waits_for_merge());
    if !tables.config.allows_mpi_gather {
        return Err(SWITCHED_OFF.to_owned());
    }
    if left.iter().any(|node| tables.is_exclusive_to_other(of, *node)) {
        return Err("one of its nodes runs an exclusive job".to_owned());
    }
    if !is_merging && left.iter().any(|node| !tables.is_node_in_service(*node)) {
        return Err("one of its nodes is lost or drained".to_owned());
    }
    if !is_merging && !tables.has_cores(of) && tables.jobs.is_pending(of) {
        return Err(format!("job {of} waits for cores"));
    }
    let limit = || now.saturating_add(tables.gather_time_limit_ns(of));
    match (stay, is_merging) {
        (_, false) if left.is_empty() => Ok(Stay::WithRanks),
        (Stay::WithRanks | Stay::ForMerge { .. }, false) => Ok(Stay::AfterRanks { until: limit() }),
        (Stay::WithRanks | Stay::AfterRanks { .. }, true) => Ok(Stay::ForMerge { until: limit() }),
        (Stay::AfterRanks { until } | Stay::ForMerge { until }, _) if now < until => Ok(stay),
        (Stay::AfterRanks { .. } | Stay::ForMerge { .. }, _) => {
            Err(format!("it has outlasted the ranks of job {of} for too long"))
        }
    }
}

impl Cluster {
    /// Stops the early gathers that may stay no longer. Their dcruns start others, or fetch the results directly.
    pub(crate) fn check_early_gathers(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        if self.tables.early_gathers.stays.is_empty() {
            return;
        }
        if now < self.tables.early_gathers.next_check {
            self.tables.pass.schedule_pass_at(self.tables.early_gathers.next_check);
            return;
        }
        self.tables.early_gathers.next_check = now.saturating_add(CHECK_INTERVAL_NS);
        for (id, stay) in self.tables.early_gathers.stays.clone() {
            let Some(of) = self.tables.allocation_of(id) else { continue };
            if self.tables.is_being_stopped(id) {
                continue;
            }
            match next_stay(&self.tables, now, of, stay) {
                Ok(stay) => {
                    if let Stay::AfterRanks { until } | Stay::ForMerge { until } = stay {
                        self.tables.pass.schedule_pass_at(until);
                    }
                    self.tables.early_gathers.stays.insert(id, stay);
                }
                Err(why) => {
                    self.stop_job(now, id, STOPPED_BY_SIGTERM, why, out);
                }
            }
        }
    }
}
