//! srun's command line: the options of a job, those of a step, and the variables that stand for some of them.

use super::super::command_line;
use super::super::given_options::GivenOptions;
use super::super::x11::X11Nodes;
use clap::{Arg, Command, CommandFactory, FromArgMatches, Parser};
use dc_cli::CliError;
use dcrun_commands::batch::options::BatchOptions;
use std::ffi::OsString;

#[derive(Parser, Clone, Default, Debug)]
#[command(name = "srun", about = "Runs tasks in a job, or in a new one", after_help = "See dc-srun(1).")]
pub(crate) struct SrunCli {
    #[command(flatten)]
    pub options: BatchOptions,
    /// Run in this job of yours
    #[arg(long, value_name = "JOB")]
    pub jobid: Option<String>,
    /// Take only the cores that the tasks ask for
    #[arg(long)]
    pub exact: bool,
    /// Take all of the job's cores on the step's nodes
    #[arg(long, overrides_with = "exact")]
    pub whole: bool,
    /// Share cores and GPUs with other steps
    #[arg(long)]
    pub overlap: bool,
    /// Begin at this node of the job, counted from 0
    #[arg(short, long, value_name = "NODE")]
    pub relative: Option<usize>,
    /// cores, sockets, ldoms, none, map_cpu:LIST or mask_cpu:LIST
    #[arg(long, alias = "cpu_bind", value_name = "WHAT")]
    pub cpu_bind: Option<String>,
    /// With none the tasks get no connection for MPI; also pmi2, pmix, list
    #[arg(long, value_name = "KIND")]
    pub mpi: Option<String>,
    /// Put the task's number before each line
    #[arg(short, long)]
    pub label: bool,
    /// Pass output on as it is read, not line by line
    #[arg(short, long)]
    pub unbuffered: bool,
    /// Run task 0 on a terminal
    #[arg(long)]
    pub pty: bool,
    /// Terminate the other tasks when one fails
    #[arg(short = 'K', long, value_name = "0|1", num_args = 0..=1, require_equals = true, default_missing_value = "1")]
    pub kill_on_bad_exit: Option<u32>,
    /// Kill the other tasks so long after the first has ended
    #[arg(short = 'W', long, value_name = "SECONDS")]
    pub wait: Option<u32>,
    /// Fail unless it starts within this time
    #[arg(short = 'I', long, value_name = "SECONDS", num_args = 0..=1, require_equals = true, default_missing_value = "1")]
    pub immediate: Option<u32>,
    /// Leave SLURM_NTASKS and SLURM_NNODES as they are
    #[arg(short = 'E', long)]
    pub preserve_env: bool,
    /// The command is a file with a program for each task
    #[arg(long)]
    pub multi_prog: bool,
    /// The tasks are the daemons of an mpirun
    #[arg(long)]
    pub external_launcher: bool,
    /// Pass a single Ctrl-C on to the tasks
    #[arg(short = 'X', long)]
    pub disable_status: bool,
    /// Stop the step at the first Ctrl-C
    #[arg(long)]
    pub quit_on_interrupt: bool,
    /// The digit of `-K0`.
    #[arg(short = '0', hide = true)]
    pub zero: bool,
    #[arg(short = '1', hide = true)]
    pub one: bool,
    #[arg(skip)]
    pub overcommit: bool,
    /// Whether a step with `-c` and no number of tasks has one on each node, instead of as many as fit.
    #[arg(skip)]
    pub is_one_task_per_node: bool,
    #[arg(skip)]
    pub quiet: bool,
    #[arg(skip)]
    pub x11_nodes: Option<X11Nodes>,
    #[arg(skip)]
    pub given: GivenOptions,
    /// The program, and its arguments
    #[arg(value_name = "COMMAND", trailing_var_arg = true)]
    pub command: Vec<OsString>,
}

/// The srun options that only tune Slurm's internals and are ignored with a warning, each with its letter.
const IGNORED_OPTIONS: [(&str, Option<char>); 3] =
    [("msg-timeout", None), ("slurmd-debug", None), ("threads", Some('T'))];
const UNSUPPORTED_OPTIONS: [&str; 9] = [
    "bcast",
    "compress",
    "epilog",
    "het-group",
    "prolog",
    "resv-ports",
    "task-epilog",
    "task-prolog",
    "test-only",
];

