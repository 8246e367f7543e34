//! `dcctl`: an operator's commands to the scheduler.

use super::accounts::{self, DefinitionArgs, Verb};
use super::forget::{self, ForgetArgs};
use super::list::CtlListArgs;
use super::orders::OrderSubcommand;
use super::{
    CliError, CommandPrinter, EXIT_PARTIAL_FAILURE, SchedulerArgs, change, exec_session, filter, members,
    queues_and_shares, site,
};
use clap::{Parser, Subcommand};
use dc_client::ClusterError;
use dc_model::cluster::client::DRAIN_REASON_BYTES_MAX;
use dc_model::cluster::{FromClient, Hold};
use dcrun_run::naming::{NamingError, Purpose};
use std::time::Instant;

const EXAMPLES: &str = "Examples:
  dcctl personal start                 # a queue on this machine
  dcctl explain 12                     # why job 12 waits
  dcctl update 12 time=2h              # change a job that waits
  dcctl drain n3 -r 'bad disk'         # start nothing new there
  dcctl queues                         # the queues and their limits
  dcctl resume 'n[1-4]'                # use drained nodes again
  dcctl down n3 -r 'it burns'          # and requeue its jobs
  dcctl reboot --all --at-once 4       # for a new kernel
  dcctl power on n5                    # have its provider start it
  dcctl stop gpu                       # start no more jobs in this queue
  dcctl start gpu                      # start them again
  dcctl suspend 12                     # pause it
  dcctl continue 12                    # let it go on
  dcctl forget n9                      # it is gone for good
  dcctl stacks 12                      # where its ranks hang
  dcctl wait 12 last                   # wait, and exit with their status
  dcctl hold 12 13                     # keep two jobs from starting
  dcctl release 12                     # let it begin
  dcctl top 13                         # before your other jobs
  dcctl requeue --hold 12              # stop it, to run it again later
  dcctl shares -o account,user,factor  # fair share
  dcctl add user ann account=sea       # also account and qos
  dcctl modify account sea cores=64    # -1 removes a limit
  dcctl delete user ann account=sea    # once her jobs have ended
  dcctl accounts                       # with their users, and the QOS
  dcctl qos                            # what --qos can name
  dcctl licenses                       # how many are free
  dcctl reservations                   # who has which nodes when
  dcctl alarms --json                  # for a monitoring system
  dcctl members                        # which scheduler leads
  dcctl handover head2                 # before the leader's host reboots
  dcctl reload                         # after a change of dc.toml
  dcctl ping                           # whether the scheduler answers

See dcctl(8).";

#[derive(Parser, Debug)]
#[command(
    name = "dcctl",
    version,
    about = "Runs a cluster: its nodes, its configuration, and why it does what it does",
    after_help = EXAMPLES
)]
pub(crate) struct DcctlCli {
    #[command(flatten)]
    sched: SchedulerArgs,
    #[command(subcommand)]
    command: DcctlSubcommand,
}

