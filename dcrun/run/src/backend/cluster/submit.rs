//! Submits a job, and follows it unless it is detached.

use super::resume::prepare_resumed_job;
use super::{SchedulerSession, follow_job, output_files_message, savings};
use crate::error::DcrunError;
use crate::event_loop::{DcrunSession, print_startup_warnings};
use crate::history::HistoryWriter;
use crate::messages;
use crate::prepare::ResumeOverrides;
use crate::prepare::cluster::PreparedClusterJob;
use crate::prepare::{ClusterOffer, JobSetupError, cluster};
use crate::request::{NewJobRequest, RunOptions, Verbosity};
use crate::script_step::{EarlierStep, ScriptStep};
use crate::ui::reporter::AttachRole;
use dc_cli::CliError;
use dc_client::follow::JobAttachment;
use dc_client::nodes::SocketNodeConnector;
use dc_client::{
    AcceptedSubmission, ClusterError, InterruptSource, PRE_SUBMIT_RETRY_TIMEOUT, PreparedSubmission,
    SchedulerConnection, SchedulerTarget, broadcast,
};
use dc_model::cluster::{NodeRequest, NodeRow, NodeState, ResourceRequest, StepLayout, Waits};
use dc_model::job::MergeKind;
use dc_model::{JobId, exit};
use dc_spool::spool::Spool;
use dc_sys::files::escaped;
use std::borrow::Cow;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

const NODE_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long dcrun waits for the first node to register before it prints that it is waiting.
const NO_NODES_WARNING_DELAY: Duration = Duration::from_secs(2);

impl SchedulerSession {
    /// Connects to the scheduler. In a cluster that has just started, waits for the first node.
    pub(super) fn connect_and_wait_for_nodes(
        target: SchedulerTarget,
        session: &DcrunSession<'_>,
    ) -> Result<Self, ClusterError> {
        let (mut scheduler, started_at, mut has_warned) =
            (Self::connect_and_list_nodes(target, session)?, Instant::now(), false);
        while scheduler.nodes.is_empty() {
            if !has_warned
                && started_at.elapsed() >= NO_NODES_WARNING_DELAY
                && session.run_options.verbosity > Verbosity::Quiet
            {
                has_warned = true;
                messages::print_message(
                    "no node has registered with the scheduler yet: waiting for the first one (start dcd on each node)",
                );
            }
            if let Some(signal) = session.signals.interrupted() {
                return Err(ClusterError::Signal(signal));
            }
            std::thread::park_timeout(NODE_POLL_INTERVAL);
            let (asked, nodes) = scheduler.request_with_retry(PRE_SUBMIT_RETRY_TIMEOUT, session, |it| {
                it.usable_nodes(&session.signals)
            })?;
            scheduler = Self { nodes, ..asked };
        }
        scheduler.ensure_enrolled()
    }
}

/// Fetches from the scheduler the nodes that a job with this node request is planned for.
fn candidate_nodes(
    connection: &mut SchedulerConnection,
    is_in_allocation: bool,
    (request, run_options): (&NodeRequest, &RunOptions),
    signals: &impl InterruptSource,
) -> Result<Vec<NodeRow>, ClusterError> {
    match is_in_allocation {
        true => connection.usable_nodes(signals),
        false => {
            let named = [&request.only[..], &request.except].concat();
            connection.queue_nodes(&run_options.scheduling, run_options.policy.as_deref(), &named, signals)
        }
    }
}

/// Asks the scheduler what its nodes currently offer a job, for `--plan`.
///
/// # Errors
/// If the scheduler is unreachable, or has no nodes for the job.
pub(crate) fn query_cluster_offer(
    target: &SchedulerTarget,
    job: &NewJobRequest,
    run_options: &RunOptions,
) -> Result<ClusterOffer, DcrunError> {
    let request = &job.nodes.node_request;
    let mut connection = SchedulerConnection::connect(target)?;
    let nodes = candidate_nodes(&mut connection, target.allocation.is_some(), (request, run_options), &())?;
    connection.close();
    if nodes.is_empty() {
        return Err(JobSetupError::NoNodes.into());
    }
    Ok(ClusterOffer::for_new_job(&nodes, job)?)
}

