//! Finds the job that a word on a command line names, for all of dc's own commands (JOB NAMES in dc-commands(7)).
//!
//! The order is: a number, a uuid, a directory, `last`, a local job's id, a name. Nothing here changes a job, and a word
//! that fits several jobs is an error.

mod by_name;
mod dependencies;
pub(crate) mod last;
mod number;

pub use dependencies::with_job_numbers;
pub use last::record_submission;
pub use number::{NumberedJob, ScheduledJob};

use crate::history::{self, LoggedJob};
use crate::process_env::ProcessEnv;
use crate::request::SchedulerChoice;
use crate::scheduler;
use dc_client::{ClusterError, SchedulerAddressSource, SchedulerConnection, SchedulerTarget};
use dc_model::cluster::RunId;
use dc_model::cluster::query::history::JobHistory;
use dc_model::job::Array;
use dc_model::syntax::shell::quoted;
use dc_model::{JobId, JobUuid};
use dc_sys::files::OpenDir;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use thiserror::Error;

/// The word for the latest job that was started in the working directory.
pub const LAST: &str = "last";

#[derive(Debug, Error)]
pub enum NamingError {
    #[error(
        "your last job is unknown, because your job log had no room for it: name the job, or start it anew"
    )]
    Unlogged,
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(
        "no scheduler is named: dcctl personal start makes a queue on this machine; for a cluster set DC_SCHED, give --sched ADDRESS, or see dc.toml(5)"
    )]
    NoScheduler,
    #[error(
        "{word} is not the number, uuid or directory of a job, nor the name of one of yours: dcqueue and dcrun --list list jobs"
    )]
    UnknownWord { word: String },
    /// The word has the form of a job's name, but there is no such job, task or step.
    #[error("{0}")]
    NoSuchJob(String),
    #[error("job {script} has not begun a step {step}; dclog -f and dcctl wait wait for it")]
    StepNotBegun { script: String, step: u32 },
    #[error("{count} of your jobs are called {name}: name one by its number or id ({listed})")]
    Ambiguous { name: String, count: usize, listed: String },
    /// The job exists, but the command is not for its kind.
    #[error("{0}")]
    Unsuitable(String),
}

impl NamingError {
    #[must_use]
    pub fn is_missing_job(&self) -> bool {
        matches!(self, Self::UnknownWord { .. } | Self::NoSuchJob(_) | Self::StepNotBegun { .. })
    }
}

/// What a command wants with a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// To look at it. `last` needs no answer of the scheduler.
    Show,
    /// Like `Show`, but a job's directory whose name is a number comes before the job of that number.
    Report,
    /// To act on a job that has not ended. Ended jobs of the same name do not count.
    Control,
    /// To run it again, whether it has ended or not.
    Repeat,
}

impl Purpose {
    fn only_looks(self) -> bool {
        matches!(self, Self::Show | Self::Report)
    }
}

/// A job whose uuid is known. It may belong to a scheduler, or run on one machine.
#[derive(Clone, Debug)]
pub struct IdentifiedJob {
    pub uuid: JobUuid,
    /// The number that some scheduler has given it.
    pub number: Option<u64>,
    /// Its directory, if that exists.
    pub directory: Option<PathBuf>,
    pub logged: Option<Box<LoggedJob>>,
}

impl IdentifiedJob {
    /// Whether its journal is, or was, in its directory and not at a scheduler.
    #[must_use]
    pub fn has_own_journal(&self) -> bool {
        if self.number.is_none() && self.logged.is_some() {
            return true;
        }
        matches!(&self.directory, Some(directory) if directory.join(dc_spool::layout::journal(1)).exists())
    }

    /// The short form of the uuid, which also ends the name of the job's default directory.
    #[must_use]
    pub fn local_id(&self) -> String {
        local_id(self.uuid)
    }

    /// The error of a command that only knows a scheduler's jobs.
    #[must_use]
    pub fn lacks_scheduler(&self) -> NamingError {
        let id = self.local_id();
        NamingError::Unsuitable(format!(
            "job {id} has no scheduler: dcrun --report, dclog, dcctl wait and dccancel take a job on one machine"
        ))
    }
}

