//! The history of a user's jobs: a file of JSON lines beside the job directories. Jobs still run if it cannot be
//! written.
//!
//! It has the start, end and report of each run, and is read by `--list`, `--report` and a `--resume` without a directory.

mod file;
pub(crate) mod past_runs;

use crate::measured_run::MeasuredRun;
use crate::process_env::{ProcessEnv, local_host_name};
use dc_client::history::{JOB_LOG_FILE, JobLogLine, parse_job_log, state_directory};
use file::append_to_history_file;
pub(crate) use file::{log_job, unlogged_unix_ms};
use past_runs::read_job_report_data;

pub use dc_client::history::LoggedJob;
use dc_client::log::OutputNames;
use dc_client::report::{JobRunProgress, JobRunState};
use dc_model::job::JobRecord;
use dc_model::syntax::shell::quoted;
use dc_sys::files::OpenDir;
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// The longest command line that the job history stores, in characters.
const COMMAND_CHARS_MAX: usize = 200;

/// The report of a run, which outlasts the job's directory.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "event", rename = "report")]
pub(crate) struct SavedReport {
    uuid: String,
    /// The number of the run.
    pub runs: u64,
    pub lines: Vec<String>,
    pub json_line: String,
    pub usage: Option<MeasuredRun>,
}

/// The report of a job's latest run that has ended.
#[must_use]
pub(crate) fn saved_report(uuid: &str, at: &ProcessEnv) -> Option<SavedReport> {
    read_saved_report(&history_file_path(at)?, uuid)
}

fn read_saved_report(path: &Path, uuid: &str) -> Option<SavedReport> {
    let text = fs::read(path).ok()?;
    let mut reports = text
        .rsplit(|byte| *byte == b'\n')
        .filter_map(|line| serde_json::from_slice::<SavedReport>(line).ok());
    reports.find(|it| it.uuid == uuid)
}

/// Writes one job's entries to the history file.
#[derive(Debug)]
pub(crate) struct HistoryWriter {
    path: PathBuf,
    uuid: String,
}

impl HistoryWriter {
    /// Records the start of a run. Returns `None` if there is no state directory, or if another job's rank started this
    /// job. `id` is the scheduler's job id, if any.
    #[must_use]
    pub(crate) fn record_start(
        record: &JobRecord,
        spool: &Path,
        id: Option<u64>,
        is_attached: bool,
        at: &ProcessEnv,
    ) -> Option<Self> {
        if at.var("DC_JOB_UUID").is_some() {
            return None;
        }
        let log = Self { path: history_file_path(at)?, uuid: record.uuid.to_string() };
        let mut command = String::new();
        for word in record.argv.iter().map(|word| quoted(OsStr::from_bytes(word))) {
            if command.chars().count() + word.chars().count() > COMMAND_CHARS_MAX {
                command.push_str(" …");
                break;
            }
            command.push_str(if command.is_empty() { "" } else { " " });
            command.push_str(&word);
        }
        let is_argument = |entry: &[u8]| matches!(entry.into(), dc_model::args::SubtaskArgEntry::Argument(_));
        if let Some(first) = record.subtasks.iter().next()
            && first.args.iter().any(is_argument)
            && !command.ends_with('…')
        {
            // The remaining arguments differ from subtask to subtask.
            command.push_str(" …");
        }
        let output = match id {
            Some(_) => None,
            None => Some(Box::new(OutputNames::new(record, None, 0).for_job_log())),
        };
        log.append_line(&JobLogLine::Began {
            uuid: log.uuid.clone(),
            unix_s: now_unix_s(),
            unix_ms: Some(now_unix_ms()),
            is_attached,
            host: local_host_name(),
            spool: spool.into(),
            cwd: at.cwd.as_path().into(),
            command,
            name: Some(record.name.clone()),
            id,
            pid: Some(std::process::id()),
            output: output.filter(|names| names.has_files()),
        });
        Some(log)
    }

