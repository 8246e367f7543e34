//! Submits a job, and follows it unless it is detached.

use super::{Scheduler, follow, output_files, saved};
use crate::error::Error;
use crate::run::event_loop::{Session, announce};
use crate::run::history::Log;
use crate::run::prepare::cluster::ClusterJob;
use crate::run::prepare::{Offer, SetupError, cluster};
use crate::run::request::{NewJob, RequestError, Verbosity, View};
use crate::run::ui::reporter::FollowerRole;
use crate::words;
use dc_cli::Failed;
use dc_client::follow::Attached;
use dc_client::nodes::Nodes;
use dc_client::{
    Accepted, ClusterError, Connection, Interrupt, PATIENCE_BEFORE, Submission, Target, broadcast,
};
use dc_model::cluster::{NodeRow, NodeState, NodeWants, Waits, Wants};
use dc_model::exit;
use dc_spool::spool::Spool;
use dc_sys::files::shown;

use std::borrow::Cow;
use std::path::Path;
use std::time::{Duration, Instant};

const PAUSE: Duration = Duration::from_millis(200);
/// How long dcrun waits for the first node before it says so.
const TOLD_AFTER: Duration = Duration::from_secs(2);

impl Scheduler {
    /// Connects to the scheduler. In a cluster that has just started, waits for the first node.
    pub(super) fn with_nodes(target: Target, session: &Session<'_>) -> Result<Self, ClusterError> {
        let (mut scheduler, began, mut is_told) = (Self::dial(target, session)?, Instant::now(), false);
        while scheduler.nodes.is_empty() {
            if !is_told && began.elapsed() >= TOLD_AFTER && session.view.verbosity > Verbosity::Quiet {
                is_told = true;
                words::say(
                    "no node has registered with the scheduler yet: waiting for the first one (start dcd on each node)",
                );
            }
            if let Some(signal) = session.signals.interrupted() {
                return Err(ClusterError::Signal(signal));
            }
            std::thread::park_timeout(PAUSE);
            let (asked, nodes) = scheduler.ask(PATIENCE_BEFORE, session, |it| it.nodes(&session.signals))?;
            scheduler = Self { nodes, ..asked };
        }
        scheduler.enrolled()
    }
}

/// Fetches the nodes that a job with this request is planned for.
fn nodes_for(
    connection: &mut Connection,
    is_in_allocation: bool,
    (wants, view): (&NodeWants, &View),
    signals: &impl Interrupt,
) -> Result<Vec<NodeRow>, ClusterError> {
    match is_in_allocation {
        true => connection.nodes(signals),
        false => {
            let named = [&wants.only[..], &wants.except].concat();
            connection.queue_nodes(&view.ticket, view.policy.as_deref(), &named, signals)
        }
    }
}

/// Asks the scheduler what its nodes currently offer a job, for `--plan`.
///
/// # Errors
/// If the scheduler is unreachable, or has no nodes for the job.
pub fn offer(target: &Target, wants: &NodeWants, view: &View) -> Result<Offer, Error> {
    let mut connection = Connection::dial(target)?;
    let nodes = nodes_for(&mut connection, target.allocation.is_some(), (wants, view), &())?;
    connection.close();
    if nodes.is_empty() {
        return Err(SetupError::NoNodes.into());
    }
    Ok(Offer::of(&nodes, wants)?)
}

/// Submits a new job. `spool`: the directory that the user has named.
///
/// # Errors
/// If the job is rejected, or cannot be followed.
pub fn submit(session: Session<'_>, target: Target, job: &NewJob, spool: Option<&Path>) -> Result<u8, Error> {
    if session.view.continues && job.nodes.detach {
        return Err(RequestError::ContinueDetached.into());
    }
    // With `--bcast`, there must be nodes to copy files to.
    let mut scheduler = match !job.nodes.detach || !job.nodes.bcast.is_empty() {
        true => Scheduler::with_nodes(target, &session)?,
        false => Scheduler::dial(target, &session)?,
    };
    if scheduler.target.allocation.is_none() {
        let of_queue =
            |it: &mut Connection| nodes_for(it, false, (&job.nodes.wants, &session.view), &session.signals);
        let (asked, nodes) = scheduler.ask(PATIENCE_BEFORE, &session, of_queue)?;
        scheduler = Scheduler { nodes, ..asked };
    }
    let made = cluster::new(job, spool, &with_lost_nodes(&scheduler, &session), &session.view, session.at)?;
    deliver(session, scheduler, made, (job.nodes.detach, &job.nodes.waits), spool)
}

