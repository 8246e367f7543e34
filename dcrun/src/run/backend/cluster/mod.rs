//! The cluster back end: submits a job to the scheduler and follows it. This process keeps a replica of the job's
//! durable state, reports it with the same code as a local job, and merges the results.

mod allocation;
mod backend;
mod by_mpi;
mod descriptors;
mod home;
mod hostfile;
mod hosts;
mod idle;
mod on;
mod output;
mod pbs;
mod results;
mod resume;
mod saved;
mod stranded;
mod submit;
mod target;

pub use allocation::leave as leave_allocation;
pub use hosts::Hosts;
pub use pbs::forget_threads as without_pbs_threads;
pub use resume::{resume_directory, resume_job};
pub use submit::{offer, submit, submit_step};
pub use target::{find, find_for_directory, find_for_job, private, socket_of_allocation};

use crate::error::Error;
use crate::run::event_loop::{Session, Start};
use crate::run::prepare::cluster::ClusterJob;
use crate::run::prepare::{SetupError, cluster};
use crate::run::ui::reporter::FollowerRole;
use crate::run::{event_loop, prepare};
use crate::signals::has_terminal;
use crate::words;
use backend::{Notice, Parts, Remote};
use dc_client::follow::{Attached, Follower};
use dc_client::mailbox::Mailbox;
use dc_client::nodes::Nodes;
use dc_client::replica::Replica;
use dc_client::{ClusterError, Connection, PATIENCE, PATIENCE_BEFORE, Target, enrol_for};
use dc_model::cluster::NodeRow;
use dc_model::cluster::client::WhichJob;
use dc_model::job::{JobRecord, OutputTo, RunInputs, Source};
use dc_model::pattern::Pattern;
use dc_model::wire::{Hello, Sink};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// A connection to the scheduler, and the nodes that a job may get there.
struct Scheduler {
    target: Target,
    connection: Connection,
    nodes: Vec<NodeRow>,
}

impl Scheduler {
    /// Connects and fetches the current nodes, which may be none.
    fn dial(target: Target, session: &Session<'_>) -> Result<Self, ClusterError> {
        let nodes = |connection: &mut Connection| connection.nodes(&session.signals);
        let (connection, nodes) =
            Connection::until_answered(None, &target, PATIENCE_BEFORE, &session.signals, nodes)?;
        Ok(Self { target, connection, nodes })
    }

    /// Retries a request until it is answered, reconnecting if necessary.
    fn ask<T>(
        self,
        patience: Duration,
        session: &Session<'_>,
        ask: impl Fn(&mut Connection) -> Result<T, ClusterError>,
    ) -> Result<(Self, T), ClusterError> {
        let Self { target, connection, nodes } = self;
        let (connection, answer) =
            Connection::until_answered(Some(connection), &target, patience, &session.signals, ask)?;
        Ok((Self { target, connection, nodes }, answer))
    }

    /// Enrols this user's key, if the nodes need it.
    fn enrolled(mut self) -> Result<Self, ClusterError> {
        enrol_for(&self.nodes, &mut self.connection, &self.target)?;
        Ok(self)
    }
}

/// Follows a job that another dcrun has submitted.
///
/// # Errors
/// If there is no such job, or it cannot be followed.
pub fn attach(mut session: Session<'_>, target: Target, job: WhichJob) -> Result<u8, Error> {
    let scheduler = Scheduler::dial(target, &session)?.enrolled()?;
    let own_allocation = scheduler.target.allocation;
    let attach = |connection: &mut Connection| {
        let attached = connection.attach_passively(job, &session.signals)?;
        let mut runs = |id| -> Result<bool, ClusterError> {
            Ok(connection.jobs(vec![id], false, &session.signals)?.iter().any(|row| row.status.is_none()))
        };
        let wants = &attached.wants;
        let role = match wants.allocation {
            _ if wants.detached => FollowerRole::Watcher,
            _ if wants.holds.is_some() || wants.step.is_some() => FollowerRole::StepWatcher,
            // Only the allocation of a script is a job.
            Some(script) if own_allocation != Some(script) && runs(script)? => FollowerRole::StepWatcher,
            _ => FollowerRole::Substitute,
        };
        Ok((runs(attached.id)?, attached, role))
    };
    let (scheduler, (is_open, attached, role)) = scheduler.ask(PATIENCE, &session, attach)?;
    let invalid = |error| scheduler.connection.invalid(error);
    let record = attached.record().map_err(invalid)?;
    let inputs = RunInputs::decode(&attached.wants.inputs).map_err(invalid)?;
    let (wants, state) = (attached.wants.nodes.clone(), attached.wants.state.clone());
    let before = cluster::spec(&record).going_on(&state).map_err(invalid)?.before;
    let prepared = cluster::attached(record, inputs, before.as_deref(), &mut session.view)?;
    if session.view.verbosity > crate::run::request::Verbosity::Quiet {
        role.greeting(attached.id, has_terminal())
            .iter()
            .filter(|_| is_open)
            .for_each(|text| words::say(text));
        // A user who did not submit the job may not know where its output is.
        if role == FollowerRole::StepWatcher {
            words::say("its output stays with the command that has started it");
        }
        output_files(&prepared.record, attached.id).iter().for_each(|text| words::say(text));
    }
    let job = ClusterJob { prepared, wants, state, home: None, files: Vec::new() };
    follow(session, scheduler, (job, attached), None, role)
}

