//! Validates the command line into a request, without looking at files or the machine. A rank map is applied later, when
//! the nodes are known.

mod cost;
mod error;
mod failure;
mod items;
mod job;
pub(crate) mod map;
mod merge;
mod mpmd;
mod nodes;
pub(crate) mod option_table;
mod own_streams;
mod placement;
pub(crate) mod rank_map;
mod run_options;
pub mod srun_step;
mod streams;
mod work;

pub use error::RequestError;
pub(crate) use failure::check_time_limit_warning;
pub use failure::parse_retry_factor;
pub use failure::parse_time_limit_warning;
pub(crate) use job::{MpiLaunchMode, NewJobRequest};
pub(crate) use merge::GEOTIFF_EXTENSIONS;
pub(crate) use merge::check_merges;
pub(crate) use mpmd::{MpmdError, MpmdProgram, split_mpmd_programs};
pub(crate) use nodes::{
    ClusterOptions, HostfileRequest, SchedulerChoice, adapt_to_single_machine, parse_scheduler_choice,
};
pub use own_streams::{StreamRedirects, use_own_streams};
pub(crate) use placement::SubtaskMemory;
pub(crate) use run_options::GRACE_S_MAX;
pub use run_options::{DEFAULT_GRACE, RunOptions, Verbosity, parse_grace, parse_run_options};
pub(crate) use work::{DomainSplit, SubtaskSource};

use super::cli::{DcrunArgs, PlanFormat};
use dc_model::job::MergeTarget;
use job::parse_new_job_task;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

/// The most ranks, blocks and subtasks a job may have.
pub const COUNT_MAX: u32 = 1 << 24;
/// The most restarts a subtask may be given.
pub(crate) const RESTARTS_MAX: u32 = 1_000_000;

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct DcrunRequest {
    /// Options for this run, which may change at each resume.
    pub run_options: RunOptions,
    /// Which scheduler to use, if any.
    pub sched: SchedulerChoice,
    pub task: DcrunTask,
}

/// The task that the command line asks for.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum DcrunTask {
    /// Show what would be run.
    Plan {
        job: NewJobRequest,
        /// The export format, if the plan is for another program.
        format: Option<PlanFormat>,
    },
    Run {
        job: NewJobRequest,
        /// The job's directory, if the user names one.
        spool: Option<PathBuf>,
    },
    /// Print a job's report.
    Report {
        /// The word that names the job; `None` for the latest job started here.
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
    Attach(String),
    /// Resume the job that a word names, which is not a job's directory.
    ResumeNamed { word: PathBuf, force: bool, merges: Vec<MergeTarget>, detach: bool },
    /// Resume the latest job that was started here.
    ResumeLatest { force: bool, merges: Vec<MergeTarget>, detach: bool },
    /// Resume an ended cluster job by its id.
    ResumeJob { id: u64, force: bool, merges: Vec<MergeTarget>, detach: bool },
    /// Resume a job from its directory.
    Resume {
        /// The job's directory.
        spool: PathBuf,
        /// Whether to accept a changed kernel or domain.
        force: bool,
        /// New merge targets, if any are given.
        merges: Vec<MergeTarget>,
        /// The cluster options given with `--continue`.
        nodes: ClusterOptions,
        /// The job that the `--continue` command line would have started, for comparison with the stored one.
        typed: Option<Box<NewJobRequest>>,
    },
}

