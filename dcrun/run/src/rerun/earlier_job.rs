//! Finds a saved job, and how it and the jobs that it depends on have ended.

use super::RerunError;
use super::done_rows::EndedJob;
use super::environment::{self, Variables};
use crate::history;
use crate::naming::{JobResolver, LAST, NamedJob, NamingError, Purpose};
use crate::process_env::ProcessEnv;
use crate::request::SchedulerChoice;
use crate::rerun_store;
use crate::rerun_store::{Reruns, SavedJob};
use crate::reuse::RunEnd;
use dc_client::history::JobLogPath;
use dc_client::{ClusterError, SchedulerAddressSource, SchedulerConnection, SchedulerTarget};
use dc_config::UserDirs;
use dc_model::cluster::query::detail::{JobDetailFilter, NEVER_SATISFIED_REASON};
use dc_model::cluster::{After, JobRow, RunId, Waits, When};
use dc_model::{JobId, JobUuid, exit};
use std::ffi::OsStr;
use std::path::PathBuf;

/// Finds the job that a word names, and changes to the directory in which it was started.
pub(super) fn enter_saved_job(
    word: &OsStr,
    sched: &SchedulerChoice,
    at: &ProcessEnv,
) -> Result<SavedJob, RerunError> {
    let text = word.to_string_lossy();
    // The store remembers a job for longer than the job log and the scheduler do.
    let local = rerun_store::jobs_mentioning(&format!("\"uuid\":\"{text}")).pop();
    let job = match local.filter(|job| job.id.is_none() && job.label() == text) {
        Some(job) => Some(job),
        None => find_saved_job(word, sched, at)?,
    };
    let job = job.ok_or_else(|| RerunError::NotSaved { job: text.into_owned() })?;
    let cwd = PathBuf::from(job.cwd.clone());
    std::env::set_current_dir(&cwd).map_err(RerunError::file(cwd))?;
    Ok(job)
}

fn find_saved_job(
    word: &OsStr,
    sched: &SchedulerChoice,
    at: &ProcessEnv,
) -> Result<Option<SavedJob>, RerunError> {
    let find = |uuid: JobUuid| rerun_store::find(&uuid.to_string());
    let mut resolver = JobResolver::for_dcrun(sched, at);
    let job = match resolver.resolve(word, Purpose::Repeat) {
        Ok(NamedJob::Identified(job)) => return Ok(find(job.uuid)),
        Ok(NamedJob::Numbered(job)) => resolver.without_step(job)?,
        Err(error @ NamingError::NoSuchJob(_)) if word == LAST => {
            return Ok(Some(latest_forgotten_job(at).ok_or(error)?));
        }
        Err(error) => return Err(error.into()),
    };
    let id = crate::named_task::whole_job(&job, "--rerun", "that runs each task again that has failed")?;
    let target = resolver.scheduler()?;
    let connection = resolver.require_connection()?;
    // A scheduler that was restored from a backup may have given the number to another user's job.
    let own_uid = nix::unistd::getuid().as_raw();
    let (uuid, is_own) = match connection.list_jobs(vec![id], true, &())?.first() {
        Some(row) => (Some(row.uuid), row.uid == own_uid),
        None => {
            let uuid = from_history(connection, id)?.map(|job| job.uuid);
            (uuid, uuid.is_some())
        }
    };
    if let Some(job) = uuid.and_then(find) {
        return Ok(Some(job));
    }
    if is_own {
        return Ok(None);
    }
    let saved = saved_with_number(id, &target);
    if saved.is_none() && connection.job_history(RunId::of_job(JobId(id)), false)?.is_none() && uuid.is_none()
    {
        let text = format!("job {id} is unknown to the scheduler: dcacct lists the jobs that have ended");
        return Err(NamingError::NoSuchJob(text).into());
    }
    Ok(saved)
}

/// The latest saved job to which this scheduler has given this number.
fn saved_with_number(id: u64, target: &SchedulerTarget) -> Option<SavedJob> {
    let is_its_job = |job: &SavedJob| {
        let own = environment::for_rerun(job, &[]).and_then(|saved| scheduler_of(job, &saved.variables));
        job.id == Some(id) && matches!(own, Ok(own) if own.display_address() == target.display_address())
    };
    rerun_store::jobs_mentioning(&format!("\"id\":{id},")).into_iter().rfind(is_its_job)
}

