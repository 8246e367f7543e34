//! Finds the running job that the user named: on this machine, at the cluster's scheduler, or at a private scheduler
//! that dcrun started for a Slurm allocation or a hostfile.

use super::super::{CliError, EXIT_PARTIAL_FAILURE, SchedulerArgs, missing_job_is_failure};
use super::{ExecTargetHost, ExecTargetJob};
use dc_client::nodes::SocketNodeConnector;
use dc_client::report::JobRunState;
use dc_client::{SchedulerConnection, SchedulerTarget, enrol_for_nodes};
use dc_model::cluster::JobRow;
use dc_model::cluster::client::JobRef;
use dc_model::cluster::query::accounting::{AccountingQuery, NOT_ENDED_MS};
use dc_model::job::Array;
use dc_model::syntax::shell::quoted;
use dc_model::{JobUuid, SubtaskId};
use dcrun_run::history;
use dcrun_run::naming::{NamedJob, Purpose};
use dcrun_run::process_env::ProcessEnv;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Resolves a word to one job, or to a batch script followed by its steps.
pub(super) fn find_named_jobs(sched: &SchedulerArgs, word: &OsStr) -> Result<Vec<ExecTargetJob>, CliError> {
    let mut resolver = sched.resolver_of_configured();
    match resolver.resolve(word, Purpose::Control).map_err(missing_job_is_failure)? {
        NamedJob::Numbered(job) => {
            let job = resolver.without_step(job).map_err(missing_job_is_failure)?;
            find_job_at_schedulers(sched, JobRef::Id(job.id), &format!("job {job}"), job.tasks.as_ref())
        }
        NamedJob::Identified(job) => {
            let title = if job.directory.is_some() && Path::new(word).is_dir() {
                format!("the job in {}", quoted(word))
            } else {
                format!("job {}", job.uuid)
            };
            find_job_by_uuid(sched, job.uuid, title)
        }
    }
}

/// Returns the jobs that `dcrun --list` shows as running.
pub(super) fn find_jobs_started_here(sched: &SchedulerArgs) -> Result<Vec<ExecTargetJob>, CliError> {
    let mut jobs = Vec::new();
    for past in history::list_jobs(&ProcessEnv::capture()?) {
        let is_running = past.progress.is_some_and(|progress| progress.state == JobRunState::Running);
        let Some(uuid) = JobUuid::parse(&past.uuid).filter(|_| is_running) else { continue };
        match find_job_by_uuid(sched, uuid, format!("the job in {}", quoted(&past.spool))) {
            Ok(found) => jobs.extend(found),
            // The job is still waiting, or has just ended.
            Err(CliError::WithStatus(..)) => {}
            Err(error) => return Err(error),
        }
    }
    let none = "no job that you have started on this host runs: name one, as dcqueue lists it";
    if jobs.is_empty() { Err(CliError::WithStatus(EXIT_PARTIAL_FAILURE, none.to_owned())) } else { Ok(jobs) }
}

fn find_job_by_uuid(
    sched: &SchedulerArgs,
    uuid: JobUuid,
    title: String,
) -> Result<Vec<ExecTargetJob>, CliError> {
    if !dc_starter::exec_session::is_running_locally(uuid) {
        return find_job_at_schedulers(sched, JobRef::Uuid(uuid), &title, None);
    }
    Ok(vec![ExecTargetJob {
        uuid,
        title,
        hosts: vec![ExecTargetHost { name: dcrun_run::process_env::local_host_name(), node: None }],
        tasks: None,
    }])
}

/// Returns the private schedulers that dcrun started. Inside a Slurm job, only those of that job.
pub(crate) fn private_schedulers() -> Vec<SchedulerTarget> {
    let tag = std::env::var("SLURM_JOB_ID").map(|id| format!("{id}.")).unwrap_or_default();
    let sockets = dc_net::private::PrivateDaemonDir::list(&tag).map(|directory| directory.join("socket"));
    let target = |socket: PathBuf| {
        SchedulerArgs { sched: Some(socket.to_str()?.to_owned()), outage_wait: None }.scheduler_target().ok()
    };
    sockets.filter(|socket| socket.exists()).filter_map(target).map(with_private_scheduler_key).collect()
}

/// Returns `target` set up with the user's key of a private scheduler, if such a key lies beside the scheduler's
/// socket. Otherwise returns it unchanged.
fn with_private_scheduler_key(target: SchedulerTarget) -> SchedulerTarget {
    let socket = PathBuf::from(target.display_address());
    let has_key = socket.is_absolute() && socket.with_file_name("client/key").exists();
    if has_key { dcrun_run::scheduler::mark_target_private(target, &socket) } else { target }
}

