//! Checks a submission against the state of the cluster, and stores it as a job.

use super::admit;
use super::dependency_checks::check_dependencies;
use super::feasibility::check_job_fits;
use super::gather::{self, admit_gather};
use super::step::{admit_step, check_allocation_accepts_jobs, check_parent_task};
use crate::cluster::planning::preemption::stop_notes;
use crate::cluster::planning::submission::{DecodedSubmission, JobSubmission};
use dc_job::job::JobSpec;
use dc_model::cluster::script_run::DoneStep;
use dc_model::cluster::{ClusterRecord, JobKind};
use dc_model::{JobId, JobUuid, SubtaskId};
use dcsched_state::{ClusterAction, JobEntry, LiveJob, NodePools, Tables};

/// Records that the disk is full, or has space again.
pub(crate) fn on_disk_space(tables: &mut Tables, has_space: bool) {
    if has_space && !tables.journal.has_disk_space() {
        tables.pass.request_pass();
    }
    tables.journal.set_disk_space(has_space);
}

/// What a submitted gather needs in order to start.
pub(crate) struct AdmittedGather {
    /// The job whose results it collects.
    of: JobId,
    pools: NodePools,
}

/// Checks and completes a new job. An error is the message of its refusal.
pub(crate) fn admit_submission(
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
    check_dependencies(tables, &job.resource_request.waits.after, JobId::MAX)?;
    admit::admit_job(tables, job)?;
    check_job_fits(tables, job)?;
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
        admit_step(tables, job)?;
        return Ok(None);
    }
    let Some(outer) = job.resource_request.allocation else { return Ok(None) };
    if tables.takes_gather(outer) {
        let pools = admit_gather(tables, outer, job)?;
        return Ok(Some(AdmittedGather { of: outer, pools }));
    }
    check_allocation_accepts_jobs(tables, outer, job.uid)?;
    check_parent_task(tables, &job.resource_request)?;
    Ok(None)
}

/// The finished steps of the job with this UUID, which a job that resumes it skips.
pub(crate) fn done_steps_of_previous_run(tables: &Tables, uuid: JobUuid) -> Vec<(SubtaskId, DoneStep)> {
    let Some(&previous) = tables.durable.job_by_uuid.get(&uuid) else { return Vec::new() };
    let entry = &tables.jobs[previous];
    entry.incidents().steps.all_done_steps()
}

/// Enters an admitted job in the durable state and the journal. Returns its spec.
pub(crate) fn store_job(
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

/// Whether a small submitted job may stay undecoded. A job with nothing to compute may not: it ends at once, unless
/// it waits for other jobs.
pub(crate) fn can_stay_undecoded(tables: &Tables, spec: &JobSpec, waits: bool) -> bool {
    tables.jobs.spec_decoder().is_some() && (waits || spec.needs.iter().any(|need| need.cells > 0))
}
