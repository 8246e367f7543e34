//! A job on a cluster: submitted to the scheduler, and followed from here. The scheduler decides, the nodes run; this
//! process keeps a copy of the job's durable state, shows it by the same code as a job of its own, and merges.

mod again;
mod allocation;
mod axis;
mod bcast;
mod by_mpi;
mod descriptors;
mod follow;
mod gather;
mod home;
mod hostfile;
mod hosts;
mod leave;
mod on;
mod output;
mod owed;
mod peer;
mod reach;
mod reader;
mod resume;
mod saved;
mod streams;
mod target;
mod way;

pub use allocation::leave as leave_allocation;
pub use dc_client::sched::{ClusterError, Target, Wire, enrol_for};
use dc_model::wire::Hello;
use dcsched_core::job::JobSpec;
pub use hosts::Hosts;
pub use resume::resume;
pub use target::find;

use crate::console::Events;
use crate::error::Error;
use crate::front::{Front, Replica};
use crate::mailbox::Mailbox;
use crate::report::Account;
use crate::request::{NewJob, RequestError, Verbosity, View};
use crate::setup::{self, Home, SetupError, Submission, Surroundings};
use crate::signals::Signals;
use crate::words;
use dc_model::cluster::client::{FromClient, ToClient, WhichJob};
use dc_model::cluster::{NodeRow, NodeWants, SUBMIT_BYTES_MAX, Waits, Wants};
use dc_model::job::RunInputs;
use dc_model::job::{JobRecord, OutputTo};
use dc_model::pattern::Pattern;
use dc_model::{JobUuid, Topology, exit};
use dc_spool::domain_file::DomainFile;
use follow::{Follower, Notice, Parts};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Request numbers that are waited for are below this one.
const FIRST_REQUEST: u64 = 16;
const SUBMIT: u64 = 2;
const ATTACH: u64 = 3;
/// How long a submission is repeated whose answer was lost.
const PATIENCE: Duration = Duration::from_secs(60);
/// Shorter before anything is submitted: the user should soon hear that no scheduler answers. A restarting
/// one answers within this time.
const PATIENCE_BEFORE: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(200);
/// How long dcrun waits for the first node before it says so.
const TOLD_AFTER: Duration = Duration::from_secs(2);

/// What both submitting and attaching to a job need.
pub struct Asked<'a> {
    pub target: Target,
    /// How dcrun behaves towards its user.
    pub view: View,
    pub events: Events,
    /// dcrun's own working directory, environment and limits.
    pub at: &'a Surroundings,
    pub signals: Signals,
    pub began: Instant,
}

/// A job at the scheduler, to be followed.
struct Followed {
    record: JobRecord,
    inputs: RunInputs,
    domain: Option<DomainFile>,
    id: u64,
    has_costs: bool,
    /// The state that it went on from here; empty: it began here.
    state: Vec<u8>,
    /// Its own directory, if it has one and this process keeps it.
    home: Option<Home>,
    spool: Option<PathBuf>,
    /// Bytes of standard input that are kept; `None`: this process has none for the job.
    stdin_kept_bytes: Option<u64>,
}

/// Submits a job, and follows it unless the user wants to leave.
///
/// # Errors
/// When it is not taken, or cannot be followed.
pub fn submit(asked: Asked<'_>, job: &NewJob, spool: Option<&Path>) -> Result<u8, Error> {
    if asked.view.continues && job.nodes.detach {
        return Err(RequestError::ContinueDetached.into());
    }
    // With `--bcast`, there must be nodes to copy files to.
    let waits = !job.nodes.detach || !job.nodes.bcast.is_empty();
    let (mut wire, nodes) = if waits { until_nodes(&asked)? } else { nodes_now(None, &asked)? };
    if waits {
        enrol_for(&nodes, &mut wire, &asked.target)?;
    }
    let (wire, nodes) = if asked.target.allocation.is_some() {
        (wire, nodes)
    } else {
        queue_nodes(wire, &job.nodes.wants, &asked)?
    };
    let mut made = setup::elsewhere(job, &asked.view, asked.at, &nodes)?;
    let wanted = &job.nodes.wants;
    bcast::hand_out(&job.nodes.bcast, &asked.at.cwd, &mut made.record, wanted, &nodes, &asked.target)?;
    if asked.view.verbosity > Verbosity::Quiet {
        made.mpi_warning.iter().for_each(|text| words::say(text));
    }
    let streams = Hello::of(&made.record, Path::new(""), &made.inputs).streams;
    made.inputs.since_ns = setup::begin_outputs(&streams, &made.record.cwd);
    if let (Some(directory), true) = (spool, asked.view.continues) {
        made = setup::settle(made, &asked.at.cwd.join(directory))?;
    }
    deliver(asked, made, (job.nodes.detach, &job.nodes.waits), spool, wire, nodes)
}