/// Submits a new job. `spool`: the directory that the user has named. `step`: the job as a step of the enclosing script.
///
/// # Errors
/// If the job is rejected, or cannot be followed.
pub(crate) fn submit(
    mut session: DcrunSession<'_>,
    target: SchedulerTarget,
    job: &NewJobRequest,
    spool: Option<&Path>,
    step: Option<&ScriptStep>,
) -> Result<u8, DcrunError> {
    // With `--bcast`, there must be nodes to copy files to.
    let mut scheduler = match !job.nodes.detach || !job.nodes.bcast.is_empty() {
        true => SchedulerSession::connect_and_wait_for_nodes(target, &session)?,
        false => SchedulerSession::connect_and_list_nodes(target, &session)?,
    };
    if scheduler.target.allocation.is_none() {
        let of_queue = |it: &mut SchedulerConnection| {
            candidate_nodes(it, false, (&job.nodes.node_request, &session.run_options), &session.signals)
        };
        let (asked, nodes) = scheduler.request_with_retry(PRE_SUBMIT_RETRY_TIMEOUT, &session, of_queue)?;
        scheduler = SchedulerSession { nodes, ..asked };
    }
    let is_step = scheduler
        .target
        .allocation
        .is_some_and(|script| scheduler.target.own_job.is_some_and(|own| own.0 == script));
    let step = step.filter(|_| is_step);
    session.run_options.continues_in_rerun = step.is_some();
    if let Some(step) = step.filter(|step| step.is_in_rerun())
        && let Some((resumed_at, resumed)) = resume_interrupted_step(&mut session, &mut scheduler, step)
    {
        scheduler.connection.close();
        return submit_and_follow(session, resumed_at, resumed, (false, &job.nodes.dependencies), None);
    }
    let is_shared = scheduler.target.allocation.is_none() && !scheduler.target.is_private;
    let mut job = Cow::Borrowed(job);
    if session.run_options.is_elastic && is_shared {
        session.run_options.first_ranks = Some(cluster::add_spare_ranks(job.to_mut(), &scheduler.nodes)?);
    }
    if matches!(job.work, crate::request::SubtaskSource::Pieces(_)) {
        super::sharing::adapt_map(job.to_mut(), spool, &mut scheduler, &session)?;
    }
    let made = cluster::prepare_new_cluster_job(
        step.map(ScriptStep::uuid),
        &job,
        spool,
        &nodes_with_lost_placeholders(&scheduler, &session),
        &session.run_options,
        session.at,
    )?;
    submit_and_follow(session, scheduler, made, (job.nodes.detach, &job.nodes.dependencies), spool)
}

/// Prepares the job that this step was in an earlier run of its script, or says why the step starts anew.
fn resume_interrupted_step(
    session: &mut DcrunSession<'_>,
    scheduler: &mut SchedulerSession,
    step: &ScriptStep,
) -> Option<(SchedulerSession, PreparedClusterJob)> {
    let earlier = scheduler
        .connection
        .list_jobs(Vec::new(), true, &session.signals)
        .map(|jobs| step.find_earlier(&jobs));
    let why = match earlier {
        Ok(EarlierStep::Succeeded(id)) if step.has_restart_files => format!(
            "it had succeeded, and may find the restart files of the later job {id}; let the script skip finished steps (--skip-if-done)"
        ),
        Ok(EarlierStep::Nothing | EarlierStep::Succeeded(_)) => return None,
        Ok(EarlierStep::Same(id)) => {
            let (changes, own_options) =
                (ResumeOverrides { force: false, merges: &[], files: &[] }, session.run_options.clone());
            match prepare_resumed_job(session, scheduler.target.clone(), id, changes, false) {
                Ok(resumed) => {
                    if session.run_options.verbosity > Verbosity::Quiet {
                        messages::print_message(&format!(
                            "this step goes on from job {id} of the script's earlier run"
                        ));
                    }
                    let (scheduler, job, _) = resumed?;
                    return Some((scheduler, job));
                }
                Err(error) => {
                    session.run_options = own_options;
                    error.to_string()
                }
            }
        }
        Ok(EarlierStep::Different(id)) => format!(
            "the interrupted job {id} had another position in the script, command, directory, variable or input"
        ),
        Err(error) => error.to_string(),
    };
    messages::print_message(&format!("this step starts anew: {why}"));
    None
}

/// Returns the scheduler's nodes. Inside a job script, adds a placeholder for each node that the allocation has lost,
/// so that `-N` is not refused.
fn nodes_with_lost_placeholders<'a>(
    scheduler: &'a SchedulerSession,
    session: &DcrunSession<'_>,
) -> Cow<'a, [NodeRow]> {
    let is_in_script = scheduler.target.is_in_job && scheduler.target.allocation.is_some();
    let at_start =
        session.at.var("SLURM_JOB_NUM_NODES").and_then(|count| count.to_str()?.parse::<u16>().ok());
    let mut nodes = Cow::from(&scheduler.nodes);
    if let Some((at_start, first)) = at_start.filter(|_| is_in_script).zip(scheduler.nodes.first())
        && usize::from(at_start) > nodes.len()
    {
        let lost = NodeRow { name: String::new(), state: NodeState::Lost, ..first.clone() };
        nodes.to_mut().resize(at_start.into(), lost);
    }
    nodes
}

