//! The user's request, checked as far as the command line alone allows, without files and machine.

mod cost;
mod error;
mod failure;
mod items;
mod merge;
mod nodes;
mod parts;
mod placement;
mod streams;

pub use error::RequestError;
pub use failure::{check_warning, warning};
pub use merge::check_merges;
pub use nodes::{Nodes, Sched, on_one_machine};
pub use parts::{Part, split as split_parts};
pub use placement::Memory;

use crate::cli::{Cli, PlanFormat};
use dc_model::MpiFamily;
use dc_model::cluster::client::WhichJob;
use dc_model::cluster::{PolicyTexts, PolicyWants, Ticket};
use dc_model::domain::{Halo, Meaning, SIDE_MAX, Selection};
use dc_model::job::{FailurePolicy, JobOptions, MergeTarget, Warning};
use dc_spool::domain_file;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The most ranks, blocks and subtasks a job may have.
pub const COUNT_MAX: u32 = 1 << 24;
/// The most restarts a subtask may be given.
pub const RESTARTS_MAX: u32 = 1_000_000;
/// Time between the signal and SIGKILL, unless `DC_GRACE` says another.
const GRACE: Duration = Duration::from_secs(30);
/// The longest `DC_GRACE`, in seconds.
pub const GRACE_S_MAX: u64 = 86_400;

#[derive(Clone, PartialEq, Debug)]
pub struct Request {
    /// How dcrun behaves towards its user; can be changed at each resume.
    pub view: View,
    /// Who decides where ranks run.
    pub sched: Sched,
    /// The task that the command line asks for.
    pub task: Task,
}

/// How dcrun behaves towards its user.
#[derive(Clone, PartialEq, Debug)]
pub struct View {
    /// Each line begins with its rank.
    pub label: bool,
    /// Output is passed on as it is read.
    pub unbuffered: bool,
    pub verbosity: Verbosity,
    /// JSON events: none, to the default stream, or to a file.
    pub json: Option<Option<PathBuf>>,
    pub web: bool,
    /// Queue and account in a cluster.
    pub ticket: Ticket,
    pub policy: Option<std::sync::Arc<PolicyWants>>,
    pub time_limit: Option<Duration>,
    /// The user wants no time limit: the one given at the job's start is dropped.
    pub lifts_time_limit: bool,
    /// How long an attempt may run, in seconds; 0: as long as it likes.
    pub subtask_time_s: Option<u32>,
    /// The signal that ranks get before the time limit.
    pub warning: Option<Warning>,
    /// Time from the signal to SIGKILL, if `DC_GRACE` sets it.
    pub grace: Option<Duration>,
    /// Whether the job's files stay after a success.
    pub keep: bool,
    /// The fill value of a merged grid, checked to be a number.
    pub fill: Option<String>,
    /// Whether the results there are get merged although subtasks have failed.
    pub partial: bool,
    /// Whether the job is stopped when the process that started dcrun ends.
    pub dies_with_parent: bool,
    /// The shell command for the job's end.
    pub notify: Option<String>,
    /// Whether results come from a cluster's nodes by MPI; `None`: dcrun decides.
    pub gathers_by_mpi: Option<bool>,
    /// Starts the job, or resumes the one in its directory.
    pub continues: bool,
    /// SIGUSR1 stops the job, and Slurm queues the batch job again.
    pub requeues: bool,
    /// The file that the measured cost is written to.
    pub save_cost: Option<PathBuf>,
    /// Set if the job is a step of srun.
    pub step: Option<crate::front::StepView>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Verbosity {
    /// Errors only.
    Quiet,
    Normal,
    Verbose,
}

/// The task that the command line asks for.
#[derive(Clone, PartialEq, Debug)]
pub enum Task {
    /// Show what would be run.
    Plan {
        job: NewJob,
        /// The other program that it is written for.
        format: Option<PlanFormat>,
    },
    Run {
        job: NewJob,
        /// Its directory, when the user names one.
        spool: Option<PathBuf>,
    },
    /// Tell what became of a job.
    Report {
        /// Its directory; none: that of the latest job that was started here.
        spool: Option<PathBuf>,
    },
    /// List the user's jobs on this machine.
    List,
    /// Show which MPIs there are.
    MpiList {
        /// The kernel, where one is given.
        kernel: Option<OsString>,
    },
    /// Follow a job that a scheduler has.
    Attach(WhichJob),
    /// Go on with a job that has ended in a cluster.
    ResumeJob { id: u64, force: bool, merges: Vec<MergeTarget>, detach: bool },
    /// Go on with a job.
    Resume {
        /// Its directory; none: that of the latest job that was started here.
        spool: Option<PathBuf>,
        /// Whether a changed kernel or domain is taken.
        force: bool,
        /// New merge targets, if any are given.
        merges: Vec<MergeTarget>,
        /// Options for a cluster (`--continue`).
        nodes: Nodes,
        /// The job that `--continue` would have started.
        typed: Option<Box<NewJob>>,
    },
}

/// How a kernel that may be an MPI program is launched.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Mpi {
    #[default]
    Auto,
    /// By dc itself.
    Native,
    /// By the launcher of its MPI, or of this one.
    Exec(Option<MpiFamily>),
    None,
}

