//! The surroundings of this process: its working directory, variables, limits and host.

use dc_model::ProcessLimits;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

/// The variable that carries the order of a rerun. No job inherits it.
pub const ORDER_VARIABLE: &str = "DC_RERUN";

/// This process's working directory is gone.
#[derive(Debug, thiserror::Error)]
#[error("cannot determine the working directory: {0}; change to another one")]
pub struct NoWorkingDirectory(#[source] std::io::Error);

/// dcrun's own working directory, environment and limits.
#[derive(Clone, Debug)]
pub struct ProcessEnv {
    pub cwd: PathBuf,
    /// The environment, before dcrun added anything.
    pub vars: Vec<(OsString, OsString)>,
    /// Resource limits and umask.
    pub limits: ProcessLimits,
}

/// This process's variables at the first call, which comes before dcrun sets those of hwloc.
pub(crate) fn inherited_variables() -> impl Iterator<Item = (OsString, OsString)> {
    static AT_START: std::sync::OnceLock<Vec<(OsString, OsString)>> = std::sync::OnceLock::new();
    let variables = AT_START.get_or_init(|| std::env::vars_os().collect());
    variables.iter().filter(|(name, _)| name != ORDER_VARIABLE).cloned()
}

impl ProcessEnv {
    pub fn capture() -> Result<Self, NoWorkingDirectory> {
        let cwd = std::env::current_dir().map_err(NoWorkingDirectory)?;
        let vars = inherited_variables().collect();
        Ok(Self { cwd, vars, limits: dc_host::limits::current_limits() })
    }

    #[must_use]
    pub fn var(&self, name: &str) -> Option<&OsStr> {
        self.vars.iter().find(|(n, _)| n == name).map(|(_, value)| value.as_os_str())
    }
}

#[must_use]
pub fn local_host_name() -> String {
    match nix::unistd::gethostname() {
        Ok(name) => name.to_string_lossy().into_owned(),
        Err(_) => "localhost".to_owned(),
    }
}
