//! Validates the command line into a request, without looking at files or the machine.

mod cost;
mod error;
mod failure;
mod fixed;
mod items;
mod job;
mod merge;
mod nodes;
mod parts;
mod placement;
mod streams;
mod view;
mod work;

pub use error::RequestError;
pub use failure::{check_warning, warning};
pub use job::{Mpi, NewJob};
pub use merge::check_merges;
pub use nodes::{Nodes, Sched, on_one_machine};
pub use parts::{Part, split as split_parts};
pub use placement::Memory;
pub use view::{GRACE_S_MAX, Verbosity, View, grace_of, view};
pub use work::{Split, Work};

use super::cli::{Cli, PlanFormat};
use dc_model::cluster::client::WhichJob;
use dc_model::job::MergeTarget;
use fixed::{check_report, check_resume};
use job::new_task;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

/// The most ranks, blocks and subtasks a job may have.
pub const COUNT_MAX: u32 = 1 << 24;
/// The most restarts a subtask may be given.
pub const RESTARTS_MAX: u32 = 1_000_000;

#[derive(Clone, PartialEq, Debug)]
pub struct Request {
    /// Options for this run, which may change at each resume.
    pub view: View,
    /// Which scheduler to use, if any.
    pub sched: Sched,
    pub task: Task,
}

/// The task that the command line asks for.
#[derive(Clone, PartialEq, Debug)]
pub enum Task {
    /// Show what would be run.
    Plan {
        job: NewJob,
        /// The export format, if the plan is for another program.
        format: Option<PlanFormat>,
    },
    Run {
        job: NewJob,
        /// The job's directory, if the user names one.
        spool: Option<PathBuf>,
    },
    /// Print a job's report.
    Report {
        /// The job's directory; `None` for the latest job started here.
        spool: Option<PathBuf>,
    },
    /// List the user's jobs on this machine.
    List,
    /// List the available MPI libraries.
    MpiList {
        /// The kernel, where one is given.
        kernel: Option<OsString>,
    },
    /// Follow a job that a scheduler has.
    Attach(WhichJob),
    /// Resume an ended cluster job by its id.
    ResumeJob { id: u64, force: bool, merges: Vec<MergeTarget>, detach: bool },
    /// Resume a job from its directory.
    Resume {
        /// The job's directory; `None` for the latest job started here.
        spool: Option<PathBuf>,
        /// Whether to accept a changed kernel or domain.
        force: bool,
        /// New merge targets, if any are given.
        merges: Vec<MergeTarget>,
        /// Options for a cluster (`--continue`).
        nodes: Nodes,
        /// The job that `--continue` would have started.
        typed: Option<Box<NewJob>>,
    },
}

impl Request {
    /// Checks a command line. `grace` is the value of `DC_GRACE`, `exit_error` that of `DC_EXIT_ERROR`.
    pub fn check(
        mut cli: Cli,
        grace: Option<&OsStr>,
        exit_error: Option<&OsStr>,
    ) -> Result<Self, RequestError> {
        failure::check_exit_error(exit_error)?;
        let mut view = view(&cli, grace)?;
        let sched = nodes::sched(&cli)?;
        if let Some(dir) = cli.continue_in.take() {
            view.continues = true;
            if has_job(&dir) {
                // All other options were fixed when the job was started.
                let (nodes, force) = (nodes::nodes(&cli)?, cli.force);
                let typed = match (cli.kernel.is_empty() && cli.commands.is_none()) || force {
                    true => None,
                    false => match new_task(cli, &view)? {
                        Task::Run { job, .. } | Task::Plan { job, .. } => Some(Box::new(job)),
                        _ => None,
                    },
                };
                let task = Task::Resume { spool: Some(dir), force, merges: Vec::new(), nodes, typed };
                return Ok(Self { view, sched, task });
            }
            cli.spool = Some(dir);
        }
        let absent =
            cli.resume.iter().flatten().find(|given| !has_job(given) && cli.report.is_none() && !cli.list);
        // The scheduler of a host file is new, and knows no job by its number.
        let may_be_number = cli.attach.is_none() && cli.hosts.hostfile.is_none();
        if let Some(id) = absent.and_then(|given| digits(given.to_str()?)).filter(|_| may_be_number) {
            let detach = std::mem::take(&mut cli.detach);
            check_resume(&cli)?;
            let task = Task::ResumeJob { id, force: cli.force, merges: merges(&cli)?, detach };
            return Ok(Self { view, sched, task });
        }
        let task = match (&cli.report, &cli.resume) {
            _ if cli.attach.is_some() => {
                fixed::check_attach(&cli)?;
                Task::Attach(nodes::which(cli.attach.as_deref().unwrap_or_default())?)
            }
            (Some(spool), _) => {
                check_report(&cli, "--report")?;
                Task::Report { spool: spool.clone() }
            }
            _ if cli.list => {
                check_report(&cli, "--list")?;
                Task::List
            }
            (None, Some(spool)) => {
                check_resume(&cli)?;
                let (spool, force, merges) = (spool.clone(), cli.force, merges(&cli)?);
                Task::Resume { spool, force, merges, nodes: Nodes::default(), typed: None }
            }
            (None, None) => {
                check_warning(view.warning, view.time_limit)?;
                new_task(cli, &view)?
            }
        };
        Ok(Self { view, sched, task })
    }
}

/// Whether a directory has a job's record. A dcrun that was killed before it had made the job leaves none.
fn has_job(dir: &Path) -> bool {
    dir.join(dc_spool::layout::JOB).exists()
}

fn merges(cli: &Cli) -> Result<Vec<MergeTarget>, RequestError> {
    cli.merge.iter().map(|given| merge::of(given)).chain(cli.map_options.merge().transpose()).collect()
}

fn digits(given: &str) -> Option<u64> {
    let plain = !given.is_empty() && given.bytes().all(|b| b.is_ascii_digit());
    plain.then(|| given.parse().unwrap_or(u64::MAX))
}

fn count(option: &'static str, given: Option<&str>, zero: RequestError) -> Result<Option<u32>, RequestError> {
    let Some(given) = given else { return Ok(None) };
    match digits(given) {
        Some(0) => Err(zero),
        Some(n) if n <= u64::from(COUNT_MAX) => Ok(Some(n as u32)),
        _ => Err(RequestError::NotCount { option, given: given.to_owned(), max: COUNT_MAX }),
    }
}

#[cfg(test)]
#[path = "request_tests.rs"]
mod tests;
