//! Jobs that an operator has suspended. They keep their cores, launch nothing, and their run time stands still.

use super::tasks;
use crate::cluster::Cluster;
use crate::cluster::planning::effects::Effects;
use crate::cluster::planning::moves::gaps;
use crate::cluster::planning::refusal::Refusal;
use dc_model::cluster::Target;
use dc_model::cluster::control::ControlRecord;
use dc_model::{JobId, NodeId, Tick};
use dcsched_state::{ClusterAction, Tables};

/// A job, and the unfinished jobs in its allocation or in its tasks.
fn jobs_suspended_with(tables: &Tables, id: JobId) -> Vec<JobId> {
    let mut jobs = Vec::new();
    for (job, entry) in tables.jobs.iter_from(id) {
        if entry.end.is_none() && (job == id || entry.resource_request.allocation == Some(id)) {
            jobs.push(job);
        }
    }
    jobs
}

/// Checks that a job can be suspended, or continued.
pub fn check_suspension(tables: &Tables, id: JobId, is_suspended: bool) -> Result<(), Refusal> {
    let Some(view) = tables.job(id) else { return Err(format!("there is no job {id}").into()) };
    if view.status().is_some() {
        return Err(format!("job {id} has ended").into());
    }
    if let Some(outer) = view.resource_request().allocation {
        return Err(format!("job {id} runs inside job {outer}: name that one").into());
    }
    if is_suspended && tables.is_being_stopped(id) {
        return Err(format!("job {id} is ending, and cannot be suspended").into());
    }
    if view.first_launch().is_some() {
        Ok(())
    } else if is_suspended {
        Err(format!("job {id} does not run: dcctl hold {id} keeps it from starting").into())
    } else {
        Err(format!("job {id} does not run: dcctl release {id} ends a hold").into())
    }
}

pub(crate) fn suspend_job(tables: &mut Tables, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
    tables.record_control(ControlRecord::Suspended { job: id, since: Some(now) }, out);
    order_suspension(tables, id, true, out);
}

fn order_suspension(tables: &Tables, id: JobId, is_suspended: bool, out: &mut Vec<ClusterAction>) {
    let mut jobs = jobs_suspended_with(tables, id);
    if !is_suspended {
        // A script must not wake up before its steps.
        jobs.reverse();
    }
    for id in jobs {
        let Some(live) = tables.jobs.live(id) else { continue };
        let entry = &tables.jobs[id];
        for &node in &live.starter_nodes {
            out.push(ClusterAction::Suspend { node, job: entry.uuid, is_suspended });
        }
    }
}

/// Repeats the last order for a job's starter, whose node has registered.
pub(crate) fn repeat_suspension(tables: &Tables, node: NodeId, id: JobId, out: &mut Vec<ClusterAction>) {
    let Some(entry) = tables.jobs.get(id) else { return };
    let outer = entry.resource_request.allocation.unwrap_or(id);
    let control = &tables.durable.control;
    if control.suspended.contains_key(&id) || control.suspended.contains_key(&outer) {
        let is_suspended = control.suspended_since(id, Some(outer)).is_some();
        out.push(ClusterAction::Suspend { node, job: entry.uuid, is_suspended });
    }
}

impl Cluster {
    pub(crate) fn on_suspend(
        &mut self,
        now: Tick,
        id: JobId,
        is_suspended: bool,
        out: &mut Vec<ClusterAction>,
    ) {
        let jobs = jobs_suspended_with(&self.tables, id);
        if is_suspended {
            if self.tables.is_suspended(id) || check_suspension(&self.tables, id, true).is_err() {
                return;
            }
            suspend_job(&mut self.tables, now, id, out);
        } else {
            self.end_suspension(now, Target::whole(id), out);
        }
        for job in jobs {
            self.refresh_job_rules(now, job, out);
        }
    }

    /// Lets the processes of a job or task continue, also in order to stop them. The caller steps the job.
    pub(crate) fn end_suspension(&mut self, now: Tick, key: Target, out: &mut Vec<ClusterAction>) {
        let id = key.job;
        // Only a pass watches the end of a gap.
        if gaps::work_in_gaps(&self.tables).iter().any(|in_gap| in_gap.job == id) {
            self.tables.pass.request_pass();
        }
        if let Some(subtask) = key.subtask {
            if self.tables.task_suspended_since(id, subtask).is_some() {
                // A script must not wake up before its steps.
                let inner_jobs = self.tables.jobs_inside(key);
                for &inner in &inner_jobs {
                    self.end_suspension(now, Target::whole(inner), out);
                }
                tasks::continue_task(&mut self.tables, now, id, subtask, out);
                for inner in inner_jobs {
                    self.refresh_job_rules(now, inner, out);
                }
                self.held_launches.on_continued(id);
            }
            return;
        }
        for subtask in self.tables.suspended_tasks(id) {
            self.end_suspension(now, Target::subtask(id, subtask), out);
        }
        let Some(Some(since)) = self.tables.durable.control.suspended.get(&id).copied() else { return };
        self.tables.record_control(ControlRecord::Suspended { job: id, since: None }, out);
        order_suspension(&self.tables, id, false, out);
        self.held_launches.on_continued(id);
        for job in jobs_suspended_with(&self.tables, id) {
            self.downtime.credit_pause(&mut Effects::new(&mut self.tables, out), now, job, since..now);
            self.tables.restart_orphan_deadline(now, job);
        }
    }
}
