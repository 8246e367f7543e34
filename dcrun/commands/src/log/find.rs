//! Finds the job, array task or step that the user of dclog has named.

use super::super::exec_session::private_schedulers;
use super::super::{CliError, SchedulerArgs};
use super::failure;
use dc_client::log::{JobLog, LogError};
use dc_client::numbered_job::NumberedJob;
use dc_client::{ClusterError, SchedulerConnection, SchedulerTarget};
use dc_config::UserDirs;
use dc_model::JobUuid;
use dc_model::cluster::client::JobRef;
use dc_model::cluster::query::accounting::NOT_ENDED_MS;
use dc_model::syntax::shell::quoted;
use dc_sys::files::OpenDir;
use dcrun_run::history::{self, LoggedJob};
use dcrun_run::prepare::ProcessEnv;
use std::ffi::OsStr;
use std::path::Path;
use std::time::Duration;

/// How often the scheduler is asked for a step that has not begun.
const STEP_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Opens the output of the job with this number, uuid or directory. With `waits`, waits for a step to begin.
pub(super) fn open_log(word: &OsStr, sched: &SchedulerArgs, waits: bool) -> Result<JobLog, CliError> {
    let past_jobs = history::list_jobs(&ProcessEnv::capture()?);
    let past_job = |is_it: &dyn Fn(JobUuid) -> bool| {
        past_jobs.iter().rev().find(|past| past.id.is_none() && JobUuid::parse(&past.uuid).is_some_and(is_it))
    };
    if let Some(job) = NumberedJob::parse(word) {
        let is_plain = job.task.is_none() && job.step.is_none() && sched.sched.is_none();
        return match past_job(&|uuid| is_plain && uuid.short_id() == job.id) {
            Some(past) => open_past_job(past),
            None => at_schedulers(sched, |target| open_numbered(target, job, waits)),
        };
    }
    let uuid = match (word.to_str().and_then(JobUuid::parse), load_job(Path::new(word))) {
        (Some(uuid), _) => uuid,
        (None, Ok((dir, record))) if has_journal(&dir) => {
            return JobLog::of_directory(dir, &record, past_job(&|it| it == record.uuid))
                .map_err(to_cli_error);
        }
        (None, Ok((_, record))) => record.uuid,
        (None, Err(why)) => {
            // A success removes the directory.
            let path = std::path::absolute(word).unwrap_or_default();
            let past = past_jobs.iter().rev().find(|past| past.cwd.join(&past.spool) == path);
            past.and_then(|past| JobUuid::parse(&past.uuid)).ok_or_else(|| {
                failure(format!(
                    "{} is not the number, uuid or directory of a job ({why}); dcqueue and dcrun --list list jobs",
                    quoted(word)
                ))
            })?
        }
    };
    if let Some(past) = past_job(&|it| it == uuid) {
        return open_past_job(past);
    }
    let open = |target: &SchedulerTarget, job| {
        JobLog::of_cluster_job(target, SchedulerConnection::connect(target)?, job, None)
    };
    // Only its number leads to the history of a job that the scheduler has forgotten.
    let id = past_jobs.iter().find(|past| past.uuid == uuid.to_string()).and_then(|past| past.id);
    at_schedulers(sched, |target| {
        open(target, JobRef::Uuid(uuid)).or_else(|error| {
            id.and_then(|id| open(target, JobRef::Id(id)).ok()).filter(|log| log.uuid() == uuid).ok_or(error)
        })
    })
}

fn load_job(path: &Path) -> Result<(OpenDir, dc_model::job::JobRecord), String> {
    let dir = OpenDir::open(path).map_err(|error| error.to_string())?;
    let record = dc_spool::job::load(&dir).map_err(|error| error.to_string())?;
    Ok((dir, record))
}

/// Whether the directory is that of a job on one machine: a scheduler has the journal of any other.
fn has_journal(dir: &OpenDir) -> bool {
    dir.kind(dc_spool::layout::journal(1)).is_ok_and(|kind| kind.is_some())
}

fn open_past_job(past: &LoggedJob) -> Result<JobLog, CliError> {
    match load_job(&past.spool).ok().filter(|_| past.has_files) {
        Some((dir, record)) => JobLog::of_directory(dir, &record, Some(past)).map_err(to_cli_error),
        None => JobLog::of_past_job(past).ok_or_else(|| failure(super::WENT_TO_DCRUN)),
    }
}

/// Asks the cluster's scheduler, and then the private ones that a dcrun has started on this host.
fn at_schedulers(
    sched: &SchedulerArgs,
    open: impl Fn(&SchedulerTarget) -> Result<JobLog, LogError>,
) -> Result<JobLog, CliError> {
    let configured = sched.find_scheduler_target(&UserDirs::from_environment())?;
    let private = private_schedulers().into_iter().filter(|_| sched.sched.is_none());
    let mut first_error = None;
    for target in configured.into_iter().chain(private) {
        match open(&target) {
            Ok(log) => return Ok(log),
            Err(error) => _ = first_error.get_or_insert(error),
        }
    }
    let no_scheduler = "no such job has run on this machine, and no scheduler is named: dcrun --list lists jobs, \
        and DC_SCHED or --sched names a scheduler";
    match first_error {
        Some(error) => Err(to_cli_error(error)),
        None => Err(failure(no_scheduler)),
    }
}

fn open_numbered(target: &SchedulerTarget, job: NumberedJob, waits: bool) -> Result<JobLog, LogError> {
    let mut connection = SchedulerConnection::connect(target)?;
    let Some(step) = job.step else {
        return JobLog::of_cluster_job(target, connection, JobRef::Id(job.id), job.task);
    };
    loop {
        let entries = connection.accounting_entries(job.accounting_query())?;
        if let Some(id) = job.find_step(&entries) {
            return JobLog::of_cluster_job(target, connection, JobRef::Id(id), None);
        }
        let scripts = || entries.iter().filter(|it| it.id == job.id);
        let is_own = |tasks: &str| tasks.is_empty() || tasks.parse().ok() == job.task;
        let has_ended = scripts().any(|it| it.ended_ms != NOT_ENDED_MS && is_own(&it.tasks));
        let is_array = job.task.is_none() && scripts().any(|it| !it.tasks.is_empty());
        let script = job.script_name();
        let why = match scripts().next() {
            None => format!("no job has the number {}", job.id),
            _ if is_array => {
                format!("job {script} is an array: name the step of a task, as in {script}_1.{step}")
            }
            _ if has_ended => {
                format!("job {script} has had no step {step}; sacct -j {script} lists its steps")
            }
            _ if !waits => format!("job {script} has not begun a step {step}; dclog -f waits for it"),
            _ => {
                std::thread::sleep(STEP_POLL_INTERVAL);
                continue;
            }
        };
        return Err(LogError::NoSuchJob(why));
    }
}

pub(super) fn to_cli_error(error: LogError) -> CliError {
    match error {
        LogError::NoSuchJob(text) | LogError::Cluster(ClusterError::Refused { text, .. }) => failure(text),
        error => error.into(),
    }
}