/// A message that names the job's output files, if its output does not go to a dcrun.
fn output_files(record: &JobRecord, id: u64) -> Option<String> {
    let name = |to: &Option<OutputTo>| match to {
        Some(OutputTo::File(pattern)) => Pattern::parse(pattern).ok().map(|pattern| pattern.of_job(id)),
        _ => None,
    };
    let streams = &record.options.streams;
    let stdout = name(&streams.stdout).filter(|_| !streams.result_stdout);
    let mut names: Vec<String> = stdout.into_iter().chain(name(&streams.stderr)).collect();
    names.dedup();
    let names = names.iter().map(|name| name.escape_debug().to_string()).collect::<Vec<_>>().join(" and ");
    let cwd = record.cwd.display().to_string();
    (!names.is_empty())
        .then(|| format!("its ranks write into {names} in {}, on their nodes", cwd.escape_debug()))
}

/// Follows a submitted job until it ends. `spool`: the directory that the user named. Only an owner has the job's
/// stdin.
fn follow(
    session: Session<'_>,
    scheduler: Scheduler,
    (job, attached): (ClusterJob, Attached),
    spool: Option<&Path>,
    role: FollowerRole,
) -> Result<u8, Error> {
    let has_submitted = role == FollowerRole::Owner;
    let Scheduler { target, connection, nodes } = scheduler;
    let ClusterJob { mut prepared, state, home, .. } = job;
    let (record, at) = (&prepared.record, session.at);
    let default =
        || prepare::default_directory(&record.name, record.uuid, |name| at.var(name).map(OsStr::to_owned));
    let results_dir = match spool.map_or_else(default, |directory| Ok(at.cwd.join(directory))) {
        // Without a merge, no results are kept here.
        Err(_) if record.options.merges.is_empty() => PathBuf::new(),
        found => found?,
    };
    let spec = cluster::spec(record).going_on(&state).map_err(|error| connection.invalid(error))?;
    let mut replica = Replica::new(Arc::new(spec), prepared.outlook.seed());
    let cores = nodes.iter().map(|node| node.cores).fold(0, u32::saturating_add);
    let slots = (cores / record.options.cores.max(1)).min(record.options.ranks).max(1);
    let is_resumable = !target.is_private || home.is_some();
    if !is_resumable && has_submitted && session.view.verbosity > crate::run::request::Verbosity::Quiet {
        spool.map(home::spool_warning).iter().for_each(|text| words::say(text));
        stranded::warning(record, replica.spec(), &nodes).iter().for_each(|text| words::say(text));
    }
    replica.on_nodes(nodes);
    let has_streams = role != FollowerRole::StepWatcher;
    let has_input = has_streams && matches!(prepared.inputs.stdin, Source::Relay { .. });
    if !has_submitted {
        prepared.inputs.stdin = Source::Null;
    }
    let hello = Hello::of(record, &results_dir, &prepared.inputs);
    let streams = [&hello.streams.stdout, &hello.streams.stderr]
        .map(|sink| i8::from(has_streams && *sink == Sink::Dcrun))
        .iter()
        .sum();

    let (id, place, target) = (attached.id, connection.place().to_owned(), Arc::new(target));
    let mailbox = Mailbox::new().map_err(SetupError::system("create an event queue"))?;
    let told = mailbox.clone();
    let relayed = move |at: &str| told.push(Notice::Streams(dc_client::output::Told::Relayed(at.to_owned())));
    let reach = Arc::new(Nodes::of(&target, relayed)?);
    let follower = Follower::new(connection, Arc::clone(&target), record.uuid, attached)?;
    let directory = home.as_ref().map(|home| home.spool.path().to_owned());
    let named_spool = spool.is_some();
    let parts = Parts {
        follower,
        target,
        reach,
        mailbox,
        id,
        results_dir,
        named_spool,
        home,
        streams,
        has_input,
        role,
    };
    let start =
        Start { prepared, replica, slots, hello, directory, at_scheduler: Some((id, place)), is_resumable };
    event_loop::run(session, start, |front| Remote::new(front, parts))
}
