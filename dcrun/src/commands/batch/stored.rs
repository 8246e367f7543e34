//! Builds a batch job that dccron stores in the scheduler for later submission.

use super::{Failed, Options, Request, Script, record};
use dc_client::{ClusterError, Target};
use dc_config::Surroundings;
use dc_model::cluster::{NodeRow, Wants};
use std::ffi::OsString;

/// Returns the resource request and the encoded job record of a script with `vars` as its environment.
pub fn of_script(
    text: Vec<u8>,
    options: &Options,
    vars: Vec<(OsString, OsString)>,
    nodes: &[NodeRow],
    target: &Target,
) -> Result<(Wants, Vec<u8>), Failed> {
    let script = Script::of("SHELL".to_owned(), text)?;
    let config = dc_config::find(&Surroundings::of_environment()).map_err(ClusterError::from)?;
    let scheduler = target.is_named.then(|| target.shown());
    let from = record::From { cwd: std::env::current_dir()?, vars, scheduler, config };
    let Request { record, wants, .. } = Request::new(&script, &[], options, nodes, from)?;
    Ok((wants, dc_spool::job::encode(&record)))
}
