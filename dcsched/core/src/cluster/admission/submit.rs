//! What users and operators ask for: submissions and stops of jobs, and drains of nodes.

use super::admit;
use crate::cluster::allocations::NodePools;
use crate::cluster::jobs::{ended, gather};
use crate::cluster::preemption::stop_notes;
use crate::cluster::state::entries::JobEntry;
use crate::cluster::state::live_job::LiveJob;
use crate::cluster::state::task_numbers::next_job_number;
use crate::cluster::{
    ClientRequestId, Cluster, ClusterAction, DecodedSubmission, JobId, JobKind, JobSubmission, NodeId,
    Tables, Target,
};
use dc_job::job::{Job, JobEvent, JobPhase};
use dc_model::cluster::script_run::DoneStep;
use dc_model::cluster::{ClusterRecord, NodeCheck};
use dc_model::{JobUuid, StopReason, SubtaskId, Tick, exit};

/// Records that the disk is full, or has space again.
pub(crate) fn on_disk_space(tables: &mut Tables, has_space: bool) {
    if has_space && !tables.journal.has_disk_space() {
        tables.pass.request_pass();
    }
    tables.journal.set_disk_space(has_space);
}

/// What a submitted gather needs in order to start.
struct AdmittedGather {
    /// The job whose results it collects.
    of: JobId,
    pools: NodePools,
}

/// Checks and completes a new job. An error is the message of its refusal.
fn admit_submission(
    tables: &mut Tables,
    job: &mut JobSubmission,
    out: &mut Vec<ClusterAction>,
) -> Result<Option<AdmittedGather>, String> {
    if !tables.journal.has_disk_space() {
        return Err(
            "the scheduler's disk is full: no new jobs are taken until there is space; try again later"
                .to_owned(),
        );
    }
    // Steps are exempt from the limit: a running script would continue without the work of a refused srun.
    let is_step = job.resource_request.step.is_some();
    if !is_step && tables.jobs.unfinished_count() >= tables.config.jobs_max {
        return Err(
            "the scheduler has as many jobs as it takes (jobs_max in dc.toml): try again later".to_owned()
        );
    }
    let outer = job.resource_request.allocation;
    let outer_kind = outer.and_then(|outer| tables.decoded_kind(outer));
    if is_step || outer_kind != Some(JobKind::Array) {
        job.resource_request.array_task = None;
    }
    let admitted = admit_to_outer_job(tables, job);
    if admitted.is_err()
        && let Some(script) = outer
    {
        stop_notes::record_step_denied(tables, job.uid, script, job.resource_request.parent_task(), out);
    }
    let gather = admitted?;
    tables.resolve_task_numbers(&mut job.resource_request.waits.after);
    tables.check_dependencies(&job.resource_request.waits.after, JobId::MAX)?;
    admit::admit_job(tables, job)?;
    tables.check_job_fits(job)?;
    if job.resource_request.resume_state.is_empty() && tables.durable.job_by_uuid.contains_key(&job.uuid) {
        return Err(
            "a job with this uuid was already submitted with another key: submit it as a new job".to_owned()
        );
    }
    job.resource_request.first_task_number =
        match &job.decoded.spec().options.array {
            Some(array) => tables.durable.task_numbers.free_range(array.count()).ok_or(
                "the scheduler's arrays have all job numbers for tasks: try again when some have ended",
            )?,
            None => 0,
        };
    Ok(gather)
}

/// Checks a step, a gather or a nested job against the job that it is submitted into.
fn admit_to_outer_job(tables: &Tables, job: &mut JobSubmission) -> Result<Option<AdmittedGather>, String> {
    if job.resource_request.step.is_some() || job.decoded.spec().options.is_step {
        tables.admit_step(job)?;
        return Ok(None);
    }
    let Some(outer) = job.resource_request.allocation else { return Ok(None) };
    if tables.takes_gather(outer) {
        let pools = tables.admit_gather(outer, job)?;
        return Ok(Some(AdmittedGather { of: outer, pools }));
    }
    tables.check_allocation_accepts_jobs(outer, job.uid)?;
    tables.check_parent_task(&job.resource_request)?;
    Ok(None)
}

/// The finished steps of the job with this UUID, which a job that resumes it skips.
fn done_steps_of_previous_run(tables: &Tables, uuid: JobUuid) -> Vec<(SubtaskId, DoneStep)> {
    let Some(&previous) = tables.durable.job_by_uuid.get(&uuid) else { return Vec::new() };
    let entry = &tables.jobs[previous];
    entry.incidents().steps.all_done_steps()
}

