//! The store of `--rerun`: the commands of a user's jobs and the results of sweeps, in the state directory.
//! docs/formats/spool-format.md lists the files.

mod options;
pub(crate) mod results;
pub(crate) mod room;

pub use options::RerunOptions;
pub(crate) use results::{SweepResults, forget_done_rows};

use crate::history::now_unix_ms;
use crate::reuse::{HashedFile, Sources};
use dc_client::history::{JobLogPath, state_directory};
use dc_model::JobUuid;
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

const JOBS_FILE: &str = "jobs";
const DAY_MS: u64 = 86_400_000;

/// Where a command got its standard input.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SavedInput {
    #[default]
    Unused,
    Pipe,
    File(JobLogPath, u64),
}

/// One line of a day's file of jobs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SavedJob {
    pub uuid: String,
    pub unix_ms: u64,
    /// The job's number, if its scheduler outlives it.
    pub id: Option<u64>,
    /// The scheduler's address, if dc.toml did not choose it.
    pub scheduler: Option<String>,
    /// dcrun, dcbatch or sbatch.
    pub command: String,
    pub arguments: Vec<JobLogPath>,
    pub cwd: JobLogPath,
    /// The name of the file with the environment.
    pub environment: String,
    pub input: SavedInput,
    /// What earlier reruns have changed.
    pub options: RerunOptions,
    pub dependency: String,
    /// The uuid of the job that this one reruns.
    pub replaces: Option<String>,
    /// Whether only `--all` has kept the rows of that job from counting.
    #[serde(default)]
    pub repeats_current_rows: bool,
    #[serde(default)]
    pub umask: Option<u32>,
    /// Whether the job is a sweep or an array.
    pub has_rows: bool,
    /// The programs and scripts that results depend on.
    pub programs: Vec<HashedFile>,
    /// The table or script, of which the job has its own copy.
    pub copied: Vec<HashedFile>,
    /// The directory that holds this line.
    #[serde(skip)]
    pub directory: PathBuf,
}

impl SavedJob {
    pub fn job_uuid(&self) -> JobUuid {
        JobUuid::parse(&self.uuid).unwrap_or(JobUuid([0; 16]))
    }

    /// The word by which commands name the job.
    pub fn label(&self) -> String {
        match self.id {
            Some(id) => id.to_string(),
            None => format!("{:08x}", self.job_uuid().short_id()),
        }
    }

    pub fn sources(&self) -> Sources {
        Sources::parse(&fs::read(self.file("sources")).unwrap_or_default())
    }

    pub fn file(&self, extension: &str) -> PathBuf {
        self.directory.join(format!("{}.{extension}", self.uuid))
    }

    pub fn append(&self) -> io::Result<()> {
        // The first newline ends a line that a crash has torn.
        let line = [&b"\n"[..], &serde_json::to_vec(self)?, b"\n"].concat();
        let path = self.directory.join(JOBS_FILE);
        let mut file = File::options().append(true).create(true).mode(0o600).open(path)?;
        file.write_all(&line)?;
        // The earlier job's results are about to go, and only this line leads to their copies.
        if self.replaces.is_some() {
            file.sync_data()?;
            File::open(&self.directory)?.sync_all()?;
        }
        Ok(())
    }
}

fn root_directory() -> Option<PathBuf> {
    Some(state_directory(|name| std::env::var_os(name))?.join("rerun"))
}

/// The directories of the store, each with the last day on which it is kept.
fn day_directories() -> Vec<(u64, PathBuf)> {
    let mut days = Vec::new();
    let Some(Ok(entries)) = root_directory().map(fs::read_dir) else { return days };
    for entry in entries.flatten() {
        if let Ok(day) = entry.file_name().to_string_lossy().parse() {
            days.push((day, entry.path()));
        }
    }
    days
}

pub(crate) fn todays_directory(kept_days: u16) -> Option<PathBuf> {
    Some(root_directory()?.join((now_unix_ms() / DAY_MS + u64::from(kept_days)).to_string()))
}

/// Makes a day's directory, if it is new, and then removes those that have expired.
pub(crate) fn make_directory(directory: &Path) -> io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    for (last_day, expired) in day_directories() {
        if last_day < now_unix_ms() / DAY_MS {
            let _ = fs::remove_dir_all(expired);
        }
    }
    Ok(())
}

/// The saved jobs whose lines contain this text, oldest first.
pub(crate) fn jobs_mentioning(text: &str) -> Vec<SavedJob> {
    let finder = memchr::memmem::Finder::new(text);
    let mut jobs = Vec::new();
    for (_, directory) in day_directories() {
        let Ok(file) = File::open(directory.join(JOBS_FILE)) else { continue };
        for line in BufReader::new(file).split(b'\n').map_while(Result::ok) {
            if finder.find(&line).is_some()
                && let Ok(job) = serde_json::from_slice::<SavedJob>(&line)
            {
                jobs.push(SavedJob { directory: directory.clone(), ..job });
            }
        }
    }
    jobs.sort_by_key(|job| job.unix_ms);
    jobs
}

pub(crate) fn find(uuid: &str) -> Option<SavedJob> {
    jobs_mentioning(uuid).into_iter().rfind(|job| job.uuid == uuid)
}

/// The saved jobs that rerun others.
pub(crate) struct Reruns(Vec<SavedJob>);

impl Reruns {
    pub fn read() -> Self {
        Self(jobs_mentioning("\"replaces\":\""))
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// The uuid of a job's latest rerun, if it has one.
    pub fn latest_of(&self, uuid: JobUuid) -> Option<JobUuid> {
        Some(self.of(&uuid.to_string()).pop()?.job_uuid())
    }

    /// The reruns of a job, and their own reruns, oldest first.
    pub(crate) fn of(&self, uuid: &str) -> Vec<&SavedJob> {
        let mut chain = Vec::new();
        let mut latest = uuid;
        for job in &self.0 {
            if job.replaces.as_deref() == Some(latest) {
                latest = &job.uuid;
                chain.push(job);
            }
        }
        chain
    }
}
