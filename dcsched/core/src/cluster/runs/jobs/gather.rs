//! Stops gathers. One that has started while its job computes sleeps until the merge, and has no time limit of its own: it
//! may stay as long as its job has cores on all its nodes, and keeps no other job from them.

use super::allocation::STOPPED_BY_SIGTERM;
use crate::cluster::Cluster;
use crate::cluster::planning::admission::gather::{
    SWITCHED_OFF, gather_time_limit_ns, is_before_its_end, is_exclusive_to_other,
};
use dc_model::{JobId, Tick};
use dcsched_fit::SECOND_NS;
use dcsched_state::{ClusterAction, PoolCopy, Stay, Tables};

/// The least time between two checks of all early gathers, in ns: a busy scheduler has many passes a second.
const CHECK_INTERVAL_NS: u64 = SECOND_NS;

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
    if left.iter().any(|node| is_exclusive_to_other(tables, of, *node)) {
        return Err("one of its nodes runs an exclusive job".to_owned());
    }
    if !is_merging && left.iter().any(|node| !tables.is_node_in_service(*node)) {
        return Err("one of its nodes is lost or drained".to_owned());
    }
    if !is_merging && !tables.has_cores(of) && tables.jobs.is_pending(of) {
        return Err(format!("job {of} waits for cores"));
    }
    let limit = || now.saturating_add(gather_time_limit_ns(tables, of));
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
