//! Requeues scripts and tasks that have ended. They begin anew under their old numbers, and jobs that have acted on
//! their ends are not called back. docs/design/cluster-states.md has the rules.

use super::allocation;
use crate::cluster::Cluster;
use crate::cluster::planning::admission::aftercorr;
use dc_job::job::{Job, JobEvent};
use dc_model::{JobId, SubtaskId, Tick};
use dcsched_state::{ClusterAction, JobEntry, LiveJob, Tables};

/// Takes a job out of the archive, and gives it its state machine back.
fn restore_job(tables: &mut Tables, id: JobId) -> Option<()> {
    let view = tables.view_of(id);
    let subscriber_count = view.subscriber_count();
    let has_allocation = view.resource_request().own_allocation.is_some();
    let state = view.archived()?.decode().ok()?;
    let spec = tables.spec_of(id)?.into_owned();
    tables.jobs.ended_mut().remove(id);
    let mut live = LiveJob::new(Job::from_durable(spec, state));
    live.subscriber_count = subscriber_count;
    tables.jobs[id].live = live;
    if has_allocation {
        tables.allocations.add_own(id);
    }
    allocation::enter_allocation(tables, id);
    Some(())
}

impl Cluster {
    /// Lets these ended runs of a job wait again.
    pub(crate) fn requeue_ended_runs(
        &mut self,
        now: Tick,
        id: JobId,
        subtasks: Vec<SubtaskId>,
        out: &mut Vec<ClusterAction>,
    ) {
        let has_ended = !self.tables.is_unfinished(id);
        if has_ended && restore_job(&mut self.tables, id).is_none() {
            return;
        }
        let mut events = vec![JobEvent::RequeueEnded { subtasks: subtasks.clone() }];
        if !has_ended && aftercorr::has_aftercorr_dependency(&self.tables, id) {
            // A task that has got its cores cannot be blocked any more, so it waits for the check of its dependency.
            events.push(JobEvent::Block { subtasks, is_blocked: true });
        }
        self.step_job_with_events(now, id, events, out);
        if has_ended {
            self.hold_back_if_waiting(id);
            self.refresh_job_rules(now, id, out);
            // Jobs that still depend on this job must watch it again. They have higher numbers.
            let depends = |entry: &JobEntry| {
                entry.end.is_none() && entry.resource_request.waits.after.iter().any(|after| after.job == id)
            };
            let dependents = self.tables.jobs.iter_from(id).filter(|(_, entry)| depends(entry));
            for other in Vec::from_iter(dependents.map(|(other, _)| other)) {
                if self.tables.is_held_back(other) {
                    self.hold_back_if_waiting(other);
                } else {
                    self.dependencies.track_aftercorr(&self.tables, other);
                }
            }
        } else {
            self.dependencies.track_aftercorr(&self.tables, id);
        }
    }
}