fn find_job_at_schedulers(
    sched: &SchedulerArgs,
    which: JobRef,
    title: &str,
    tasks: Option<&Array>,
) -> Result<Vec<ExecTargetJob>, CliError> {
    let ask = |target: SchedulerTarget| {
        let mut connection = SchedulerConnection::connect(&target)?;
        let ids = if let JobRef::Id(id) = which { vec![id] } else { Vec::new() };
        let is_it = |row: &JobRow| [JobRef::Id(row.id), JobRef::Uuid(row.uuid)].contains(&which);
        let row =
            connection.list_jobs(ids, false, &())?.into_iter().find(|row| is_it(row) && row.status.is_none());
        Ok::<_, CliError>(row.map(|row| (target, connection, row)))
    };
    let configured = match sched.find_scheduler_target(&dc_config::UserDirs::from_environment())? {
        Some(target) => ask(with_private_scheduler_key(target)),
        None => Ok(None),
    };
    let private = private_schedulers().into_iter().filter(|_| sched.sched.is_none());
    // Ignore errors: a socket may belong to another host, or to a scheduler that was killed.
    let private = private.filter_map(|target| ask(target).ok().flatten());
    let mut found: Vec<_> = private.collect();
    match configured {
        Err(error) if found.is_empty() => return Err(error),
        configured => found.extend(configured.ok().flatten()),
    }
    found.sort_by_key(|(.., row)| row.uuid);
    found.dedup_by_key(|(.., row)| row.uuid);
    if found.len() > 1 {
        let uuids: Vec<_> = found.iter().map(|(.., row)| format!("{} ({})", row.uuid, row.name)).collect();
        return Err(CliError::message(format!(
            "several schedulers have a {title}: name {}",
            uuids.join(" or ")
        )));
    }
    let Some((target, mut connection, row)) = found.pop() else {
        let text = format!("{title} does not run; if it was started on another host, run this command there");
        return Err(CliError::WithStatus(EXIT_PARTIAL_FAILURE, text));
    };
    let jobs = job_and_its_steps(&target, &mut connection, &row, tasks)?;
    if jobs.is_empty() {
        return Err(CliError::WithStatus(
            EXIT_PARTIAL_FAILURE,
            format!("{title} has no running ranks: see dcctl explain {}", row.id),
        ));
    }
    Ok(jobs)
}

fn job_and_its_steps(
    target: &SchedulerTarget,
    connection: &mut SchedulerConnection,
    row: &JobRow,
    tasks: Option<&Array>,
) -> Result<Vec<ExecTargetJob>, CliError> {
    let nodes = connection.all_nodes(&())?;
    enrol_for_nodes(&nodes, connection, target)?;
    let reach = Arc::new(SocketNodeConnector::new(target, |_| {})?);
    let nodes: BTreeMap<_, _> = nodes.iter().map(|node| (&node.name, node)).collect();
    let query = AccountingQuery {
        ids: vec![row.id],
        start_key: [NOT_ENDED_MS, 0, 0],
        until_ms: NOT_ENDED_MS,
        ..AccountingQuery::default()
    };
    let entries = connection.accounting_entries(query)?.into_iter();
    let steps: Vec<u64> = entries.filter(|entry| entry.parent == row.id).map(|entry| entry.id).collect();
    let steps = if steps.is_empty() || tasks.is_some() {
        Vec::new()
    } else {
        connection.list_jobs(steps, false, &())?
    };
    let mut jobs = Vec::new();
    for row in [row].into_iter().chain(&steps) {
        // Rows carry the array indices of tasks, but starters know only their positions.
        let rows = (0..).map(SubtaskId).zip(connection.list_subtasks(JobRef::Id(row.id))?);
        let is_named = |index| tasks.is_none_or(|tasks| tasks.subtask(index).is_some());
        let mut running: Vec<_> =
            rows.filter(|(_, it)| it.rank.is_some() && is_named(it.subtask.0)).collect();
        running.sort_by_key(|(_, it)| it.rank);
        let mut seen = BTreeSet::new();
        let hosts =
            running.iter().filter_map(|(_, it)| nodes.get(&it.node)).filter(|it| seen.insert(it.number));
        let target_hosts: Vec<_> = hosts
            .map(|node| ExecTargetHost {
                name: node.name.clone(),
                node: Some(((*node).clone(), Arc::clone(&reach))),
            })
            .collect();
        let tasks = tasks.map(|_| running.iter().map(|(subtask, it)| (*subtask, it.subtask.0)).collect());
        if !target_hosts.is_empty() {
            jobs.push(ExecTargetJob {
                uuid: row.uuid,
                title: format!("job {} ({})", row.id, row.name),
                hosts: target_hosts,
                tasks,
            });
        }
    }
    Ok(jobs)
}