#[derive(Clone, Debug)]
pub enum NamedJob {
    /// Whether there is such a job is left to the scheduler.
    Numbered(NumberedJob),
    Identified(IdentifiedJob),
}

/// Says whether a job belongs to a scheduler or runs on one machine.
#[derive(Clone, Debug)]
pub enum JobPlace {
    Scheduler(ScheduledJob),
    OneMachine(IdentifiedJob),
}

type SchedulerSearch<'a> = Box<dyn Fn() -> Result<Option<SchedulerTarget>, ClusterError> + 'a>;

/// Turns words into jobs. It looks for the scheduler, and connects, only when a word needs that.
pub struct JobResolver<'a> {
    at: ProcessEnv,
    /// The user's job log, oldest first, without the jobs' current states.
    log: Vec<LoggedJob>,
    find_scheduler: SchedulerSearch<'a>,
    connection: Option<SchedulerConnection>,
}

fn local_id(uuid: JobUuid) -> String {
    format!("{:08x}", uuid.short_id())
}

fn own_uid() -> u32 {
    nix::unistd::getuid().as_raw()
}

/// The scheduler that `DC_SCHED` or dc.toml names. It knows the user's jobs also inside a rank or task, where a new job
/// would run without it.
fn configured_scheduler(at: &ProcessEnv) -> Result<Option<SchedulerTarget>, ClusterError> {
    let var = |name: &str| at.var(name).map(OsStr::to_owned);
    let user_dirs = dc_config::UserDirs::from_variables(var);
    SchedulerTarget::find(SchedulerAddressSource::FromEnvOrConfig, &user_dirs, var, &at.cwd)
}

/// The scheduler to ask about a job that exists.
pub(crate) fn scheduler_of_named_job(
    sched: &SchedulerChoice,
    at: &ProcessEnv,
) -> Result<Option<SchedulerTarget>, ClusterError> {
    match scheduler::find_scheduler(sched, at)? {
        None if *sched != SchedulerChoice::Local => configured_scheduler(at),
        found => Ok(found),
    }
}

/// Whether a history is that of the job with this uuid. A number alone may be that of another scheduler's job.
#[must_use]
pub fn is_history_of(history: &JobHistory, uuid: JobUuid) -> bool {
    uuid_of_history(history) == Some(uuid)
}

pub(crate) fn uuid_of_history(history: &JobHistory) -> Option<JobUuid> {
    let record = dc_spool::job::decode_resource_needs(&history.records.as_ref()?.job_record).ok()?;
    Some(record.uuid)
}

impl<'a> JobResolver<'a> {
    pub fn new(find_scheduler: impl Fn() -> Result<Option<SchedulerTarget>, ClusterError> + 'a) -> Self {
        // Numbers and names need no working directory.
        let cwd = std::env::current_dir().unwrap_or_default();
        let vars = std::env::vars_os().collect();
        let at = ProcessEnv { cwd, vars, limits: dc_host::limits::current_limits() };
        let log = history::read_job_log(&at);
        Self { at, log, find_scheduler: Box::new(find_scheduler), connection: None }
    }

    /// The resolver of dcrun's options. It starts no private scheduler, whose jobs are in the job log anyway.
    pub(crate) fn for_dcrun(sched: &'a SchedulerChoice, at: &'a ProcessEnv) -> Self {
        Self::new(move || match sched {
            SchedulerChoice::Address(_) => scheduler::find_scheduler(sched, at),
            SchedulerChoice::Hostfile(_) | SchedulerChoice::Local => Ok(None),
            SchedulerChoice::Auto | SchedulerChoice::Persistent => configured_scheduler(at),
        })
    }

    pub fn scheduler(&self) -> Result<SchedulerTarget, NamingError> {
        (self.find_scheduler)()?.ok_or(NamingError::NoScheduler)
    }

    /// `None` if no scheduler is named.
    pub(crate) fn connection(&mut self) -> Result<Option<&mut SchedulerConnection>, ClusterError> {
        if self.connection.is_none()
            && let Some(target) = (self.find_scheduler)()?
        {
            self.connection = Some(SchedulerConnection::connect(&target)?);
        }
        Ok(self.connection.as_mut())
    }