/// A job as asked for.
#[derive(Clone, PartialEq, Debug)]
pub struct NewJob {
    /// The kernel and its arguments; empty only for a plan.
    pub kernel: Vec<OsString>,
    /// Whether the kernel's arguments include `:`, and no `--` precedes the kernel: for mpirun, `:` begins
    /// another program.
    pub has_colon: bool,
    /// The other programs of an MPI job.
    pub parts: Vec<Part>,
    /// `-c auto`, for the first program.
    pub auto_cores: bool,
    /// Ranks; `None`: as many as the work and the cores make useful.
    pub ranks: Option<u32>,
    /// The job record's options that the command line determines: without ranks, with files as typed.
    pub options: JobOptions,
    /// Where the subtasks come from.
    pub work: Work,
    pub cutting: cost::Cutting,
    pub halo: Option<Halo>,
    /// The job's name, when the user gives one.
    pub name: Option<String>,
    /// The ranks' directory, when it is not dcrun's.
    pub chdir: Option<PathBuf>,
    /// The memory of subtasks whose own line gives none.
    pub memory: Memory,
    /// How an MPI kernel is launched.
    pub mpi: Mpi,
    /// Options for a cluster.
    pub nodes: Nodes,
}

/// Where the subtasks come from.
#[derive(Clone, PartialEq, Debug)]
pub enum Work {
    /// As many as ranks, of equal cost.
    Plain,
    Domain {
        file: PathBuf,
        /// What its values mean.
        meaning: Meaning,
        /// What of the file is the domain.
        selection: Selection,
        split: Split,
    },
    List {
        file: PathBuf,
        /// Renamed columns: dc's name, and the table's.
        columns: Vec<(String, String)>,
    },
    /// A list of commands, each run by a shell.
    Commands { file: PathBuf },
    /// Pieces of files, for `--map`.
    Pieces { files: Vec<PathBuf>, piece_bytes: Option<u64> },
    /// A cost for each rank.
    Weights { file: PathBuf },
}

impl Work {
    /// Whether subtasks may cost differently.
    #[must_use]
    pub fn has_costs(&self) -> bool {
        matches!(self, Self::Domain { .. } | Self::List { .. } | Self::Weights { .. } | Self::Pieces { .. })
    }
}

/// Into how many blocks a domain is cut.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Split {
    /// As many as there are ranks, if those are given, else as many as balance needs.
    Default,
    Auto,
    Blocks(u32),
    Tiles {
        width: u32,
        height: u32,
    },
}

impl View {
    /// Time from the signal to SIGKILL.
    #[must_use]
    pub fn grace(&self) -> Duration {
        self.grace.unwrap_or(GRACE)
    }

    /// Takes over settings from the job's start that were not given anew.
    pub fn inherit(&mut self, options: &JobOptions) {
        self.label |= options.label;
        self.unbuffered |= options.streams.unbuffered;
        self.keep |= options.keep;
        self.warning = self.warning.or(options.failure.warning);
        self.subtask_time_s = self.subtask_time_s.or(options.failure.subtask_time_s);
        if !self.lifts_time_limit {
            self.time_limit = self.time_limit.or(options.time_limit_ms.map(Duration::from_millis));
        }
        self.grace = self.grace.or(Some(Duration::from_millis(options.grace_ms)));
    }

