//! The cluster back end: submits a job to the scheduler and follows it. This process keeps a replica of the job's
//! durable state, reports it with the same code as a local job, and merges the results.

mod backend;
mod descriptors;
mod early_gather;
mod gather_job;
mod handlers;
mod job_directory;
mod mpi_gather;
pub(crate) mod node_merge;
mod output;
mod results;
mod resume;
mod savings;
mod sharing;
mod stranded;
mod submit;

pub(crate) use resume::{resume_directory, resume_job};
pub(crate) use submit::{query_cluster_offer, submit};
pub use submit::{submit_step, unenforced_memory_warning};

use crate::error::DcrunError;
use crate::event_loop::{DcrunSession, RunSetup};
use crate::messages;
use crate::prepare::cluster::PreparedClusterJob;
use crate::prepare::{JobSetupError, cluster};
use crate::scheduler::cluster_job_spec;
use crate::signals::has_terminal;
use crate::ui::reporter::AttachRole;
use crate::{event_loop, prepare};
use backend::{ClusterBackend, ClusterBackendMessage, ClusterBackendSetup};
use dc_client::follow::{JobAttachment, JobSubscription};
use dc_client::nodes::SocketNodeConnector;
use dc_client::replica::JobReplica;
use dc_client::{
    ClusterError, PRE_SUBMIT_RETRY_TIMEOUT, REQUEST_RETRY_TIMEOUT, SchedulerConnection, SchedulerTarget,
    enrol_for_nodes,
};
use dc_job::job::DurableJobState;
use dc_model::JobId;
use dc_model::cluster::NodeRow;
use dc_model::cluster::client::JobRef;
use dc_model::codec::ByteReader;
use dc_model::job::{JobRecord, OutputTarget, RunInputs, StdinSource};
use dc_model::syntax::pattern::FilePattern;
use dc_model::wire::{OutputSink, StarterHello};
use dc_sys::mailbox::Mailbox;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// A connection to the scheduler, and the nodes that a job may get there.
struct SchedulerSession {
    target: SchedulerTarget,
    connection: SchedulerConnection,
    nodes: Vec<NodeRow>,
}

impl SchedulerSession {
    /// Connects to the scheduler and fetches its list of usable nodes, which may be empty.
    fn connect_and_list_nodes(
        target: SchedulerTarget,
        session: &DcrunSession<'_>,
    ) -> Result<Self, ClusterError> {
        let nodes = |connection: &mut SchedulerConnection| connection.usable_nodes(&session.signals);
        let (connection, nodes) = SchedulerConnection::retry_until_answered(
            None,
            &target,
            PRE_SUBMIT_RETRY_TIMEOUT,
            &session.signals,
            nodes,
        )?;
        Self { target, connection, nodes }.check_gather_is_allowed(session)
    }

    /// Retries a request to the scheduler until it is answered, reconnecting if necessary.
    fn request_with_retry<T>(
        self,
        patience: Duration,
        session: &DcrunSession<'_>,
        ask: impl Fn(&mut SchedulerConnection) -> Result<T, ClusterError>,
    ) -> Result<(Self, T), ClusterError> {
        let Self { target, connection, nodes } = self;
        let (connection, answer) = SchedulerConnection::retry_until_answered(
            Some(connection),
            &target,
            patience,
            &session.signals,
            ask,
        )?;
        Ok((Self { target, connection, nodes }, answer))
    }

    /// Refuses `--gather=mpi` at a site that has switched it off.
    fn check_gather_is_allowed(self, session: &DcrunSession<'_>) -> Result<Self, ClusterError> {
        if session.run_options.gathers_by_mpi != Some(true) {
            return Ok(self);
        }
        let ask = |it: &mut SchedulerConnection| it.cluster_setup(nix::unistd::getuid().as_raw());
        let (scheduler, site) = self.request_with_retry(PRE_SUBMIT_RETRY_TIMEOUT, session, ask)?;
        if site.refuses_mpi_gather {
            let text =
                "--gather mpi: this cluster has switched it off (gather in dc.toml): leave the option out";
            return Err(ClusterError::Refused {
                exit_status: dc_model::exit::DC_ERROR,
                text: text.to_owned(),
            });
        }
        Ok(scheduler)
    }

    /// Enrols this user's key with the cluster, if the nodes need it.
    fn ensure_enrolled(mut self) -> Result<Self, ClusterError> {
        enrol_for_nodes(&self.nodes, &mut self.connection, &self.target)?;
        Ok(self)
    }
}

