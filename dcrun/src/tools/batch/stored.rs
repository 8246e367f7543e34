//! A script's job for the scheduler to submit later, as dccron stores it.

use super::{Failed, Layout, Options, Script, Tasks, record};
use dc_client::{ClusterError, Target};
use dc_config::Surroundings;
use dc_model::cluster::{NodeRow, Waits, Wants};
use std::ffi::OsString;

/// The request and the job record of a script that runs with these variables.
pub fn of_script(
    text: Vec<u8>,
    options: &Options,
    vars: Vec<(OsString, OsString)>,
    nodes: &[NodeRow],
    target: &Target,
) -> Result<(Wants, Vec<u8>), Failed> {
    let script = Script::of("SHELL".to_owned(), text)?;
    let waits = options.dependency.as_deref().map(Waits::parse).transpose();
    let waits = waits.map_err(|error| Failed::own(format!("-d: {error}")))?.unwrap_or_default();
    let (ticket, policy) =
        options.policy.read(options.queue.as_deref(), options.account.as_deref()).map_err(Failed::own)?;
    let array = options.array.as_deref().map(Tasks::read).transpose().map_err(Failed::own)?;
    let layout = Layout::of(options, nodes).map_err(Failed::own)?;
    let config = dc_config::find(&Surroundings::of_environment()).map_err(ClusterError::from)?;
    let scheduler = target.is_named.then(|| target.shown());
    let from = record::From { cwd: std::env::current_dir()?, vars, scheduler, config };
    let (record, inputs) = record::make(&script, &[], options, &layout, array.as_ref(), &from)?;
    let wants = Wants {
        detached: true,
        no_requeue: options.no_requeue,
        inputs: inputs.encode(),
        waits,
        ticket,
        policy,
        ..layout.request(array.as_ref())
    };
    Ok((wants, dc_spool::job::encode(&record)))
}
