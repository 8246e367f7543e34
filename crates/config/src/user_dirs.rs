//! The parts of the process's environment on which defaults depend. They are read once, so that everything
//! else depends only on its arguments.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// This user's XDG directories for state and configuration, and the path in `DC_CONFIG`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UserDirs {
    /// `$XDG_STATE_HOME`, else `~/.local/state`; `None` without a home directory.
    pub state_home: Option<PathBuf>,
    /// `$XDG_CONFIG_HOME`, else `~/.config`; `None` without a home directory.
    pub config_home: Option<PathBuf>,
    pub config_override: Option<PathBuf>,
}

impl UserDirs {
    /// Reads the XDG and `DC_CONFIG` environment variables through `var`. Relative XDG paths count as not set, as the
    /// XDG specification demands.
    #[must_use]
    pub fn from_variables(var: impl Fn(&str) -> Option<OsString>) -> Self {
        let set = |name: &str| var(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let absolute = |name: &str| set(name).filter(|path| path.is_absolute());
        let home = absolute("HOME");
        let or_home =
            |name: &str, below: &str| absolute(name).or_else(|| home.as_ref().map(|home| home.join(below)));
        Self {
            state_home: or_home("XDG_STATE_HOME", ".local/state"),
            config_home: or_home("XDG_CONFIG_HOME", ".config"),
            config_override: set(crate::CONFIG_VARIABLE),
        }
    }

    #[must_use]
    pub fn from_environment() -> Self {
        Self::from_variables(|name| std::env::var_os(name))
    }

    /// Returns the base directory of default state paths, and whether it is the system's (`/var/lib/dc`). The system's
    /// is used with the system's dc.toml or without a home directory; otherwise the user's.
    pub(crate) fn state_base_dir(&self, file: Option<&Path>) -> (PathBuf, bool) {
        let is_system = file == Some(Path::new(crate::SYSTEM_CONFIG_FILE));
        match &self.state_home {
            Some(home) if !is_system => (home.join("dc"), false),
            _ => (PathBuf::from("/var/lib/dc"), true),
        }
    }
}
