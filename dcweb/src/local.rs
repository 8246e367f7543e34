//! The jobs of this machine, read from the user's job log and, while they run, from their journals.

use crate::error::{HttpError, Result};
use crate::job::WebJobView;
use crate::job::description::Description;
use crate::output::files::{JobOutput, Launch};
use crate::rows::{Job, JobDetail, JobStateGroup};
use crate::usage::{Requested, Used};
use crate::{lock, now_unix_ms};
use dc_client::JobFields;
use dc_client::history::{self, LoggedJob};
use dc_client::local_usage::{LocalJobUsage, UsageFile};
use dc_client::report::JobRunState;
use dc_model::syntax::shell::quoted;
use dc_model::{JobUuid, Rank, SubtaskId};
use dc_spool::journal::JournalTailer;
use dc_spool::layout;
use dc_spool::lock::JobLock;
use dc_sys::files::OpenDir;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The minimum time between two reads of a journal or the job log.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);
/// How long dcrun may take to log a job's end after removing its directory.
const LOG_DELAY_MAX: Duration = Duration::from_secs(5);
/// The maximum number of ended jobs whose journals stay open.
const OPEN_ENDED_JOBS_MAX: usize = 16;

/// A local job whose journal is open.
struct OpenLocalJob {
    dir: OpenDir,
    tailer: JournalTailer,
    view: Arc<Mutex<WebJobView>>,
    last_read: Instant,
    started_unix_ms: u64,
    /// When the job's directory was first found to be removed.
    removed_at: Option<Instant>,
    detail: JobDetail,
}

impl OpenLocalJob {
    fn new(path: &Path) -> std::result::Result<Self, Box<dyn std::error::Error>> {
        let dir = OpenDir::open(path)?;
        let record = dc_spool::job::load(&dir)?;
        let is_running = JobLock::is_held(&dir);
        let (tailer, records) = JournalTailer::open(&dir, record.uuid)?;
        let current: Vec<_> = record.current_journal(&records).collect();
        let mut view = WebJobView::for_local_job(record);
        if !current.iter().all(|record| view.on_record(record)) {
            return Err("its journal contradicts itself".into());
        }
        // The lock file's modification time is the start of the run.
        let started_at = std::fs::metadata(dir.path_of(layout::LOCK_FILE)).and_then(|it| it.modified()).ok();
        let age = started_at.and_then(|started_at| started_at.elapsed().ok()).unwrap_or_default();
        view.set_run_age(age);
        let started_unix_ms = now_unix_ms().saturating_sub(age.as_millis() as u64);
        let (view, detail) = (Arc::new(Mutex::new(view)), JobDetail::default());
        let mut open =
            Self { dir, tailer, view, last_read: Instant::now(), started_unix_ms, removed_at: None, detail };
        open.apply_new_records(is_running);
        Ok(open)
    }

    fn refresh(&mut self) {
        if self.last_read.elapsed() < REFRESH_INTERVAL {
            return;
        }
        if self.tailer.is_outdated()
            && let Ok(again) = Self::new(self.dir.path())
            && again.detail.job.fields.uuid == self.detail.job.fields.uuid
        {
            *self = again;
        } else if JobStateGroup::from_state_word(self.detail.job.fields.state) != JobStateGroup::Ended {
            self.apply_new_records(JobLock::is_held(&self.dir));
        }
    }

    /// Applies the job's new journal records. `is_locked` says whether a dcrun holds the job's lock; it must be sampled
    /// before the read, so that an ended job has all its records.
    fn apply_new_records(&mut self, is_locked: bool) {
        let mut view = lock(&self.view);
        for record in self.tailer.read() {
            view.on_record(&record);
        }
        view.on_batch_end();
        // A successful job removes its directory without writing its last records, and then logs its end.
        let is_removed = view.status().is_none() && self.dir.open_file(layout::JOB_FILE).is_err();
        let has_succeeded = is_removed && is_logged_as_done(&self.detail.job.fields.uuid);
        let is_open =
            is_removed && self.removed_at.get_or_insert_with(Instant::now).elapsed() < LOG_DELAY_MAX;
        // The lock of a dcrun on another host is not visible here.
        let is_elsewhere =
            !is_removed && view.status().is_none() && view.host().is_some_and(|host| !is_this_host(host));
        let is_running = !has_succeeded && (is_locked || is_open || is_elsewhere);
        view.is_followed = is_running;
        if !is_running {
            view.on_run_ended(has_succeeded);
        }
        let detail = view.summary();
        let job = Job {
            submitted_unix_ms: Some(self.started_unix_ms),
            actions: if is_locked && view.status().is_none() { vec!["cancel", "signal"] } else { Vec::new() },
            viewable: true,
            ..as_local_job(detail.job.fields.uuid.clone(), detail.job)
        };
        self.detail = JobDetail { job, directory: Some(self.dir.path().display().to_string()), ..detail };
        self.last_read = Instant::now();
    }
}

fn is_this_host(host: &str) -> bool {
    let own = nix::unistd::gethostname().unwrap_or_default();
    own.to_string_lossy().split('.').next() == host.split('.').next()
}