/// The environment variables that set the value of an srun option, each with that option. Those for the job's tasks and
/// nodes are read in `job.rs`.
const OPTION_VARIABLES: [(&str, &str); 21] = [
    ("SLURM_CONTAINER", "container"),
    ("SLURM_CPU_BIND", "cpu-bind"),
    ("SLURM_DISTRIBUTION", "distribution"),
    ("SLURM_EXPORT_ENV", "export"),
    ("SLURM_GPU_BIND", "gpu-bind"),
    ("SLURM_HINT", "hint"),
    ("SLURM_KILL_BAD_EXIT", "kill-on-bad-exit"),
    ("SLURM_MEM_BIND", "mem-bind"),
    ("SLURM_MPI_TYPE", "mpi"),
    ("SLURM_NTASKS_PER_GPU", "ntasks-per-gpu"),
    ("SLURM_OOM_KILL_STEP", "oom-kill-step"),
    ("SLURM_OPEN_MODE", "open-mode"),
    ("SLURM_REMOTE_CWD", "chdir"),
    ("SLURM_STDERRMODE", "error"),
    ("SLURM_STDINMODE", "input"),
    ("SLURM_STDOUTMODE", "output"),
    ("SLURM_THREADS_PER_CORE", "threads-per-core"),
    ("SLURM_WAIT", "wait"),
    ("SLURM_WORKING_DIR", "chdir"),
    ("SRUN_CPUS_PER_TASK", "cpus-per-task"),
    ("SRUN_EXPORT_ENV", "export"),
];
/// The environment variables that set an srun option only when srun creates a new job, each with that option.
const NEW_JOB_VARIABLES: [(&str, &str); 9] = [
    ("SLURM_ACCOUNT", "account"),
    ("SLURM_CONSTRAINT", "constraint"),
    ("SLURM_NNODES", "nodes"),
    ("SLURM_NPROCS", "ntasks"),
    ("SLURM_NTASKS", "ntasks"),
    ("SLURM_PARTITION", "partition"),
    ("SLURM_QOS", "qos"),
    ("SLURM_RESERVATION", "reservation"),
    ("SLURM_TIMELIMIT", "time"),
];
const FLAG_VARIABLES: [(&str, &str); 8] = [
    ("SLURM_DEBUG", "verbose"),
    ("SLURM_DISABLE_STATUS", "disable-status"),
    ("SLURM_EXACT", "exact"),
    ("SLURM_LABELIO", "label"),
    ("SLURM_NO_KILL", "no-kill"),
    ("SLURM_OVERCOMMIT", "overcommit"),
    ("SLURM_OVERLAP", "overlap"),
    ("SLURM_UNBUFFEREDIO", "unbuffered"),
];

/// Whether srun takes an option from this environment variable.
pub(crate) fn is_option_variable(name: &str) -> bool {
    let mut all = OPTION_VARIABLES.iter().chain(&NEW_JOB_VARIABLES).chain(&FLAG_VARIABLES);
    all.any(|(variable, _)| *variable == name)
}

/// srun's own options, without those that it shares only with sbatch.
pub(crate) fn srun_clap_command() -> Command {
    let hidden = |name: &'static str| Arg::new(name).long(name).hide(true);
    SrunCli::command()
        .args(IGNORED_OPTIONS.map(|(name, letter)| hidden(name).short(letter)))
        .args(UNSUPPORTED_OPTIONS.map(|name| hidden(name).num_args(0..=1).require_equals(true)))
}

/// Parses srun's options from its environment variables and then its command line. Returns the options and warnings, or
/// `None` after printing help or the version.
pub(crate) fn parse_srun_options(
    typed: impl IntoIterator<Item = OsString>,
    var: impl Fn(&str) -> Option<String>,
) -> Result<Option<(SrunCli, Vec<String>)>, CliError> {
    let of_job = NEW_JOB_VARIABLES.iter().filter(|_| var("SLURM_JOB_ID").is_none());
    let values = OPTION_VARIABLES.iter().chain(of_job);
    let values = values
        .filter_map(|(name, option)| Some(format!("--{option}={}", var(name).filter(|it| !it.is_empty())?)));
    let flags = FLAG_VARIABLES.iter().filter(|(name, _)| var(name).is_some_and(|value| value != "0"));
    let words = values.chain(flags.map(|(_, option)| format!("--{option}"))).map(OsString::from).chain(typed);
    let Some(mut matches) = command_line::parse_command_line(srun_clap_command(), words)? else {
        return Ok(None);
    };
    let given = GivenOptions::from_matches(&matches);
    if let Some(option) = UNSUPPORTED_OPTIONS.iter().find(|name| matches.contains_id(name)) {
        return Err(command_line::unsupported_error(&format!("--{option}")));
    }
    let overcommit = matches.remove_one::<String>("overcommit").is_some();
    let x11_nodes = X11Nodes::take_option(&mut matches)?;
    let mut cli = SrunCli {
        overcommit,
        x11_nodes,
        quiet: matches.contains_id("quiet"),
        ..SrunCli::from_arg_matches(&matches)?
    };
    let mut warnings = command_line::check_options(&matches, &mut cli.options)?;
    warnings.extend(given.warn_about(&IGNORED_OPTIONS.map(|(name, _)| name)));
    cli.given = given;
    if let Some((given, size)) =
        cli.options.distribution.as_mut().filter(|it| *it == "plane").zip(var("SLURM_DIST_PLANESIZE"))
    {
        *given = format!("plane={size}");
    }
    if matches.get_one::<String>("hint").is_some_and(|hint| hint == "multithread") {
        // The job's hint has set SLURM_THREADS_PER_CORE.
        cli.options.threads_per_core.take_if(|_| var("SLURM_HINT").is_some());
    }
    if cli.zero {
        cli.kill_on_bad_exit = Some(0);
    }
    Ok(Some((cli, warnings)))
}
