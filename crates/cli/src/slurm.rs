//! Distinguishes a real Slurm from dc's emulation of its variables and commands.

use dc_model::slurm::DC_JOB_ID_VARIABLE;
use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

const JOB_ID_VARIABLE: &str = "SLURM_JOB_ID";

/// Whether this process runs in a dc job, so that its `SLURM_*` variables come from dc and not from a real Slurm.
#[must_use]
pub fn is_in_dc_job() -> bool {
    env::var_os(DC_JOB_ID_VARIABLE).is_some_and(|id| Some(id) == env::var_os(JOB_ID_VARIABLE))
}

#[must_use]
pub fn is_in_real_slurm_job() -> bool {
    env::var_os(JOB_ID_VARIABLE).is_some() && !is_in_dc_job()
}

/// How scontrol is told this process's job, and no other. The last task of an array has the array's number. Any other job
/// has a number of its own, and may have inherited the variables of the task that has submitted it.
#[must_use]
pub fn own_slurm_job() -> Option<String> {
    let job = env::var(JOB_ID_VARIABLE).ok()?;
    match (env::var("SLURM_ARRAY_JOB_ID"), env::var("SLURM_ARRAY_TASK_ID")) {
        (Ok(array), Ok(index)) if array == job => Some(format!("{array}_{index}")),
        _ => Some(job),
    }
}

/// Finds the real Slurm command `name`: the first file of that name on PATH that is not dc's emulation.
#[must_use]
pub fn find_real_command(name: &str) -> Option<PathBuf> {
    let is_real = |file: &PathBuf| file.canonicalize().is_ok_and(|it| it.is_file() && !it.ends_with("dcrun"));
    let path = env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
    env::split_paths(&path).map(|directory| directory.join(name)).find(is_real)
}

/// Returns a `Command` for the real Slurm command `name`. If there is none, running it fails like a missing program.
#[must_use]
pub fn real_command(name: &str) -> Command {
    Command::new(find_real_command(name).unwrap_or_else(|| Path::new("/nonexistent").join(name)))
}
