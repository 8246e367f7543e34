//! Why a job cannot be rerun.

use crate::naming::NamingError;
use crate::rerun_store::results::ROWS_REMEDY;
use dc_client::ClusterError;
use dc_model::exit;
use dc_spool::result::RowFileError;
use dc_sys::files::escaped;
use std::path::PathBuf;
use thiserror::Error;

#[derive(Debug, Error)]
pub enum RerunError {
    #[error(transparent)]
    Naming(#[from] NamingError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Store(#[from] dc_sys::files::FileError),
    #[error(
        "the command of job {job} is not saved: dc keeps those of your dcrun, dcbatch and sbatch for 30 days; submit it anew"
    )]
    NotSaved { job: String },
    #[error("job {job} has not ended: dcctl wait {job} waits for it, and dccancel {job} stops it")]
    Running { job: String },
    #[error("another command is rerunning job {job}: let that rerun end first")]
    BeingRerun { job: String },
    #[error("job {job} has not ended: {reason}")]
    Unmerged { job: u64, reason: String },
    #[error(
        "job {job} was rerun as job {latest}, whose output this would replace: type dcrun --rerun {latest}, or add --force"
    )]
    Replaced { job: String, latest: String },
    #[error(
        "subtasks that must begin anew ({count}) would start from the restart files of an earlier job, such as {file}: move those files away"
    )]
    OldRestartFiles { count: usize, file: String },
    #[error("{why}: dcrun --rerun {job} --all runs all again, and --force keeps what is done")]
    Outdated { job: String, why: String },
    #[error(
        "{file} has changed, and a resume runs the old one: dcrun --rerun {job} takes the new one, and --force resumes"
    )]
    ChangedCopy { job: String, file: String },
    #[error(
        "the results that this job has kept from an earlier one have gone to its rerun, or have expired: use dcrun --rerun"
    )]
    KeptResultsGone,
    #[error("{option} cannot be changed by a rerun{of}: start a new job")]
    FixedOption { option: String, of: &'static str },
    #[error("job {job} depends on job {other}, which has failed: dcrun --rerun {other} runs both")]
    FailedDependency { job: String, other: u64 },
    #[error(
        "job {job} read its standard input from a pipe: give that again, as in ... | dcrun --rerun {job}, or add --force"
    )]
    NeedsInput { job: String },
    #[error("cannot use {}: {source}", escaped(path))]
    File { path: PathBuf, source: std::io::Error },
    #[error("{0}; {ROWS_REMEDY}")]
    Rows(#[from] RowFileError),
    #[error("cannot read the results of job {job}: {why}; dcrun --rerun {job} --all computes them again")]
    Results { job: String, why: String },
    #[error(
        "job {job} has no table with missing rows: dcrun {option} {job} --partial runs and merges what it can"
    )]
    NoPartialTable { job: String, option: &'static str },
    #[error("cannot merge: {0}")]
    Merge(#[from] dc_merge::MergeError),
    #[error("DC_RERUN_DAYS={}: give a number of days, or 0 to save nothing", .0.escape_debug())]
    Days(String),
}

impl RerunError {
    pub(super) fn file(path: impl Into<PathBuf>) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.into();
        |source| Self::File { path, source }
    }

    #[must_use]
    pub fn exit_status(&self) -> u8 {
        match self {
            Self::Running { .. } | Self::Unmerged { .. } | Self::BeingRerun { .. } => exit::ALREADY_RUNNING,
            Self::Cluster(error) => error.exit_status(),
            _ => exit::DC_ERROR,
        }
    }
}
