//! Changes of single jobs: one that waits waits for something else, one that runs is stopped and waits again.

use super::allocation::STOPPED;
use super::{Action, Cluster, JobId};
use crate::job::{Event as JobEvent, JobPhase};
use dc_model::Tick;
use dc_model::cluster::{Change, ClusterRecord};

/// Gives a job record another name. Must be deterministic.
pub type Rename = fn(&[u8], &str) -> Option<Vec<u8>>;

impl Cluster {
    /// Lets names of jobs be changed. Call before replay.
    #[must_use]
    pub fn with_rename(mut self, rename: Rename) -> Self {
        self.durable.rename = Some(rename);
        self
    }

    /// Whether a job can be changed. An error is one line.
    pub fn check_change(&self, id: JobId, change: &Change) -> Result<(), String> {
        let (Some(live), Some(kept)) = (self.jobs.get(&id), self.durable.jobs.get(&id)) else {
            return Err(format!("there is no job {id}"));
        };
        if live.ended.is_some() {
            return Err(format!("job {id} has ended"));
        }
        let phase = live.state().map_or(JobPhase::New, |state| state.phase());
        if !matches!(phase, JobPhase::New | JobPhase::Running) {
            return Err(format!("job {id} is ending"));
        }
        let has_begun = self.durable.allocations.get(&id).is_some_and(|held| held.began.is_some());
        let runs = (has_begun || kept.began.is_some() || !live.parts.is_empty()) && !self.is_requeued(id);
        if runs && !change.requeue {
            return Err(format!("job {id} runs already: dcctl requeue {id} stops it, and it waits again"));
        }
        if !runs && change.requeue {
            return Err(format!("job {id} waits already"));
        }
        change
            .time_limit_ns
            .filter(|_| change.ticket.is_none())
            .map_or(Ok(()), |ns| self.check_time_limit(id, ns))?;
        self.check_waits(change.others.as_ref().map_or(&[], |others| &others.after), id)
    }

    /// Changes a job that passes [`Cluster::check_change`] and [`Cluster::check_transfers`].
    pub(super) fn on_change(&mut self, id: JobId, mut change: Box<Change>, out: &mut Vec<Action>) {
        if self.check_change(id, &change).is_ok() && self.transfer(id, &mut change, out).is_ok() {
            self.forget_name(id);
            self.commit(ClusterRecord::Changed { job: id, change }, out);
            self.hold_back(id);
        }
    }

    /// Whether a job is being stopped, to wait again.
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
