//! Builds job records. Every command that creates a job uses this builder.

use dc_model::job::{
    DomainIdentity, FileIdentity, JobOptions, JobRecord, JobSubtasks, RunInputs, StdinSource,
};
use dc_model::{JobUuid, ProcessLimits};
use nix::unistd::{Uid, User, getuid};
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Builds a job record. The default is one subtask, an empty environment and default options.
#[derive(Clone, Debug)]
#[must_use]
pub struct JobBuilder(JobRecord);

impl JobBuilder {
    /// Starts building a job record. `argv` starts with the kernel's own name; `cwd` is the ranks' absolute working
    /// directory.
    pub fn new(uuid: JobUuid, kernel: FileIdentity, argv: Vec<Vec<u8>>, cwd: PathBuf) -> Self {
        Self(JobRecord {
            uuid,
            name: job_name(&kernel.path),
            kernel,
            programs: Vec::new(),
            argv,
            cwd,
            env: Vec::new(),
            limits: None,
            options: JobOptions::default(),
            domain: None,
            subtasks: JobSubtasks::uniform(1, 1, 1).unwrap_or_default(),
        })
    }

    /// Sets the job's name. `None` keeps the kernel's name.
    pub fn name(self, name: Option<String>) -> Self {
        Self(JobRecord { name: name.unwrap_or(self.0.name), ..self.0 })
    }

    /// Sets the files that ranks run besides the kernel, such as an interpreter's script.
    pub fn programs(self, programs: Vec<FileIdentity>) -> Self {
        Self(JobRecord { programs, ..self.0 })
    }

    /// Sets the variables and limits that ranks start with. See [`crate::environment::strip_outer_rank_variables`] for
    /// inherited variables.
    pub fn environment_and_limits(self, vars: &[(OsString, OsString)], limits: ProcessLimits) -> Self {
        let env = vars.iter().map(|(name, value)| [name.as_bytes(), b"=", value.as_bytes()].concat());
        Self(JobRecord { env: env.collect(), limits: Some(limits), ..self.0 })
    }

    pub fn options(self, options: JobOptions) -> Self {
        Self(JobRecord { options, ..self.0 })
    }

    /// Sets the subtasks, and the domain that they were cut from.
    pub fn subtasks_and_domain(self, subtasks: JobSubtasks, domain: Option<DomainIdentity>) -> Self {
        Self(JobRecord { subtasks, domain, ..self.0 })
    }

    #[must_use]
    pub fn build(self) -> JobRecord {
        self.0
    }
}

/// Generates a random uuid for a new job.
pub fn new_uuid() -> io::Result<JobUuid> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(JobUuid(bytes))
}

/// Returns the `RunInputs` for running a job as the current user: its standard input and, if the job needs it, the
/// user's name.
#[must_use]
pub fn run_inputs(record: &JobRecord, stdin: StdinSource) -> RunInputs {
    // Looking up the user's name may be slow, and few jobs need it.
    let user = if record.needs_user_name(&stdin) { user_name(getuid()).into_bytes() } else { Vec::new() };
    RunInputs { user, stdin, ..RunInputs::default() }
}

/// Returns a user's name, or the uid as text if it has none.
#[must_use]
pub fn user_name(uid: Uid) -> String {
    match User::from_uid(uid) {
        Ok(Some(user)) => user.name,
        Ok(None) | Err(_) => uid.to_string(),
    }
}

/// Derives a job's name from its kernel's file name. Invalid characters become `_`.
#[must_use]
pub fn job_name(kernel: &Path) -> String {
    let file = kernel.file_name().unwrap_or_default().to_string_lossy();
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    let name: String = file.chars().map(|c| if plain(c) { c } else { '_' }).collect();
    let name = name.trim_start_matches(['.', '-']);
    let name = &name[..name.len().min(dc_lists::NAME_BYTES_MAX)];
    if name.is_empty() { "job".to_owned() } else { name.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_names_are_sanitized() {
        let names =
            ["/a/ocean", "/a/my kernel\n", "/a/-.x", "/", "/a/ä"].map(|path| job_name(Path::new(path)));
        assert_eq!(names, ["ocean", "my_kernel_", "x", "job", "_"]);
        for name in names {
            assert!(dc_lists::is_valid_name(name.as_bytes()), "{name}");
        }
        assert_eq!(job_name(Path::new(&"k".repeat(100))).len(), 64);
    }
}
