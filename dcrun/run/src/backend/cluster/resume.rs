//! Resumes an ended cluster job, from the scheduler's saved state (`--resume JOB`) or from a directory that all nodes
//! see.

use super::SchedulerSession;
use super::submit::submit_and_follow;
use crate::error::DcrunError;
use crate::event_loop::DcrunSession;
use crate::prepare::{ResumeOutcome, ResumeOverrides, cluster};
use crate::request::{RunOptions, Verbosity};
use crate::rerun::{end_at_scheduler, renewed_waits};
use crate::reuse::OutputFile;
use dc_client::{ClusterError, SchedulerTarget};
use dc_job::job::DurableJobState;
use dc_model::cluster::client::JobRef;
use dc_model::cluster::{
    AllocationRequest, Hold, NodeRequest, NodeRow, NodeState, ResourceRequest, SchedulingInfo, Waits,
};
use dc_model::codec::{ByteReader, DecodeError};
use dc_model::exit;
use dc_model::job::RunInputs;
use dc_spool::lock::JobLock;
use dc_sys::files::OpenDir;
use std::path::Path;

/// Takes the record and the last state of an ended job from the scheduler, and submits them again.
pub(crate) fn resume_job(
    mut session: DcrunSession<'_>,
    target: SchedulerTarget,
    id: u64,
    changes: ResumeOverrides<'_>,
    detach: bool,
) -> Result<u8, DcrunError> {
    match prepare_resumed_job(&mut session, target, id, changes, detach)? {
        Some((scheduler, job, waits)) => {
            let script = session.run_options.resumed_script.as_deref();
            let is_single_script = matches!(script, Some(script) if script.own_allocation.is_some());
            let waits =
                if changes.force { Waits::default() } else { renewed_waits(&scheduler.target, id, waits)? };
            submit_and_follow(session, scheduler, job, (detach || is_single_script, &waits), None)
        }
        None => Ok(crate::backend::print_already_succeeded(&format!("job {id}"), &session.run_options)),
    }
}

/// Returns `None` if the job has succeeded. The conditions are those for its start that were never met.
pub(super) fn prepare_resumed_job(
    session: &mut DcrunSession<'_>,
    target: SchedulerTarget,
    id: u64,
    changes: ResumeOverrides<'_>,
    detach: bool,
) -> Result<Option<(SchedulerSession, cluster::PreparedClusterJob, Waits)>, DcrunError> {
    OutputFile::at_start();
    let refused = |exit_status, why: &str| {
        Err(ClusterError::Refused { exit_status, text: format!("job {id} {why}") }.into())
    };
    let SchedulerSession { target, mut connection, .. } =
        SchedulerSession::connect_and_wait_for_nodes(target, session)?;
    match connection.list_jobs(vec![id], true, &session.signals)?.first().map(|row| row.status) {
        Some(None) => {
            return refused(exit::ALREADY_RUNNING, &format!("has not ended: dcrun --attach {id} follows it"));
        }
        Some(Some(exit::OK)) if changes.merges.is_empty() => return Ok(None),
        Some(Some(exit::OK)) => {
            let why =
                "has succeeded, and cannot be merged again: that needs a job with --continue DIR and --keep";
            return refused(exit::DC_ERROR, why);
        }
        _ => {}
    }
    let end = end_at_scheduler(&mut connection, id)?;
    let attached = connection.attach(JobRef::Id(id), &session.signals)?;
    let mut record = attached.record().map_err(|error| connection.invalid_answer(error))?;
    if record.is_abridged() {
        return refused(
            exit::DC_ERROR,
            "has no saved state to resume from, and can only start from the beginning",
        );
    }
    let state = DurableJobState::decode(&mut ByteReader::new(&attached.state))
        .map_err(|error| connection.invalid_answer(error))?;
    if state.first_subtask_count() != record.subtasks.len() as usize {
        return Err(connection.invalid_answer(DecodeError::Invalid("state")).into());
    }
    if detach && !attached.resource_request.detached {
        return refused(exit::DC_ERROR, "gives its output to dcrun: resume it without --detach");
    }
    // This connection would next deliver the end of the old run, so open a new one.
    connection.close();
    let scheduler = SchedulerSession::connect_and_wait_for_nodes(target, session)?;
    if session.run_options.verbosity > Verbosity::Quiet {
        warn_of_absent_nodes(&state, &scheduler.nodes);
    }
    record.options.node.resumed_job = Some(id);
    inherit_scheduling_options(&mut session.run_options, &attached.resource_request);
    let before = &attached.resource_request;
    if record.options.array.is_some() {
        apply_time_limit_to_tasks(&mut session.run_options, before);
    }
    if before.own_allocation.is_some() || before.shape.is_some() {
        session.run_options.resumed_script = Some(before.clone().into());
    }
    let site = (&scheduler.nodes[..], &attached.resource_request.nodes);
    let job = cluster::resume_from_scheduler_state(
        (record, state, end),
        changes,
        site,
        &mut session.run_options,
        session.at,
    )?;
    let unmet = Waits { held: Hold::No, is_requeued: false, awaits_resume: false, ..before.waits.clone() };
    Ok(Some((scheduler, job, unmet)))
}

