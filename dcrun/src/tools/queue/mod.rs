//! `dcqueue`: the jobs, and their subtasks.

mod jobs;
mod runs;
mod subtasks;

pub(super) use jobs::{state, states};

use super::{Failed, ListArgs, Said, SchedArgs};
use clap::Parser;

#[derive(Parser, Debug)]
#[command(
    name = "dcqueue",
    version,
    about = "Lists the jobs of a cluster, and their subtasks",
    disable_help_flag = true,
    after_help = "See dcqueue(1)."
)]
pub struct Cli {
    /// Subtasks of this job, or of all jobs that are listed
    #[arg(short, long, value_name = "JOB", num_args = 0..=1)]
    subtasks: Option<Option<String>>,
    /// Jobs of these users alone
    #[arg(short, long, value_name = "USERS")]
    user: Option<String>,
    /// Jobs of the user who asks alone
    #[arg(long)]
    me: bool,
    /// These jobs alone, by their numbers
    #[arg(short, long, value_name = "JOBS")]
    jobs: Option<String>,
    /// Jobs of this name alone
    #[arg(short, long, value_name = "NAME")]
    name: Option<String>,
    /// Jobs in these queues alone [also: --partition]
    #[arg(short = 'p', long, alias = "partition", value_name = "QUEUES", conflicts_with = "subtasks")]
    queue: Option<String>,
    /// Jobs of these accounts alone
    #[arg(short = 'A', long, value_name = "ACCOUNTS", conflicts_with = "subtasks")]
    account: Option<String>,
    /// Those in these states alone; all: those too that have ended
    #[arg(short = 't', long, value_name = "states")]
    states: Option<String>,
    /// Those too that have ended
    #[arg(short, long, conflicts_with = "states")]
    all: bool,
    /// The next runs of recurring jobs
    #[arg(long, conflicts_with_all = ["subtasks", "jobs", "states", "all"])]
    cron: bool,
    /// More columns
    #[arg(short, long)]
    long: bool,
    #[command(flatten)]
    list: ListArgs,
    #[command(flatten)]
    sched: SchedArgs,
    /// Print help
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
}

/// Runs the command; gives the exit status.
///
/// # Errors
/// When there is nothing to show.
pub fn run(cli: Cli, said: &mut Said<'_>) -> Result<u8, Failed> {
    match &cli.subtasks {
        None if cli.cron => runs::run(&cli, said),
        None => jobs::run(&cli, said),
        Some(job) => subtasks::run(&cli, job.as_deref(), said),
    }
}
