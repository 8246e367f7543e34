//! What the tables say about running work that is to be stopped: its attempts, its grace period, and whether it runs again.

use crate::cluster::priority::multifactor::PriorityKey;
use crate::cluster::priority::policy::SECOND_NS;
use crate::cluster::{JobId, Tables, Target};
use dc_job::job::{JobPhase, RunningAttempt};

/// The time to save for a move, in ns, in a queue that gives none for a preemption.
const FALLBACK_MOVE_GRACE_NS: u64 = 120 * SECOND_NS;

impl Tables {
    /// Whether a job is being stopped, for whatever reason.
    pub(crate) fn is_being_stopped(&self, id: JobId) -> bool {
        if self.is_being_requeued(id) {
            return true;
        }
        let Some(view) = self.job(id) else { return true };
        !matches!(view.phase(), JobPhase::New | JobPhase::Running)
    }

    /// Whether a script has restart files. Its steps write those, so they get their stop signal from the script's
    /// starter, which waits for a save.
    pub(crate) fn stops_its_own_steps(&self, id: JobId) -> bool {
        let Some(job) = self.decoded_job(id) else { return false };
        job.spec().options.failure.has_restart_files && !job.is_idle() && self.is_script(id)
    }

    /// Whether a script or a task would end by its preemption, because it must not run twice.
    pub(crate) fn is_rerun_forbidden(&self, id: JobId) -> bool {
        let Some(view) = self.job(id) else { return false };
        view.is_script() && view.resource_request().no_requeue && view.first_launch().is_some()
    }

    /// Whether a script is being stopped by its preemption.
    pub(crate) fn is_preempted_script(&self, id: JobId) -> bool {
        let Some(entry) = self.jobs.get(id) else { return false };
        let Some(started_at) = entry.started_at else { return false };
        let preempted = &entry.incidents().preemptions;
        preempted.count > 0
            && entry.resource_request.own_allocation.is_some()
            && started_at <= preempted.at
            && self.is_being_stopped(id)
    }

    pub(super) fn has_node_shares(&self, id: JobId) -> bool {
        let Some(live) = self.jobs.live(id) else { return false };
        !live.node_shares.is_empty()
    }

    /// The running attempts of a preemption victim, with their jobs. Its own come first.
    pub(crate) fn victim_attempts(&self, key: Target) -> Vec<(JobId, RunningAttempt)> {
        let mut attempts = Vec::new();
        let mut whole_jobs = Vec::new();
        match key.subtask {
            Some(subtask) => {
                let Some(running) = self.decoded_job(key.job).and_then(|job| job.running(subtask)) else {
                    return attempts;
                };
                attempts.push((key.job, running.clone()));
            }
            None => whole_jobs.push(key.job),
        }
        whole_jobs.extend(self.jobs_inside(key));
        for member in whole_jobs {
            let Some(job) = self.decoded_job(member) else { continue };
            for running in job.attempts_launched_in(|_| true) {
                attempts.push((member, running));
            }
        }
        attempts
    }

    /// Whether any queue or QOS preempts another.
    #[must_use]
    pub fn is_preemption_enabled(&self) -> bool {
        self.queue_index.has_preemption()
    }

    pub(crate) fn preempt_grace_ns(&self, id: JobId) -> u64 {
        let index = &self.queue_index;
        let Some(subqueue) = index.subqueue_of(id) else { return 0 };
        index.site().preempt_grace_ns(subqueue.preemption_class())
    }

    pub(crate) fn move_grace_ns(&self, id: JobId) -> u64 {
        match self.preempt_grace_ns(id) {
            0 => FALLBACK_MOVE_GRACE_NS,
            grace_ns => grace_ns,
        }
    }

    pub(crate) fn is_still_pending(&self, priority_key: PriorityKey) -> bool {
        self.queue_index.subqueue(priority_key.subqueue).pending.contains(&priority_key.id)
    }
}
