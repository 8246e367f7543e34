//! Finds the job, array task or step that the user of dclog has named.

use super::super::exec_session::private_schedulers;
use super::super::{CliError, SchedulerArgs, missing_job_is_failure};
use super::failure;
use dc_client::log::{JobLog, LogError};
use dc_client::{ClusterError, SchedulerConnection, SchedulerTarget};
use dc_config::UserDirs;
use dc_model::JobId;
use dc_model::cluster::RunId;
use dc_model::cluster::client::JobRef;
use dc_sys::files::OpenDir;
use dcrun_run::naming::{IdentifiedJob, NamedJob, NamingError, NumberedJob};
use std::path::Path;
use std::time::Duration;

/// How often the scheduler is asked for a step that has not begun.
const STEP_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Opens the output of a job. With `waits`, waits for a step to begin.
pub(super) fn open_log(job: &NamedJob, sched: &SchedulerArgs, waits: bool) -> Result<JobLog, CliError> {
    match job {
        NamedJob::Numbered(job) => {
            let run = job.job.single_run().map_err(missing_job_is_failure)?;
            at_schedulers(sched, |target| open_numbered(target, job, run, waits))
        }
        NamedJob::Identified(job) if job.has_own_journal() => open_local_job(job),
        NamedJob::Identified(job) => at_schedulers(sched, |target| open_identified(target, job)),
    }
}

fn open_directory(path: &Path, job: &IdentifiedJob) -> Option<Result<JobLog, LogError>> {
    let dir = OpenDir::open(path).ok()?;
    let record = dc_spool::job::load(&dir).ok()?;
    Some(JobLog::of_directory(dir, &record, job.logged.as_deref()))
}

fn open_local_job(job: &IdentifiedJob) -> Result<JobLog, CliError> {
    // A success may remove the directory at any time.
    if let Some(log) = job.directory.as_deref().and_then(|path| open_directory(path, job)) {
        return log.map_err(to_cli_error);
    }
    job.logged.as_deref().and_then(JobLog::of_past_job).ok_or_else(|| failure(super::WENT_TO_DCRUN))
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
        dcctl personal start starts your queue, and DC_SCHED or --sched names a scheduler";
    match first_error {
        Some(error) => Err(to_cli_error(error)),
        None => Err(failure(no_scheduler)),
    }
}

fn open_identified(target: &SchedulerTarget, job: &IdentifiedJob) -> Result<JobLog, LogError> {
    let connection = SchedulerConnection::connect(target)?;
    let error = match JobLog::of_cluster_job(target, connection, JobRef::Uuid(job.uuid), None) {
        Ok(log) => return Ok(log),
        Err(error) => error,
    };
    // Only its number leads to the history of a job that the scheduler has forgotten, and to the step of an srun.
    let Some(id) = job.number else { return Err(error) };
    match SchedulerConnection::connect(target)?.job_history(RunId::of_job(JobId(id)), true)? {
        Some(history) if dcrun_run::naming::is_history_of(&history, job.uuid) => {
            open_run(target, RunId::of_job(JobId(id)))
        }
        _ => Err(error),
    }
}

/// Opens the output of a job or task. For an srun outside a job, this is the output of its step.
fn open_run(target: &SchedulerTarget, run: RunId) -> Result<JobLog, LogError> {
    let connection = SchedulerConnection::connect(target)?;
    let opened = JobLog::of_cluster_job(target, connection, JobRef::Id(run.job.0), run.task);
    if run.task.is_none() && matches!(opened, Err(LogError::NoSuchJob(_))) {
        let mut connection = SchedulerConnection::connect(target)?;
        if let Some(step) = connection.only_step_of_interactive_job(run.job.0)? {
            return JobLog::of_cluster_job(target, connection, JobRef::Id(step), None);
        }
    }
    opened
}

fn open_numbered(
    target: &SchedulerTarget,
    job: &NumberedJob,
    run: RunId,
    waits: bool,
) -> Result<JobLog, LogError> {
    let Some(step) = job.step else { return open_run(target, run) };
    let mut connection = SchedulerConnection::connect(target)?;
    loop {
        match job.job.find_step(step, &mut connection) {
            Ok(id) => return JobLog::of_cluster_job(target, connection, JobRef::Id(id), None),
            Err(NamingError::StepNotBegun { .. }) if waits => std::thread::sleep(STEP_POLL_INTERVAL),
            Err(NamingError::Cluster(error)) => return Err(error.into()),
            Err(error) => return Err(LogError::NoSuchJob(error.to_string())),
        }
    }
}

pub(super) fn to_cli_error(error: LogError) -> CliError {
    match error {
        LogError::NoSuchJob(text) | LogError::Cluster(ClusterError::Refused { text, .. }) => failure(text),
        error => error.into(),
    }
}
