//! The directory in which a job finds its broadcast files.

use dc_spool::layout;
use dc_sys::files::{Dir, FileError};

/// Read and execute: the same content may be a kernel for one job and data for another.
pub const JOB_FILE_MODE: u32 = 0o500;

/// Name of the directory for broadcast files in a job's directory.
pub const JOB_FILES: &str = layout::BCAST;

pub fn job_files(job: &Dir) -> Result<Dir, FileError> {
    match job.make_subdir(JOB_FILES, layout::DIR_MODE) {
        Err(error) if error.is_exists() => job.subdir(JOB_FILES),
        made => made,
    }
}
