//! The end of an attempt that a starter has reported: how it counts, and what its job is told.

use super::start_failure::outcome_of_stop_before_start;
use crate::cluster::planning::demand::node_fit::is_node_eligible;
use crate::cluster::planning::preemption::stop_notes;
use crate::cluster::planning::rules::memory::memory_max_of_ranks;
use crate::cluster::runs::jobs::{ended, memory_retry};
use crate::cluster::runs::occupancy::end;
use dc_job::job::JobEvent;
use dc_model::wire::AttemptUsage;
use dc_model::{Attempt, JobId, NodeId, Outcome, Restart, ResultMeta, SubtaskId, Tick};
use dcsched_state::{ClusterAction, Tables};

#[derive(Clone, Copy, Debug)]
pub(crate) struct AttemptEnd {
    pub id: JobId,
    pub node: NodeId,
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    pub outcome: Outcome,
    pub ran_ns: u64,
    /// Whether the end is dc's doing, and so no failure of the attempt.
    pub stopped: bool,
    pub usage: AttemptUsage,
}

impl AttemptEnd {
    pub fn has_job_incidents(&self, tables: &Tables) -> bool {
        let Some(entry) = tables.jobs.get(self.id) else { return false };
        entry.incidents.is_some()
    }

    /// Whether the end counts as a stop although the node had not signalled the attempt.
    pub fn counts_as_stop(&self, tables: &Tables) -> bool {
        let Self { id, subtask, attempt, .. } = *self;
        tables.attempt_knows_of_stop(id, subtask, attempt) || tables.has_lost_step(id, subtask, attempt)
    }

    /// Sets `outcome` and `stopped` to what the job is told, and records what the end says about the job and its node.
    /// `is_heard` is set for a failure or a job with incidents, if the job accepts the attempt's reports.
    pub fn settle_outcome(
        &mut self,
        tables: &mut Tables,
        now: Tick,
        is_heard: bool,
        out: &mut Vec<ClusterAction>,
    ) {
        let Self { id, node, subtask, attempt, outcome: reported, ran_ns, usage, .. } = *self;
        if self.stopped {
            if ran_ns == 0 && tables.is_script(id) {
                self.outcome = outcome_of_stop_before_start(tables, id, (subtask, attempt));
            }
        } else {
            if is_heard {
                stop_notes::record_ended_before_preemption(tables, id, Some((subtask, attempt)), out);
            }
            let began =
                now.saturating_sub(usage.age_ns).saturating_sub(usage.paused_ns).saturating_sub(ran_ns);
            self.outcome = tables.effective_outcome(id, subtask, began, reported);
            if is_heard && self.outcome == Outcome::OutOfMemory {
                self.stopped = memory_retry::retry_with_more_memory(tables, id, (subtask, attempt), out);
            }
        }
        end::record_status_for_epilogs(tables, id, subtask, reported);
        if self.stopped {
            return;
        }
        if self.outcome.is_success() {
            self.measure_node_speed(tables);
        } else {
            ended::record_failure_reason(tables, node, id, self.outcome);
        }
    }

    /// Measures the node's speed by the attempt's run time, if the job's other attempts give an expected time.
    fn measure_node_speed(&self, tables: &mut Tables) {
        let Some(live) = tables.jobs.live(self.id) else { return };
        let Some(node) = tables.nodes.live_mut(self.node) else { return };
        node.subtasks_done += 1;
        let Some(job) = &live.job else { return };
        let spec = job.spec();
        let Some(need) = spec.needs.get(self.subtask.index()) else { return };
        // A node's few blocks may just be costly ones.
        if need.cells > 1 && (spec.options.is_dynamic() || spec.needs.len() < 4 * spec.options.ranks as usize)
        {
            return;
        }
        let cells = need.cells / u64::from(need.cores.max(1));
        if let Some(usual_ns) = job.cost_model().predict_ns(cells) {
            node.add_speed_sample(self.ran_ns, usual_ns);
        }
    }

    /// Sends the job the limit to which its memory requests can grow: the largest node that it may use, or for a gang
    /// the smallest that it is on. It is no more than the site's limits allow, at which the job would wait for ever.
    pub fn node_memory_limit(&self, tables: &Tables) -> Option<JobEvent> {
        let id = self.id;
        let live = tables.jobs.live(id)?;
        let job = live.job.as_ref()?;
        if !job.needs_node_memory(self.outcome) {
            return None;
        }
        let request = &tables.jobs[id].resource_request.nodes;
        let memory = |node: NodeId| memory_of_node(tables, id, node, job.max_need().cores);
        let may_use = |&node: &NodeId| {
            node == self.node
                || live.node_shares.cores_on(node) > 0
                || tables.is_node_in_service(node) && is_node_eligible(tables, id, request, node)
        };
        let bytes = if job.spec().is_gang() {
            live.node_shares.iter().filter_map(|(_, node_share)| memory(node_share.node)).min()
        } else {
            tables.nodes.all_live().keys().copied().filter(may_use).filter_map(memory).max()
        };
        let mut allowed_bytes = u64::MAX;
        if let Some(subqueue) = tables.queue_index.subqueue_of(id)
            && !tables.is_inside_allocation(id)
        {
            allowed_bytes = subqueue.most_memory_bytes();
            let cores = job.max_need().cores;
            let mut ranks = 1;
            if job.spec().is_gang() {
                allowed_bytes /= u64::from(live.node_shares.node_count().max(1));
                for (_, node_share) in live.node_shares.iter() {
                    ranks = ranks.max(live.node_shares.cores_on(node_share.node).div_ceil(cores));
                }
            }
            if let Some(of_queue) = memory_max_of_ranks(tables, job.spec(), subqueue.queue, ranks, cores) {
                allowed_bytes = allowed_bytes.min(of_queue);
            }
        }
        Some(JobEvent::NodeMemory { bytes: bytes?.min(allowed_bytes) })
    }

    /// The attempt's measurements, and then its end.
    pub fn job_events(
        self,
        checkpoint: Option<Restart>,
        progress_cells: u64,
        result: Option<ResultMeta>,
    ) -> impl Iterator<Item = JobEvent> {
        let Self { subtask, attempt, outcome, ran_ns, stopped, usage, .. } = self;
        let mut measured = None;
        if outcome.has_run_time() {
            let AttemptUsage { checkpointed_ns, worked_ns, .. } = usage;
            measured = Some(JobEvent::Measured { subtask, attempt, ran_ns, checkpointed_ns, worked_ns });
        }
        let mut peak = None;
        if outcome.is_success() && !stopped {
            peak = Some(JobEvent::PeakMemory { subtask, attempt, bytes: usage.peak_bytes });
        }
        let ended = JobEvent::Ended {
            subtask,
            attempt,
            outcome,
            ran_ns,
            stopped,
            checkpoint,
            progress_cells,
            result,
        };
        measured.into_iter().chain(peak).chain([ended])
    }
}

/// The memory in bytes that a job could get on a node; `None` if it could get fewer than `cores_min` cores there.
fn memory_of_node(tables: &Tables, id: JobId, node: NodeId, cores_min: u32) -> Option<u64> {
    // After a restart of the scheduler, only the journal has the size of a node that has not registered.
    if tables.nodes.is_unreported(node) && tables.allocation_of(id).is_none() {
        let size = tables.node_size(node)?;
        return if size.cores >= cores_min { Some(size.mem_bytes) } else { None };
    }
    let pool = tables.core_pool_for_job(id, node)?;
    if pool.core_count() >= cores_min { Some(pool.memory_bytes()) } else { None }
}