impl DcrunRequest {
    /// Checks a command line. `grace` is the value of `DC_GRACE`, `exit_error` that of `DC_EXIT_ERROR`.
    pub(crate) fn from_args(
        mut cli: DcrunArgs,
        grace: Option<&OsStr>,
        exit_error: Option<&OsStr>,
    ) -> Result<Self, RequestError> {
        failure::check_exit_error(exit_error)?;
        let mut run_options = parse_run_options(&cli, grace)?;
        let sched = nodes::parse_scheduler_choice(&cli)?;
        if cli.resume.is_some() || cli.continue_in.is_some() {
            let (least, most) = job::parse_rank_range(cli.ntasks.as_deref())?;
            run_options.resumed_ranks = most.map(|most| (least, most));
        }
        if let Some(dir) = cli.continue_in.take() {
            run_options.continues = true;
            if has_job_record(&dir) {
                // All other options were fixed when the job was started.
                let (nodes, force) = (nodes::nodes(&cli)?, cli.force);
                let typed = match (cli.kernel.is_empty() && cli.commands.is_none()) || force {
                    true => None,
                    false => match parse_new_job_task(cli, &run_options)? {
                        DcrunTask::Run { job, .. } | DcrunTask::Plan { job, .. } => Some(Box::new(job)),
                        _ => None,
                    },
                };
                let task = DcrunTask::Resume { spool: dir, force, merges: Vec::new(), nodes, typed };
                return Ok(Self { run_options, sched, task });
            }
            cli.spool = Some(dir);
        }
        let absent = cli.resume.iter().flatten().find(|given| !has_job_record(given));
        // The scheduler of a host file is new, and knows no job by its number.
        let may_be_number = cli.hosts.hostfile.is_none();
        if let Some(word) = absent.filter(|_| may_be_number).cloned() {
            let merges = parse_merge_targets(&cli)?;
            let task = DcrunTask::ResumeNamed { word, force: cli.force, merges, detach: cli.detach };
            return Ok(Self { run_options, sched, task });
        }
        let task = match (&cli.report, &cli.resume) {
            _ if cli.attach.is_some() => DcrunTask::Attach(cli.attach.clone().unwrap_or_default()),
            (Some(spool), _) => DcrunTask::Report { spool: spool.clone() },
            _ if cli.list => DcrunTask::List,
            (None, Some(None)) => {
                let merges = parse_merge_targets(&cli)?;
                DcrunTask::ResumeLatest { force: cli.force, merges, detach: cli.detach }
            }
            (None, Some(Some(_))) if cli.detach => return Err(RequestError::DetachedDirectory),
            (None, Some(Some(spool))) => {
                let (spool, force, merges) = (spool.clone(), cli.force, parse_merge_targets(&cli)?);
                DcrunTask::Resume { spool, force, merges, nodes: ClusterOptions::default(), typed: None }
            }
            (None, None) => {
                check_time_limit_warning(run_options.warning, run_options.time_limit)?;
                parse_new_job_task(cli, &run_options)?
            }
        };
        Ok(Self { run_options, sched, task })
    }
}

/// Whether a directory contains a job record. A dcrun that was killed before it had created the job leaves none.
fn has_job_record(dir: &Path) -> bool {
    dir.join(dc_spool::layout::JOB_FILE).exists()
}

fn parse_merge_targets(cli: &DcrunArgs) -> Result<Vec<MergeTarget>, RequestError> {
    cli.merge
        .iter()
        .map(|given| merge::parse_merge_target(given))
        .chain(cli.map_options.reduce_target().transpose())
        .collect()
}

fn parse_digits(given: &str) -> Option<u64> {
    let plain = !given.is_empty() && given.bytes().all(|b| b.is_ascii_digit());
    if plain { Some(given.parse().unwrap_or(u64::MAX)) } else { None }
}

fn parse_count(
    option: &'static str,
    given: Option<&str>,
    zero: RequestError,
) -> Result<Option<u32>, RequestError> {
    let Some(given) = given else { return Ok(None) };
    match parse_digits(given) {
        Some(0) => Err(zero),
        Some(n) if n <= u64::from(COUNT_MAX) => Ok(Some(n as u32)),
        _ => Err(RequestError::InvalidCount { option, given: given.to_owned(), max: COUNT_MAX }),
    }
}

#[cfg(test)]
#[path = "request_tests.rs"]
mod tests;
