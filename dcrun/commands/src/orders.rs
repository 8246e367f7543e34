//! Operators' orders of dcctl: stop and start queues, set nodes down, reboot them, and suspend jobs.

use super::ctl::{check_reason, print_scheduler_answer};
use super::{CliError, CommandPrinter, SchedulerArgs, filter};
use dc_model::cluster::control::{OperatorOrder, QueueState, RebootMode, RebootNextState, RebootOptions};
use dcrun_run::naming::Purpose;

#[derive(clap::Subcommand, Debug)]
pub(crate) enum OrderSubcommand {
    /// Take nodes out of service, and requeue their jobs
    Down {
        /// Such as n[1-4],n9
        #[arg(required = true, value_name = "NODES")]
        nodes: Vec<String>,
        /// The reason, as free text
        #[arg(short, long, value_name = "TEXT", default_value = "")]
        reason: String,
    },
    /// Reboot nodes in turn, moving the jobs that can save
    Reboot(RebootArgs),
    /// Have their provider start or stop nodes
    Power {
        /// on or off
        #[arg(value_name = "STATE", value_parser = ["on", "off"], hide_possible_values = true)]
        state: String,
        /// Such as n[1-4],n9
        #[arg(required = true, value_name = "NODES")]
        nodes: Vec<String>,
    },
    /// Start no more jobs in queues
    Stop {
        #[command(flatten)]
        queues: QueueNames,
        /// down: jobs are accepted and wait; drain: none is accepted, and those that wait start; inactive: neither
        #[arg(long, value_name = "STATE", default_value = "down", value_parser = ["down", "drain", "inactive"], ignore_case = true, hide_possible_values = true)]
        state: String,
    },
    /// Let stopped queues take and start jobs
    Start(QueueNames),
    /// Pause running jobs; they keep their cores
    Suspend {
        /// Numbers or names of jobs, or last
        #[arg(required = true, value_name = "JOB")]
        jobs: Vec<String>,
    },
    /// Let suspended jobs go on
    Continue {
        /// Numbers or names of jobs, or last
        #[arg(required = true, value_name = "JOB")]
        jobs: Vec<String>,
    },
}

#[derive(clap::Args, Debug)]
pub(crate) struct QueueNames {
    #[arg(value_name = "QUEUES", value_delimiter = ',', required_unless_present = "all")]
    names: Vec<String>,
    /// All queues
    #[arg(long, conflicts_with = "names")]
    all: bool,
}

#[derive(clap::Args, Debug)]
pub(crate) struct RebootArgs {
    /// Such as n[1-4],n9
    #[arg(value_name = "NODES", required_unless_present = "all")]
    nodes: Vec<String>,
    /// All nodes
    #[arg(long, conflicts_with = "nodes")]
    all: bool,
    /// The most nodes that are out of service at a time [default: a tenth of them]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    at_once: Option<u32>,
    /// Let all jobs run to their ends
    #[arg(long)]
    no_move: bool,
    /// Resume drained nodes when they are back
    #[arg(long)]
    resume: bool,
    /// The reason, as free text
    #[arg(short, long, value_name = "TEXT", default_value = "")]
    reason: String,
    /// Call off the reboots that have not begun
    #[arg(long, conflicts_with_all = ["at_once", "no_move", "resume", "reason"])]
    cancel: bool,
}

/// Expands lists of nodes. An empty variable in a script must not stand for all nodes, as an empty list does in an order.
pub fn named_nodes(lists: &[String]) -> Result<Vec<String>, CliError> {
    let nodes = filter::expand_hosts(lists)?;
    if nodes.is_empty() && !lists.is_empty() {
        return Err(CliError::message("say which nodes: dcinfo lists them"));
    }
    Ok(nodes)
}

/// One order for the whole jobs among these names, and one for the named tasks of each array.
fn suspension_orders(
    sched: &SchedulerArgs,
    names: &[String],
    is_suspended: bool,
) -> Result<Vec<OperatorOrder>, CliError> {
    let mut whole_jobs = Vec::new();
    let mut orders = Vec::new();
    for job in sched.resolve_jobs(names, Purpose::Control)? {
        match job.tasks {
            Some(tasks) => orders.push(OperatorOrder::SuspendTasks { job: job.id, tasks, is_suspended }),
            None => whole_jobs.push(job.id),
        }
    }
    if !whole_jobs.is_empty() {
        orders.insert(0, OperatorOrder::Suspend { jobs: whole_jobs, is_suspended });
    }
    if orders.is_empty() {
        return Err(CliError::message("say which jobs: dcqueue lists their numbers"));
    }
    Ok(orders)
}

impl OrderSubcommand {
    fn into_orders(self, sched: &SchedulerArgs) -> Result<Vec<OperatorOrder>, CliError> {
        let order = match self {
            Self::Down { nodes, reason } => {
                OperatorOrder::SetNodesDown { nodes: named_nodes(&nodes)?, reason: check_reason(reason)? }
            }
            Self::Reboot(given) if given.cancel => {
                OperatorOrder::CancelReboot { nodes: named_nodes(&given.nodes)? }
            }
            Self::Reboot(given) => OperatorOrder::Reboot {
                nodes: named_nodes(&given.nodes)?,
                options: RebootOptions {
                    mode: if given.no_move { RebootMode::Drain } else { RebootMode::Move },
                    at_once: given.at_once.unwrap_or(0),
                    next_state: if given.resume {
                        RebootNextState::Resume
                    } else {
                        RebootNextState::Unchanged
                    },
                    reason: check_reason(given.reason)?,
                },
            },
            Self::Power { state, nodes } => {
                OperatorOrder::SetPower { nodes: named_nodes(&nodes)?, is_on: state == "on" }
            }
            Self::Stop { queues, state } => OperatorOrder::SetQueueState {
                queues: queues.names,
                state: QueueState::parse(&state).unwrap_or(QueueState::Down),
            },
            Self::Start(queues) => {
                OperatorOrder::SetQueueState { queues: queues.names, state: QueueState::Up }
            }
            Self::Suspend { jobs } => return suspension_orders(sched, &jobs, true),
            Self::Continue { jobs } => return suspension_orders(sched, &jobs, false),
        };
        Ok(vec![order])
    }

    pub(super) fn run(self, sched: &SchedulerArgs, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
        let orders = self.into_orders(sched)?;
        let mut connection = sched.connect()?;
        let mut status = 0;
        for order in orders {
            status = status.max(print_scheduler_answer(printer, connection.send_order(order))?);
        }
        Ok(status)
    }
}
