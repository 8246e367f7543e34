//! Gives a job its live state, after its submission or after the replay of the journal.

use super::deadlines::set_orphan_deadline;
use super::{allocation, ended, step};
use crate::cluster::Cluster;
use crate::cluster::planning::priority::fair_share::ChargedLoad;
use dc_job::job::{ArchivedJobState, Job, JobEvent, JobPhase};
use dc_model::{JobId, Tick};
use dcsched_state::{ClusterAction, ReplayedJobState, Tables};

fn recover_ended_job(tables: &mut Tables, now: Tick, id: JobId, past: ArchivedJobState) {
    step::reserve_step_number(tables, id);
    ended::archive_job(tables, now, id, Some(past));
}

impl Cluster {
    pub(crate) fn start_job(&mut self, now: Tick, id: JobId, job: Job, out: &mut Vec<ClusterAction>) {
        self.tables.jobs[id].live.set_job(job);
        allocation::enter_allocation(&mut self.tables, id);
        self.hold_back_if_waiting(id);
        set_orphan_deadline(&mut self.tables, now, id);
        self.step_job(now, id, JobEvent::Begin, out);
    }

    /// Adds a job to the queue without decoding it: it stays stored as its submitted bytes.
    pub(crate) fn add_undecoded_job(&mut self, now: Tick, id: JobId) {
        if self.tables.jobs.spec_decoder().is_none() {
            return;
        }
        allocation::enter_allocation(&mut self.tables, id);
        set_orphan_deadline(&mut self.tables, now, id);
        if !self.hold_back_if_waiting(id) {
            self.tables.enqueue_undecoded_job(id);
        }
    }

    /// Recovers a job after replay: a job without decisions is queued, an unfinished one continues, an ended one is
    /// archived.
    pub(crate) fn recover_job(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        let replayed = self.tables.jobs.get_mut(id).and_then(|entry| entry.replayed.take());
        let (spec, durable) = match replayed {
            None => return self.add_undecoded_job(now, id),
            Some(ReplayedJobState::Archived(past)) => {
                return recover_ended_job(&mut self.tables, now, id, past);
            }
            Some(ReplayedJobState::Unfinished(open)) => *open,
        };
        self.tables.complete_kind(id, &spec);
        if let Some(past) = ArchivedJobState::from_durable(&durable) {
            return recover_ended_job(&mut self.tables, now, id, past);
        }
        let phase = durable.phase;
        let epoch = durable.epoch;
        let job = Job::from_durable(self.tables.with_present_size(id, spec), durable);
        if phase == JobPhase::New {
            return self.start_job(now, id, job, out);
        }
        self.tables.jobs[id].live.set_job(job);
        allocation::enter_allocation(&mut self.tables, id);
        self.hold_back_if_waiting(id);
        set_orphan_deadline(&mut self.tables, now, id);
        self.tables.set_time_limit_deadline(now, id);
        self.tables.jobs.mark_unreconciled(id);
        let since = self.downtime.previous_scheduler_seen(now);
        self.downtime.suspect_stall(&self.tables, id, since, ChargedLoad::default());
        let entry = &self.tables.jobs[id];
        let cancel = JobEvent::Cancel { subtasks: entry.incidents().stops.cancelled_subtasks() };
        let requeue = JobEvent::Requeue { subtasks: self.tables.durable.tasks.requeued_tasks(id) };
        let started_at = entry.started_at;
        self.step_job_with_events(now, id, [JobEvent::Recover, cancel, requeue], out);
        // Reports add up the wall times of epochs, so the job's clock starts again only with a new one.
        let live = &mut self.tables.jobs[id].live;
        if matches!(&live.job, Some(job) if job.durable().epoch == epoch) {
            live.recovered_start = started_at;
        }
    }
}
