//! Builds a batch job that dccron stores in the scheduler for later submission.

use super::{BatchOptions, BatchRequest, BatchScript, CliError, record};
use dc_client::{ClusterError, SchedulerTarget};
use dc_config::UserDirs;
use dc_model::cluster::{NodeRow, ResourceRequest};
use std::ffi::OsString;

/// Returns the resource request and the encoded job record of a script with `vars` as its environment.
pub(crate) fn build_stored_job(
    text: Vec<u8>,
    options: &BatchOptions,
    vars: Vec<(OsString, OsString)>,
    nodes: &[NodeRow],
    target: &SchedulerTarget,
) -> Result<(ResourceRequest, Vec<u8>), CliError> {
    let script = BatchScript::parse("SHELL".to_owned(), text)?;
    let config = dc_config::find_config_file(&UserDirs::from_environment()).map_err(ClusterError::from)?;
    let scheduler = if target.is_explicit { Some(target.display_address()) } else { None };
    let from = record::SubmitContext { cwd: std::env::current_dir()?, vars, scheduler, config };
    let BatchRequest { record, resource_request, .. } =
        BatchRequest::new(&script, &[], options, nodes, from)?;
    dcrun_run::prepare::check_overwrites(&record, Default::default())?;
    Ok((resource_request, dc_spool::job::encode(&record)))
}