pub fn state_directory() -> Option<PathBuf> {
    history::state_directory(|name| std::env::var_os(name))
}

fn read_job_log() -> Vec<LoggedJob> {
    let text = state_directory().and_then(|state| std::fs::read(state.join(history::JOB_LOG_FILE)).ok());
    history::parse_job_log(&String::from_utf8_lossy(&text.unwrap_or_default()))
}

pub fn read_item_tally(uuid: &str) -> Option<dc_client::local_usage::ItemTally> {
    UsageFile::of_items(&state_directory()?, uuid).read()?.items
}

pub fn read_usage(uuid: &str) -> Option<LocalJobUsage> {
    UsageFile::new(&state_directory()?, uuid).read()
}

/// Fills in what the job has requested and used, and whether it is silent.
fn with_usage(mut job: Job) -> Job {
    let Some(usage) = read_usage(&job.fields.uuid) else { return job };
    let has_ended = JobStateGroup::from_state_word(job.fields.state) == JobStateGroup::Ended;
    if job.fields.state == "running" {
        job.fields.reason.clone_from(&usage.silence);
    }
    Job {
        requested: Some(Requested::from_local(&usage)),
        used: Some(Used::from_local(&usage, has_ended)),
        ..job
    }
}

fn is_logged_as_done(uuid: &str) -> bool {
    read_job_log()
        .iter()
        .any(|past| past.uuid == uuid && past.progress.is_some_and(|it| it.state == JobRunState::Done))
}

/// Fills in the key, source and user of a local job's row.
fn as_local_job(uuid: String, job: Job) -> Job {
    static USER: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| dc_client::user_name(geteuid()));
    let fields = JobFields { uuid: uuid.clone(), uid: geteuid().as_raw(), user: USER.clone(), ..job.fields };
    Job { key: uuid, source: "local", fields, ..job }
}

/// Builds the details of a job whose journal is not open, from the job log and, if it still exists, the job record.
fn detail_from_job_log(past: &LoggedJob) -> JobDetail {
    let record = OpenDir::open(&past.spool).ok().and_then(|dir| dc_spool::job::load(&dir).ok());
    let record = record.filter(|record| record.uuid.to_string() == past.uuid);
    let program = || dc_client::job_name(Path::new(past.command.split(' ').next().unwrap_or_default()));
    let ms = |seconds: i64| u64::try_from(seconds).ok().map(|seconds| seconds.saturating_mul(1000));
    let state = match past.progress.map(|progress| progress.state) {
        Some(JobRunState::Done) => "completed",
        Some(JobRunState::Failed) => "failed",
        _ => "interrupted",
    };
    let status = match past.status {
        None if state == "completed" => Some(0),
        logged => logged,
    };
    let (subtasks, subtasks_done) = match past.progress {
        Some(progress) => (progress.total as u32, progress.done as u32),
        None => (0, 0),
    };
    let fields = JobFields {
        name: past.name.clone().or_else(|| Some(record.as_ref()?.name.clone())).unwrap_or_else(program),
        state,
        reason: past.cause.clone(),
        status,
        subtasks,
        subtasks_done,
        ran_ms: past.ended_unix_s.and_then(|ended| ms(ended.saturating_sub(past.started_unix_s))),
        ..JobFields::default()
    };
    let job = Job {
        fields,
        submitted_unix_ms: ms(past.started_unix_s),
        ended_unix_ms: past.ended_unix_s.and_then(ms),
        viewable: record.is_some(),
        ..Job::default()
    };
    JobDetail {
        job: as_local_job(past.uuid.clone(), job),
        description: Description {
            command: Some(past.command.clone()),
            working_directory: Some(past.cwd.display().to_string()),
            ..Description::default()
        },
        ..JobDetail::default()
    }
}

#[derive(Default)]
struct LocalJobCache {
    last_read: Option<Instant>,
    /// The entries of the job log with their details, by uuid.
    logged: HashMap<String, (LoggedJob, JobDetail)>,
    open: HashMap<String, OpenLocalJob>,
}

impl LocalJobCache {
    fn refresh_from_log(&mut self) {
        if let Some(last_read) = self.last_read
            && last_read.elapsed() < REFRESH_INTERVAL
        {
            return;
        }
        let host = nix::unistd::gethostname().unwrap_or_default();
        let mut before = std::mem::take(&mut self.logged);
        for past in read_job_log() {
            if past.id.is_some() || host != *past.host {
                continue;
            }
            let cache = before.remove(&past.uuid).filter(|(cache, _)| *cache == past);
            if cache.is_none() && past.ended_unix_s.is_none() {
                let _ = self.open_job(&past);
            }
            let detail = match cache {
                Some((_, detail)) => detail,
                None => detail_from_job_log(&past),
            };
            self.logged.insert(past.uuid.clone(), (past, detail));
        }
        self.last_read = Some(Instant::now());
    }