#[derive(Subcommand, Debug)]
enum DcctlSubcommand {
    /// Start nothing new on nodes; what runs there goes on, or moves with --move
    Drain {
        /// Such as n[1-4],n9
        #[arg(required = true, value_name = "NODES")]
        nodes: Vec<String>,
        /// The reason, as free text
        #[arg(short, long, value_name = "TEXT", default_value = "")]
        reason: String,
        /// Have the jobs that can save do so, and continue on other nodes ahead of the queue
        #[arg(long = "move")]
        moves_jobs: bool,
    },
    /// Use nodes again that were drained or down
    Resume {
        /// Such as n[1-4],n9
        #[arg(required = true, value_name = "NODES")]
        nodes: Vec<String>,
    },
    #[command(flatten)]
    Order(OrderSubcommand),
    /// Take nodes that are gone for good out of all lists, or ended jobs with their files
    Forget(ForgetArgs),
    /// Explain why a job waits, or a node's state
    Explain {
        /// A job, or the name of a node or a provider
        #[arg(required = true, value_name = "JOB|NODE")]
        what: Vec<String>,
    },
    /// Print where the ranks of a running job are, equal backtraces together
    Stacks {
        /// A job's number, name or directory, or last [default: your jobs that were started on this host]
        #[arg(value_name = "JOB")]
        job: Option<std::ffi::OsString>,
    },
    /// Wait until jobs have ended, and exit with their highest status
    Wait {
        /// Numbers or names of jobs, or last
        #[arg(required = true, value_name = "JOB")]
        jobs: Vec<String>,
    },
    /// Keep waiting jobs from starting
    Hold {
        /// Numbers or names of jobs, or last
        #[arg(required = true, value_name = "JOB")]
        jobs: Vec<String>,
    },
    /// Let held jobs begin
    Release {
        /// Numbers or names of jobs, or last
        #[arg(required = true, value_name = "JOB")]
        jobs: Vec<String>,
    },
    /// Put waiting jobs before your others, in this order
    Top {
        /// Numbers or names of jobs, or last
        #[arg(required = true, value_name = "JOB")]
        jobs: Vec<String>,
    },
    /// Stop jobs and put them back into the queue
    Requeue {
        /// Numbers or names of jobs, or last
        #[arg(required = true, value_name = "JOB")]
        jobs: Vec<String>,
        /// Hold them too
        #[arg(long)]
        hold: bool,
    },
    /// Change jobs that wait: time=2h begin=16:00 dependency=afterok:7 queue=NAME nodes=2 mem=4G throttle=10
    Update {
        /// Jobs, with commas between
        #[arg(value_name = "JOBS")]
        jobs: String,
        #[arg(required = true, value_name = "KEY=VALUE")]
        settings: Vec<String>,
    },
    /// List the queues
    Queues(CtlListArgs),
    /// List accounts and users with their core-hours and fair share
    Shares(CtlListArgs),
    /// Add accounts, users or QOS
    Add(DefinitionArgs),
    /// Change accounts, users or QOS that a command has added
    Modify(DefinitionArgs),
    /// Delete accounts, users or QOS that a command has added
    Delete(DefinitionArgs),
    /// List accounts, users and QOS with their settings
    Accounts(CtlListArgs),
    /// List the qualities of service
    Qos(CtlListArgs),
    /// List the licenses, and how many are in use
    Licenses(CtlListArgs),
    /// List the reservations of nodes
    Reservations(CtlListArgs),
    /// List the alarms that have begun and not ended
    Alarms(CtlListArgs),
    /// List the schedulers of a fail-over, and how far the standbys lag
    Members(CtlListArgs),
    /// Give the leadership to a standby, and wait until it leads
    Handover {
        /// [default: the standby that lags least]
        #[arg(value_name = "MEMBER")]
        to: Option<String>,
    },
    /// Have the scheduler read dc.toml and its peers file again
    Reload,
    /// Start or stop a queue for yourself on this machine
    Personal(super::personal::PersonalArgs),
    /// Ask whether the scheduler answers, and how soon
    Ping,
}

/// Runs `dcctl` and returns its exit status.
///
/// # Errors
/// Fails if the subcommand had no effect.
pub(crate) fn run(cli: DcctlCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    match cli.command {
        DcctlSubcommand::Drain { nodes, reason, moves_jobs } => {
            set_nodes_drained(&cli.sched, printer, &nodes, true, reason, moves_jobs)
        }
        DcctlSubcommand::Resume { nodes } => {
            set_nodes_drained(&cli.sched, printer, &nodes, false, String::new(), false)
        }
        DcctlSubcommand::Order(order) => order.run(&cli.sched, printer),
        DcctlSubcommand::Forget(given) => forget::forget(&cli.sched, printer, &given),
        DcctlSubcommand::Explain { what } => explain_jobs_or_nodes(&cli.sched, printer, what),
        DcctlSubcommand::Stacks { job } => exec_session::stacks(&cli.sched, printer, job),
        DcctlSubcommand::Wait { jobs } => super::wait::wait_for_jobs(&cli.sched, printer, &jobs),
        DcctlSubcommand::Hold { jobs } => change::set_job_hold(&cli.sched, printer, &jobs, Hold::ByUser),
        DcctlSubcommand::Release { jobs } => change::set_job_hold(&cli.sched, printer, &jobs, Hold::No),
        DcctlSubcommand::Top { jobs } => change::put_jobs_on_top(&cli.sched, printer, &jobs),
        DcctlSubcommand::Requeue { jobs, hold } => change::requeue_jobs(&cli.sched, printer, &jobs, hold),
        DcctlSubcommand::Update { jobs, settings } => {
            change::update_jobs(&cli.sched, printer, &[jobs], &settings)
        }
        DcctlSubcommand::Queues(list) => queues_and_shares::list_queues(&cli.sched, printer, &list),
        DcctlSubcommand::Shares(list) => queues_and_shares::list_shares(&cli.sched, printer, &list),
        DcctlSubcommand::Add(args) => accounts::change(&cli.sched, printer, Verb::Add, &args),
        DcctlSubcommand::Modify(args) => accounts::change(&cli.sched, printer, Verb::Modify, &args),
        DcctlSubcommand::Delete(args) => accounts::change(&cli.sched, printer, Verb::Delete, &args),
        DcctlSubcommand::Accounts(list) => accounts::list(&cli.sched, printer, &list),
        DcctlSubcommand::Qos(list) => site::list_qos(&cli.sched, printer, &list),
        DcctlSubcommand::Licenses(list) => site::list_licenses(&cli.sched, printer, &list),
        DcctlSubcommand::Reservations(list) => site::list_reservations(&cli.sched, printer, &list),
        DcctlSubcommand::Alarms(list) => super::alarms::list_alarms(&cli.sched, printer, &list),
        DcctlSubcommand::Members(list) => members::list_members(&cli.sched, printer, &list),
        DcctlSubcommand::Handover { to } => members::hand_over_leadership(&cli.sched, printer, to),
        DcctlSubcommand::Personal(args) => super::personal::run(&args, printer).map(|()| 0),
        DcctlSubcommand::Reload => {
            let answer = cli.sched.connect()?.request_text(|request| FromClient::Reload { request });
            print_scheduler_answer(printer, answer)
        }
        DcctlSubcommand::Ping => {
            let mut connection = cli.sched.connect()?;
            let started_at = Instant::now();
            // No job has number 0, so this query has the shortest answer.
            connection.list_jobs(vec![0], false, &())?;
            let ms = started_at.elapsed().as_secs_f64() * 1000.0;
            printer
                .print_line(&format!("the scheduler at {} answers after {ms:.2} ms", connection.place()))?;
            Ok(0)
        }
    }
}