/// Follows a job that another dcrun has submitted.
///
/// # Errors
/// If there is no such job, or it cannot be followed.
pub(crate) fn attach_to_job(
    mut session: DcrunSession<'_>,
    target: SchedulerTarget,
    job: JobRef,
) -> Result<u8, DcrunError> {
    let scheduler = SchedulerSession::connect_and_list_nodes(target, &session)?.ensure_enrolled()?;
    let own_allocation = scheduler.target.allocation;
    let attach = |connection: &mut SchedulerConnection| {
        let attached = connection.attach_passively(job, &session.signals)?;
        let mut runs = |id| -> Result<bool, ClusterError> {
            Ok(connection
                .list_jobs(vec![id], false, &session.signals)?
                .iter()
                .any(|row| row.status.is_none()))
        };
        let node_request = &attached.resource_request;
        let role = match node_request.allocation {
            _ if node_request.detached => AttachRole::Watcher,
            _ if node_request.own_allocation.is_some() || node_request.step.is_some() => {
                AttachRole::StepWatcher
            }
            // Only the allocation of a script is a job.
            Some(JobId(script)) if own_allocation != Some(script) && runs(script)? => AttachRole::StepWatcher,
            _ => AttachRole::Substitute,
        };
        Ok((runs(attached.id)?, attached, role))
    };
    let (scheduler, (is_open, attached, role)) =
        scheduler.request_with_retry(REQUEST_RETRY_TIMEOUT, &session, attach)?;
    let invalid = |error| scheduler.connection.invalid_answer(error);
    let record = attached.record().map_err(invalid)?;
    let inputs = RunInputs::decode(&attached.resource_request.inputs).map_err(invalid)?;
    let (node_request, state) =
        (attached.resource_request.nodes.clone(), attached.resource_request.resume_state.clone());
    let before = cluster_job_spec(&record).resuming_from(&state).map_err(invalid)?.resume_state;
    let prepared = cluster::prepare_attach(record, inputs, before.as_deref(), &mut session.run_options)?;
    let files = prepare::CommandFiles::of_run(&session.run_options, &session.at.cwd);
    // The job's own files were checked at its submission.
    if !files.writes.is_empty() {
        prepare::check_overwrites(&prepared.record, files).map_err(JobSetupError::from)?;
    }
    let mut session = event_loop::open_event_stream(session)?;
    session.run_options.keep |=
        attached.resource_request.keep_dirs && !prepared.inputs.shared_directory.is_empty();
    if session.run_options.verbosity > crate::request::Verbosity::Quiet {
        role.attach_message(attached.id, has_terminal())
            .iter()
            .filter(|_| is_open)
            .for_each(|text| messages::print_message(text));
        // A user who did not submit the job may not know where its output is.
        if role == AttachRole::StepWatcher {
            messages::print_message("its output stays with the command that has started it");
        }
        output_files_message(&prepared.record, attached.id)
            .iter()
            .for_each(|text| messages::print_message(text));
    }
    let job = PreparedClusterJob { prepared, node_request, state, home: None, files: Vec::new() };
    follow_job(session, scheduler, (job, attached), None, role)
}

/// A message that names the job's output files, if its output does not go to a dcrun.
fn output_files_message(record: &JobRecord, id: u64) -> Option<String> {
    let name = |to: &Option<OutputTarget>| match to {
        Some(OutputTarget::File(pattern)) => {
            FilePattern::parse(pattern).ok().map(|pattern| pattern.display_for_job(id))
        }
        _ => None,
    };
    let streams = &record.options.streams;
    let stdout = name(&streams.stdout).filter(|_| !streams.result_stdout);
    let mut names: Vec<String> = stdout.into_iter().chain(name(&streams.stderr)).collect();
    names.dedup();
    let names = names.iter().map(|name| name.escape_debug().to_string()).collect::<Vec<_>>().join(" and ");
    if names.is_empty() {
        return None;
    }
    let cwd = record.cwd.display().to_string();
    Some(format!("its output goes into {names} in {}, as its nodes see that", cwd.escape_debug()))
}

