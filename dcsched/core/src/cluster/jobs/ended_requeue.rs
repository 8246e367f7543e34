//! Requeues scripts and tasks that have ended. They begin anew under their old numbers, and jobs that have acted on
//! their ends are not called back. docs/design/cluster-states.md has the rules.

use crate::cluster::Cluster;
use crate::cluster::ClusterAction;
use crate::cluster::admission::aftercorr;
use crate::cluster::allocations::allocation;
use crate::cluster::priority::amounts::QueuedAmounts;
use crate::cluster::priority::limits::JobDemand;
use crate::cluster::state::entries::JobEntry;
use crate::cluster::state::live_job::LiveJob;
use crate::cluster::{JobId, JobKind, Tables, Target};
use dc_job::job::{Job, JobEvent, is_unfinished};
use dc_model::SubtaskId;
use dc_model::Tick;
use dc_model::job::Array;

impl Tables {
    /// The subtasks that have ended among those that a requeue names. Without `tasks` it names all of an ended job, and
    /// only the running ones of another.
    #[must_use]
    pub fn ended_runs(&self, id: JobId, tasks: Option<&Array>) -> Vec<SubtaskId> {
        let has_ended = !self.is_unfinished(id);
        if !has_ended && tasks.is_none() {
            return Vec::new();
        }
        let Some(spec) = self.spec_of(id) else { return Vec::new() };
        let mut subtasks: Vec<SubtaskId> = match (tasks, &spec.options.array) {
            (None, _) => (0..spec.needs.len() as u32).map(SubtaskId).collect(),
            (Some(tasks), Some(array)) => array.subtasks_among(tasks).collect(),
            (Some(_), None) => Vec::new(),
        };
        if !has_ended {
            let Some(job) = self.decoded_job(id) else { return Vec::new() };
            subtasks.retain(|subtask| !is_unfinished(job.durable().subtasks[subtask.index()].phase));
        }
        subtasks
    }

    /// Whether an ended job still has all that it was submitted with.
    fn has_whole_record(&self, id: JobId) -> bool {
        let Some(view) = self.job(id) else { return false };
        if !matches!(self.jobs.ended().get(id), Some(job) if job.is_requeueable) {
            return false;
        }
        let Some(shorten_record) = self.jobs.record_shortener() else { return true };
        // A snapshot may have a record that was shortened early.
        let record = view.record();
        matches!(shorten_record(&record), Some(short) if short != *record)
    }

    /// Checks that a job that has ended, or its named tasks, can run again.
    pub(crate) fn check_requeue_of_ended_job(&self, id: JobId, tasks: Option<&Array>) -> Result<(), String> {
        match self.job_kind(id) {
            Some(JobKind::Script | JobKind::Array) => {}
            Some(JobKind::Direct | JobKind::Nested) => {
                return Err(format!(
                    "job {id} has ended, and is no script: dcrun --resume {id} goes on with it"
                ));
            }
            _ => return Err(format!("job {id} has ended, and only a batch script can run again")),
        }
        if !self.has_whole_record(id) {
            return Err(format!(
                "job {id} ended too long ago (min_job_age in dc.toml), or later jobs have filled ended_jobs_bytes_max: submit it again"
            ));
        }
        if self.ended_runs(id, tasks).is_empty() {
            return Err(format!("job {id} has no such task: dcacct -j {id} lists them"));
        }
        if self.allocations.has_own(id) {
            return Err(still_stopping(id));
        }
        self.check_ended_runs_can_begin(id, &self.ended_runs(id, tasks))
    }

    /// A task must not run without its counterpart's success, and a step of an ended run must not meet the next run.
    pub(crate) fn check_ended_runs_can_begin(&self, id: JobId, ended: &[SubtaskId]) -> Result<(), String> {
        if let Some(other) = aftercorr::forgotten_counterpart(self, id)
            && !ended.is_empty()
        {
            return Err(format!(
                "job {id} depends on job {other}, which has failed and ended too long ago: submit the tasks again"
            ));
        }
        let has_steps = if self.is_unfinished(id) {
            ended.iter().any(|subtask| !self.jobs_inside(Target::subtask(id, *subtask)).is_empty())
        } else {
            !self.steps_of(id, None).is_empty()
        };
        if has_steps {
            return Err(still_stopping(id));
        }
        self.check_room_for_ended_runs(id, ended.len() as u64)
    }

    /// Ended runs count against the limits on submissions again.
    fn check_room_for_ended_runs(&self, id: JobId, count: u64) -> Result<(), String> {
        let index = &self.queue_index;
        let entry = &self.jobs[id];
        let request = &entry.resource_request;
        let Some(membership) = self.expected_membership(entry.uid, request) else { return Ok(()) };
        let mut limits = index.policy().limits_of(membership);
        limits.retain(|limit| !limit.is_replaced);
        let queued = if self.is_unfinished(id) {
            QueuedAmounts { submitted: count, ..QueuedAmounts::default() }
        } else {
            QueuedAmounts::of_request(request, entry.record.len(), count)
        };
        index.check_limits(&limits, &JobDemand { queued, ..JobDemand::default() })
    }
}

pub(crate) fn still_stopping(id: JobId) -> String {
    format!("steps of job {id} are still being stopped: try again when they have ended")
}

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