    /// Writes this run's settings into a job's options.
    pub fn apply(&self, options: &mut JobOptions) {
        options.label = self.label;
        options.streams.unbuffered = self.unbuffered;
        options.keep = self.keep;
        options.time_limit_ms = self.time_limit.map(|limit| limit.as_millis() as u64);
        options.grace_ms = self.grace().as_millis() as u64;
        options.failure.warning = self.warning;
        options.failure.subtask_time_s = self.subtask_time_s.filter(|seconds| *seconds > 0);
    }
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
        if let Some(id) = absent.and_then(|given| digits(given.to_str()?)).filter(|_| cli.attach.is_none()) {
            let detach = std::mem::take(&mut cli.detach);
            check_resume(&cli)?;
            let task = Task::ResumeJob { id, force: cli.force, merges: merges(&cli)?, detach };
            return Ok(Self { view, sched, task });
        }
        let task = match (&cli.report, &cli.resume) {
            _ if cli.attach.is_some() => {
                nodes::check_attach(&cli)?;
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

pub fn view(cli: &Cli, grace: Option<&OsStr>) -> Result<View, RequestError> {
    let verbosity = match (cli.quiet, cli.verbose) {
        (true, _) => Verbosity::Quiet,
        (_, true) => Verbosity::Verbose,
        _ => Verbosity::Normal,
    };
    if let Some(fill) = &cli.fill {
        let is_number = fill.parse::<dc_gather::Fill>().is_ok();
        is_number.then_some(()).ok_or_else(|| RequestError::Fill { given: fill.clone() })?;
    }
    let time_limit = cli.time.as_deref().map(|given| limit_of("-t", given)).transpose()?;
    let [queue, account, constraint, qos, reservation, licenses] =
        [&cli.queue, &cli.account, &cli.constraint, &cli.qos, &cli.reservation, &cli.licenses]
            .map(Option::as_deref);
    let texts = PolicyTexts { queue, account, constraint, qos, reservation, licenses };
    let (ticket, policy) = texts.read().map_err(RequestError::Ticket)?;
    Ok(View {
        label: cli.label,
        unbuffered: cli.unbuffered,
        verbosity,
        json: cli.json.clone(),
        web: cli.web,
        ticket,
        policy,
        lifts_time_limit: time_limit == Some(None),
        time_limit: time_limit.flatten(),
        subtask_time_s: subtask_time(cli.subtask_time.as_deref())?,
        grace: grace.map(grace_of).transpose()?,
        warning: cli.signal.as_deref().map(failure::warning).transpose()?,
        keep: cli.keep,
        fill: cli.fill.clone(),
        partial: cli.partial,
        dies_with_parent: cli.die_with_parent,
        notify: cli.notify.clone(),
        gathers_by_mpi: gathers_by_mpi(cli.gather.as_deref())?,
        continues: false,
        requeues: cli.requeue,
        save_cost: cli.cost.save_cost.clone(),
        step: None,
    })
}

fn grace_of(given: &OsStr) -> Result<Duration, RequestError> {
    let bad = || RequestError::Grace { given: given.to_string_lossy().into_owned() };
    let seconds: f64 = given.to_str().and_then(|text| text.parse().ok()).ok_or_else(bad)?;
    if !(0.0..=GRACE_S_MAX as f64).contains(&seconds) {
        return Err(bad());
    }
    Ok(Duration::from_secs_f64(seconds))
}

/// None for 0 and for Slurm's words, which mean no limit.
fn limit_of(option: &'static str, given: &str) -> Result<Option<Duration>, RequestError> {
    if ["unlimited", "infinite", "-1"].contains(&given.to_ascii_lowercase().as_str()) {
        return Ok(None);
    }
    let limit = dc_model::timespec::parse(given).map_err(|e| RequestError::Time {
        option,
        given: given.to_owned(),
        why: e.to_string(),
    })?;
    Ok(limit.map(|limit| Duration::from_millis(limit.ms)))
}

/// The value of `--subtask-time`, in seconds.
fn subtask_time(given: Option<&str>) -> Result<Option<u32>, RequestError> {
    let limit = given.map(|given| limit_of("--subtask-time", given)).transpose()?;
    Ok(limit.map(|limit| u32::try_from(limit.unwrap_or_default().as_secs()).unwrap_or(u32::MAX)))
}

/// Refuses options about how to run a job: a report is about the past.
fn check_report(cli: &Cli, what: &'static str) -> Result<(), RequestError> {
    let others = [
        ("KERNEL", !cli.kernel.is_empty()),
        ("--resume", cli.resume.is_some()),
        ("--list", cli.list && cli.report.is_some()),
        ("--plan", cli.plan.is_some()),
        ("--spool", cli.spool.is_some()),
        ("--keep", cli.keep),
        ("--merge", !cli.merge.is_empty()),
        ("--reduce", cli.map_options.reduce.is_some()),
        ("--fill", cli.fill.is_some()),
        ("--partial", cli.partial),
        ("-t", cli.time.is_some()),
        ("-p", cli.queue.is_some()),
        ("-A", cli.account.is_some()),
        ("--constraint", cli.constraint.is_some()),
        ("--qos", cli.qos.is_some()),
        ("--reservation", cli.reservation.is_some()),
        ("--licenses", cli.licenses.is_some()),
        ("--subtask-time", cli.subtask_time.is_some()),
        ("-l", cli.label),
    ];
    match others.into_iter().chain(fixed(cli)).find(|(_, given)| *given) {
        Some((option, _)) => Err(RequestError::MeaninglessWithReport { option, what }),
        None => Ok(()),
    }
}

/// Refuses options that were fixed when the job was started.
fn check_resume(cli: &Cli) -> Result<(), RequestError> {
    if !cli.kernel.is_empty() {
        return Err(RequestError::KernelWithResume);
    }
    if cli.plan.is_some() {
        return Err(RequestError::PlanWithResume);
    }
    match fixed(cli).find(|(_, given)| *given) {
        Some((option, _)) => Err(RequestError::FixedAtStart { option }),
        None => Ok(()),
    }
}

/// Options that are fixed at a job's start, and whether they were given.
fn fixed(cli: &Cli) -> impl Iterator<Item = (&'static str, bool)> {
    [
        ("-n", cli.ntasks.is_some()),
        ("-c", cli.cores.is_some()),
        ("--domain", cli.domain.is_some()),
        ("--split", cli.split.is_some()),
        ("--halo", cli.halo.is_some()),
        ("--subtasks", cli.subtasks.is_some()),
        ("--weights", cli.weights.is_some()),
        ("--columns", cli.columns.is_some()),
        ("--commands", cli.commands.is_some()),
        ("--map", cli.map_options.map.is_some()),
        ("--items", cli.items.is_some()),
        ("-o", cli.output.is_some()),
        ("-e", cli.error.is_some()),
        ("-i", cli.input.is_some()),
        ("--result", cli.result.is_some()),
        ("-J", cli.job_name.is_some()),
        ("-D", cli.chdir.is_some()),
        ("--restarts", cli.restarts.is_some()),
        ("--restart-on", cli.restart_on.is_some()),
        ("--retry-mem", cli.retry_mem.is_some()),
        ("--retry-time", cli.retry_time.is_some()),
        ("--keep-going", cli.keep_going),
        ("-K", cli.kill_on_bad_exit.is_some()),
        ("--bind", cli.bind.is_some()),
        ("-m", cli.distribution.is_some()),
        ("--mem", cli.mem.is_some()),
        ("--mem-per-cpu", cli.mem_per_cpu.is_some()),
        ("--gpus", cli.gpus.is_some()),
        ("--gres", cli.gres.is_some()),
        ("--oversubscribe", cli.oversubscribe),
        ("--compat-env", cli.compat_env),
        ("--mpi", cli.mpi.is_some()),
        ("-N", cli.nodes.is_some()),
        ("--ntasks-per-node", cli.ntasks_per_node.is_some()),
        ("-w", cli.nodelist.is_some()),
        ("-x", cli.exclude.is_some()),
        ("--exclusive", cli.exclusive),
        ("-d", cli.dependency.is_some()),
        ("--bcast", !cli.bcast.is_empty()),
        ("--detach", cli.detach),
    ]
    .into_iter()
}

fn gathers_by_mpi(given: Option<&str>) -> Result<Option<bool>, RequestError> {
    match given {
        None | Some("auto") => Ok(None),
        Some("direct") => Ok(Some(false)),
        Some("mpi") => Ok(Some(true)),
        Some(given) => Err(RequestError::Gather { given: given.to_owned() }),
    }
}

fn mpi(given: Option<&str>) -> Result<Mpi, RequestError> {
    match given {
        None | Some("auto") => Ok(Mpi::Auto),
        Some("exec") => Ok(Mpi::Exec(None)),
        Some("none") => Ok(Mpi::None),
        Some("native") => Ok(Mpi::Native),
        Some(given) => {
            let family = given
                .strip_prefix("exec:")
                .and_then(|word| MpiFamily::WITH_LAUNCHER.into_iter().find(|family| family.word() == word));
            let family = family.ok_or_else(|| RequestError::Mpi { given: given.to_owned() })?;
            Ok(Mpi::Exec(Some(family)))
        }
    }
}

/// The words before a command of a list.
const SHELL: [&str; 2] = ["/bin/sh", "-c"];

/// The value of `--columns`: OURS=THEIRS, with commas between.
fn columns(given: &str) -> Result<Vec<(String, String)>, RequestError> {
    let pair = |pair: &str| {
        let (ours, theirs) = pair.split_once('=').map(|(ours, theirs)| (ours.trim(), theirs.trim()))?;
        let is_known = ["name", "cells", "cores", "mem", "args"].contains(&ours);
        (is_known && !theirs.is_empty()).then(|| (ours.to_owned(), theirs.to_owned()))
    };
    let pairs = given.split(',').map(pair).collect::<Option<_>>();
    pairs.ok_or_else(|| RequestError::Columns { given: given.to_owned() })
}

fn new_task(mut cli: Cli, view: &View) -> Result<Task, RequestError> {
    if cli.commands.is_some() {
        if !cli.kernel.is_empty() {
            return Err(RequestError::KernelWithCommands);
        }
        cli.kernel = SHELL.map(OsString::from).to_vec();
    }
    let pieces = crate::map::expand(&mut cli)?;
    let columns = cli.columns.as_deref().map(columns).transpose()?.unwrap_or_default();
    if cli.mpi.as_deref() == Some("list") {
        return Ok(Task::MpiList { kernel: cli.kernel.into_iter().next() });
    }
    if cli.kernel.is_empty() && cli.plan.is_none() {
        return Err(RequestError::NoKernel);
    }
    let items = items::of(&mut cli, view)?;
    let (ranks_min, ranks) = ranks(cli.ntasks.as_deref())?;
    let (cores, auto_cores) = cores(cli.cores.as_deref())?;
    let merges = merges(&cli)?;
    let streams = streams::streams(&cli, &merges)?;
    let keep_going = failure::keep_going(&cli)?;
    let growth = failure::growth(&cli)?;
    let nodes = nodes::nodes(&cli)?;
    let cutting = cost::cutting(&mut cli)?;
    let work = match (cli.domain, cli.subtasks) {
        _ if cli.commands.is_some() => Work::Commands { file: cli.commands.unwrap_or_default() },
        (Some(given), _) => {
            let (meaning, file, selection) = domain(given)?;
            Work::Domain { file, meaning, selection, split: split(cli.split.as_deref())? }
        }
        (None, Some(file)) => Work::List { file, columns },
        (None, None) => pieces.or(cli.weights.map(|file| Work::Weights { file })).unwrap_or(Work::Plain),
    };
    check_merges(&merges, matches!(work, Work::Domain { .. }), cli.fill.is_some())?;
    if cli.partial && merges.is_empty() {
        return Err(RequestError::PartialWithoutMerge);
    }
    if let Some(name) = cli.job_name.as_ref().filter(|name| !dc_lists::is_name(name.as_bytes())) {
        return Err(RequestError::Name { given: name.clone() });
    }
    let (bind, bind_verbose) = placement::bind(cli.bind.as_deref())?;
    let mut options = JobOptions {
        ranks_min,
        cores,
        bind,
        bind_verbose,
        distribution: placement::distribution(cli.distribution.as_deref())?,
        oversubscribe: cli.oversubscribe,
        resources: dc_model::Counts::of_options(cli.gpus.as_deref(), cli.gres.as_deref())
            .map_err(RequestError::Resources)?,
        merges,
        streams,
        failure: FailurePolicy {
            restarts: restarts(cli.restarts.as_deref())?,
            restart_on: failure::restart_on(cli.restart_on.as_deref())?,
            growth,
            keep_going,
            ..FailurePolicy::default()
        },
        ..JobOptions::default()
    };
    items::apply(items, &mut options);
    options.node.compat_env = cli.compat_env;
    options.node.mpi_time = cli.cost.mpi_time || cutting.is_learned || view.save_cost.is_some();
    view.apply(&mut options);
    let job = NewJob {
        nodes,
        parts: Vec::new(),
        auto_cores,
        has_colon: !cli.after_dashes && cli.kernel.iter().any(|arg| arg == ":"),
        kernel: cli.kernel,
        ranks,
        options,
        work,
        cutting,
        halo: cli.halo.map(|width| Halo { width, periodic: cli.periodic.unwrap_or_default() }),
        name: cli.job_name,
        chdir: cli.chdir,
        memory: placement::memory(cli.mem.as_deref(), cli.mem_per_cpu.as_deref())?,
        mpi: mpi(cli.mpi.as_deref())?,
    };
    let Some(format) = cli.plan else {
        return Ok(Task::Run { job, spool: cli.spool });
    };
    if format.is_some() && view.json.is_some() {
        return Err(RequestError::JsonWithFormat);
    }
    match [("--spool", cli.spool.is_some()), ("--keep", cli.keep)].into_iter().find(|(_, given)| *given) {
        Some((option, _)) => Err(RequestError::MeaninglessWithPlan { option }),
        None => Ok(Task::Plan { job, format }),
    }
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

/// The value of `-c`: the cores, and whether there may be more by cost.
fn cores(given: Option<&str>) -> Result<(u32, bool), RequestError> {
    let is_auto = given == Some("auto");
    Ok((count("-c", given.filter(|_| !is_auto), RequestError::ZeroCores)?.unwrap_or(1), is_auto))
}

/// The value of `-n`: the fewest ranks, if there may be fewer, and their number.
fn ranks(given: Option<&str>) -> Result<(Option<u32>, Option<u32>), RequestError> {
    match given.filter(|given| given.trim_start_matches('-').contains('-')) {
        None => Ok((None, count("-n", given, RequestError::ZeroRanks)?)),
        Some(given) => match nodes::least_and_most(given) {
            Some((min, max)) => Ok((Some(min), Some(max))),
            None => Err(RequestError::RankRange { given: given.to_owned() }),
        },
    }
}

/// The value of `--domain`: `[mask:|weights:]FILE[:SELECTION]`.
fn domain(given: PathBuf) -> Result<(Meaning, PathBuf, Selection), RequestError> {
    let bytes = given.as_os_str().as_bytes();
    let prefixed = [("mask:", Meaning::Mask), ("weights:", Meaning::Weights)]
        .into_iter()
        .find_map(|(prefix, meaning)| Some((prefix, meaning, bytes.strip_prefix(prefix.as_bytes())?)));
    let (meaning, file) = match prefixed {
        Some((prefix, _, [])) => return Err(RequestError::NoDomainFile { prefix }),
        Some((_, meaning, file)) => (meaning, file),
        None => (Meaning::AsFound, bytes),
    };
    let (file, selection) = domain_file::split(Path::new(OsStr::from_bytes(file)))
        .map_err(|why| RequestError::Selection { given: given.clone(), why })?;
    Ok((meaning, file, selection))
}

fn split(given: Option<&str>) -> Result<Split, RequestError> {
    match given {
        None => Ok(Split::Default),
        Some("auto") => Ok(Split::Auto),
        Some(given) if given.contains('x') => tiles(given),
        given => Ok(count("--split", given, RequestError::ZeroBlocks)?.map_or(Split::Default, Split::Blocks)),
    }
}

fn tiles(given: &str) -> Result<Split, RequestError> {
    let side = |text: &str| digits(text).filter(|n| (1..=u64::from(SIDE_MAX)).contains(n));
    let sides = given.split_once('x').and_then(|(width, height)| Some((side(width)?, side(height)?)));
    let (width, height) = sides.ok_or_else(|| RequestError::NotTiles { given: given.to_owned() })?;
    // At most SIDE_MAX.
    Ok(Split::Tiles { width: width as u32, height: height as u32 })
}

fn restarts(given: Option<&str>) -> Result<u32, RequestError> {
    let Some(given) = given else { return Ok(FailurePolicy::default().restarts) };
    match digits(given) {
        Some(n) if n <= u64::from(RESTARTS_MAX) => Ok(n as u32),
        _ => Err(RequestError::NotRestarts { given: given.to_owned(), max: RESTARTS_MAX }),
    }
}

#[cfg(test)]
#[path = "request_tests.rs"]
mod tests;
