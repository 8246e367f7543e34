//! Changes of single jobs: hold, release, update and requeue.

use super::allocation::STOPPED;
use super::{Action, Cluster, JobId};
use crate::job::{Event as JobEvent, JobPhase};
use dc_model::cluster::{Change, ClusterRecord};
use dc_model::job::Array;
use dc_model::{SubtaskId, Tick};

/// Returns a job record with another job name. Must be deterministic.
pub type Rename = fn(&[u8], &str) -> Option<Vec<u8>>;

impl Cluster {
    /// Enables renaming of jobs. Call before replay.
    #[must_use]
    pub fn with_rename(mut self, rename: Rename) -> Self {
        self.durable.rename = Some(rename);
        self
    }

    /// Whether a job has had cores since it last waited.
    #[must_use]
    pub fn runs(&self, id: JobId) -> bool {
        let has_begun = self.durable.allocations.get(&id).is_some_and(|held| held.began.is_some())
            || self.job(id).is_some_and(|view| view.first_launch().is_some() || view.cores_and_nodes().0 > 0);
        has_begun && !self.is_requeued(id)
    }

    /// Whether a job can be changed. An error is one line.
    pub fn check_change(&self, id: JobId, change: &Change) -> Result<(), String> {
        let Some(live) = self.jobs.get(&id) else {
            return Err(format!("there is no job {id}"));
        };
        if live.ended.is_some() {
            return Err(format!("job {id} has ended"));
        }
        let phase = live.state().map_or(JobPhase::New, |state| state.phase());
        if !matches!(phase, JobPhase::New | JobPhase::Running) {
            return Err(format!("job {id} is ending"));
        }
        if let Some(tasks) = &change.tasks {
            return self.check_tasks(id, change, tasks);
        }
        let runs = self.runs(id);
        // A restore from backup holds running jobs of any kind.
        let may_hold = self.is_script(id) || live.is_held_back;
        let needs_waiting = change.held.is_some() && !may_hold
            || change.ticket.is_some() && self.lost_admission(id).is_none()
            || change.begin_ns.is_some()
            || change.others.is_some()
            || change.name.is_some();
        if runs && needs_waiting && !change.requeue {
            return Err(format!("job {id} runs already: dcctl requeue {id} stops and requeues it"));
        }
        if !runs && change.requeue {
            return Err(format!("job {id} waits already"));
        }
        change
            .time_limit_ns
            .or(change.task_time_s.map(|seconds| u64::from(seconds) * 1_000_000_000))
            .filter(|_| change.ticket.is_none() && (!runs || change.requeue))
            .map_or(Ok(()), |ns| self.check_time_limit(id, ns))?;
        self.check_waits(change.others.as_ref().map_or(&[], |others| &others.after), id)
    }

    fn check_tasks(&self, id: JobId, change: &Change, tasks: &Array) -> Result<(), String> {
        if *change != (Change { requeue: true, tasks: Some(tasks.clone()), ..Change::default() }) {
            Err(format!("single tasks can only be requeued or cancelled: name the whole array, as {id}"))
        } else if self.running_tasks(id, tasks).is_empty() {
            Err(format!("no such task of job {id} runs: dcqueue -s {id} lists them"))
        } else {
            Ok(())
        }
    }

    /// The running tasks among these array indices. Only they can be requeued.
    #[must_use]
    pub fn running_tasks(&self, id: JobId, tasks: &Array) -> Vec<SubtaskId> {
        let Some(job) = self.job(id).and_then(|view| view.job()) else { return Vec::new() };
        let index = |subtask| job.spec().options.array.as_ref()?.index(subtask);
        let running = job.all_running().into_iter().map(|running| running.subtask);
        running
            .filter(|it| job.can_requeue(*it) && index(*it).and_then(|it| tasks.subtask(it)).is_some())
            .collect()
    }

    /// Changes a job that passes [`Cluster::check_change`] and [`Cluster::check_transfers`].
    pub(super) fn on_change(&mut self, now: Tick, id: JobId, mut change: Box<Change>, out: &mut Vec<Action>) {
        if let Some(tasks) = &change.tasks {
            let subtasks = self.check_change(id, &change).map(|()| self.running_tasks(id, tasks));
            return self.step_job(now, id, JobEvent::Requeue { subtasks: subtasks.unwrap_or_default() }, out);
        }
        if self.check_change(id, &change).is_ok() && self.transfer(id, &mut change, out).is_ok() {
            self.forget_name(id);
            if change.priority.is_some() {
                self.leave_line(id, out);
            }
            self.commit(ClusterRecord::Changed { job: id, change }, out);
            self.hold_back(id);
            self.limit_time(now, id);
            self.limit_allocation(id);
            self.apply_rules(now, id, out);
        }
    }

    /// Lets a decoded job act on its changed rules, such as a hold.
    pub(super) fn apply_rules(&mut self, now: Tick, id: JobId, out: &mut Vec<Action>) {
        if self.jobs.get(&id).is_some_and(|live| live.job.is_some()) {
            self.step_job_all(now, id, [], out);
        }
    }

    /// Whether a job is being stopped in order to be requeued.
    pub(super) fn is_requeued(&self, id: JobId) -> bool {
        self.durable.jobs.get(&id).is_some_and(|kept| kept.wants.waits.is_requeued)
    }

    /// Stops a requeued job's attempts and the jobs in its own allocation. Returns whether all of them have ended;
    /// its cores are free then.
    pub(super) fn try_requeue(&mut self, now: Tick, id: JobId, out: &mut Vec<Action>) -> bool {
        self.wake(now, id, out);
        let mut inside = self.allocations.get(&id).map(|held| held.jobs.clone()).unwrap_or_default();
        inside.remove(&id);
        let Some(live) = self.jobs.get(&id) else { return false };
        let Some(job) = live.job.as_ref().filter(|job| job.durable().phase == JobPhase::Running) else {
            return false;
        };
        if !job.is_paused() {
            self.step_job(now, id, JobEvent::Paused(true), out);
            for job in inside {
                self.stop_job(now, job, STOPPED, format!("its script {id} was requeued"), out);
            }
            self.look_again(id);
            return false;
        }
        if !job.is_idle() || !live.parts.is_empty() || !inside.is_empty() {
            return false;
        }
        if self.has_lanes(id) && self.pending.iter().any(|(_, job, _)| *job == id) {
            // Accounting looks up a task's nodes when its end is written, so the array lanes must last until that
            // record is durable.
            self.ask_sync(out);
            return false;
        }
        self.set_due(id, |live| live.time_due = None);
        self.give_back_held(id);
        self.commit(ClusterRecord::Requeued { job: id }, out);
        self.step_job(now, id, JobEvent::Paused(false), out);
        true
    }
}

#[cfg(test)]
#[path = "change_tests.rs"]
mod tests;