/// Follows a submitted job until it ends. `spool` is the job directory that the user named. Only the dcrun that
/// submitted the job supplies its stdin.
fn follow_job(
    session: DcrunSession<'_>,
    scheduler: SchedulerSession,
    (job, attached): (PreparedClusterJob, JobAttachment),
    spool: Option<&Path>,
    role: AttachRole,
) -> Result<u8, DcrunError> {
    let has_submitted = role == AttachRole::Owner;
    let SchedulerSession { target, connection, nodes } = scheduler;
    let PreparedClusterJob { mut prepared, state, home, .. } = job;
    let rerun_command =
        prepared.recording.take().and_then(|command| command.save(Some((attached.id, &target))));
    let record = &prepared.record;
    let at = session.at;
    let directory = match spool {
        Some(directory) => Ok(at.cwd.join(directory)),
        None => prepare::default_job_directory(&record.name, record.uuid, |name| {
            at.var(name).map(OsStr::to_owned)
        }),
    };
    let mut merge_copies = None;
    if node_merge::is_merge_job() {
        let state = DurableJobState::decode(&mut ByteReader::new(&attached.state));
        let subtasks = state.map(|state| state.subtasks).unwrap_or_default();
        merge_copies = node_merge::MergeCopies::place(record, &subtasks, at);
    }
    let results_dir = match directory {
        // Then no results are kept here.
        Err(_) if record.options.merges.is_empty() || merge_copies.is_some() => PathBuf::new(),
        found => found?,
    };
    let copies_dir = merge_copies.as_ref().map_or(&results_dir, |copies| &copies.0).clone();
    let spec =
        cluster_job_spec(record).resuming_from(&state).map_err(|error| connection.invalid_answer(error))?;
    let mut replica = JobReplica::new(Arc::new(spec), prepared.prediction.initial_cost_model());
    let cores = nodes.iter().map(|node| node.cores).fold(0, u32::saturating_add);
    let slots = (cores / record.options.cores.max(1)).min(record.options.ranks).max(1);
    let is_resumable = !target.is_private || home.is_some();
    if !is_resumable && has_submitted && session.run_options.verbosity > crate::request::Verbosity::Quiet {
        spool.map(job_directory::spool_warning).iter().for_each(|text| messages::print_message(text));
        stranded::no_spare_node_warning(record, replica.spec(), &nodes)
            .iter()
            .for_each(|text| messages::print_message(text));
    }
    replica.on_nodes(nodes);
    let has_streams = role != AttachRole::StepWatcher;
    let has_input = has_streams && matches!(prepared.inputs.stdin, StdinSource::Relay { .. });
    if !has_submitted {
        prepared.inputs.stdin = StdinSource::Null;
    }
    let hello = StarterHello::from_record(record, &copies_dir, &prepared.inputs);
    let streams = [&hello.streams.stdout, &hello.streams.stderr]
        .map(|sink| i8::from(has_streams && *sink == OutputSink::Dcrun))
        .iter()
        .sum();

    let id = attached.id;
    let place = connection.place().to_owned();
    let target = Arc::new(target);
    let mailbox = Mailbox::new().map_err(JobSetupError::system("create an event queue"))?;
    let relay_mailbox = mailbox.clone();
    let relayed = move |at: &str| {
        relay_mailbox.push(ClusterBackendMessage::Streams(dc_client::output::OutputReaderEvent::Relayed(
            at.to_owned(),
        )))
    };
    let reach = Arc::new(SocketNodeConnector::new(&target, relayed)?);
    let follower = JobSubscription::new(connection, Arc::clone(&target), record.uuid, attached)?;
    let directory = home.as_ref().map(|home| home.spool.path().to_owned());
    let named_spool = spool.is_some();
    let is_shared =
        home.is_none() && role != AttachRole::StepWatcher && !prepared.inputs.shared_directory.is_empty();
    let shared_directory =
        if is_shared { Some(OsStr::from_bytes(&prepared.inputs.shared_directory).into()) } else { None };
    let parts = ClusterBackendSetup {
        follower,
        target,
        reach,
        mailbox,
        id,
        results_dir,
        copies_dir,
        named_spool,
        home,
        shared_directory,
        streams,
        has_input,
        is_resumed: !state.is_empty(),
        role,
    };
    let start = RunSetup {
        prepared,
        replica,
        slots,
        hello,
        directory,
        at_scheduler: Some((id, place)),
        is_resumable,
        is_attached: !has_submitted,
        rerun_command,
    };
    event_loop::run_job_to_end(session, start, |reporter| ClusterBackend::new(reporter, parts))
}
