//! Finds the running job that the user named: on this machine, at the cluster's scheduler, or at a private scheduler
//! that dcrun started for a Slurm allocation or a hostfile.

use super::super::{Failed, NOT_ALL, SchedArgs, filter};
use super::{Job, Site};
use crate::run::history;
use crate::run::prepare::Surroundings;
use dc_client::nodes::Nodes;
use dc_client::report::State;
use dc_client::{Connection, Target, enrol_for};
use dc_model::cluster::JobRow;
use dc_model::cluster::books::{NOT_ENDED, Query};
use dc_model::cluster::client::WhichJob;
use dc_model::job::Array;
use dc_model::shell::quoted;
use dc_model::{JobUuid, SubtaskId};
use dc_sys::files::Dir;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Resolves a job number, uuid or directory to one job, or to a batch script followed by its steps.
pub(super) fn named(sched: &SchedArgs, word: &OsStr) -> Result<Vec<Job>, Failed> {
    let text = word.to_str().unwrap_or_default();
    let (number, _) = text.split_once('_').unwrap_or((text, ""));
    if let Ok(id) = number.parse() {
        let tasks = filter::tasks(text)?.map(|(_, tasks)| tasks);
        return at_schedulers(sched, WhichJob::Id(id), &format!("job {text}"), tasks.as_ref());
    }
    if let Some(uuid) = JobUuid::parse(text) {
        return by_uuid(sched, uuid, format!("job {uuid}"));
    }
    let not_a_job = |error: &dyn std::fmt::Display| {
        let text = format!("{} is not the number, uuid or directory of a job: {error}", quoted(word));
        Failed::Status(NOT_ALL, text + "; dcrun --list and dcqueue list jobs")
    };
    let dir = Dir::open(Path::new(word)).map_err(|error| not_a_job(&error))?;
    let record = dc_spool::job::load(&dir).map_err(|error| not_a_job(&error))?;
    by_uuid(sched, record.uuid, format!("the job in {}", quoted(word)))
}

/// Returns the jobs that `dcrun --list` shows as running.
pub(super) fn started_here(sched: &SchedArgs) -> Result<Vec<Job>, Failed> {
    let mut jobs = Vec::new();
    for past in history::listed(&Surroundings::now()?) {
        let is_running = past.standing.is_some_and(|standing| standing.state == State::Running);
        let Some(uuid) = JobUuid::parse(&past.uuid).filter(|_| is_running) else { continue };
        match by_uuid(sched, uuid, format!("the job in {}", quoted(&past.spool))) {
            Ok(found) => jobs.extend(found),
            // The job is still waiting, or has just ended.
            Err(Failed::Status(..)) => {}
            Err(error) => return Err(error),
        }
    }
    let none = "no job that you have started on this host runs: name one, as dcqueue lists it";
    if jobs.is_empty() { Err(Failed::Status(NOT_ALL, none.to_owned())) } else { Ok(jobs) }
}

fn by_uuid(sched: &SchedArgs, uuid: JobUuid, title: String) -> Result<Vec<Job>, Failed> {
    if !dc_starter::visit::is_here(uuid) {
        return at_schedulers(sched, WhichJob::Uuid(uuid), &title, None);
    }
    Ok(vec![Job { uuid, title, sites: vec![Site { name: history::host(), node: None }], tasks: None }])
}

/// Returns the sockets of the private schedulers that dcrun started. Inside a Slurm job, only those of that job.
fn private_sockets() -> Vec<PathBuf> {
    let tag = std::env::var("SLURM_JOB_ID").map(|id| format!("{id}.")).unwrap_or_default();
    let sockets = dc_net::private::OwnDir::all(&tag).map(|directory| directory.join("socket"));
    sockets.filter(|socket| socket.exists()).collect()
}

/// A private scheduler keeps its user's key beside its socket.
fn with_private_key(target: Target) -> Target {
    let socket = PathBuf::from(target.shown());
    let has_key = socket.is_absolute() && socket.with_file_name("client/key").exists();
    if has_key { crate::run::backend::cluster::private(target, &socket) } else { target }
}