/// The latest job of the working directory, if it has left the job log, and if it is known what it has done.
fn latest_forgotten_job(at: &ProcessEnv) -> Option<SavedJob> {
    let cwd = serde_json::to_string(&JobLogPath::from(at.cwd.as_path())).ok()?;
    let job = rerun_store::jobs_mentioning(&format!("\"cwd\":{cwd},")).pop()?;
    // A job that the log still has belongs to another host, where it may be running.
    let is_logged = history::read_job_log_of_all_hosts(at).iter().any(|logged| logged.uuid == job.uuid);
    if job.has_rows && !is_logged { Some(job) } else { None }
}

fn scheduler_of(job: &SavedJob, variables: &Variables) -> Result<SchedulerTarget, RerunError> {
    let named = match &job.scheduler {
        Some(address) => SchedulerAddressSource::FromOption(address),
        None => SchedulerAddressSource::FromEnvOrConfig,
    };
    let var = |name: &str| variables.get(OsStr::new(name)).cloned();
    let cwd = PathBuf::from(job.cwd.clone());
    let target = SchedulerTarget::find(named, &UserDirs::from_variables(var), var, &cwd)?;
    Ok(target.ok_or(NamingError::NoScheduler)?)
}

/// A job as its scheduler knows it.
#[derive(Clone, Copy, Debug)]
pub(super) struct KnownJob {
    pub id: u64,
    pub uuid: JobUuid,
    /// `None` until the job has ended.
    pub status: Option<u8>,
    /// Whether the scheduler still has the job itself, and not only its accounts.
    pub is_listed: bool,
}

impl From<&JobRow> for KnownJob {
    fn from(row: &JobRow) -> Self {
        Self { id: row.id, uuid: row.uuid, status: row.status, is_listed: true }
    }
}

fn from_history(connection: &mut SchedulerConnection, id: u64) -> Result<Option<KnownJob>, ClusterError> {
    let Some(history) = connection.job_history(RunId::of_job(JobId(id)), true)? else { return Ok(None) };
    let Some(uuid) = crate::naming::uuid_of_history(&history) else { return Ok(None) };
    let status = u8::try_from(history.entry.status).unwrap_or(u8::MAX);
    Ok(Some(KnownJob { id, uuid, status: Some(status), is_listed: false }))
}

/// When a job has ended. If its scheduler does not say, every file counts as newer.
pub(crate) fn end_at_scheduler(
    connection: &mut SchedulerConnection,
    id: u64,
) -> Result<RunEnd, ClusterError> {
    let history = connection.job_history(RunId::of_job(JobId(id)), false)?;
    Ok(RunEnd::at_ms(history.map_or(0, |history| history.entry.ended_ms)))
}

/// The conditions for the start of a resumed job: its unmet ones, on the latest runs of the jobs that they name.
pub(crate) fn renewed_waits(target: &SchedulerTarget, id: u64, unmet: Waits) -> Result<Waits, RerunError> {
    if unmet.after.is_empty() {
        return Ok(unmet);
    }
    JobScheduler::connect_to(target.clone())?.renew(unmet, id.to_string(), &Reruns::read())
}

/// The scheduler of a saved job, and the jobs that it listed at the connection.
pub(super) struct JobScheduler {
    pub target: SchedulerTarget,
    pub connection: SchedulerConnection,
    rows: Vec<JobRow>,
}

impl JobScheduler {
    /// Returns `None` for a job that had no lasting scheduler.
    pub fn connect(job: &SavedJob, variables: &Variables) -> Result<Option<Self>, RerunError> {
        if job.id.is_none() {
            return Ok(None);
        }
        Ok(Some(Self::connect_to(scheduler_of(job, variables)?)?))
    }

    fn connect_to(target: SchedulerTarget) -> Result<Self, ClusterError> {
        let mut connection = SchedulerConnection::connect(&target)?;
        let rows = connection.list_jobs(Vec::new(), true, &())?;
        Ok(Self { target, connection, rows })
    }

    /// Cancels a job that waits, and returns once it has ended or after some seconds.
    pub fn cancel(&mut self, id: u64) -> Result<(), ClusterError> {
        self.connection.cancel_jobs(vec![id], Vec::new())?;
        for _ in 0..200 {
            if self.connection.list_jobs(vec![id], true, &())?.iter().all(|row| row.status.is_some()) {
                break;
            }
            std::thread::sleep(std::time::Duration::from_millis(25));
        }
        self.rows = self.connection.list_jobs(Vec::new(), true, &())?;
        Ok(())
    }

    pub fn row_of(&mut self, id: u64) -> Result<Option<JobRow>, ClusterError> {
        Ok(self.connection.list_jobs(vec![id], true, &())?.pop())
    }