pub fn check_reason(reason: String) -> Result<String, CliError> {
    match reason.len() {
        ..=DRAIN_REASON_BYTES_MAX => Ok(reason),
        bytes => Err(CliError::message(format!(
            "--reason: the text has {bytes} bytes; {DRAIN_REASON_BYTES_MAX} is the most"
        ))),
    }
}

fn set_nodes_drained(
    sched: &SchedulerArgs,
    printer: &mut CommandPrinter<'_>,
    lists: &[String],
    drain: bool,
    reason: String,
    moves_jobs: bool,
) -> Result<u8, CliError> {
    let (reason, nodes) = (check_reason(reason)?, filter::expand_hosts(lists)?);
    let mut connection = sched.connect()?;
    let answer =
        connection.request_text(|request| FromClient::Drain { request, nodes, drain, reason, moves_jobs });
    print_scheduler_answer(printer, answer)
}

fn explain_jobs_or_nodes(
    sched: &SchedulerArgs,
    printer: &mut CommandPrinter<'_>,
    what: Vec<String>,
) -> Result<u8, CliError> {
    let mut connection = sched.connect()?;
    let mut status = 0;
    for what in what {
        let mut explain = |what| connection.request_text(|request| FromClient::Explain { request, what });
        // The scheduler knows numbers, uuids and nodes, which all come before a job's name.
        let mut answer = explain(what.clone());
        if matches!(answer, Err(ClusterError::Refused { .. })) {
            match sched.resolver().resolve_scheduled(what.as_ref(), Purpose::Control) {
                Ok(job) => answer = explain(job.id.to_string()),
                Err(NamingError::UnknownWord { .. }) => {}
                Err(error) => {
                    answer = Err(ClusterError::Refused {
                        exit_status: EXIT_PARTIAL_FAILURE,
                        text: error.to_string(),
                    })
                }
            }
        }
        status = status.max(print_scheduler_answer(printer, answer)?);
    }
    Ok(status)
}

/// Prints the scheduler's answer line by line. A refusal goes to standard error and makes the exit status nonzero.
pub(super) fn print_scheduler_answer(
    printer: &mut CommandPrinter<'_>,
    answer: Result<String, ClusterError>,
) -> Result<u8, CliError> {
    match answer {
        Ok(text) => {
            text.lines().try_for_each(|line| printer.print_line(line))?;
            Ok(0)
        }
        Err(ClusterError::Refused { text, .. }) => {
            text.lines().try_for_each(|line| printer.print_error(line))?;
            Ok(EXIT_PARTIAL_FAILURE)
        }
        Err(error) => Err(error.into()),
    }
}