/// The scheduler's nodes; in a script also a stand-in for each node that it has lost, so that `-N` is not refused.
fn with_lost_nodes<'a>(scheduler: &'a Scheduler, session: &Session<'_>) -> Cow<'a, [NodeRow]> {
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

/// Runs a step of srun, which `make` builds for the scheduler's nodes.
pub fn submit_step(
    mut session: Session<'_>,
    target: Target,
    make: impl FnOnce(&[NodeRow], &mut View) -> Result<ClusterJob, Failed>,
) -> Result<u8, Failed> {
    // With `--jobid` the step is for another task than this process runs in, so it needs the nodes of all.
    let scheduler = Scheduler::dial(Target { own_job: None, ..target }, &session)?.enrolled()?;
    let job = make(&scheduler.nodes, &mut session.view)?;
    Ok(deliver(session, scheduler, job, (false, &Waits::default()), None)?)
}

/// Submits a prepared job, then follows it or detaches.
pub(super) fn deliver(
    session: Session<'_>,
    scheduler: Scheduler,
    mut job: ClusterJob,
    (detach, waits): (bool, &Waits),
    spool: Option<&Path>,
) -> Result<u8, Error> {
    job.prepared.inputs.notify =
        session.view.notify.clone().filter(|_| detach).unwrap_or_default().into_bytes();
    job.prepared.inputs.saved_permille = saved::of(&job, &scheduler.nodes);
    let (scheduler, Accepted { id, warning }, attached) =
        match send(&session, scheduler, &job, (detach, waits)) {
            Ok(accepted) => accepted,
            Err(error) => {
                // A refused job leaves nothing. After a lost connection or a signal the scheduler may have it.
                let may_exist = matches!(&error, Error::Cluster(error)
                    if error.is_transient() || matches!(error, ClusterError::SignalAfterSending(_)));
                if job.state.is_empty() && !may_exist {
                    let own = job.home.take().map(|home| home.spool).or_else(|| of_piped_domain(&job));
                    own.into_iter().for_each(|spool| drop(spool.remove()));
                }
                return Err(error);
            }
        };
    if session.view.verbosity > Verbosity::Quiet {
        warning.iter().for_each(|text| words::say(text));
    }
    let Some(attached) = attached else {
        scheduler.connection.close();
        return detached(id, &job, &session);
    };
    follow(session, scheduler, (job, attached), spool, FollowerRole::Owner)
}

/// The directory that was made for a domain from a pipe.
fn of_piped_domain(job: &ClusterJob) -> Option<Spool> {
    let record = &job.prepared.record;
    let path = &record.domain.as_ref().filter(|it| job.files.last() == Some(&it.file.path))?.file.path;
    Spool::resume(path.parent()?).ok().filter(|found| found.job.uuid == record.uuid).map(|found| found.spool)
}

/// Broadcasts the job's files to the nodes and submits the job. Attaches to it unless it is detached.
fn send(
    session: &Session<'_>,
    mut scheduler: Scheduler,
    job: &ClusterJob,
    (detached, waits): (bool, &Waits),
) -> Result<(Scheduler, Accepted, Option<Attached>), Error> {
    let (view, record) = (&session.view, &job.prepared.record);
    if record.options.items.is_some() && scheduler.connection.version() < dc_model::VERSION_6 {
        let text = "--items: the scheduler is of an older release: upgrade it, or give --local".to_owned();
        return Err(ClusterError::Refused { status: exit::DC_ERROR, text }.into());
    }
    super::hosts::check_mpi(record, &job.wants, &scheduler.nodes).map_err(ClusterError::Hosts)?;
    if !job.files.is_empty() {
        scheduler = scheduler.enrolled()?;
        let reach = Nodes::of(&scheduler.target, |_| {})?;
        for (path, file) in job.files.iter().zip(&record.options.node.broadcast) {
            let failed = broadcast::send(path, file.hash, &scheduler.nodes, &job.wants, &reach);
            for (node, why) in failed.map_err(|error| SetupError::Broadcast(error.to_string()))? {
                words::say(&format!("--bcast {}: not on {node} yet: {why}", shown(&file.name)));
            }
        }
    }
    let names_task = scheduler.target.allocation.is_some()
        && view.step.is_none()
        && scheduler.connection.version() >= dc_model::VERSION_7;
    let wants = Wants {
        nodes: job.wants.clone(),
        time_limit_ns: view.time_limit.map(|limit| u64::try_from(limit.as_nanos()).unwrap_or(u64::MAX)),
        detached,
        keep: view.keep,
        ticket: view.ticket.clone(),
        policy: view.policy.clone(),
        inputs: job.prepared.inputs.encode(),
        allocation: scheduler.target.allocation,
        step: view.step.as_ref().map(|step| step.wants.clone()),
        no_kill: view.step.as_ref().is_some_and(|step| step.no_kill),
        array_task: scheduler.target.own_job.and_then(|(_, task)| task).filter(|_| names_task),
        state: job.state.clone(),
        waits: waits.clone(),
        ..Wants::default()
    };
    let Scheduler { target, connection, nodes } = scheduler;
    let (submission, signals) = (Submission::new(record, wants)?, &session.signals);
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
    Ok((Scheduler { target, connection, nodes }, accepted, attached))
}

fn detached(id: u64, job: &ClusterJob, session: &Session<'_>) -> Result<u8, Error> {
    let record = &job.prepared.record;
    announce(&job.prepared, &session.view, true);
    let _ = Log::begin(record, Path::new(""), Some(id), session.at);
    if session.view.verbosity > Verbosity::Quiet {
        let merges = if record.options.merges.is_empty() { "" } else { ", and merges its results" };
        let partial = if session.view.partial { " --partial" } else { "" };
        words::say(&format!(
            "submitted job {id} ({}): dcrun --attach {id}{partial} follows it{merges}",
            record.uuid
        ));
        output_files(record, id).iter().for_each(|text| words::say(text));
    }
    match crate::run::ui::console::write_stdout(format!("{id}\n").as_bytes()) {
        Ok(()) => Ok(exit::OK),
        Err(e) => Err(SetupError::system("write standard output")(e).into()),
    }
}
