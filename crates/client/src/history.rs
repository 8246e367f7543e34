//! The log of the jobs that a user has run on this machine. dcrun writes it; this module reads it into a list, oldest
//! first.

use crate::log::OutputNames;
use crate::report::{JobRunProgress, JobRunState};
use dc_job::job::{DurableJobState, SubtaskPhase};
use dc_model::SubtaskId;
use dc_model::job::JobRecord;
pub use dc_spool::cost::state_directory;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

/// The job log's file name in the state directory.
pub const JOB_LOG_FILE: &str = "jobs";

/// A path in the job log: text if it is valid UTF-8, otherwise bytes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum JobLogPath {
    Text(String),
    Bytes(Vec<u8>),
}

impl From<&Path> for JobLogPath {
    fn from(path: &Path) -> Self {
        match path.to_str() {
            Some(text) => Self::Text(text.to_owned()),
            None => Self::Bytes(path.as_os_str().as_bytes().to_vec()),
        }
    }
}

impl From<JobLogPath> for PathBuf {
    fn from(text: JobLogPath) -> Self {
        match text {
            JobLogPath::Text(text) => text.into(),
            JobLogPath::Bytes(bytes) => OsString::from_vec(bytes).into(),
        }
    }
}

/// A line of the job log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum JobLogLine {
    /// A run of a job has started.
    Began {
        uuid: String,
        unix_s: i64,
        /// The same time in milliseconds. Earlier releases did not log it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        unix_ms: Option<u64>,
        /// Whether this dcrun has only attached to the job.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_attached: bool,
        host: String,
        spool: JobLogPath,
        cwd: JobLogPath,
        command: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        name: Option<String>,
        /// The job's number, if a scheduler holds its state.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id: Option<u64>,
        /// The pid of the dcrun that runs or follows the job.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pid: Option<u32>,
        /// Set if the job runs on one machine, and its output goes to files.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        output: Option<Box<OutputNames>>,
    },
    Ended {
        uuid: String,
        unix_s: i64,
        /// The same time in milliseconds. Earlier releases did not log it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        unix_ms: Option<u64>,
        state: JobRunState,
        done: u64,
        failed: u64,
        subtasks: u64,
        /// Whether the scheduler has kept the job's finished work, so that the job can be resumed.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_kept: bool,
        /// dcrun's exit status.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        status: Option<u8>,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        cause: String,
    },
}

/// Names the first subtask of a job that has failed for good, and why. Empty if none has.
#[must_use]
pub fn cause_of_failure(record: &JobRecord, state: &DurableJobState) -> String {
    let mut subtasks = (0..).map(SubtaskId).zip(&state.subtasks);
    let failed = subtasks.find(|(_, subtask)| subtask.phase == SubtaskPhase::Failed);
    let line = failed.and_then(|(id, subtask)| {
        Some(format!("subtask {}: {}", record.subtasks.label_or_number(id), subtask.last_outcome?))
    });
    line.unwrap_or_default()
}

/// Where and when a job was started or last resumed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JobOrigin {
    pub cwd: PathBuf,
    pub unix_ms: u64,
}

/// A job as the job log describes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LoggedJob {
    pub uuid: String,
    /// When the job's last run started, in seconds since 1970.
    pub started_unix_s: i64,
    /// `None` if this user has only attached to the job.
    pub origin: Option<JobOrigin>,
    /// When the last run ended, if its end was logged.
    pub ended_unix_s: Option<i64>,
    pub ended_unix_ms: Option<u64>,
    /// The host of the last run.
    pub host: String,
    /// The job's directory, which may no longer exist.
    pub spool: PathBuf,
    pub cwd: PathBuf,
    /// The job's command, quoted for a shell.
    pub command: String,
    /// `None` in the lines of earlier releases, like `status`.
    pub name: Option<String>,
    /// The exit status of the last run, and its [`cause_of_failure`].
    pub status: Option<u8>,
    pub cause: String,
    /// The job's state at the end of the last run, or its current state.
    pub progress: Option<JobRunProgress>,
    /// Whether the job's directory exists.
    pub has_files: bool,
    /// The job's number, if a scheduler holds its state and its directory has no journal.
    pub id: Option<u64>,
    /// The pid of the dcrun that runs or follows the job.
    pub pid: Option<u32>,
    /// The names of the job's output files, which outlast its directory.
    pub output: Option<Box<OutputNames>>,
    /// Whether the scheduler has kept work from which the job can resume.
    has_resumable_work: bool,
}

impl LoggedJob {
    #[must_use]
    pub fn can_resume(&self) -> bool {
        let state = self.progress.map(|progress| progress.state);
        let has_work = if self.id.is_some() { self.has_resumable_work } else { self.has_files };
        has_work && !matches!(state, Some(JobRunState::Done | JobRunState::Running))
    }
}

