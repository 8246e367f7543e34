//! The options of one run of dcrun, which can be changed at each resume.

use super::{RequestError, failure};
use crate::cli::DcrunArgs;
use dc_model::cluster::{PolicyOptionTexts, PolicyRequest, SchedulingInfo};
use dc_model::job::{JobOptions, TimeLimitWarning};
use dc_model::syntax::timespec::TimeLimit;
use std::ffi::OsStr;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;

/// Default time between the stop signal and SIGKILL; `DC_GRACE` overrides it.
pub const DEFAULT_GRACE: Duration = Duration::from_secs(30);
/// The longest `DC_GRACE`, in seconds.
pub(crate) const GRACE_S_MAX: u64 = 86_400;

/// Options for one run of dcrun, which may change at each resume.
#[derive(Clone, PartialEq, Debug)]
pub struct RunOptions {
    /// Whether each output line is prefixed with its rank.
    pub label: bool,
    /// Whether ranks' output is passed on as it is read, rather than line by line.
    pub unbuffered: bool,
    pub redirects: super::StreamRedirects,
    pub verbosity: Verbosity,
    /// JSON events: none, to the default stream, or to a file.
    pub json: Option<Option<PathBuf>>,
    pub(crate) web: bool,
    /// Queue and account in a cluster.
    pub scheduling: SchedulingInfo,
    pub policy: Option<std::sync::Arc<PolicyRequest>>,
    pub time_limit: Option<Duration>,
    /// Whether the user asks for no time limit, which drops the one given at the job's start.
    pub(crate) lifts_time_limit: bool,
    /// Whether the job is a step that its script resumes when it runs again.
    pub(crate) continues_in_rerun: bool,
    /// The request of the batch script or array that is resumed.
    pub(crate) resumed_script: Option<Box<dc_model::cluster::ResourceRequest>>,
    /// The `--tmp` of a resumed script or array.
    pub(crate) tmp_bytes: u64,
    /// The shortest gap in a cluster's schedule that the job starts in.
    pub time_min: Option<Duration>,
    /// What is subtracted from the job's priority in a cluster.
    pub nice: i32,
    /// Time limit of each attempt, in seconds; 0 means unlimited.
    pub(crate) subtask_time_s: Option<u32>,
    /// The signal that ranks get before the time limit.
    pub warning: Option<TimeLimitWarning>,
    /// Time from the stop signal to SIGKILL, if `DC_GRACE` sets it.
    pub(crate) grace: Option<Duration>,
    /// Whether the job's files stay after a success.
    pub(crate) keep: bool,
    /// The fill value of a merged grid, checked to be a number.
    pub(crate) fill: Option<String>,
    /// Whether the available results are merged even if subtasks failed.
    pub(crate) partial: bool,
    /// Whether the job is stopped when the process that started dcrun ends.
    pub(crate) dies_with_parent: bool,
    pub(crate) is_elastic: bool,
    /// Whether the job is a pool of `--elastic` for which the user has chosen neither cores nor a binding.
    pub(crate) may_use_idle_cores: bool,
    /// With `--elastic` in a cluster: the ranks that the job begins with. It has more subtasks, for nodes that join.
    pub(crate) first_ranks: Option<u32>,
    /// The `-n` of a resume: the least number of ranks, if it is a range, and the most.
    pub(crate) resumed_ranks: Option<(Option<u32>, u32)>,
    /// The shell command of `--notify`, which runs when the job has ended.
    pub notify: Option<String>,
    /// Whether results come from a cluster's nodes by MPI; `None`: dcrun decides.
    pub(crate) gathers_by_mpi: Option<bool>,
    /// `--continue`: start the job, or resume the one in its directory.
    pub(crate) continues: bool,
    /// `--requeue`: SIGUSR1 stops the job, and Slurm requeues the enclosing batch job.
    pub(crate) requeues: bool,
    /// The file that the measured cost is written to.
    pub(crate) save_cost: Option<PathBuf>,
    /// dcmpiexec's rules for the number of ranks and their hosts.
    pub(crate) rank_map: Option<super::rank_map::RankMap>,
    pub(crate) is_mpiexec: bool,
    /// The options that were typed, by their names in the table of options.
    pub(crate) given: Vec<String>,
    pub(crate) hostfile: Option<PathBuf>,
    /// The directory of `--spool` or `--continue`.
    pub(crate) spool: Option<PathBuf>,
    /// Set if the job is a step of srun.
    pub step: Option<super::srun_step::SrunStepOptions>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Verbosity {
    /// Errors only.
    Quiet,
    Normal,
    Verbose,
}

impl RunOptions {
    /// The grace period between the signal that stops a rank and SIGKILL.
    #[must_use]
    pub(crate) fn grace(&self) -> Duration {
        self.grace.unwrap_or(DEFAULT_GRACE)
    }

    /// Inherits the settings from the job's start that this run does not override.
    pub(crate) fn inherit_from_job(&mut self, options: &JobOptions) {
        self.label |= options.label;
        self.unbuffered |= options.streams.unbuffered;
        self.keep |= options.keep;
        self.gathers_by_mpi = self.gathers_by_mpi.or(options.gathers_by_mpi);
        self.warning = self.warning.or(options.failure.warning);
        self.subtask_time_s = self.subtask_time_s.or(options.failure.subtask_time_s);
        if !self.lifts_time_limit {
            self.time_limit = self.time_limit.or(options.time_limit_ms.map(Duration::from_millis));
        }
        self.grace = self.grace.or(Some(Duration::from_millis(options.grace_ms)));
    }