    /// Records the end of the run in the job history. `is_kept` says whether the scheduler keeps work that can be
    /// resumed.
    pub(crate) fn record_end(&self, progress: JobRunProgress, is_kept: bool, status: u8, cause: String) {
        let JobRunProgress { state, done, failed, total } = progress;
        let (uuid, unix_s) = (self.uuid.clone(), now_unix_s());
        self.append_line(&JobLogLine::Ended {
            uuid,
            unix_s,
            state,
            done,
            failed,
            subtasks: total,
            unix_ms: Some(now_unix_ms()),
            is_kept,
            status: Some(status),
            cause,
        });
    }

    /// The usage of the job up to the run before the one with this number, if that run has saved it.
    pub(crate) fn usage_before_run(&self, run: u64) -> Option<MeasuredRun> {
        read_saved_report(&self.path, &self.uuid).filter(|saved| saved.runs + 1 == run)?.usage
    }

    pub(crate) fn save_report(
        &self,
        lines: Vec<String>,
        json_line: &[u8],
        runs: u64,
        usage: Option<MeasuredRun>,
    ) {
        let json_line = String::from_utf8_lossy(json_line).into_owned();
        let saved = SavedReport { uuid: self.uuid.clone(), runs, lines, json_line, usage };
        let _ = append_to_history_file(&self.path, &saved);
    }

    fn append_line(&self, line: &JobLogLine) {
        match line {
            JobLogLine::Began { .. } => log_job(&self.path, line),
            _ => drop(append_to_history_file(&self.path, line)),
        }
    }
}

fn history_file_path(at: &ProcessEnv) -> Option<PathBuf> {
    Some(state_directory(|name| at.var(name).map(ToOwned::to_owned))?.join(JOB_LOG_FILE))
}

pub(crate) fn now_unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

fn now_unix_s() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

/// Lists this user's jobs on this machine, oldest first, with the status found in each job's directory.
#[must_use]
pub fn list_jobs(at: &ProcessEnv) -> Vec<LoggedJob> {
    let mut jobs = read_job_log(at);
    jobs.iter_mut().for_each(|past| add_current_state(past, at));
    jobs
}

/// Like [`list_jobs`], without a look at any job's directory.
pub(crate) fn read_job_log(at: &ProcessEnv) -> Vec<LoggedJob> {
    let host = local_host_name();
    let mut jobs = read_job_log_of_all_hosts(at);
    jobs.retain(|past| past.host == host);
    jobs
}

pub(crate) fn read_job_log_of_all_hosts(at: &ProcessEnv) -> Vec<LoggedJob> {
    let text = history_file_path(at).and_then(|path| fs::read(path).ok()).unwrap_or_default();
    parse_job_log(&String::from_utf8_lossy(&text))
}

fn has_living_dcrun(job: &LoggedJob) -> bool {
    let name = job.pid.and_then(|pid| fs::read(format!("/proc/{pid}/comm")).ok());
    name.as_deref() == Some(b"dcrun\n")
}

pub(crate) fn add_current_state(past: &mut LoggedJob, at: &ProcessEnv) {
    // Another job may use the path by now.
    let dir = OpenDir::open(&past.spool).ok();
    let record = dir.as_ref().and_then(|dir| dc_spool::job::load(dir).ok());
    past.has_files = record.is_some_and(|record| record.uuid.to_string() == past.uuid);
    if past.id.is_some() {
        // A cluster job may outlive its dcrun: only the scheduler knows.
        if past.progress.is_none() && has_living_dcrun(past) {
            past.progress =
                Some(JobRunProgress { state: JobRunState::Running, done: 0, failed: 0, total: 0 });
        }
        return;
    }
    // A run that has logged its end has logged its progress, too.
    if past.has_files && past.progress.is_none() {
        let read = read_job_report_data(&past.spool, at).ok();
        past.progress = read.map(|(_, account, is_running)| account.progress(is_running));
    }
    if past.progress.is_none() && past.ended_unix_s.is_none() {
        past.progress =
            Some(JobRunProgress { state: JobRunState::Interrupted, done: 0, failed: 0, total: 0 });
    }
}
