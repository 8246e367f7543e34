//! `dcctl forget`: removes nodes that are permanently gone, or ended jobs with their files.

use super::ctl::print_scheduler_answer;
use super::{CliError, CommandPrinter, SchedulerArgs, filter};
use dc_model::cluster::FromClient;

#[derive(clap::Args, Debug)]
pub(crate) struct ForgetArgs {
    /// Such as n[1-4],n9
    #[arg(required_unless_present = "jobs", value_name = "NODES")]
    nodes: Vec<String>,

    /// Forget these ended jobs instead, and remove their checkpoints and results from the nodes
    #[arg(short, long, value_name = "JOBS", value_delimiter = ',', conflicts_with = "nodes")]
    jobs: Vec<u64>,
}

/// Runs `dcctl forget` and returns its exit status.
pub(super) fn forget(
    sched: &SchedulerArgs,
    printer: &mut CommandPrinter<'_>,
    given: &ForgetArgs,
) -> Result<u8, CliError> {
    let nodes = filter::expand_hosts(&given.nodes)?;
    let answer = sched.connect()?.request_text(|request| match given.jobs.clone() {
        jobs if jobs.is_empty() => FromClient::ForgetNodes { request, nodes },
        jobs => FromClient::ForgetJobs { request, jobs },
    });
    print_scheduler_answer(printer, answer)
}