/// Submits and follows a job step of srun. `make` builds the step for the scheduler's nodes.
pub fn submit_step(
    mut session: DcrunSession<'_>,
    target: SchedulerTarget,
    make: impl FnOnce(&[NodeRow], &mut RunOptions) -> Result<PreparedClusterJob, CliError>,
) -> Result<u8, CliError> {
    // With `--jobid` the step is for another task than this process runs in, so it needs the nodes of all.
    let scheduler =
        SchedulerSession::connect_and_list_nodes(SchedulerTarget { own_job: None, ..target }, &session)?
            .ensure_enrolled()?;
    let job = make(&scheduler.nodes, &mut session.run_options)?;
    Ok(submit_and_follow(session, scheduler, job, (false, &Waits::default()), None)?)
}

/// Submits a prepared job, then follows it or detaches.
pub(super) fn submit_and_follow(
    session: DcrunSession<'_>,
    mut scheduler: SchedulerSession,
    mut job: PreparedClusterJob,
    (detach, waits): (bool, &Waits),
    spool: Option<&Path>,
) -> Result<u8, DcrunError> {
    let session = crate::event_loop::open_event_stream(session)?;
    job.prepared.inputs.notify_command =
        session.run_options.notify.clone().filter(|_| detach).unwrap_or_default().into_bytes();
    job.prepared.record.options.merge_command.clear();
    if detach && !job.prepared.record.options.merges.is_empty() {
        match super::node_merge::merge_command(&job, &mut scheduler, &session) {
            Ok(command) => job.prepared.record.options.merge_command = command,
            Err(why) => {
                messages::print_message(&format!("{why}: the job will wait for dcrun --attach to merge it"))
            }
        }
    }
    let options = &mut job.prepared.record.options;
    options.merges_partially = session.run_options.partial && !options.merge_command.is_empty();
    let has_memory = job.prepared.record.subtasks.iter().any(|subtask| subtask.mem_bytes > 0);
    if has_memory && session.run_options.step.is_none() {
        job.prepared.warnings.extend(unenforced_memory_warning(&scheduler.nodes));
    }
    job.prepared.inputs.saved_permille = savings::estimate_core_time_savings(&job, &scheduler.nodes);
    let (scheduler, AcceptedSubmission { id, warning }, attached) =
        match send_submission(&session, scheduler, &job, (detach, waits)) {
            Ok(accepted) => accepted,
            Err(error) => {
                // A refused job leaves nothing. After a lost connection or a signal the scheduler may have it.
                let may_exist = matches!(&error, DcrunError::Cluster(error)
                    if error.is_transient() || matches!(error, ClusterError::SignalAfterSending(_)));
                if job.state.is_empty() && !may_exist {
                    let own = job.home.take().map(|home| home.spool).or_else(|| piped_domain_spool(&job));
                    own.into_iter().for_each(|spool| drop(spool.remove()));
                }
                return Err(error);
            }
        };
    if session.run_options.verbosity > Verbosity::Quiet {
        warning.iter().for_each(|text| messages::print_message(text));
    }
    let Some(attached) = attached else {
        scheduler.connection.close();
        if let Some(recording) = job.prepared.recording.take() {
            recording.save(Some((id, &scheduler.target)));
        }
        return report_detached_job(id, &job, &session);
    };
    follow_job(session, scheduler, (job, attached), spool, AttachRole::Owner)
}

/// The warning for a job with `--mem` if none of these nodes can hold it to that.
#[must_use]
pub fn unenforced_memory_warning(nodes: &[NodeRow]) -> Option<String> {
    let lacks_limits = |node: &NodeRow| matches!(node.enforced, Some(limits) if !limits.memory);
    if nodes.is_empty() || !nodes.iter().all(lacks_limits) {
        return None;
    }
    Some("--mem is booked, but no node enforces it: see ENFORCEMENT in dc-placement(7)".to_owned())
}

/// Opens the job directory that was created to store a domain read from a pipe, if there is one.
fn piped_domain_spool(job: &PreparedClusterJob) -> Option<Spool> {
    let record = &job.prepared.record;
    let path = &record.domain.as_ref().filter(|it| job.files.last() == Some(&it.file.path))?.file.path;
    Spool::resume(path.parent()?).ok().filter(|found| found.job.uuid == record.uuid).map(|found| found.spool)
}