    fn open_job(&mut self, past: &LoggedJob) -> Result<()> {
        let gone = |why: &dyn std::fmt::Display| {
            HttpError::not_found(format!("job {} has no files to show: {why}", past.uuid))
        };
        let open = OpenLocalJob::new(&past.spool).map_err(|error| gone(&error))?;
        if open.detail.job.fields.uuid != past.uuid {
            return Err(gone(&"another job has its directory"));
        }
        let ended = self.open.iter().filter(|(_, open)| !lock(&open.view).is_followed);
        let mut ended: Vec<_> =
            ended.map(|(uuid, open)| (lock(&open.view).last_requested, uuid.clone())).collect();
        ended.sort();
        ended.iter().rev().skip(OPEN_ENDED_JOBS_MAX).for_each(|(_, uuid)| drop(self.open.remove(uuid)));
        self.open.insert(past.uuid.clone(), open);
        Ok(())
    }
}

#[derive(Default)]
pub struct LocalJobs {
    has_log: bool,
    cache: Mutex<LocalJobCache>,
}

impl LocalJobs {
    pub fn from_job_log() -> Self {
        Self { has_log: true, ..Self::default() }
    }

    /// Opens only the job in this directory. Also returns the job's key.
    pub fn from_directory(path: &Path) -> Result<(Self, String)> {
        let open = std::path::absolute(path)
            .map_err(Into::into)
            .and_then(|path| OpenLocalJob::new(&path))
            .map_err(|error| {
                let hint = "a job's directory stays after a success only with dcrun --keep";
                HttpError::not_found(format!("cannot show the job in {}: {error}; {hint}", quoted(path)))
            })?;
        let (locals, key) = (Self::default(), open.detail.job.key.clone());
        lock(&locals.cache).open.insert(key.clone(), open);
        Ok((locals, key))
    }

    fn cache(&self) -> std::sync::MutexGuard<'_, LocalJobCache> {
        let mut cache = lock(&self.cache);
        if self.has_log {
            cache.refresh_from_log();
        }
        cache
    }

    pub fn list(&self) -> Vec<Job> {
        let mut cache = self.cache();
        cache.open.values_mut().for_each(OpenLocalJob::refresh);
        let closed = cache.logged.iter().filter(|(uuid, _)| !cache.open.contains_key(*uuid));
        let details =
            closed.map(|(_, (_, detail))| detail).chain(cache.open.values().map(|open| &open.detail));
        details.map(|detail| with_usage(detail.job.clone())).collect()
    }

    fn with_open_job<T>(&self, key: &str, take: impl FnOnce(&OpenLocalJob) -> T) -> Result<T> {
        let mut cache = self.cache();
        if !cache.open.contains_key(key) {
            let (past, _) = cache.logged.get(key).cloned().ok_or_else(|| HttpError::job_not_found(key))?;
            cache.open_job(&past)?;
        }
        let open = cache.open.get_mut(key).ok_or_else(|| HttpError::job_not_found(key))?;
        open.refresh();
        lock(&open.view).last_requested = Instant::now();
        Ok(take(open))
    }

    pub fn detail(&self, key: &str) -> Result<JobDetail> {
        let detail = self.with_open_job(key, |open| open.detail.clone()).or_else(|error| -> Result<_> {
            let (_, detail) = self.cache().logged.get(key).cloned().ok_or(error)?;
            Ok(JobDetail { job: Job { viewable: false, ..detail.job }, ..detail })
        })?;
        // A journal has no dates.
        let ended_unix_ms = self.cache().logged.get(key).and_then(|(_, logged)| logged.job.ended_unix_ms);
        Ok(JobDetail { job: with_usage(Job { ended_unix_ms, ..detail.job }), ..detail })
    }

    pub fn view(&self, key: &str) -> Result<Arc<Mutex<WebJobView>>> {
        self.with_open_job(key, |open| Arc::clone(&open.view))
    }

    /// The output files of a job whose directory is gone, as the job log names them.
    pub fn logged_output(&self, key: &str, user: &str) -> Option<JobOutput> {
        let (past, detail) = self.cache().logged.get(key).cloned()?;
        let subtasks = detail.job.fields.subtasks.clamp(1, dc_model::job::SUBTASKS_MAX);
        // Which rank ran which subtask is not logged, but a job has no more ranks than subtasks.
        let launch = |id| Launch { subtask: SubtaskId(id), rank: Rank(id), node: 0 };
        Some(JobOutput {
            uuid: JobUuid::parse(&past.uuid)?,
            names: *past.output?,
            array: None,
            user: user.to_owned(),
            subtasks,
            launches: (0..subtasks).map(launch).collect(),
            nodes: [(0, (past.host, 0))].into(),
            reader: Default::default(),
        })
    }

    /// Sends a signal to the job's dcrun.
    pub fn signal(&self, key: &str, signal: Signal) -> Result<()> {
        self.detail(key)?;
        let pid = self.with_open_job(key, |open| JobLock::holder_pid(&open.dir)).ok().flatten();
        let pid = pid.ok_or_else(|| HttpError::refused(format!("job {key} does not run on this host")))?;
        kill(Pid::from_raw(pid.cast_signed()), signal).map_err(|errno| {
            HttpError::refused(format!("cannot signal the dcrun of job {key}: {}", errno.desc()))
        })
    }
}