    /// Writes this run's settings into a job's options.
    pub fn apply_to_job(&self, options: &mut JobOptions) {
        options.label = self.label;
        options.node.output_is_terminal = options.items.is_none() && std::io::stdout().is_terminal();
        options.streams.unbuffered = self.unbuffered;
        options.keep = self.keep;
        options.gathers_by_mpi = self.gathers_by_mpi;
        options.time_limit_ms = self.time_limit.map(|limit| limit.as_millis() as u64);
        options.grace_ms = self.grace().as_millis() as u64;
        options.failure.warning = self.warning;
        options.failure.subtask_time_s = self.subtask_time_s.filter(|seconds| *seconds > 0);
    }
}

pub fn parse_run_options(cli: &DcrunArgs, grace: Option<&OsStr>) -> Result<RunOptions, RequestError> {
    let verbosity = match (cli.quiet, cli.verbose) {
        (true, _) => Verbosity::Quiet,
        (_, true) => Verbosity::Verbose,
        _ => Verbosity::Normal,
    };
    if let Some(fill) = &cli.fill
        && fill.parse::<dc_merge::FillValue>().is_err()
    {
        return Err(RequestError::Fill { given: fill.clone() });
    }
    let time_limit = cli.time.as_deref().map(|given| parse_time_limit("-t", given)).transpose()?;
    let [queue, account, constraint, qos, reservation, licenses] =
        [&cli.queue, &cli.account, &cli.constraint, &cli.qos, &cli.reservation, &cli.licenses]
            .map(Option::as_deref);
    let texts = PolicyOptionTexts { queue, account, constraint, qos, reservation, licenses };
    let (scheduling, policy) = texts.parse().map_err(RequestError::Scheduling)?;
    // With these options `-o` names the job's result, and not a stream of its ranks.
    let has_result_file = cli.items.is_some() || cli.map_options.map.is_some();
    let output = if has_result_file { None } else { cli.output.as_deref() };
    Ok(RunOptions {
        label: cli.label,
        redirects: super::StreamRedirects::new(
            output,
            cli.error.as_deref(),
            &cli.chdir.clone().unwrap_or_default(),
        ),
        unbuffered: cli.unbuffered,
        verbosity,
        json: cli.json.clone(),
        web: cli.web,
        scheduling,
        policy,
        lifts_time_limit: time_limit == Some(None),
        time_limit: time_limit.flatten(),
        continues_in_rerun: false,
        resumed_script: None,
        tmp_bytes: 0,
        nice: cli.nice.unwrap_or(0),
        time_min: parse_time_min(cli.time_min.as_deref(), time_limit.flatten())?,
        subtask_time_s: parse_subtask_time(cli.subtask_time.as_deref())?,
        grace: grace.map(parse_grace).transpose()?.or(cli.mpiexec.grace),
        warning: cli.signal.as_deref().map(failure::parse_time_limit_warning).transpose()?,
        keep: cli.keep,
        fill: cli.fill.clone(),
        partial: cli.partial,
        dies_with_parent: cli.die_with_parent,
        is_elastic: cli.elastic,
        may_use_idle_cores: cli.elastic && cli.cores.is_none() && cli.bind.is_none(),
        first_ranks: None,
        resumed_ranks: None,
        notify: cli.notify.clone(),
        gathers_by_mpi: parse_gather_option(cli.gather.as_deref())?,
        continues: false,
        requeues: cli.requeue,
        save_cost: cli.cost.save_cost.clone(),
        rank_map: None,
        is_mpiexec: cli.mpiexec.is_used,
        given: super::option_table::given_options(cli),
        hostfile: cli.hosts.hostfile.clone(),
        spool: cli.spool.clone().or(cli.continue_in.clone()),
        step: None,
    })
}

pub fn parse_grace(given: &OsStr) -> Result<Duration, RequestError> {
    let bad = || RequestError::Grace { given: given.to_string_lossy().into_owned() };
    let seconds: f64 = given.to_str().and_then(|text| text.parse().ok()).ok_or_else(bad)?;
    if !(0.0..=GRACE_S_MAX as f64).contains(&seconds) {
        return Err(bad());
    }
    Ok(Duration::from_secs_f64(seconds))
}

/// Parses a time limit. Returns `None` for 0 and for Slurm's words for unlimited.
fn parse_time_limit(option: &'static str, given: &str) -> Result<Option<Duration>, RequestError> {
    let limit = given.parse::<TimeLimit>().map_err(|e| RequestError::Time {
        option,
        given: given.to_owned(),
        why: e.to_string(),
    })?;
    Ok(limit.duration())
}

fn parse_time_min(given: Option<&str>, limit: Option<Duration>) -> Result<Option<Duration>, RequestError> {
    let Some(given) = given else { return Ok(None) };
    let (option, least) = ("--time-min", parse_time_limit("--time-min", given)?);
    if limit.is_some() && least > limit {
        let why = "it is longer than the time limit: lower it, or raise -t".to_owned();
        return Err(RequestError::Time { option, given: given.to_owned(), why });
    }
    Ok(least)
}

/// The value of `--subtask-time`, in seconds.
fn parse_subtask_time(given: Option<&str>) -> Result<Option<u32>, RequestError> {
    let limit = given.map(|given| parse_time_limit("--subtask-time", given)).transpose()?;
    Ok(limit.map(|limit| u32::try_from(limit.unwrap_or_default().as_secs()).unwrap_or(u32::MAX)))
}

fn parse_gather_option(given: Option<&str>) -> Result<Option<bool>, RequestError> {
    match given {
        None | Some("auto") => Ok(None),
        Some("direct") => Ok(Some(false)),
        Some("mpi") => Ok(Some(true)),
        Some(given) => Err(RequestError::Gather { given: given.to_owned() }),
    }
}
