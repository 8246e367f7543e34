//! Default directories: one per job under the state directory, and the cache.

use crate::prepare::JobSetupError;
use dc_client::history::state_directory;
use dc_model::JobUuid;
use std::ffi::OsString;
use std::path::PathBuf;

/// Returns the default directory of a new job: its name and short id, under the user's state directory.
pub(crate) fn default_job_directory(
    name: &str,
    uuid: JobUuid,
    var: impl Fn(&str) -> Option<OsString>,
) -> Result<PathBuf, JobSetupError> {
    let state = state_directory(var).ok_or(JobSetupError::NoHome)?;
    Ok(state.join(format!("{name}-{:08x}", uuid.short_id())))
}

/// The directory for dc's cache, if there is one.
#[must_use]
pub(crate) fn cache_directory(var: impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    let absolute = |name: &str| var(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let cache = absolute("XDG_CACHE_HOME").or_else(|| absolute("HOME").map(|home| home.join(".cache")))?;
    Some(cache.join("dc"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn default_directory_follows_xdg_state_home() {
        let uuid = JobUuid([0x0a, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15]);
        let at = |xdg: Option<&str>, home: Option<&str>| {
            default_job_directory("k", uuid, |name| match name {
                "XDG_STATE_HOME" => xdg.map(OsString::from),
                _ => home.map(OsString::from),
            })
        };
        assert_eq!(at(Some("/x"), Some("/h")).unwrap(), Path::new("/x/dc/k-0a010203"));
        assert_eq!(at(Some("x"), Some("/h")).unwrap(), Path::new("/h/.local/state/dc/k-0a010203"));
        assert!(matches!(at(Some(""), None), Err(JobSetupError::NoHome)));
    }
}
