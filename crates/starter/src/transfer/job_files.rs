//! The directory in which a job finds its broadcast files.

use dc_spool::layout;
use dc_sys::files::{FileError, OpenDir};

/// The permissions of a broadcast file: read and execute, since the same content may be a kernel for one job and data
/// for another.
pub const JOB_FILE_MODE: u32 = 0o500;

/// Name of the directory for broadcast files in a job's directory.
pub const JOB_FILES_DIR: &str = layout::BCAST_DIR;

pub fn open_job_files_dir(job: &OpenDir) -> Result<OpenDir, FileError> {
    match job.create_subdir(JOB_FILES_DIR, layout::DIR_MODE) {
        Err(error) if error.is_already_exists() => job.subdir(JOB_FILES_DIR),
        made => made,
    }
}
