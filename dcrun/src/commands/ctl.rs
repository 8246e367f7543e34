//! `dcctl`: an operator's commands to the scheduler.

use super::forget::{self, Forget};
use super::{Failed, NOT_ALL, Said, SchedArgs, change, filter, members, site, standing, visit};
use clap::{Parser, Subcommand};
use dc_client::ClusterError;
use dc_model::cluster::client::REASON_BYTES_MAX;
use dc_model::cluster::{FromClient, Hold};
use std::time::Instant;

#[derive(Parser, Debug)]
#[command(
    name = "dcctl",
    version,
    about = "Runs a cluster: its nodes, its configuration, and why it does what it does",
    after_help = "See dcctl(8)."
)]
pub struct Cli {
    #[command(flatten)]
    sched: SchedArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Start nothing new on nodes; what runs there goes on
    Drain {
        /// Such as n[1-4],n9
        #[arg(required = true, value_name = "NODES")]
        nodes: Vec<String>,
        /// The reason, as free text
        #[arg(short, long, value_name = "TEXT", default_value = "")]
        reason: String,
    },
    /// Use nodes again that were drained
    Resume {
        /// Such as n[1-4],n9
        #[arg(required = true, value_name = "NODES")]
        nodes: Vec<String>,
    },
    /// Take nodes that are gone for good out of all lists
    Forget(Forget),
    /// Explain why a job waits, or a node's state
    Explain {
        /// A job's number or uuid, or the name of a node or a provider
        #[arg(required = true, value_name = "JOB|NODE")]
        what: Vec<String>,
    },
    /// Print where the ranks of a running job are, equal backtraces together
    Stacks {
        /// A job's number, uuid or directory [default: your jobs that were started on this host]
        #[arg(value_name = "JOB")]
        job: Option<std::ffi::OsString>,
    },
    /// Keep waiting jobs from starting
    Hold {
        /// Job numbers
        #[arg(required = true, value_name = "JOB")]
        jobs: Vec<String>,
    },
    /// Let held jobs begin
    Release {
        /// Job numbers
        #[arg(required = true, value_name = "JOB")]
        jobs: Vec<String>,
    },
    /// Stop jobs and put them back into the queue
    Requeue {
        /// Job numbers
        #[arg(required = true, value_name = "JOB")]
        jobs: Vec<String>,
        /// Hold them too
        #[arg(long)]
        hold: bool,
    },
    /// Change jobs that wait: time=2h begin=16:00 dependency=afterok:7 name=NAME queue=NAME account=NAME qos=NAME
    Update {
        /// Job numbers, with commas between
        #[arg(value_name = "JOBS")]
        jobs: String,
        #[arg(required = true, value_name = "KEY=VALUE")]
        settings: Vec<String>,
    },
    /// List the queues
    Queues {
        /// One JSON document
        #[arg(long)]
        json: bool,
    },
    /// List accounts and users with their core-hours and fair share
    Shares {
        /// One JSON document
        #[arg(long)]
        json: bool,
    },
    /// List the qualities of service
    Qos {
        /// One JSON document
        #[arg(long)]
        json: bool,
    },
    /// List the licenses, and how many are in use
    Licenses {
        /// One JSON document
        #[arg(long)]
        json: bool,
    },
    /// List the reservations of nodes
    Reservations {
        /// One JSON document
        #[arg(long)]
        json: bool,
    },
    /// List the alarms that have begun and not ended
    Alarms {
        /// One JSON document
        #[arg(long)]
        json: bool,
    },
    /// List the schedulers of a fail-over, and how far the standbys lag
    Members {
        /// One JSON document
        #[arg(long)]
        json: bool,
    },
    /// Give the leadership to a standby, and wait until it leads
    Handover {
        /// [default: the standby that lags least]
        #[arg(value_name = "MEMBER")]
        to: Option<String>,
    },
    /// Have the scheduler read dc.toml and its peers file again
    Reload,
    /// Ask whether the scheduler answers, and how soon
    Ping,
}

/// Runs `dcctl` and returns its exit status.
///
/// # Errors
/// Fails if the subcommand had no effect.
pub fn run(cli: Cli, said: &mut Said<'_>) -> Result<u8, Failed> {
    match cli.command {
        Command::Drain { nodes, reason } => drain(&cli.sched, said, &nodes, true, reason),
        Command::Resume { nodes } => drain(&cli.sched, said, &nodes, false, String::new()),
        Command::Forget(given) => forget::run(&cli.sched, said, &given),
        Command::Explain { what } => explain(&cli.sched, said, what),
        Command::Stacks { job } => visit::stacks(&cli.sched, said, job),
        Command::Hold { jobs } => change::hold(&cli.sched, said, &jobs, Hold::ByUser),
        Command::Release { jobs } => change::hold(&cli.sched, said, &jobs, Hold::No),
        Command::Requeue { jobs, hold } => change::requeue(&cli.sched, said, &jobs, hold),
        Command::Update { jobs, settings } => change::update(&cli.sched, said, &[jobs], &settings),
        Command::Queues { json } => standing::queues(&cli.sched, said, json),
        Command::Shares { json } => standing::shares(&cli.sched, said, json),
        Command::Qos { json } => site::qos(&cli.sched, said, json),
        Command::Licenses { json } => site::licenses(&cli.sched, said, json),
        Command::Reservations { json } => site::reservations(&cli.sched, said, json),
        Command::Alarms { json } => super::alarms::run(&cli.sched, said, json),
        Command::Members { json } => members::list(&cli.sched, said, json),
        Command::Handover { to } => members::hand_over(&cli.sched, said, to),
        Command::Reload => {
            let answer = cli.sched.dial()?.order(|request| FromClient::Reload { request });
            tell(said, answer)
        }
        Command::Ping => {
            let mut connection = cli.sched.dial()?;
            let began = Instant::now();
            // No job has number 0, so this query has the shortest answer.
            connection.jobs(vec![0], false, &())?;
            let ms = began.elapsed().as_secs_f64() * 1000.0;
            said.line(&format!("the scheduler at {} answers after {ms:.2} ms", connection.place()))?;
            Ok(0)
        }
    }
}

fn drain(
    sched: &SchedArgs,
    said: &mut Said<'_>,
    lists: &[String],
    drain: bool,
    reason: String,
) -> Result<u8, Failed> {
    if reason.len() > REASON_BYTES_MAX {
        let bytes = reason.len();
        return Err(Failed::own(format!(
            "--reason: the text has {bytes} bytes; {REASON_BYTES_MAX} is the most"
        )));
    }
    let nodes = filter::hosts(lists)?;
    let answer = sched.dial()?.order(|request| FromClient::Drain { request, nodes, drain, reason });
    tell(said, answer)
}

fn explain(sched: &SchedArgs, said: &mut Said<'_>, what: Vec<String>) -> Result<u8, Failed> {
    let mut connection = sched.dial()?;
    let mut status = 0;
    for what in what {
        let answer = connection.order(|request| FromClient::Explain { request, what });
        status = status.max(tell(said, answer)?);
    }
    Ok(status)
}

/// Prints the scheduler's answer line by line. A refusal goes to standard error and makes the exit status nonzero.
pub(super) fn tell(said: &mut Said<'_>, answer: Result<String, ClusterError>) -> Result<u8, Failed> {
    match answer {
        Ok(text) => {
            text.lines().try_for_each(|line| said.line(line))?;
            Ok(0)
        }
        Err(ClusterError::Refused { text, .. }) => {
            text.lines().try_for_each(|line| said.complain(line))?;
            Ok(NOT_ALL)
        }
        Err(error) => Err(error.into()),
    }
}
