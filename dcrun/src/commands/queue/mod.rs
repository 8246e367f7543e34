//! `dcqueue`: lists jobs, subtasks and the next runs of recurring jobs.

mod cron_runs;
mod jobs;
mod subtasks;

pub(super) use jobs::{job_state_name, parse_job_states};

use super::{CliError, CommandPrinter, ListOutputArgs, SchedulerArgs};
use clap::Parser;

#[derive(Parser, Debug)]
#[command(
    name = "dcqueue",
    version,
    about = "Lists the jobs of a cluster, and their subtasks",
    disable_help_flag = true,
    after_help = "See dcqueue(1)."
)]
pub struct DcqueueCli {
    /// Subtasks of this job, or of all jobs that are listed
    #[arg(short, long, value_name = "JOB", num_args = 0..=1)]
    subtasks: Option<Option<String>>,
    /// Only jobs of these users
    #[arg(short, long, value_name = "USERS")]
    user: Option<String>,
    /// Only your own jobs
    #[arg(long)]
    me: bool,
    /// Only these jobs, by their numbers
    #[arg(short, long, value_name = "JOBS")]
    jobs: Option<String>,
    /// Only jobs of this name
    #[arg(short, long, value_name = "NAME")]
    name: Option<String>,
    /// Only jobs in these queues [also: --partition]
    #[arg(short = 'p', long, alias = "partition", value_name = "QUEUES", conflicts_with = "subtasks")]
    queue: Option<String>,
    /// Only jobs of these accounts
    #[arg(short = 'A', long, value_name = "ACCOUNTS", conflicts_with = "subtasks")]
    account: Option<String>,
    /// Only those in these states; all includes ended ones
    #[arg(short = 't', long, value_name = "states")]
    states: Option<String>,
    /// Include those that have ended
    #[arg(short, long, conflicts_with = "states")]
    all: bool,
    /// The next runs of recurring jobs
    #[arg(long, conflicts_with_all = ["subtasks", "jobs", "states", "all"])]
    cron: bool,
    /// More columns
    #[arg(short, long)]
    long: bool,
    #[command(flatten)]
    list: ListOutputArgs,
    #[command(flatten)]
    sched: SchedulerArgs,
    /// Print help
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
}

/// Runs `dcqueue` and returns its exit status.
///
/// # Errors
/// Fails if nothing can be listed.
pub fn run(cli: DcqueueCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    match &cli.subtasks {
        None if cli.cron => cron_runs::run(&cli, printer),
        None => jobs::list_jobs(&cli, printer),
        Some(job) => subtasks::list_subtasks(&cli, job.as_deref(), printer),
    }
}
