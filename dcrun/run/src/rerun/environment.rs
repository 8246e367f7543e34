//! A rerun has the variables of the earlier job, except those of the login and of an enclosing job.

use super::RerunError;
use crate::process_env::{ProcessEnv, inherited_variables};
use crate::rerun_store::SavedJob;
use dc_client::ALLOCATION_VARIABLE;
use dc_client::environment::strip_outer_rank_variables;
use dc_sys::files::write_private;
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

pub(super) type Variables = BTreeMap<OsString, OsString>;

/// The variables of a login, a terminal or an enclosing job; `*` marks a prefix.
const SESSION_VARIABLES: &str = "_ PWD OLDPWD SHLVL TERM TERM_* COLORTERM COLUMNS LINES DISPLAY WAYLAND_DISPLAY \
    XAUTHORITY WINDOWID SSH_* TMUX TMUX_* STY VSCODE_* GNOME_* DBUS_* XDG_SESSION_* XDG_RUNTIME_DIR KRB5CCNAME HOSTNAME \
    TMPDIR DC_TMPDIR SLURM_* SLURMD_* PBS_* DC_RERUN_DAYS";
/// An enclosing job sets these too. Elsewhere they are the user's choice.
const DEVICE_VARIABLES: &str = "CUDA_VISIBLE_DEVICES ROCR_VISIBLE_DEVICES ZE_AFFINITY_MASK GPU_DEVICE_*";

fn is_listed(name: &OsStr, list: &[&str]) -> bool {
    list.iter().any(|listed| match listed.as_bytes() {
        [prefix @ .., b'*'] => name.as_bytes().starts_with(prefix),
        whole => name.as_bytes() == whole,
    })
}

/// This process's variables, as far as they belong to its user's work.
fn own_variables() -> Variables {
    let is_in_job = ["SLURM_JOB_ID", "PBS_JOBID"].iter().any(|name| std::env::var_os(name).is_some());
    let mut variables = Variables::from_iter(strip_outer_rank_variables(inherited_variables()).vars);
    let mut of_session = Vec::from_iter(SESSION_VARIABLES.split(' '));
    if is_in_job {
        of_session.extend(DEVICE_VARIABLES.split(' '));
    }
    variables.retain(|name, _| !is_listed(name, &of_session));
    variables
}

/// Makes a detached rerun a job of its own. As a step it would be cancelled at the end of the script that asks for it.
pub(crate) fn leave_enclosing_job(at: &mut ProcessEnv) {
    if at.var("DC_JOB_UUID").is_some() || at.var(ALLOCATION_VARIABLE).is_some() {
        at.vars = own_variables().into_iter().filter(|(name, _)| name != ALLOCATION_VARIABLE).collect();
    }
}

fn file_name(bytes: &[u8]) -> String {
    format!("env-{:016x}", dc_sys::hash::hash64(bytes))
}

/// Saves this process's variables, once for all jobs that share them. Returns the name of their file.
pub(super) fn save(directory: &Path) -> Result<String, RerunError> {
    crate::rerun_store::make_directory(directory).map_err(RerunError::file(directory))?;
    let mut bytes = Vec::new();
    for (name, value) in own_variables() {
        bytes.extend([name.as_bytes(), b"=", value.as_bytes(), b"\0"].concat());
    }
    let name = file_name(&bytes);
    let path = directory.join(&name);
    if !matches!(path.metadata(), Ok(found) if found.len() == bytes.len() as u64) {
        write_private(&path, &bytes)?;
    }
    Ok(name)
}

fn load(job: &SavedJob) -> Result<Variables, RerunError> {
    let path = job.directory.join(&job.environment);
    let bytes = std::fs::read(&path).map_err(RerunError::file(&path))?;
    if file_name(&bytes) != job.environment {
        let source = std::io::Error::other("it is damaged; --export ALL takes this shell's variables");
        return Err(RerunError::File { path, source });
    }
    let mut variables = Variables::new();
    for entry in bytes.split(|byte| *byte == 0) {
        if let Some(equals) = memchr::memchr(b'=', entry) {
            let name = OsStr::from_bytes(&entry[..equals]);
            variables.insert(name.into(), OsStr::from_bytes(&entry[equals + 1..]).into());
        }
    }
    Ok(variables)
}

pub(super) struct RerunEnvironment {
    pub variables: Variables,
    /// The names of this process's variables that the rerun lacks, or has with other values.
    pub not_taken: Vec<String>,
}

/// `exports` are the items of `--export`.
pub(super) fn for_rerun(job: &SavedJob, exports: &[String]) -> Result<RerunEnvironment, RerunError> {
    let own = own_variables();
    let takes_all = exports.iter().any(|item| item == "ALL");
    let mut variables = if takes_all { own.clone() } else { load(job)? };
    variables.extend(inherited_variables().filter(|(name, _)| !own.contains_key(name)));
    variables.insert("PWD".into(), PathBuf::from(job.cwd.clone()).into());
    for item in exports.iter().filter(|item| *item != "ALL") {
        match (item.split_once('='), std::env::var_os(item)) {
            (Some((name, value)), _) => variables.insert(name.into(), value.into()),
            (None, Some(value)) => variables.insert(item.into(), value),
            (None, None) => variables.remove(OsStr::new(item)),
        };
    }
    let mut not_taken = Vec::new();
    for (name, value) in &own {
        if variables.get(name) != Some(value) {
            not_taken.push(name.to_string_lossy().into_owned());
        }
    }
    Ok(RerunEnvironment { variables, not_taken })
}
