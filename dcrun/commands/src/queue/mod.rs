//! `dcqueue`: lists jobs, subtasks and the next runs of recurring jobs.

mod cron_runs;
mod jobs;
mod subtasks;

pub(super) use jobs::job_state_name;

use super::labels::LabelFilter;
use super::{CliError, CommandPrinter, ListOutputArgs, SchedulerArgs};
use clap::Parser;
use dc_cli::columns::names_of;

const EXAMPLES: &str = "Examples:
  dcqueue --me                        # your jobs
  dcqueue -t waiting -p long          # what waits in a queue, and why
  dcqueue -s 12                       # job 12's subtasks, or its array tasks
  dcqueue -a -o id,name,state,status  # ended jobs too

See dcqueue(1).";

#[derive(Parser, Debug)]
#[command(
    name = "dcqueue",
    version,
    about = "Lists the jobs of a cluster, and their subtasks",
    disable_help_flag = true,
    after_help = EXAMPLES
)]
pub(crate) struct DcqueueCli {
    /// Subtasks of this job, or of all jobs that are listed
    #[arg(short, long, value_name = "JOB", num_args = 0..=1, conflicts_with_all = ["queue", "account"])]
    subtasks: Option<Option<String>>,
    /// Only jobs of these users
    #[arg(short, long, alias = "users", value_name = "USERS")]
    user: Option<String>,
    /// Only your own jobs
    #[arg(long)]
    me: bool,
    /// Only these jobs: numbers, names or last
    #[arg(short, long, alias = "job", value_name = "JOBS")]
    jobs: Option<String>,
    /// Only jobs of these names
    #[arg(short, long, alias = "job-name", value_name = "NAMES")]
    name: Option<String>,
    #[command(flatten)]
    labels: LabelFilter,
    /// Only those in these states; all includes ended ones
    #[arg(short = 't', long, alias = "state", value_name = "STATES")]
    states: Option<String>,
    /// Include those that have ended
    #[arg(short, long, conflicts_with = "states")]
    all: bool,
    /// The next runs of recurring jobs
    #[arg(long, conflicts_with_all = ["subtasks", "jobs", "states", "all"])]
    cron: bool,
    #[command(flatten)]
    list: ListOutputArgs,
    #[command(flatten)]
    sched: SchedulerArgs,
    /// Print help
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
}

/// The names of the columns of jobs, subtasks or recurring jobs.
pub(super) fn column_names(is_of_subtasks: bool, is_of_cron: bool) -> Vec<&'static str> {
    match (is_of_subtasks, is_of_cron) {
        (true, _) => names_of(subtasks::SUBTASK_COLUMNS),
        (_, true) => names_of(cron_runs::NEXT_RUN_COLUMNS),
        _ => names_of(jobs::JOB_COLUMNS),
    }
}

/// Runs `dcqueue` and returns its exit status.
///
/// # Errors
/// Fails if nothing can be listed.
pub(crate) fn run(cli: DcqueueCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    match &cli.subtasks {
        None if cli.cron => cron_runs::run(&cli, printer),
        None => jobs::list_jobs(&cli, printer),
        Some(job) => subtasks::list_subtasks(&cli, job.as_deref(), printer),
    }
}