/// Broadcasts the job's files to the nodes and submits the job. Attaches to it unless it is detached.
fn send_submission(
    session: &DcrunSession<'_>,
    mut scheduler: SchedulerSession,
    job: &PreparedClusterJob,
    (detached, waits): (bool, &Waits),
) -> Result<(SchedulerSession, AcceptedSubmission, Option<JobAttachment>), DcrunError> {
    let (run_options, record) = (&session.run_options, &job.prepared.record);
    crate::scheduler::private_cluster::check_mpi_connectivity(record, &job.node_request, &scheduler.nodes)
        .map_err(ClusterError::Hosts)?;
    if !job.files.is_empty() {
        scheduler = scheduler.ensure_enrolled()?;
        let reach = SocketNodeConnector::new(&scheduler.target, |_| {})?;
        for (path, file) in job.files.iter().zip(&record.options.node.broadcast) {
            let failed =
                broadcast::send_to_nodes(path, file.hash, &scheduler.nodes, &job.node_request, &reach);
            for (node, why) in failed.map_err(|error| JobSetupError::Broadcast(error.to_string()))? {
                messages::print_message(&format!(
                    "--bcast {}: not on {node} yet: {why}",
                    escaped(&file.name)
                ));
            }
        }
    }
    let names_task = scheduler.target.allocation.is_some() && run_options.step.is_none();
    let saturating_ns = |time: std::time::Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    let (nodes, rank_layout) = map_ranks(job, run_options, &scheduler.nodes)?;
    let request = ResourceRequest {
        nodes,
        time_limit_ns: run_options.time_limit.map(saturating_ns),
        time_min_ns: run_options.time_min.map(saturating_ns),
        nice: run_options.nice,
        tmp_bytes: run_options.tmp_bytes,
        continues_in_rerun: run_options.continues_in_rerun,
        ranks_max: run_options.first_ranks,
        detached,
        keep_dirs: run_options.keep,
        scheduling: run_options.scheduling.clone(),
        policy: run_options.policy.clone(),
        inputs: job.prepared.inputs.encode(),
        allocation: scheduler.target.allocation.map(JobId),
        step: run_options.step.as_ref().map(|step| step.request.clone()),
        step_layout: run_options.step.as_ref().map(|step| step.layout.clone()).or(rank_layout),
        no_kill: run_options.step.as_ref().is_some_and(|step| step.no_kill),
        array_task: scheduler.target.own_job.and_then(|(_, task)| task).filter(|_| names_task),
        resume_state: job.state.clone(),
        waits: waits.clone(),
        ..ResourceRequest::default()
    };
    let request = match &run_options.resumed_script {
        Some(script) => super::resume::with_script_request(request, script),
        None => request,
    };
    let SchedulerSession { target, connection, nodes } = scheduler;
    let (submission, signals) = (PreparedSubmission::new(record, request)?, &session.signals);
    let (connection, accepted, attached) = match detached {
        true => {
            submission.send(connection, &target, signals).map(|(connection, it)| (connection, it, None))?
        }
        false => {
            let (connection, accepted, attached) =
                submission.send_and_attach(connection, &target, signals)?;
            (connection, accepted, Some(attached))
        }
    };
    Ok((SchedulerSession { target, connection, nodes }, accepted, attached))
}

/// The job's request for nodes, and the node of each rank if dcmpiexec's rules decide that.
fn map_ranks(
    job: &PreparedClusterJob,
    run_options: &RunOptions,
    nodes: &[NodeRow],
) -> Result<(NodeRequest, Option<Arc<StepLayout>>), JobSetupError> {
    let mut request = job.node_request.clone();
    let Some(map) = &run_options.rank_map else { return Ok((request, None)) };
    let offer = ClusterOffer::new(nodes, &request)?;
    let runs =
        map.place_ranks(&job.prepared.record, offer.nodes(), &mut request).map_err(JobSetupError::RankMap)?;
    Ok((request, runs.map(|task_runs| Arc::new(StepLayout { task_runs, ..StepLayout::default() }))))
}

fn report_detached_job(
    id: u64,
    job: &PreparedClusterJob,
    session: &DcrunSession<'_>,
) -> Result<u8, DcrunError> {
    let record = &job.prepared.record;
    print_startup_warnings(&job.prepared, &session.run_options, true);
    let _ = HistoryWriter::record_start(record, Path::new(""), Some(id), false, session.at);
    if session.run_options.verbosity > Verbosity::Quiet {
        let needs_dcrun = !record.options.merges.is_empty() && record.options.merge_command.is_empty();
        let merges = if needs_dcrun { ", and merges its results" } else { "" };
        let partial = if session.run_options.partial && needs_dcrun { " --partial" } else { "" };
        let has_command = record
            .options
            .merges
            .iter()
            .any(|merge| matches!(merge.kind, MergeKind::Exec | MergeKind::Reduce));
        if !needs_dcrun && (has_command || session.run_options.partial) {
            messages::print_message(&format!("what the job's merge prints goes into dc-{id}.merge"));
        }
        messages::print_message(&format!(
            "submitted job {id} ({}): dcrun --attach {id}{partial} follows it{merges}",
            record.uuid
        ));
        output_files_message(record, id).iter().for_each(|text| messages::print_message(text));
    }
    match crate::console::write_stdout(format!("{id}\n").as_bytes()) {
        Ok(()) => Ok(exit::OK),
        Err(e) => Err(JobSetupError::system("write standard output")(e).into()),
    }
}
