//! `dcctl forget`: removes nodes that are permanently gone.

use super::ctl::print_scheduler_answer;
use super::{CliError, CommandPrinter, SchedulerArgs, filter};
use dc_model::cluster::FromClient;

#[derive(clap::Args, Debug)]
pub(crate) struct ForgetArgs {
    /// Such as n[1-4],n9
    #[arg(required = true, value_name = "NODES")]
    nodes: Vec<String>,
}

/// Runs `dcctl forget` and returns its exit status.
pub(super) fn forget_nodes(
    sched: &SchedulerArgs,
    printer: &mut CommandPrinter<'_>,
    given: &ForgetArgs,
) -> Result<u8, CliError> {
    let nodes = filter::expand_hosts(&given.nodes)?;
    let answer = sched.connect()?.request_text(|request| FromClient::ForgetNodes { request, nodes });
    print_scheduler_answer(printer, answer)
}