    /// Drops a connection that has failed. The next question opens a new one.
    pub fn disconnect(&mut self) {
        self.connection = None;
    }

    pub(crate) fn require_connection(&mut self) -> Result<&mut SchedulerConnection, NamingError> {
        self.connection()?.ok_or(NamingError::NoScheduler)
    }

    pub fn resolve(&mut self, word: &OsStr, purpose: Purpose) -> Result<NamedJob, NamingError> {
        let unknown = || NamingError::UnknownWord { word: quoted(word) };
        if word.is_empty() {
            return Err(unknown());
        }
        let text = word.to_str().unwrap_or_default();
        let path = self.at.cwd.join(word);
        let is_directory = path.join(dc_spool::layout::JOB_FILE).exists();
        if is_directory && purpose == Purpose::Report {
            return self.by_directory(&path);
        }
        if let Some(job) = NumberedJob::parse(text) {
            if let Some((script, _)) = text.split_once(".dcrun") {
                self.check_runs_inside(job.job.id, script)?;
            }
            return self.by_number(text, job);
        }
        if let Some(uuid) = JobUuid::parse(text) {
            return Ok(NamedJob::Identified(self.identify(uuid)));
        }
        if is_directory {
            return self.by_directory(&path);
        }
        if text == LAST {
            return self.last_job(purpose);
        }
        if let Some(job) = self.by_local_id(text) {
            return Ok(NamedJob::Identified(job));
        }
        // A directory that a success has removed must not hide a running job of that name.
        let removed = self.by_removed_directory(&path);
        if removed.is_none() || purpose == Purpose::Control {
            let named = if text.is_empty() { None } else { self.by_name(text, purpose)? };
            if let Some(job) = named {
                return Ok(job);
            }
        }
        removed.map(NamedJob::Identified).ok_or_else(unknown)
    }

    /// Resolves a word for a command that only knows a scheduler's jobs.
    pub fn resolve_scheduled(&mut self, word: &OsStr, purpose: Purpose) -> Result<ScheduledJob, NamingError> {
        let job = self.resolve(word, purpose)?;
        match self.locate(job)? {
            JobPlace::Scheduler(job) => Ok(job),
            JobPlace::OneMachine(job) => Err(job.lacks_scheduler()),
        }
    }

    /// Finds who runs a job, and the number that a step or a uuid has at the scheduler.
    pub fn locate(&mut self, job: NamedJob) -> Result<JobPlace, NamingError> {
        let job = match job {
            NamedJob::Numbered(job) => return Ok(JobPlace::Scheduler(self.without_step(job)?)),
            NamedJob::Identified(job) => job,
        };
        if job.has_own_journal() {
            if dc_starter::exec_session::is_running_locally(job.uuid) {
                return Ok(JobPlace::OneMachine(job));
            }
            // A directory may have been handed over to a scheduler.
            return Ok(match self.listed_number(&job, false) {
                Ok(Some(id)) => JobPlace::Scheduler(ScheduledJob::whole(id)),
                Ok(None) | Err(_) => JobPlace::OneMachine(job),
            });
        }
        if let Some(id) = self.listed_number(&job, true)? {
            return Ok(JobPlace::Scheduler(ScheduledJob::whole(id)));
        }
        if let Some(id) = job.number
            && let Some(history) = self.require_connection()?.job_history(RunId::of_job(JobId(id)), true)?
            && is_history_of(&history, job.uuid)
        {
            return Ok(JobPlace::Scheduler(ScheduledJob::whole(id)));
        }
        Err(NamingError::NoSuchJob(format!(
            "job {} is unknown to the scheduler: it ran under another one, or ended too long ago",
            job.uuid
        )))
    }

    /// Replaces a step by its own job.
    pub fn without_step(&mut self, job: NumberedJob) -> Result<ScheduledJob, NamingError> {
        match job.step {
            Some(step) => Ok(ScheduledJob::whole(job.job.find_step(step, self.require_connection()?)?)),
            None => Ok(job.job),
        }
    }

    /// The job with this uuid, as the job log and its directory describe it now.
    pub fn refresh(&mut self, uuid: JobUuid) -> IdentifiedJob {
        self.log = history::read_job_log(&self.at);
        self.identify(uuid)
    }

