//! What is known of work that is being stopped, and of the jobs that preempt it.

use crate::tables::Tables;
use dc_job::job::{JobPhase, RunningAttempt};
use dc_model::cluster::Target;
use dc_model::stored::StoredFormat;
use dc_model::{Attempt, JobId, SubtaskId, layouts};
use std::collections::BTreeMap;

/// Which of a job's attempts have learned from the scheduler that they are being stopped, and which were cancelled.
/// Durable; an entry is void once its attempt has ended.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct AttemptStopNotes {
    known: BTreeMap<SubtaskId, Attempt>,
    cancelled: BTreeMap<SubtaskId, Attempt>,
}

layouts! { StoredFormat; struct AttemptStopNotes { known, cancelled } }

impl AttemptStopNotes {
    pub const NONE: Self = Self { known: BTreeMap::new(), cancelled: BTreeMap::new() };

    pub fn mark_stop_known(&mut self, subtask: SubtaskId, attempt: Attempt) {
        self.known.insert(subtask, attempt);
    }

    pub fn mark_cancelled(&mut self, subtask: SubtaskId, attempt: Attempt) {
        self.cancelled.insert(subtask, attempt);
    }

    pub fn forget(&mut self, subtask: SubtaskId) {
        self.known.remove(&subtask);
        self.cancelled.remove(&subtask);
    }

    pub fn is_stop_known(&self, subtask: SubtaskId, attempt: Attempt) -> bool {
        self.known.get(&subtask) == Some(&attempt)
    }

    pub fn is_cancelled(&self, subtask: SubtaskId) -> bool {
        self.cancelled.contains_key(&subtask)
    }

    pub fn cancelled_subtasks(&self) -> Vec<SubtaskId> {
        self.cancelled.keys().copied().collect()
    }
}

/// Whether a job has preempted others, and whether it failed to start afterwards. Durable.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum PreemptorState {
    #[default]
    Unused,
    HasPreempted,
    /// This subtask, or the whole job, failed to start after a preemption.
    Barred {
        subtask: Option<SubtaskId>,
    },
}

layouts! { StoredFormat;
    enum PreemptorState: u8, "state of a preemptor" { 0 => Unused, 1 => HasPreempted, 2 => Barred { subtask } }
}

impl Tables {
    /// Whether a job is being stopped, for whatever reason.
    pub fn is_being_stopped(&self, id: JobId) -> bool {
        if self.is_being_requeued(id) {
            return true;
        }
        let Some(view) = self.job(id) else { return true };
        !matches!(view.phase(), JobPhase::New | JobPhase::Running)
    }

    /// Whether a script has restart files. Its steps write those, so they get their stop signal from the script's
    /// starter, which waits for a save.
    pub fn stops_its_own_steps(&self, id: JobId) -> bool {
        let Some(job) = self.decoded_job(id) else { return false };
        job.spec().options.failure.has_restart_files && !job.is_idle() && self.is_script(id)
    }

    /// Whether a script or a task would end by its preemption, because it must not run twice.
    pub fn is_rerun_forbidden(&self, id: JobId) -> bool {
        let Some(view) = self.job(id) else { return false };
        view.is_script() && view.resource_request().no_requeue && view.first_launch().is_some()
    }

    /// Whether a script is being stopped by its preemption.
    pub fn is_preempted_script(&self, id: JobId) -> bool {
        let entry = &self.jobs[id];
        let Some(started_at) = entry.started_at else { return false };
        let preempted = &entry.incidents().preemptions;
        preempted.count > 0
            && entry.resource_request.own_allocation.is_some()
            && started_at <= preempted.at
            && self.is_being_stopped(id)
    }

    pub fn has_node_shares(&self, id: JobId) -> bool {
        let Some(live) = self.jobs.live(id) else { return false };
        !live.node_shares.is_empty()
    }

    /// The running attempts of a preemption victim, with their jobs. Its own come first.
    pub fn victim_attempts(&self, key: Target) -> Vec<(JobId, RunningAttempt)> {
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

    pub fn attempt_knows_of_stop(&self, id: JobId, subtask: SubtaskId, attempt: Attempt) -> bool {
        let Some(entry) = self.jobs.get(id) else { return false };
        entry.incidents().stops.is_stop_known(subtask, attempt)
    }

    /// Returns the script that a job runs in, or the job itself if it is a script. For an array, also the subtask of
    /// the task where that is known.
    #[must_use]
    pub fn script_of(&self, id: JobId, task: Option<u32>) -> Option<(JobId, Option<SubtaskId>)> {
        let request = self.job(id)?.resource_request();
        let task = match &request.step {
            Some(step) => step.task,
            None => request.array_task.or(task),
        };
        let script = self.job(request.allocation.unwrap_or(id))?;
        if !script.kind().runs_script() {
            return None;
        }
        let mut subtask = None;
        if let Some(array) = &script.job()?.spec().options.array
            && let Some(index) = task
        {
            subtask = array.subtask(index);
        }
        Some((script.id, subtask))
    }

    pub fn preemptor_state(&self, id: JobId) -> PreemptorState {
        match self.jobs.get(id) {
            Some(entry) => entry.incidents().preemptor,
            None => PreemptorState::Unused,
        }
    }

    pub fn is_barred_from_preempting(&self, id: JobId) -> bool {
        matches!(self.preemptor_state(id), PreemptorState::Barred { .. })
    }

    /// Whether a job has preempted others and then failed to start anywhere. Such a job does not wait for busy nodes to
    /// fail there too.
    pub fn has_preempted_in_vain(&self, id: JobId) -> bool {
        if !self.is_barred_from_preempting(id) {
            return false;
        }
        let Some(live) = self.jobs.live(id) else { return false };
        live.start_proven_at.is_none()
    }
}