/// Goes on with the job in a directory that all nodes see (`--continue`).
///
/// # Errors
/// When it cannot be resumed, is not taken, or cannot be followed.
pub fn go_on(mut asked: Asked<'_>, directory: &Path, wants: &NodeWants) -> Result<u8, Error> {
    let (mut wire, nodes) = until_nodes(&asked)?;
    enrol_for(&nodes, &mut wire, &asked.target)?;
    resume::refuse_running(&mut wire, directory, &asked)?;
    match setup::go_on(directory, wants, &mut asked.view, asked.at)? {
        Ok(made) => deliver(asked, made, (false, &Waits::default()), Some(directory), wire, nodes),
        Err(name) => {
            wire.close();
            Ok(crate::tell_succeeded(&name, &asked.view))
        }
    }
}

/// Submits a job that is made, and follows it.
fn deliver(
    asked: Asked<'_>,
    mut made: Submission,
    (detach, waits): (bool, &Waits),
    spool: Option<&Path>,
    wire: Wire,
    nodes: Vec<NodeRow>,
) -> Result<u8, Error> {
    made.inputs.notify = asked.view.notify.clone().filter(|_| detach).unwrap_or_default().into_bytes();
    made.inputs.saved_permille = saved::of(&made, &nodes);
    let uuid = made.record.uuid;
    let taken = submission(&made, (detach, waits), &asked).and_then(|question| {
        Ok(until_answered(Some(wire), PATIENCE, &asked, |wire| {
            wire.submit(&question, SUBMIT, &asked.signals)
        })?)
    });
    let (wire, id) = match (taken, made.home.take()) {
        (Ok(taken), home) => {
            made.home = home;
            taken
        }
        (Err(error), home) => {
            // A refused job leaves nothing. After a lost connection the scheduler may have it.
            let is_refused = !matches!(&error, Error::Cluster(error) if error.may_pass());
            let unused = home.filter(|_| is_refused && made.state.is_empty());
            unused.into_iter().for_each(|home| drop(home.spool.remove()));
            return Err(error);
        }
    };
    if asked.view.verbosity > Verbosity::Quiet {
        wire.warning().iter().for_each(|text| words::say(text));
    }
    if detach {
        wire.close();
        return detached(id, uuid, &made, &asked);
    }
    let (wire, answer) = until_answered(Some(wire), PATIENCE, &asked, |wire| {
        attach(wire, WhichJob::Uuid(uuid), &asked.signals)
    })?;
    let followed = Followed {
        id: answer.0,
        record: made.record,
        inputs: made.inputs,
        domain: made.domain,
        has_costs: made.has_costs,
        state: made.state,
        home: made.home,
        spool: spool.map(Path::to_owned),
        stdin_kept_bytes: Some(made.stdin_kept_bytes),
    };
    follow(asked, wire, followed, nodes)
}

/// Follows a job that another dcrun has submitted.
///
/// # Errors
/// When there is no such job, or it cannot be followed.
pub fn attach_to(mut asked: Asked<'_>, job: WhichJob, spool: Option<&Path>) -> Result<u8, Error> {
    let (mut wire, nodes) = nodes_now(None, &asked)?;
    enrol_for(&nodes, &mut wire, &asked.target)?;
    let (wire, (id, wants, bytes)) =
        until_answered(Some(wire), PATIENCE, &asked, |wire| attach(wire, job, &asked.signals))?;
    let foreign = |source| ClusterError::Foreign { place: wire.place().to_owned(), source };
    let record = dc_spool::job::decode(&bytes)
        .map_err(|_| foreign(dc_model::codec::DecodeError::Impossible("job record")))?;
    let inputs = RunInputs::decode(&wants.inputs).map_err(foreign)?;
    asked.view.inherit(&record.options);
    // It is unknown here when the time limit began to count.
    asked.view.warning = None;
    let merges_grid = record.options.merges.iter().any(|merge| merge.kind.is_grid());
    let domain = if merges_grid { setup::domain_again(&record)? } else { None };
    let has_costs = record.domain.is_some() || record.subtasks.iter().any(|subtask| subtask.cells != 1);
    let spool = spool.map(Path::to_owned);
    let (state, stdin_kept_bytes) = (wants.state, None);
    let followed =
        Followed { record, inputs, domain, id, has_costs, state, home: None, spool, stdin_kept_bytes };
    follow(asked, wire, followed, nodes)
}