    fn listed_number(&mut self, job: &IdentifiedJob, with_ended: bool) -> Result<Option<u64>, NamingError> {
        let rows = self.require_connection()?.list_jobs(Vec::from_iter(job.number), with_ended, &())?;
        Ok(rows.iter().filter(|row| row.uuid == job.uuid).map(|row| row.id).max())
    }

    fn by_number(&mut self, text: &str, mut job: NumberedJob) -> Result<NamedJob, NamingError> {
        if let Some(local) = self.by_local_id(text) {
            return Ok(NamedJob::Identified(local));
        }
        if job.job.tasks.is_none() {
            let run = self.run_of_number(job.job.id)?;
            job.job.id = run.job.0;
            if let Some(index) = run.task {
                let no_task = |_| NamingError::NoSuchJob(format!("no job has the number {text}"));
                job.job.tasks = Some(Array::from_indices(vec![index]).map_err(no_task)?);
            }
        }
        Ok(NamedJob::Numbered(job))
    }

    /// Refuses a mistyped `SCRIPT.dcrunID`, which would name an unrelated job.
    fn check_runs_inside(&mut self, id: u64, script: &str) -> Result<(), NamingError> {
        let outer = self.resolve_scheduled(script.as_ref(), Purpose::Control)?;
        match self.require_connection()?.job_history(RunId::of_job(JobId(id)), false)? {
            Some(history) if history.entry.parent != outer.id => Err(NamingError::NoSuchJob(format!(
                "job {id} is no dcrun of job {outer}; sacct -j {outer} lists its steps"
            ))),
            _ => Ok(()),
        }
    }

    /// The job, or the task of an array, that has this number.
    fn run_of_number(&mut self, number: u64) -> Result<RunId, NamingError> {
        if dc_model::slurm::TASK_NUMBERS.contains(&number)
            && let Some(connection) = self.connection()?
        {
            return Ok(connection.run_of_number(number)?);
        }
        let (job, task) = dc_model::slurm::split_job_id(number);
        Ok(RunId { job: JobId(job), task })
    }

    fn identify(&self, uuid: JobUuid) -> IdentifiedJob {
        let text = uuid.to_string();
        let mut job = IdentifiedJob { uuid, number: None, directory: None, logged: None };
        if let Some(logged) = self.log.iter().rfind(|logged| logged.uuid == text) {
            let mut logged = logged.clone();
            history::add_current_state(&mut logged, &self.at);
            job.number = logged.id;
            if logged.has_files {
                job.directory = Some(logged.cwd.join(&logged.spool));
            }
            job.logged = Some(Box::new(logged));
        }
        job
    }

    fn by_directory(&self, path: &Path) -> Result<NamedJob, NamingError> {
        let unreadable = |why: String| NamingError::NoSuchJob(format!("the job in {}: {why}", quoted(path)));
        let dir = OpenDir::open(path).map_err(|error| unreadable(error.to_string()))?;
        let record = dc_spool::job::load(&dir).map_err(|error| unreadable(error.to_string()))?;
        let directory = Some(path.to_owned());
        Ok(NamedJob::Identified(IdentifiedJob { directory, ..self.identify(record.uuid) }))
    }

    fn by_removed_directory(&self, path: &Path) -> Option<IdentifiedJob> {
        let was_there =
            |job: &&LoggedJob| !job.spool.as_os_str().is_empty() && job.cwd.join(&job.spool) == path;
        let logged = self.log.iter().rfind(was_there)?;
        Some(self.identify(JobUuid::parse(&logged.uuid)?))
    }

    /// A job on one machine has its id in two forms: in decimal, as `DC_JOB_ID` and `%j`, and in hex.
    fn by_local_id(&self, text: &str) -> Option<IdentifiedJob> {
        let local_jobs = self.log.iter().filter(|job| job.id.is_none());
        let mut uuids = local_jobs.filter_map(|job| JobUuid::parse(&job.uuid));
        let uuid = uuids.rfind(|uuid| text == local_id(*uuid) || text.parse() == Ok(uuid.short_id()))?;
        Some(self.identify(uuid))
    }
}
