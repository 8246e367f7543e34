//! `last`: the caller's latest job that was started in the working directory.
//!
//! A scheduler knows only where a job works, and forgets that. So dcbatch, sbatch, srun and salloc note each submission
//! in a file beside the job log. The scheduler adds the jobs that neither file has.

use super::{IdentifiedJob, JobResolver, NamedJob, NamingError, NumberedJob, Purpose, own_uid};
use crate::history::{log_job, now_unix_ms, unlogged_unix_ms};
use dc_client::ClusterError;
use dc_client::history::{JobLogPath, state_directory};
use dc_model::JobUuid;
use dc_model::cluster::query::detail::JobDetailFilter;
use dc_model::syntax::shell::quoted;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const SUBMISSIONS_FILE: &str = "submissions";

/// Where and when a job was started. Each line of [`SUBMISSIONS_FILE`] has one.
#[derive(Serialize, Deserialize)]
struct JobStart {
    uuid: String,
    id: Option<u64>,
    unix_ms: u64,
    cwd: JobLogPath,
}

fn submissions_path() -> Option<PathBuf> {
    Some(state_directory(|name| std::env::var_os(name))?.join(SUBMISSIONS_FILE))
}

/// Notes that this process has submitted a job.
pub fn record_submission(uuid: JobUuid, id: u64) {
    let Some(path) = submissions_path() else { return };
    let Ok(cwd) = std::env::current_dir() else { return };
    let cwd = cwd.as_path().into();
    let start = JobStart { uuid: uuid.to_string(), id: Some(id), unix_ms: now_unix_ms(), cwd };
    log_job(&path, &start);
}

fn read_submissions() -> Vec<JobStart> {
    let text = submissions_path().and_then(|path| std::fs::read(path).ok()).unwrap_or_default();
    text.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()).collect()
}

/// Whether this is the name of a job that the scheduler has submitted for `--notify` or for a merge.
fn is_schedulers_own(name: &str) -> bool {
    matches!(name.split_once('-'), Some(("notify" | "merge", number)) if number.parse::<u64>().is_ok())
}

impl JobResolver<'_> {
    pub(super) fn last_job(&mut self, purpose: Purpose) -> Result<NamedJob, NamingError> {
        let mut starts = read_submissions();
        for job in &self.log {
            let Some(origin) = &job.origin else { continue };
            let cwd = origin.cwd.as_path().into();
            starts.push(JobStart { uuid: job.uuid.clone(), id: job.id, unix_ms: origin.unix_ms, cwd });
        }
        let here = JobLogPath::from(self.at.cwd.as_path());
        let latest = starts.iter().filter(|start| start.cwd == here).max_by_key(|start| start.unix_ms);
        match self.later_job_at_scheduler(latest, &starts) {
            Ok(Some(id)) => return Ok(NamedJob::Numbered(NumberedJob::whole(id))),
            Ok(None) => {}
            Err(_) if purpose.only_looks() && latest.is_some() => {}
            Err(error) => return Err(error.into()),
        }
        if let Some(start) = latest.filter(|_| !purpose.only_looks()) {
            check_logged_since(start.unix_ms)?;
        }
        if let Some(start) = latest
            && let Some(uuid) = JobUuid::parse(&start.uuid)
        {
            return Ok(NamedJob::Identified(IdentifiedJob { number: start.id, ..self.identify(uuid) }));
        }
        Err(NamingError::NoSuchJob(format!(
            "there is no job of yours that was started in {}: dcqueue --me and dcrun --list list others",
            quoted(&self.at.cwd)
        )))
    }

    /// The caller's latest job that works in this directory, is newer than `latest`, and is none of `starts`. It may
    /// come from a host with another home directory.
    fn later_job_at_scheduler(
        &mut self,
        latest: Option<&JobStart>,
        starts: &[JobStart],
    ) -> Result<Option<u64>, ClusterError> {
        let mut filter = JobDetailFilter {
            uids: vec![own_uid()],
            include_ended: true,
            include_files: true,
            ..JobDetailFilter::default()
        };
        let mut after_ms = 0;
        if let Some(latest) = latest {
            after_ms = latest.unix_ms;
            filter.first_id = latest.id.unwrap_or(0);
        }
        let later_starts = starts.iter().filter(|start| start.unix_ms >= after_ms);
        let noted: BTreeSet<u64> = later_starts.filter_map(|start| start.id).collect();
        let Some(connection) = self.connection()? else { return Ok(None) };
        let mut jobs = connection.job_details(filter)?;
        jobs.retain(|job| job.submitted_ms > after_ms && !noted.contains(&job.id));
        jobs.retain(|job| !is_schedulers_own(&job.name));
        jobs.retain(|job| matches!(&job.files, Some(files) if Path::new(&files.cwd) == self.at.cwd));
        Ok(jobs.iter().map(|job| job.id).max())
    }
}

/// Refuses to take a job for the latest one if the log has had no room for a job since its start.
pub(crate) fn check_logged_since(started_unix_ms: u64) -> Result<(), NamingError> {
    let unlogged_ms = submissions_path().and_then(|path| unlogged_unix_ms(path.parent()?));
    if Some(started_unix_ms) < unlogged_ms { Err(NamingError::Unlogged) } else { Ok(()) }
}