fn submission(
    made: &Submission,
    (detached, waits): (bool, &Waits),
    asked: &Asked<'_>,
) -> Result<FromClient, Error> {
    let record = dc_spool::job::encode(&made.record);
    if record.len() > SUBMIT_BYTES_MAX {
        return Err(ClusterError::TooLong { bytes: record.len(), max: SUBMIT_BYTES_MAX }.into());
    }
    let mut key = [0; 16];
    getrandom::fill(&mut key).map_err(|e| SetupError::system("generate a key")(std::io::Error::other(e)))?;
    let wants = Wants {
        no_requeue: false,
        priority: 0,
        task_time_s: None,
        nodes: made.wants.clone(),
        time_limit_ns: asked.view.time_limit.map(|limit| u64::try_from(limit.as_nanos()).unwrap_or(u64::MAX)),
        detached,
        keep: asked.view.keep,
        ticket: asked.view.ticket.clone(),
        inputs: made.inputs.encode(),
        allocation: asked.target.allocation,
        state: made.state.clone(),
        holds: None,
        waits: waits.clone(),
    };
    Ok(FromClient::Submit { request: SUBMIT, key, wants: Box::new(wants), record })
}

fn until_answered<T>(
    wire: Option<Wire>,
    patience: Duration,
    asked: &Asked<'_>,
    ask: impl Fn(&mut Wire) -> Result<T, ClusterError>,
) -> Result<(Wire, T), ClusterError> {
    Wire::until_answered(wire, &asked.target, patience, &asked.signals, ask)
}

fn queue_nodes(
    wire: Wire,
    wants: &NodeWants,
    asked: &Asked<'_>,
) -> Result<(Wire, Vec<NodeRow>), ClusterError> {
    let named = [&wants.only[..], &wants.except].concat();
    until_answered(Some(wire), PATIENCE_BEFORE, asked, |wire| {
        wire.queue_nodes(&asked.view.ticket, &named, &asked.signals)
    })
}

/// The scheduler's current nodes, possibly none.
fn nodes_now(wire: Option<Wire>, asked: &Asked<'_>) -> Result<(Wire, Vec<NodeRow>), ClusterError> {
    until_answered(wire, PATIENCE_BEFORE, asked, |wire| wire.nodes(&asked.signals))
}

/// The scheduler's nodes; in a cluster that has just begun, waits for the first one.
fn until_nodes(asked: &Asked<'_>) -> Result<(Wire, Vec<NodeRow>), ClusterError> {
    let (mut wire, began, mut is_told) = (None, Instant::now(), false);
    loop {
        let (answered, nodes) = nodes_now(wire, asked)?;
        if !nodes.is_empty() {
            return Ok((answered, nodes));
        }
        if !is_told && began.elapsed() >= TOLD_AFTER && asked.view.verbosity > Verbosity::Quiet {
            is_told = true;
            words::say(
                "no node has registered with the scheduler yet: waiting for the first one (start \
                 dcd on each node)",
            );
        }
        if let Some(signal) = asked.signals.next() {
            return Err(ClusterError::Signal(signal));
        }
        std::thread::park_timeout(PAUSE);
        wire = Some(answered);
    }
}

/// The job's number, what it asked for, and its record.
fn attach(wire: &mut Wire, job: WhichJob, signals: &Signals) -> Result<(u64, Wants, Vec<u8>), ClusterError> {
    match wire.ask(&FromClient::Attach { request: ATTACH, job, after: 0 }, ATTACH, signals)? {
        ToClient::Attached { request, id, wants, record, seq, state } => {
            let (all, again) = ((id, (*wants).clone(), record), Vec::new());
            // The follower needs the state in this answer.
            wire.put_back(ToClient::Attached { request, id, wants, record: again, seq, state });
            Ok(all)
        }
        _ => Err(ClusterError::Silent { place: wire.place().to_owned() }),
    }
}

