//! The directory in which a job finds its broadcast files.

use dc_spool::files::{Dir, FileError};
use dc_spool::layout;
use std::path::Path;

/// Read and execute: the same content may be a kernel for one job and data for another.
pub(crate) const JOB_FILE_MODE: u32 = 0o500;

/// Name of the directory for broadcast files in a job's directory.
pub(crate) const JOB_FILES: &str = "bcast";

pub(crate) fn job_files(job: &Dir) -> Result<Dir, FileError> {
    match job.make_subdir(JOB_FILES, layout::DIR_MODE) {
        Err(error) if error.is_exists() => job.subdir(JOB_FILES),
        made => made,
    }
}

pub(crate) fn remove_job_files(job: &Path) {
    let remove = || -> Result<(), FileError> {
        let job = Dir::open(job)?;
        let dir = job.subdir(JOB_FILES)?;
        for entry in dir.list()? {
            dir.remove(&entry.name)?;
        }
        job.remove_subdir(JOB_FILES).map(drop)
    };
    // What cannot be removed is reported with the rest of the job's directory.
    let _ = remove();
}
