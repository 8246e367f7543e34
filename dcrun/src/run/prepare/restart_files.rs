//! Puts `--recipe` and the options for restart files into a new job.

use super::ProcessEnv;
use crate::run::cli::restart_files::check_files_are_apart;
use crate::run::request::NewJobRequest;
use std::path::Path;

/// `cwd` is the ranks' directory. The error is a one-line message.
pub fn apply(
    job: &mut NewJobRequest,
    subtask_count: u32,
    _cwd: &Path,
    _at: &ProcessEnv,
) -> Result<(), String> {
    let Some(files) = job.restart_files.resolve(Default::default())? else { return Ok(()) };
    if subtask_count > 1 && job.options.mpi.is_none() {
        check_files_are_apart(&files, "%T")?;
    }
    (job.options.failure.protects_files, job.options.failure.protects_launched_mpi) = (false, false);
    job.options.node.restart_files = Some(files);
    Ok(())
}