/// Enters an admitted job in the durable state and the journal. Returns its spec.
fn store_job(
    tables: &mut Tables,
    id: JobId,
    job: JobSubmission,
    gather: Option<AdmittedGather>,
    out: &mut Vec<ClusterAction>,
) -> DecodedSubmission {
    let JobSubmission { uuid, key, uid, resource_request, record, decoded } = job;
    let submitted = ClusterRecord::Submitted {
        job: id,
        uuid,
        key,
        uid,
        resource_request: resource_request.clone(),
        record: record.clone(),
    };
    let record = tables.durable.record_bases.store(uid, record);
    let kind = tables.kind_of(&resource_request);
    let entry = JobEntry {
        uuid,
        key,
        uid,
        kind,
        resource_request,
        record,
        incidents: None,
        started_at: None,
        end: None,
        replayed: None,
        live: LiveJob::undecoded(),
    };
    tables.insert_job(id, entry);
    tables.complete_kind(id, decoded.spec());
    if tables.create_script_allocation(id) {
        tables.allocations.add_own(id);
    }
    if let Some(AdmittedGather { of, pools }) = gather {
        gather::add_gather(tables, of, id, pools);
    }
    tables.journal.append(submitted, 0, out);
    decoded
}

impl Cluster {
    /// Ends the merge of a job that is being stopped, if no client is doing that merge.
    pub(crate) fn abandon_merge(
        &mut self,
        now: Tick,
        id: JobId,
        new_stop: Option<StopReason>,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(view) = self.tables.job(id) else { return };
        if matches!(new_stop, None | Some(StopReason::TimeLimit))
            && view.job().is_none_or(|job| job.spec().merges_after_failure())
        {
            return;
        }
        if view.waits_for_merge()
            && view.subscriber_count() == 0
            && matches!(view.phase(), JobPhase::Stopping(_))
        {
            self.step_job(now, id, JobEvent::MergeEnded { status: exit::DC_ERROR }, out);
        }
    }

    /// Drains a node, so that nothing new starts there, or resumes it.
    pub(crate) fn on_drain(
        &mut self,
        now: Tick,
        node: NodeId,
        drain: bool,
        reason: String,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(record) = self.tables.durable.nodes.get(&node) else { return };
        if !drain {
            // Whatever made the node refuse jobs may have been repaired.
            self.tables.jobs.clear_faults_of_node(node);
            if let Some(live_node) = self.tables.nodes.live_mut(node) {
                live_node.blamed_by.clear();
            }
            self.tables.pass.request_pass();
        }
        let new_reason = if drain { Some(&reason) } else { None };
        if record.drain_reason.as_ref() == new_reason {
            return;
        }
        let is_full = drain && NodeCheck::of_drain_reason(&reason) == Some(NodeCheck::DiskSpace);
        self.tables.commit_record(ClusterRecord::NodeDrain { node, drain, reason }, out);
        self.tables.pass.request_pass();
        self.update_node(now, node, out);
        if is_full {
            for id in Vec::from_iter(self.tables.jobs.ids()) {
                self.stop_if_out_of_spools(now, id, out);
            }
        }
    }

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
            self.dependencies.end_waits_for_epilogs(&mut self.tables.effects(out), previous);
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
            DecodedSubmission::Small(spec) if self.tables.can_stay_undecoded(&spec, waits) => {
                self.add_undecoded_job(now, id)
            }
            DecodedSubmission::Small(spec) => self.start_job(now, id, Job::new(*spec), out),
            DecodedSubmission::Large(job) => self.start_job(now, id, *job, out),
        }
    }

    /// Stops a job. `why` replaces earlier failures as the reported reason of its end.
    pub(crate) fn stop_job(
        &mut self,
        now: Tick,
        id: JobId,
        reason: StopReason,
        why: String,
        out: &mut Vec<ClusterAction>,
    ) {
        if let Some(live) = self.tables.jobs.live_mut(id) {
            let phase = live.state().map(|state| state.phase());
            if matches!(phase, None | Some(JobPhase::Running)) {
                live.faults_mut().failure_reason = why;
                live.faults_mut().is_cancelled_late = false;
            } else if phase == Some(JobPhase::Stopping(StopReason::TimeLimit))
                && reason != StopReason::TimeLimit
            {
                live.faults_mut().is_cancelled_late = true;
            }
        }
        self.end_suspension(now, Target::whole(id), out);
        stop_notes::on_step_stopping(&mut self.tables, id, out);
        self.step_job(now, id, JobEvent::Stop { reason }, out);
        self.abandon_merge(now, id, Some(reason), out);
    }
}
