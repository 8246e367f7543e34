//! Prepares a job of `--map`: checks its output's place, and sends its programs along.

use super::JobSetupError;
use crate::map::{KERNEL_WORDS, MapRequest, programs, store};
use crate::request::{NewJobRequest, RequestError, SubtaskSource};
use dc_sys::files::escaped;
use std::ffi::OsString;
use std::path::Path;

pub(crate) fn check_output_is_free(map: &MapRequest) -> Result<(), JobSetupError> {
    let Some(address) = &map.output else { return Ok(()) };
    let checked = crate::signals::with_signals_unblocked(|| store::check_empty(address));
    checked.map_err(|error| {
        JobSetupError::Request(RequestError::Map(format!("-o {}: {error}", escaped(address))))
    })
}

/// The same job with the programs that its commands name among the files of `--bcast`. `None` if they name none.
pub(crate) fn with_programs_sent(job: &NewJobRequest, cwd: &Path) -> Option<NewJobRequest> {
    let mut sending = job.clone();
    let SubtaskSource::Pieces(map) = &mut sending.work else { return None };
    let directory = cwd.join(job.chdir.clone().unwrap_or_default());
    // What lies elsewhere under an absolute path is taken to be installed on the nodes.
    let locate = |name: &str| {
        let is_own =
            Path::new(name).is_relative() || Path::new(name).starts_with(cwd) && cwd.parent().is_some();
        [directory.join(name), cwd.join(name)].into_iter().find(|path| is_own && path.is_file())
    };
    let is_command = |name: &str| ["DC_MAP_READER", "DC_MAP_PARTITIONER", "DC_MAP_REDUCER"].contains(&name);
    let settings = map.settings.iter_mut().filter(|(name, _)| is_command(name)).map(|(_, value)| value);
    let mut sent = Vec::new();
    for command in sending.kernel.iter_mut().skip(KERNEL_WORDS.len()).chain(settings) {
        if let Some(line) = command.to_str() {
            *command = programs::use_copies(line, locate, &mut sent).into();
        }
    }
    if sent.is_empty() {
        return None;
    }
    sent.retain(|file| job.nodes.bcast.iter().all(|given| cwd.join(given) != *file));
    sending.nodes.bcast.extend(sent);
    Some(sending)
}

/// The variable with the paths of `--bcast`, between newlines. A node may have other files under them.
pub(crate) fn sent_files_env_var(job: &NewJobRequest, cwd: &Path) -> Option<(OsString, OsString)> {
    if !matches!(job.work, SubtaskSource::Pieces(_)) || job.nodes.bcast.is_empty() {
        return None;
    }
    let mut list = OsString::from("\n");
    for file in &job.nodes.bcast {
        list.push(cwd.join(file));
        list.push("\n");
    }
    Some(("DC_MAP_SENT".into(), list))
}