fn at_schedulers(
    sched: &SchedArgs,
    which: WhichJob,
    title: &str,
    tasks: Option<&Array>,
) -> Result<Vec<Job>, Failed> {
    let ask = |target: Target| {
        let target = with_private_key(target);
        let mut connection = Connection::dial(&target)?;
        let ids = if let WhichJob::Id(id) = which { vec![id] } else { Vec::new() };
        let is_it = |row: &JobRow| [WhichJob::Id(row.id), WhichJob::Uuid(row.uuid)].contains(&which);
        let row =
            connection.jobs(ids, false, &())?.into_iter().find(|row| is_it(row) && row.status.is_none());
        Ok::<_, Failed>(row.map(|row| (target, connection, row)))
    };
    let usual = sched.find(&dc_config::Surroundings::of_environment())?.map_or(Ok(None), ask);
    let sockets = private_sockets().into_iter().filter(|_| sched.sched.is_none());
    // Ignore errors: a socket may belong to another host, or to a scheduler that was killed.
    let private = sockets.filter_map(|socket| {
        ask(SchedArgs { sched: Some(socket.to_str()?.to_owned()), outage_wait: None }.target().ok()?)
            .ok()
            .flatten()
    });
    let mut found: Vec<_> = private.collect();
    match usual {
        Err(error) if found.is_empty() => return Err(error),
        usual => found.extend(usual.ok().flatten()),
    }
    found.sort_by_key(|(.., row)| row.uuid);
    found.dedup_by_key(|(.., row)| row.uuid);
    if found.len() > 1 {
        let uuids: Vec<_> = found.iter().map(|(.., row)| format!("{} ({})", row.uuid, row.name)).collect();
        return Err(Failed::own(format!("several schedulers have a {title}: name {}", uuids.join(" or "))));
    }
    let Some((target, mut connection, row)) = found.pop() else {
        let text = format!("{title} does not run; if it was started on another host, run this command there");
        return Err(Failed::Status(NOT_ALL, text));
    };
    let jobs = with_steps(&target, &mut connection, &row, tasks)?;
    if jobs.is_empty() {
        return Err(Failed::Status(
            NOT_ALL,
            format!("{title} has no running ranks: see dcctl explain {}", row.id),
        ));
    }
    Ok(jobs)
}

fn with_steps(
    target: &Target,
    connection: &mut Connection,
    row: &JobRow,
    tasks: Option<&Array>,
) -> Result<Vec<Job>, Failed> {
    let nodes = connection.all_nodes(&())?;
    enrol_for(&nodes, connection, target)?;
    let reach = Arc::new(Nodes::of(target, |_| {})?);
    let nodes: BTreeMap<_, _> = nodes.iter().map(|node| (&node.name, node)).collect();
    let query = Query { ids: vec![row.id], from: [NOT_ENDED, 0, 0], until_ms: NOT_ENDED, ..Query::default() };
    let entries = connection.entries(query)?.into_iter();
    let steps: Vec<u64> = entries.filter(|entry| entry.parent == row.id).map(|entry| entry.id).collect();
    let steps =
        if steps.is_empty() || tasks.is_some() { Vec::new() } else { connection.jobs(steps, false, &())? };
    let mut jobs = Vec::new();
    for row in [row].into_iter().chain(&steps) {
        // Rows carry the array indices of tasks, but starters know only their positions.
        let rows = (0..).map(SubtaskId).zip(connection.subtasks(WhichJob::Id(row.id))?);
        let is_named = |index| tasks.is_none_or(|tasks| tasks.subtask(index).is_some());
        let mut running: Vec<_> =
            rows.filter(|(_, it)| it.rank.is_some() && is_named(it.subtask.0)).collect();
        running.sort_by_key(|(_, it)| it.rank);
        let mut seen = BTreeSet::new();
        let hosts =
            running.iter().filter_map(|(_, it)| nodes.get(&it.node)).filter(|it| seen.insert(it.number));
        let sites: Vec<_> = hosts
            .map(|node| Site { name: node.name.clone(), node: Some(((*node).clone(), Arc::clone(&reach))) })
            .collect();
        let tasks = tasks.map(|_| running.iter().map(|(subtask, it)| (*subtask, it.subtask.0)).collect());
        if !sites.is_empty() {
            jobs.push(Job { uuid: row.uuid, title: format!("job {} ({})", row.id, row.name), sites, tasks });
        }
    }
    Ok(jobs)
}