    /// Whether a job has failed, or waits for ever, because of a dependency.
    pub fn has_unmet_dependency(&mut self, id: u64) -> Result<bool, ClusterError> {
        let filter = JobDetailFilter { ids: vec![id], include_ended: true, ..JobDetailFilter::default() };
        let details = self.connection.job_details(filter)?;
        Ok(details.iter().flat_map(|job| &job.runs).any(|run| run.cause == NEVER_SATISFIED_REASON))
    }

    pub fn by_id(&mut self, id: u64) -> Result<Option<KnownJob>, ClusterError> {
        if let Some(row) = self.rows.iter().find(|row| row.id == id) {
            return Ok(Some(row.into()));
        }
        match &self.row_of(id)? {
            Some(row) => Ok(Some(row.into())),
            None => from_history(&mut self.connection, id),
        }
    }

    /// Each resume of a job has a number of its own.
    pub fn latest_run(&mut self, job: &SavedJob) -> Result<Option<KnownJob>, ClusterError> {
        let uuid = job.job_uuid();
        if let Some(row) = self.rows.iter().filter(|row| row.uuid == uuid).max_by_key(|row| row.id) {
            return Ok(Some(row.into()));
        }
        let Some(id) = job.id else { return Ok(None) };
        Ok(self.by_id(id)?.filter(|known| known.uuid == uuid))
    }

    /// A job's dependencies, with tasks named by their arrays.
    pub fn dependencies(&mut self, job: &SavedJob) -> Result<Waits, ClusterError> {
        let mut waits = Waits::parse(&job.dependency).unwrap_or_default();
        for after in &mut waits.after {
            if dc_model::slurm::TASK_NUMBERS.contains(&after.job.0) {
                let run = self.connection.run_of_number(after.job.0)?;
                after.job = run.job;
                after.task = run.task;
            }
        }
        Ok(waits)
    }

    /// The dependencies for the rerun of a job: on the latest runs of the jobs that it has named, unless they are met.
    pub fn renewed_dependencies(&mut self, job: &SavedJob, reruns: &Reruns) -> Result<Waits, RerunError> {
        let waits = self.dependencies(job)?;
        self.renew(waits, job.label(), reruns)
    }

    fn renew(&mut self, mut waits: Waits, job: String, reruns: &Reruns) -> Result<Waits, RerunError> {
        let mut failed = None;
        for after in std::mem::take(&mut waits.after) {
            let Some(other) = self.current_target(after, reruns)? else {
                waits.after.push(after);
                continue;
            };
            let renewed = After { job: JobId(other.id), ..after };
            match (other.status, after.when) {
                (None, _) | (Some(1..), When::AfterCorr) => waits.after.push(renewed),
                (Some(1..), When::AfterOk) => failed = Some(other.id),
                (Some(_), _) if waits.is_any => {
                    return Ok(Waits { begin_ns: waits.begin_ns, ..Waits::default() });
                }
                (Some(_), _) => {}
            }
        }
        match failed {
            Some(other) if !waits.is_any || waits.after.is_empty() => {
                Err(RerunError::FailedDependency { job, other })
            }
            _ => Ok(waits),
        }
    }

    /// The latest run of the job or task that a dependency names.
    fn current_target(&mut self, after: After, reruns: &Reruns) -> Result<Option<KnownJob>, ClusterError> {
        let Some(named) = self.by_id(after.job.0)? else { return Ok(None) };
        let mut runs = vec![named];
        runs.extend(
            self.rows.iter().filter(|row| row.uuid == named.uuid && row.id > named.id).map(KnownJob::from),
        );
        for rerun in reruns.of(&named.uuid.to_string()) {
            runs.extend(self.latest_run(rerun)?);
            // The scheduler knows nothing of a rerun with --local.
            if rerun.id.is_none() && matches!(EndedJob::find(rerun, None), Ok(ended) if ended.has_succeeded())
            {
                runs.push(KnownJob { status: Some(exit::OK), ..named });
            }
        }
        if after.task.is_none() {
            return Ok(runs.pop());
        }
        // A rerun of an array lacks the tasks that had succeeded.
        for run in runs.into_iter().rev() {
            if let Some(task) = self.connection.job_history(RunId::new(JobId(run.id), after.task), false)? {
                let has_succeeded = task.entry.state == dc_model::JobEndState::Completed.as_str();
                return Ok(Some(if has_succeeded {
                    KnownJob { status: Some(exit::OK), ..run }
                } else {
                    run
                }));
            }
        }
        Ok(None)
    }
}
