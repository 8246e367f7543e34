//! Holds jobs back for their dependencies, and lets them go on or fails them.

use crate::cluster::Cluster;
use crate::cluster::planning::admission::aftercorr::tasks_by_verdict;
use crate::cluster::planning::admission::dependencies::{DependencyTracker, JobNameFn, hold_back_job};
use crate::cluster::planning::effects::Effects;
use dc_job::job::JobEvent;
use dc_model::{JobId, StopReason, Tick};
use dcsched_state::ClusterAction;

impl Cluster {
    /// Puts a held-back job into the queue.
    fn release_held_job(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        let live = &mut self.tables.jobs[id].live;
        live.is_held_back = false;
        if live.job.is_some() {
            return self.refresh_job_rules(now, id, out);
        }
        self.tables.enqueue_undecoded_job(id);
    }

    /// Enables `singleton` dependencies, which need jobs' names. Call before replay.
    #[must_use]
    pub fn with_job_name_reader(mut self, read_job_name: JobNameFn) -> Self {
        self.dependencies = DependencyTracker::new(read_job_name);
        self
    }

    /// Tracks an unfinished job's dependencies, and keeps the job out of the queue if it waits for something. Returns
    /// whether it does.
    pub(crate) fn hold_back_if_waiting(&mut self, id: JobId) -> bool {
        let is_held_back = hold_back_job(&mut self.tables, id);
        if is_held_back {
            self.dependencies.on_job_held_back(&self.tables, id);
        }
        self.dependencies.track_job(&self.tables, id);
        is_held_back
    }

    /// Releases the jobs whose wait is over, and ends those whose dependencies can never be met.
    pub(crate) fn resolve_dependencies(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        self.dependencies.queue_due_jobs(&self.tables, now);
        while let Some(id) = self.dependencies.next_job_to_check(&self.tables) {
            if self.tables.is_being_requeued(id) {
                if !self.try_requeue(now, id, out) {
                    continue;
                }
                self.dependencies.on_job_held_back(&self.tables, id);
            }
            self.dependencies.record_met_dependencies(&mut Effects::new(&mut self.tables, out), id);
            let entry = &self.tables.jobs[id];
            if !entry.resource_request.waits.stays
                && let Some(why) = self.dependencies.unsatisfiable_dependency(&self.tables, id)
            {
                self.stop_job(now, id, StopReason::Error, why, out);
            } else if self.dependencies.held_back_reason(&self.tables, id).is_none() {
                self.release_held_job(now, id, out);
                if self.tables.is_waiting_for_nodes(id) && self.tables.is_job_running(id) {
                    self.tables.jobs.mark_pending(id);
                }
            }
        }
    }

    /// Blocks, releases and cancels array tasks according to their `aftercorr` dependencies.
    pub(crate) fn resolve_aftercorr(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        while let Some((id, index)) = self.dependencies.next_tasks_to_check() {
            self.ensure_job_decoded(now, id, out);
            let Some(mut tasks) = tasks_by_verdict(&self.tables, id, index) else { continue };
            self.dependencies.wait_for_epilogs(&self.tables, id, &mut tasks);
            let events = [
                JobEvent::Block { subtasks: tasks.running, is_blocked: false },
                JobEvent::Block { subtasks: tasks.waiting, is_blocked: true },
                JobEvent::Cancel { subtasks: tasks.cancelled },
            ];
            self.step_job_with_events(now, id, events, out);
            if index.is_none() {
                self.dependencies.watch_aftercorr_targets(&mut Effects::new(&mut self.tables, out), id);
            }
        }
    }
}