/// Parses the job log into jobs, ordered by the start of their last run. Unknown lines are skipped: they come from an
/// older or newer dc, or from a torn write.
#[must_use]
pub fn parse_job_log(lines: &str) -> Vec<LoggedJob> {
    let mut jobs: HashMap<String, (usize, LoggedJob)> = HashMap::new();
    for (at, line) in lines.lines().enumerate() {
        match serde_json::from_str(line) {
            Ok(JobLogLine::Began {
                uuid,
                is_attached,
                unix_s,
                unix_ms,
                host,
                spool,
                cwd,
                command,
                name,
                id,
                pid,
                output,
            }) => {
                let origin = if is_attached {
                    jobs.get(&uuid).and_then(|(_, earlier)| earlier.origin.clone())
                } else {
                    let unix_ms = unix_ms.unwrap_or(unix_s.max(0).cast_unsigned().saturating_mul(1000));
                    Some(JobOrigin { cwd: cwd.clone().into(), unix_ms })
                };
                let past = LoggedJob {
                    uuid: uuid.clone(),
                    started_unix_s: unix_s,
                    origin,
                    ended_unix_s: None,
                    ended_unix_ms: None,
                    host,
                    spool: spool.into(),
                    cwd: cwd.into(),
                    command,
                    name,
                    status: None,
                    cause: String::new(),
                    progress: None,
                    has_files: false,
                    id,
                    pid,
                    output,
                    has_resumable_work: false,
                };
                jobs.insert(uuid, (at, past));
            }
            Ok(JobLogLine::Ended {
                uuid,
                unix_s,
                unix_ms,
                state,
                done,
                failed,
                subtasks,
                is_kept,
                status,
                cause,
            }) => {
                if let Some((_, past)) = jobs.get_mut(&uuid) {
                    (past.ended_unix_s, past.has_resumable_work) = (Some(unix_s), is_kept);
                    past.ended_unix_ms =
                        unix_ms.or(Some(unix_s.unsigned_abs().saturating_add(1).saturating_mul(1000)));
                    (past.status, past.cause) = (status, cause);
                    past.progress = Some(JobRunProgress { state, done, failed, total: subtasks });
                }
            }
            Err(_) => {}
        }
    }
    let mut jobs: Vec<_> = jobs.into_values().collect();
    jobs.sort_unstable_by_key(|(at, _)| *at);
    jobs.into_iter().map(|(_, past)| past).collect()
}

/// The latest job that was started in this directory and can be resumed.
#[must_use]
pub fn latest_resumable_job<'a>(jobs: &'a [LoggedJob], cwd: &Path) -> Option<&'a LoggedJob> {
    jobs.iter().rev().find(|past| past.cwd == cwd && past.can_resume())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(line: &JobLogLine) -> String {
        serde_json::to_string(line).unwrap() + "\n"
    }

    fn started_line(uuid: &str, unix_s: i64, cwd: &[u8]) -> String {
        let cwd = Path::new(std::ffi::OsStr::from_bytes(cwd)).into();
        let (host, command) = ("h".to_owned(), "./k 'a b'".to_owned());
        line(&JobLogLine::Began {
            name: None,
            unix_ms: None,
            is_attached: false,
            id: None,
            pid: None,
            output: None,
            uuid: uuid.to_owned(),
            unix_s,
            host,
            spool: Path::new("/s").into(),
            cwd,
            command,
        })
    }

    fn ended(uuid: &str, state: JobRunState) -> String {
        line(&JobLogLine::Ended {
            is_kept: false,
            status: None,
            cause: String::new(),
            uuid: uuid.to_owned(),
            unix_s: 9,
            unix_ms: None,
            state,
            done: 1,
            failed: 0,
            subtasks: 2,
        })
    }

    #[test]
    fn job_log_merges_runs_and_skips_unknown_lines() {
        let log = [
            started_line("a", 1, b"/x"),
            started_line("b", 2, b"/\xff"),
            ended("a", JobRunState::Interrupted),
            "{\"event\":\"began\",\"uu".to_owned() + "\n",
            ended("unknown", JobRunState::Done),
            started_line("a", 3, b"/x"),
        ];
        let jobs = parse_job_log(&log.concat());
        let rows: Vec<_> = jobs.iter().map(|job| (&*job.uuid, job.started_unix_s, job.progress)).collect();
        assert_eq!(rows, [("b", 2, None), ("a", 3, None)]);
        assert_eq!(jobs[0].cwd.as_os_str().as_bytes(), b"/\xff");
    }

    #[test]
    fn resume_picks_latest_unfinished_job_of_directory() {
        let log = [
            started_line("lost", 1, b"/x"),
            started_line("stopped", 2, b"/x"),
            ended("stopped", JobRunState::Interrupted),
            started_line("done", 3, b"/x"),
            ended("done", JobRunState::Done),
            started_line("elsewhere", 4, b"/y"),
        ];
        let mut jobs = parse_job_log(&log.concat());
        assert_eq!(latest_resumable_job(&jobs, Path::new("/x")), None, "no directory is there");
        jobs.iter_mut().for_each(|job| job.has_files = true);
        assert_eq!(latest_resumable_job(&jobs, Path::new("/x")).unwrap().uuid, "stopped");
    }
}