/// Names the nodes that may have the only copies of the job's work, and cannot be asked for them.
fn warn_of_absent_nodes(state: &DurableJobState, nodes: &[NodeRow]) {
    let mut absent = Vec::new();
    for node in nodes {
        let answers = matches!(node.state, NodeState::Up | NodeState::Draining | NodeState::Drained);
        if !answers && state.nodes.contains(&node.number) {
            absent.push(node.name.as_str());
        }
    }
    if !absent.is_empty() {
        crate::messages::print_message(&format!(
            "the job ran on nodes that are not up ({}): checkpoints and results without a copy elsewhere are computed again",
            absent.join(",")
        ));
    }
}

/// Adds to the request for a resumed batch script or array what only dcbatch can ask for. `-t` limits a script's
/// allocation.
pub(super) fn with_script_request(new: ResourceRequest, old: &ResourceRequest) -> ResourceRequest {
    let with_limit = |holds: &AllocationRequest| AllocationRequest {
        time_limit_ns: new.time_limit_ns.or(holds.time_limit_ns),
        ..holds.clone()
    };
    ResourceRequest {
        own_allocation: old.own_allocation.as_deref().map(|holds| with_limit(holds).into()),
        shape: old.shape.clone(),
        time_limit_ns: None,
        ranks_max: old.ranks_max,
        time_min_ns: new.time_min_ns.or(old.time_min_ns),
        nice: if new.nice == 0 { old.nice } else { new.nice },
        inputs: with_new_notify_command(&old.inputs, &new.inputs),
        annotations: old.annotations.clone(),
        no_requeue: old.no_requeue,
        no_kill: old.no_kill,
        allows_moves: old.allows_moves,
        nearness: old.nearness,
        allocation: None,
        array_task: None,
        ..new
    }
}

/// A script's encoded inputs, with the `--notify` of its resume if that has one.
fn with_new_notify_command(old: &[u8], new: &[u8]) -> Vec<u8> {
    match (RunInputs::decode(old), RunInputs::decode(new)) {
        (Ok(old), Ok(RunInputs { notify_command, .. })) if !notify_command.is_empty() => {
            RunInputs { notify_command, ..old }.encode()
        }
        _ => old.to_vec(),
    }
}

/// Makes `-t` the limit of each task, as it is for dcbatch. Without it the tasks keep the array's latest limit.
fn apply_time_limit_to_tasks(run_options: &mut RunOptions, before: &ResourceRequest) {
    let of_tasks = match run_options.time_limit.take() {
        Some(limit) => Some(u32::try_from(limit.as_millis().div_ceil(1000)).unwrap_or(u32::MAX)),
        None if run_options.lifts_time_limit => Some(0),
        None => before.task_time_s,
    };
    run_options.subtask_time_s = run_options.subtask_time_s.or(of_tasks);
}

/// Fills in the scheduling options that the command line omits from the job's earlier run. The reservation is not
/// inherited, because it may be over.
fn inherit_scheduling_options(run_options: &mut RunOptions, before: &ResourceRequest) {
    let (old, mut policy) = (before.policy(), run_options.policy.as_deref().cloned().unwrap_or_default());
    if run_options.scheduling == SchedulingInfo::default() {
        (run_options.scheduling, policy.queues) = (before.scheduling.clone(), old.queues.clone());
    }
    if policy.constraint.is_empty() {
        policy.constraint = old.constraint.clone();
    }
    if policy.qos.is_empty() {
        policy.qos.clone_from(&old.qos);
    }
    if policy.licenses.is_empty() {
        policy.licenses = old.licenses.clone();
    }
    run_options.policy = policy.into_shared();
    run_options.tmp_bytes = before.tmp_bytes;
}

/// # Errors
/// If the job cannot be resumed, is rejected, or cannot be followed.
pub(crate) fn resume_directory(
    mut session: DcrunSession<'_>,
    target: SchedulerTarget,
    directory: &Path,
    changes: ResumeOverrides<'_>,
    request: &NodeRequest,
) -> Result<u8, DcrunError> {
    let mut scheduler = SchedulerSession::connect_and_wait_for_nodes(target, &session)?;
    reject_if_running(&mut scheduler, directory, &session)?;
    match cluster::resume_from_directory(
        directory,
        changes,
        (&scheduler.nodes, request),
        &mut session.run_options,
        session.at,
    )? {
        ResumeOutcome::Ready(job) => {
            submit_and_follow(session, scheduler, job, (false, &Waits::default()), Some(directory))
        }
        ResumeOutcome::Succeeded { name } => {
            scheduler.connection.close();
            Ok(crate::backend::print_already_succeeded(&name, &session.run_options))
        }
    }
}

/// Refuses to resume a job directory whose dcrun was killed while the scheduler still runs the job: files must not
/// change under running ranks. Any other problem of the directory is reported when it is opened.
fn reject_if_running(
    scheduler: &mut SchedulerSession,
    directory: &Path,
    session: &DcrunSession<'_>,
) -> Result<(), ClusterError> {
    let dir = OpenDir::open(&session.at.cwd.join(directory)).ok().filter(|dir| !JobLock::is_held(dir));
    let Some(record) = dir.and_then(|dir| dc_spool::job::load(&dir).ok()) else { return Ok(()) };
    let jobs = scheduler.connection.list_jobs(Vec::new(), false, &session.signals)?;
    let Some(job) = jobs.iter().find(|job| job.uuid == record.uuid && job.status.is_none()) else {
        return Ok(());
    };
    if record.options.items.is_some() {
        return crate::items::cancel_orphaned_job(&mut scheduler.connection, job.id, &session.signals);
    }
    let text = format!("the same job has not ended yet: dcrun --attach {} follows it", job.id);
    Err(ClusterError::Refused { exit_status: exit::ALREADY_RUNNING, text })
}
