//! Accepts or refuses a submission.

use crate::cluster::Cluster;
use crate::cluster::planning::admission::admit::admit_job;
use crate::cluster::planning::admission::feasibility::check_job_fits;
use crate::cluster::planning::admission::shape::{describe_shape, expected_shape};
use crate::cluster::planning::admission::submit::{
    admit_submission, can_stay_undecoded, done_steps_of_previous_run, store_job,
};
use crate::cluster::planning::admission::time_limit::time_limit_warning;
use crate::cluster::planning::admission::transfer::{changed_job_as_submission, check_destination_limits};
use crate::cluster::planning::demand::shape::submitted_demand;
use crate::cluster::planning::effects::Effects;
use crate::cluster::planning::refusal::Refusal;
use crate::cluster::planning::submission::{DecodedSubmission, JobSubmission};
use crate::cluster::runs::jobs::ended;
use dc_job::job::Job;
use dc_model::cluster::{Change, ClusterRecord};
use dc_model::{JobId, Tick, exit};
use dcsched_state::{ClientRequestId, ClusterAction, next_job_number};
use std::collections::BTreeMap;
use std::sync::Arc;

impl Cluster {
    /// Accepts a submitted job, or answers with the existing job that has the same idempotency key.
    pub(crate) fn on_submit(
        &mut self,
        now: Tick,
        request: ClientRequestId,
        mut job: JobSubmission,
        out: &mut Vec<ClusterAction>,
    ) {
        if let Some(id) = self.tables.job_by_key(job.uid, job.key) {
            if let Some(seq) = self.unsynced_submissions.seq_of(|(_, job)| *job == id) {
                self.unsynced_submissions.push(seq, (request, id));
            } else {
                out.push(ClusterAction::Accepted { request, job: id, uuid: self.tables.jobs[id].uuid });
            }
            return;
        }
        let gather = match admit_submission(&mut self.tables, &mut job, out) {
            Ok(gather) => gather,
            Err(text) => {
                out.push(ClusterAction::Refused { request, status: exit::DC_ERROR, text });
                return;
            }
        };
        let done_steps = done_steps_of_previous_run(&self.tables, job.uuid);
        if let Some(previous) = self.tables.job_by_uuid(job.uuid)
            && matches!(self.tables.job(previous), Some(view) if view.uid() == job.uid && view.status().is_some())
            && !self.tables.allocations.has_any(previous)
        {
            self.dependencies.end_waits_for_epilogs(&mut Effects::new(&mut self.tables, out), previous);
        }
        if let Err(text) = ended::forget_previous_run(&mut self.tables, job.uuid, job.uid, out) {
            out.push(ClusterAction::Refused { request, status: exit::ALREADY_RUNNING, text });
            return;
        }
        let id = next_job_number(self.tables.durable.last_job);
        let waits = !job.resource_request.waits.is_empty();
        let decoded = store_job(&mut self.tables, id, job, gather, out);
        for (subtask, step) in done_steps {
            self.tables.commit_record(ClusterRecord::StepDone { job: id, subtask, step }, out);
        }
        self.unsynced_submissions.push(self.tables.journal.seq(), (request, id));
        match decoded {
            DecodedSubmission::Small(spec) if can_stay_undecoded(&self.tables, &spec, waits) => {
                self.add_undecoded_job(now, id)
            }
            DecodedSubmission::Small(spec) => self.start_job(now, id, Job::new(*spec), out),
            DecodedSubmission::Large(job) => self.start_job(now, id, *job, out),
        }
    }

    /// Checks a job as a submission would, without storing it. Returns the warning that the job would get,
    /// after a line that describes its shape if it has one.
    pub fn dry_run_submission(&mut self, mut job: JobSubmission) -> Result<Option<String>, Refusal> {
        admit_job(&mut self.tables, &mut job)?;
        check_job_fits(&self.tables, &job)?;
        let request = &mut *job.resource_request;
        let warning = time_limit_warning(&self.tables, request);
        let Some(shape) = &mut request.shape else { return Ok(warning) };
        Arc::make_mut(shape).has_task_allocations = true;
        let queue = self.tables.queue_index.policy().find_queue(&request.scheduling.queue).unwrap_or(0);
        let Some(demand) = submitted_demand(&self.tables, request, queue) else { return Ok(None) };
        let nodes = expected_shape(&self.tables, request, &demand, queue);
        let description = describe_shape(&nodes, demand.request.is_exclusive);
        Ok(Some(format!("{description}\n{}", warning.unwrap_or_default())))
    }

    /// Checks that all these jobs together can move to the queues and accounts that their changes name.
    pub fn check_transfers(&mut self, changes: &[(JobId, Change)]) -> Result<(), Refusal> {
        let mut arrived = BTreeMap::new();
        for (id, change) in changes {
            let Some(named) = &change.ticket else { continue };
            let refusal = |why: String| format!("job {id}: {why}");
            let job = changed_job_as_submission(&mut self.tables, *id, change, named).map_err(refusal)?;
            check_destination_limits(&mut self.tables, *id, &job, change, &mut arrived).map_err(refusal)?;
        }
        Ok(())
    }
}