/// The files that a job's output goes to, if it comes to no dcrun: one line for people.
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

fn detached(id: u64, uuid: JobUuid, made: &Submission, asked: &Asked<'_>) -> Result<u8, Error> {
    if asked.view.verbosity > Verbosity::Quiet {
        let merges = if made.record.options.merges.is_empty() { "" } else { ", and merges its results" };
        words::say(&format!("submitted job {id} ({uuid}): dcrun --attach {id} follows it{merges}"));
        output_files(&made.record, id).iter().for_each(|text| words::say(text));
    }
    match crate::console::write_stdout(format!("{id}\n").as_bytes()) {
        Ok(()) => Ok(exit::OK),
        Err(e) => Err(SetupError::system("write standard output")(e).into()),
    }
}

fn follow(asked: Asked<'_>, wire: Wire, job: Followed, nodes: Vec<NodeRow>) -> Result<u8, Error> {
    let Asked { target, view, events, at, signals, began } = asked;
    let Followed { record, inputs, domain, id, has_costs, state, home, spool, stdin_kept_bytes } = job;
    let notify = crate::notify::Notify::of(&view, &record, Some(id));
    let named_spool = spool.is_some();
    let results_dir = match spool {
        Some(directory) => at.cwd.join(directory),
        None => {
            let found =
                setup::default_directory(&record.name, record.uuid, |name| at.var(name).map(OsStr::to_owned));
            match found {
                // Without a merge, no results are kept here.
                Err(_) if record.options.merges.is_empty() => PathBuf::new(),
                found => found?,
            }
        }
    };
    // The scheduler places the ranks, so any topology will do: only costs and counts are used here.
    let spec = JobSpec::of(&record, Topology::uniform(1, 1, 1)).going_on(&state);
    let foreign = |source| ClusterError::Foreign { place: wire.place().to_owned(), source };
    let mut replica = Replica::new(Arc::new(spec.map_err(foreign)?));
    let cores: u32 = nodes.iter().map(|node| node.cores).fold(0, u32::saturating_add);
    replica.on_nodes(nodes);
    let mailbox: Mailbox<Notice> = Mailbox::new().map_err(SetupError::system("create an event queue"))?;
    let told = mailbox.clone();
    let mut inputs = inputs;
    let has_input = matches!(inputs.stdin, dc_model::job::Source::Relay { .. });
    if stdin_kept_bytes.is_none() {
        inputs.stdin = dc_model::job::Source::Null;
    }
    let hello = Hello::of(&record, &results_dir, &inputs);
    let slots = cores.min(record.options.ranks).max(1);
    let front = Front::start(
        crate::front::Parts {
            job: replica,
            slots,
            account: Account::new(&record.subtasks),
            record,
            view,
            events,
            began,
            has_costs,
        },
        move |what| told.push(Notice::Console(what)),
    );
    let front = front.map_err(SetupError::system("begin to follow the job"))?;
    front.tell_follow(id, wire.place());
    if stdin_kept_bytes.is_none() {
        // A user who did not submit the job may not know where its output is.
        output_files(&front.record, id).into_iter().for_each(|text| front.say_if_not_quiet(text));
    }
    let parts = Parts {
        front,
        hello,
        domain,
        id,
        results_dir,
        home,
        named_spool,
        has_input,
        has_submitted: stdin_kept_bytes.is_some(),
        stdin_kept_bytes: stdin_kept_bytes.unwrap_or(0),
    };
    let target = Arc::new(target);
    let told = mailbox.clone();
    let relayed = move |at: &str| told.push(Notice::Streams(streams::Told::Relayed(at.to_owned())));
    let reach = peer::reach(&target, relayed)?;
    let follower = Follower::new(parts, wire, target, reach, signals, mailbox);
    let mut follower = follower.map_err(SetupError::system("begin to follow the job"))?;
    let finish = follower.work();
    let notify = notify.filter(|_| matches!(finish, follow::Finish::Job(_)));
    let is_requeue_due = follower.front.is_requeue_due;
    let of_job = follower.front.job.end_state();
    let status = follower.leave(finish);
    if is_requeue_due && status != exit::OK {
        crate::slurm::requeue();
    } else if let Some(notify) = notify {
        notify.send(status, of_job);
    }
    Ok(status)
}
