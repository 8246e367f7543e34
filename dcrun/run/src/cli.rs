//! dcrun's command line: option names, values and help. `request/mod.rs` validates the options in combination.

pub mod container;
mod cost;
mod hosts;
pub mod map;
pub mod mpiexec;
pub mod restart_files;
pub mod stall;

use clap::parser::ValueSource;
use clap::{ArgAction, Parser, ValueEnum};
use std::ffi::OsString;
use std::path::PathBuf;

const EXAMPLES: &str = "Examples:
  dcrun -n 8 -c 2 -t 1h ./app     # eight ranks of two cores, MPI or not
  dcrun --subtasks runs.csv --merge table:out.csv ./fit {lr}  # a sweep
  dcrun --rerun last              # what has failed or is new
  dcrun --domain sea.pbm ./model  # a grid in blocks of equal cost
  dcbatch job.sh                  # a script, through a queue

Pages: dc-howto(7), dcrun(1), dc-tutorial(7), dc-kernel(7), dc-mpi(7).";

#[derive(Parser, Debug, Default)]
#[command(
    name = "dcrun",
    version,
    about = "Runs a program over the pieces of a large computation, so that every core finishes at the same moment",
    after_help = EXAMPLES,
    override_usage = "dcrun [OPTIONS] [--] KERNEL [ARGS]...\n       dcrun --commands FILE [OPTIONS]\n       dcrun --items FILE [OPTIONS] WORKER [ARGS]...\n       dcrun --plan [OPTIONS] [KERNEL [ARGS]...]\n       \
                      dcrun --rerun [JOB] [OPTIONS]\n       dcrun --resume [DIR] [OPTIONS]\n       dcrun --report [DIR|JOB] [--json[=FILE]]\n       dcrun --list [--json[=FILE]]\n       dcrun --attach JOB [OPTIONS]\n       \
                      dcrun --overlap JOB [-w HOSTS] [--pty] COMMAND [ARGS]...",
    disable_version_flag = true,
    disable_help_flag = true
)]
pub struct DcrunArgs {
    /// Number of ranks, or the fewest and the most of an MPI job, as in 32-64; without a domain or list also of subtasks [also: -np]
    #[arg(
        short = 'n',
        long = "ntasks",
        value_name = "N",
        allow_negative_numbers = true,
        help_heading = "Work"
    )]
    pub ntasks: Option<String>,

    /// Cut the subtasks from a grid: PBM, PGM, .npy, NetCDF, Zarr, GeoTIFF or ESRI ASCII; or from a mesh
    #[arg(long, value_name = "[mask:|weights:]FILE[:VARIABLE[:CONDITION]]", help_heading = "Work")]
    pub domain: Option<PathBuf>,

    /// Cut into M blocks of equal cost, or into tiles of W columns and H rows; dynamic: while the job runs; learned: by earlier runs [default: a block for each rank of -n, or auto]
    #[arg(
        long,
        value_name = "M|auto|WxH|dynamic|learned[:M]",
        allow_negative_numbers = true,
        help_heading = "Work"
    )]
    pub split: Option<String>,

    /// Give each block N cells of its neighbours on every side
    #[arg(long, value_name = "N", help_heading = "Work")]
    pub halo: Option<u16>,

    /// Let the halo wrap around these axes
    #[arg(long, value_name = "x|y|xy", requires = "halo", help_heading = "Work")]
    pub periodic: Option<dc_domain::PeriodicAxes>,

    #[command(flatten)]
    pub cost: cost::CostOptions,

    #[command(flatten)]
    pub chain: crate::arrays::ChainOptions,

    /// Place ranks by their costs, a number on each line of FILE
    #[arg(long, value_name = "FILE", help_heading = "Work")]
    pub weights: Option<PathBuf>,

    /// Take the subtasks from a list, CSV or JSON lines; - is standard input
    #[arg(long, value_name = "FILE", help_heading = "Work")]
    pub subtasks: Option<PathBuf>,

    /// Columns of the list under other names, such as cells=ncells,name=id
    #[arg(long, value_name = "OURS=THEIRS,...", help_heading = "Work")]
    pub columns: Option<String>,

    /// Run each line of a file as a shell command; - is standard input
    #[arg(long, value_name = "FILE", help_heading = "Work")]
    pub commands: Option<PathBuf>,

    #[command(flatten)]
    pub map_options: map::MapOptions,

    /// Give the lines of a file to workers that answer each with a line; - is standard input
    #[arg(long, value_name = "FILE", help_heading = "Work")]
    pub items: Option<PathBuf>,

    /// Items and answers are binary frames, not lines
    #[arg(long, help_heading = "Work")]
    pub frames: bool,

    /// Write answers as they come, not in the order of the items
    #[arg(long, help_heading = "Work")]
    pub unordered: bool,

    /// The program that sends the frames sets the number of ranks, and is told why the job waits
    #[arg(long, requires = "frames", help_heading = "Work")]
    pub elastic: bool,

    /// The ranks' working directory
    #[arg(short = 'D', long = "chdir", value_name = "DIR", help_heading = "Work")]
    pub chdir: Option<PathBuf>,

    /// The job's name [default: the kernel's]
    #[arg(short = 'J', long = "job-name", value_name = "NAME", help_heading = "Work")]
    pub job_name: Option<String>,

    /// Set the rank variables of Slurm, Open MPI, PMI and Flux too
    #[arg(long, help_heading = "Work")]
    pub compat_env: bool,

    /// How an MPI kernel is launched: auto, native, exec[:openmpi|:mpich], torch, none; or list [default: auto]
    #[arg(long, value_name = "HOW", help_heading = "Work")]
    pub mpi: Option<String>,

    /// Whole cores for each subtask, or auto: by cost [also: --cpus-per-task] [default: 1]
    #[arg(
        short = 'c',
        long = "cores",
        alias = "cpus-per-task",
        value_name = "CORES",
        allow_negative_numbers = true,
        help_heading = "Placement"
    )]
    pub cores: Option<String>,

    /// Bind to core, thread, socket, numa, none, map_cpu:LIST or mask_cpu:LIST [default: core]
    #[arg(long, alias = "cpu-bind", value_name = "[verbose,]WHAT", help_heading = "Placement")]
    pub bind: Option<String>,

    /// Spread over NUMA domains: block, cyclic or cost [default: cost]
    #[arg(short = 'm', long, value_name = "HOW", help_heading = "Placement")]
    pub distribution: Option<String>,

    /// Memory for each subtask: megabytes, or with K, M, G or T
    #[arg(
        long,
        value_name = "SIZE",
        conflicts_with = "mem_per_cpu",
        allow_negative_numbers = true,
        help_heading = "Placement"
    )]
    pub mem: Option<String>,

    /// Memory for each core of a subtask
    #[arg(long, value_name = "SIZE", allow_negative_numbers = true, help_heading = "Placement")]
    pub mem_per_cpu: Option<String>,

    /// GPUs of each rank
    #[arg(
        long,
        alias = "gpus-per-task",
        value_name = "COUNT",
        allow_negative_numbers = true,
        help_heading = "Placement"
    )]
    pub gpus: Option<String>,

    /// Counted resources of each rank
    #[arg(long, value_name = "NAME:COUNT,...", help_heading = "Placement")]
    pub gres: Option<String>,

    /// Run more ranks at a time than there are cores
    #[arg(long, help_heading = "Placement")]
    pub oversubscribe: bool,

    /// Print split, placement and prediction, or the plan for METIS, MOM, mpirun or srun, and run nothing
    #[arg(
        long,
        value_name = "FORMAT",
        num_args = 0..=1,
        require_equals = true,
        hide_possible_values = true,
        help_heading = "Placement"
    )]
    pub plan: Option<Option<PlanFormat>>,

    /// The queue [also: --partition] [default: the first that you may use]
    #[arg(short = 'p', long, alias = "partition", value_name = "QUEUE", help_heading = "Cluster")]
    pub queue: Option<String>,

    /// The account that is charged [default: the first that you belong to]
    #[arg(short = 'A', long, value_name = "ACCOUNT", help_heading = "Cluster")]
    pub account: Option<String>,

    /// Only nodes with these features: a&b, a|b, (a|b)&c, [a|b]
    #[arg(short = 'C', long, value_name = "FEATURES", help_heading = "Cluster")]
    pub constraint: Option<String>,

    /// The quality of service
    #[arg(long, value_name = "QOS", help_heading = "Cluster")]
    pub qos: Option<String>,

    /// Lower the job's priority by this much [default: 100]
    #[arg(
        long,
        value_name = "NUMBER",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "100",
        help_heading = "Cluster"
    )]
    pub nice: Option<i32>,

    /// Run on the nodes of this reservation
    #[arg(long, value_name = "RESERVATION", help_heading = "Cluster")]
    pub reservation: Option<String>,

    /// Hold these licenses while the job has cores: matlab:2,ansys
    #[arg(short = 'L', long, value_name = "LICENSES", help_heading = "Cluster")]
    pub licenses: Option<String>,

    /// Number of nodes, or a minimum and a maximum, as in 2-4
    #[arg(short = 'N', long, value_name = "COUNT", help_heading = "Cluster")]
    pub nodes: Option<String>,

    /// Maximum ranks per node [also: --ppn]
    #[arg(long, aliases = ["ppn", "tasks-per-node"], value_name = "N", allow_negative_numbers = true, help_heading = "Cluster")]
    pub ntasks_per_node: Option<String>,

    /// Only these nodes, such as n[001-008,12]
    #[arg(short = 'w', long, value_name = "HOSTS", help_heading = "Cluster")]
    pub nodelist: Option<String>,

    /// Not these nodes
    #[arg(short = 'x', long, value_name = "HOSTS", help_heading = "Cluster")]
    pub exclude: Option<String>,

    /// Share no node with other jobs
    #[arg(long, help_heading = "Cluster")]
    pub exclusive: bool,

    /// Begin after other jobs: afterok:ID, afterany:ID, afternotok:ID, after:ID, singleton
    #[arg(short = 'd', long, value_name = "CONDITIONS", help_heading = "Cluster")]
    pub dependency: Option<String>,

    /// Give each node a copy of this file; may be repeated
    #[arg(long, value_name = "FILE", help_heading = "Cluster")]
    pub bcast: Vec<PathBuf>,

    /// Exit as soon as the scheduler has stored the job
    #[arg(long, help_heading = "Cluster")]
    pub detach: bool,

    /// Follow a job of the scheduler
    #[arg(long, value_name = "JOB", help_heading = "Cluster")]
    pub attach: Option<String>,

    /// Run the command beside a running job of yours
    #[arg(long, value_name = "JOB", help_heading = "Cluster")]
    pub overlap: Option<OsString>,

    /// The scheduler: HOST:PORT or the path of its socket [default: DC_SCHED, dc.toml]
    #[arg(long, value_name = "ADDR", conflicts_with = "local", help_heading = "Cluster")]
    pub sched: Option<String>,

    /// Run on this machine, even if a scheduler is configured
    #[arg(long, help_heading = "Cluster")]
    pub local: bool,

    #[command(flatten)]
    pub hosts: hosts::HostOptions,

    /// Write standard output to files, with standard error unless -e is given; none discards it
    #[arg(short = 'o', long, value_name = "PATTERN", help_heading = "Output")]
    pub output: Option<OsString>,

    /// Write standard error to files; none discards it
    #[arg(short = 'e', long, value_name = "PATTERN", help_heading = "Output")]
    pub error: Option<OsString>,

    /// Give standard input to none, subtask N or all; or a file to all
    #[arg(
        short = 'i',
        long,
        value_name = "none|N|all|FILE",
        allow_negative_numbers = true,
        help_heading = "Output"
    )]
    pub input: Option<OsString>,

    /// Put the rank before each line
    #[arg(short = 'l', long, help_heading = "Output")]
    pub label: bool,

    /// Pass output on as it is read, not line by line
    #[arg(short = 'u', long, help_heading = "Output")]
    pub unbuffered: bool,

    /// Run one rank on a terminal, such as a shell on a node
    #[arg(long, help_heading = "Output")]
    pub pty: bool,

    /// Take a subtask's standard output as its result
    #[arg(long, value_name = "stdout", hide_possible_values = true, help_heading = "Output")]
    pub result: Option<ResultSourceArg>,

    /// Merge results: concat:FILE (-: standard output), table:FILE.csv, grid:FILE (.npy, .nc, .raw, .pgm), sum:, mean:, min: or max:FILE.npy, exec:COMMAND; may be repeated
    #[arg(long, value_name = "KIND:FILE", help_heading = "Output")]
    pub merge: Vec<OsString>,

    /// The value of cells without a result in a merged grid [default: NaN]
    #[arg(long, value_name = "VALUE", allow_hyphen_values = true, help_heading = "Output")]
    pub fill: Option<String>,

    /// Maximum restarts of a subtask [default: 3]
    #[arg(
        long,
        alias = "max-restarts",
        value_name = "K",
        allow_negative_numbers = true,
        help_heading = "Failures"
    )]
    pub restarts: Option<String>,

    /// Failures that are tried again: signal, node, progress, exit [default: signal,node,progress]
    #[arg(long, value_name = "LIST|none", help_heading = "Failures")]
    pub restart_on: Option<String>,

    #[command(flatten)]
    pub stall: stall::StallArgs,

    #[command(flatten)]
    pub restart_files: restart_files::RestartFileArgs,

    #[command(flatten)]
    pub container: container::ContainerArgs,

    /// Restart this program from its own files: lammps, gromacs, qe, openfoam, transformers, another name or a file
    #[arg(long, value_name = "NAME", help_heading = "Failures")]
    pub recipe: Option<String>,

    /// In a batch script that runs again, skip this command if it has succeeded in an earlier run
    #[arg(long, help_heading = "Failures")]
    pub skip_if_done: bool,

    /// Go on with the others when a subtask has failed for good
    #[arg(long, help_heading = "Failures")]
    pub keep_going: bool,

    /// Continue when subtasks fail, and merge the available results
    #[arg(long, help_heading = "Failures")]
    pub partial: bool,

    /// As in srun: -K0 is --keep-going, -K1 the default
    #[arg(short = 'K', long, value_name = "0|1", num_args = 0..=1, require_equals = true, help_heading = "Failures")]
    pub kill_on_bad_exit: Option<Option<String>>,

    /// Time limit: minutes, m:s, h:m:s, d-h[:m[:s]], or 30s, 5m, 2h, 1d
    #[arg(
        short = 't',
        long = "time",
        value_name = "TIME",
        allow_negative_numbers = true,
        help_heading = "Failures"
    )]
    pub time: Option<String>,

    /// In a cluster, start in a gap of at least this length; a job that can save continues later
    #[arg(long, value_name = "TIME", allow_negative_numbers = true, help_heading = "Failures")]
    pub time_min: Option<String>,

    /// Time limit of each attempt; exceeding it is a failure
    #[arg(long, value_name = "TIME", allow_negative_numbers = true, help_heading = "Failures")]
    pub subtask_time: Option<String>,

    /// After a timeout, retry with --subtask-time multiplied by this [default: 1.5]
    #[arg(
        long,
        value_name = "FACTOR",
        requires = "subtask_time",
        allow_negative_numbers = true,
        help_heading = "Failures"
    )]
    pub retry_time: Option<String>,

    /// When out of memory, retry with --mem multiplied by this
    #[arg(long, value_name = "FACTOR", allow_negative_numbers = true, help_heading = "Failures")]
    pub retry_mem: Option<String>,

    /// Stop the job when the process that started dcrun ends
    #[arg(long, help_heading = "Failures")]
    pub die_with_parent: bool,

    /// Run this shell command when the job has ended
    #[arg(long, value_name = "COMMAND", help_heading = "Failures")]
    pub notify: Option<String>,

    /// Send the ranks a signal some seconds before the time limit [default: 60]
    #[arg(long, value_name = "[B:]SIG[@SECONDS]", help_heading = "Failures")]
    pub signal: Option<String>,

    /// Keep the job's files in this new directory
    #[arg(long, value_name = "DIR", conflicts_with = "continue", help_heading = "Files")]
    pub spool: Option<PathBuf>,

    /// Start a job in this directory, or resume the one that is there
    #[arg(id = "continue", group = "goes_on", long = "continue", value_name = "DIR", help_heading = "Files")]
    pub continue_in: Option<PathBuf>,

    /// At SIGUSR1 stop the job, and requeue the enclosing batch job
    #[arg(long, requires = "continue", help_heading = "Files")]
    pub requeue: bool,

    /// Keep the job's files after a success too
    #[arg(long, help_heading = "Files")]
    pub keep: bool,

    /// How results come from a cluster's nodes: auto, direct, mpi
    #[arg(long, value_name = "HOW", help_heading = "Files")]
    pub gather: Option<String>,

    /// Resume this job, or the latest that was started here
    #[arg(long, value_name = "DIR|JOB", group = "goes_on", num_args = 0..=1, help_heading = "Files")]
    pub resume: Option<Option<PathBuf>>,

    /// Run again what has failed or is new in this job, or in the latest that was started here
    #[arg(long, value_name = "JOB", group = "goes_on", num_args = 0..=1, default_missing_value = "last", help_heading = "Files")]
    pub rerun: Option<OsString>,

    /// In a rerun, keep nothing of the earlier job
    #[arg(long, requires = "rerun", help_heading = "Files")]
    pub all: bool,

    /// Give a rerun these variables of this shell: ALL, NAME or NAME=VALUE
    #[arg(long, value_name = "LIST", value_delimiter = ',', requires = "rerun", help_heading = "Files")]
    pub export: Vec<String>,

    /// Keep a job's earlier work although its program, input or arguments have changed
    #[arg(long, requires = "goes_on", help_heading = "Files")]
    pub force: bool,

    /// Report on this job, or on the latest that was started here
    #[arg(long, value_name = "DIR|JOB", num_args = 0..=1, help_heading = "Files")]
    pub report: Option<Option<PathBuf>>,

    /// List your jobs on this machine
    #[arg(long, help_heading = "Files")]
    pub list: bool,

    /// Write events as JSON lines, to standard error or to FILE
    #[arg(long, value_name = "FILE", num_args = 0..=1, require_equals = true, help_heading = "Messages")]
    pub json: Option<Option<PathBuf>>,

    /// Show the job on a web page, and print its link
    #[arg(long, help_heading = "Messages")]
    pub web: bool,

    /// Print more messages
    #[arg(short = 'v', long, conflicts_with = "quiet", help_heading = "Messages")]
    pub verbose: bool,

    /// Print errors only
    #[arg(short = 'q', long, help_heading = "Messages")]
    pub quiet: bool,

    /// Print help: one screen with -h, all with --help
    #[arg(short = 'h', long, action = ArgAction::HelpShort, help_heading = "Messages")]
    pub help: Option<bool>,

    /// Print version
    #[arg(short = 'V', long, action = ArgAction::Version, help_heading = "Messages")]
    pub version: Option<bool>,

    /// The program to run, and its arguments
    #[arg(value_name = "KERNEL [ARGS]", trailing_var_arg = true, hide = true)]
    pub kernel: Vec<OsString>,

    /// Whether the job goes to a personal queue even if no option needs one.
    #[arg(skip)]
    pub wants_scheduler: bool,

    /// Whether `--` stands before the kernel.
    #[arg(skip)]
    pub after_dashes: bool,

    /// The options that were typed, by [`option_name`].
    #[arg(skip)]
    pub given: Vec<String>,

    #[arg(skip)]
    pub mpiexec: mpiexec::MpiexecArgs,
}

impl DcrunArgs {
    /// Parses a command line that `translate_options` has translated.
    ///
    /// # Errors
    /// clap's parse errors, which include requests for help and version.
    /// The caller builds `command` once for both, because that is a noticeable part of a short run.
    pub fn parse_args(mut command: clap::Command, args: Vec<OsString>) -> Result<Self, clap::Error> {
        let mut matches = command.try_get_matches_from_mut(&args)?;
        let is_typed =
            |arg: &&clap::Arg| matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine);
        let given = command.get_arguments().filter(is_typed).map(option_name).collect();
        let mut cli = <Self as clap::FromArgMatches>::from_arg_matches_mut(&mut matches)?;
        cli.given = given;
        let before_kernel = args.len().checked_sub(cli.kernel.len() + 1).and_then(|at| args.get(at));
        cli.after_dashes = before_kernel.is_some_and(|arg| arg == "--");
        Ok(cli)
    }
}

/// The name of an option in messages: its letter, if it has one.
pub(crate) fn option_name(arg: &clap::Arg) -> String {
    match (arg.get_short(), arg.get_long()) {
        (Some(letter), _) => format!("-{letter}"),
        (None, Some(name)) => format!("--{name}"),
        (None, None) => "PROGRAM".to_owned(),
    }
}

/// The words of `--result`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum ResultSourceArg {
    /// Standard output
    Stdout,
}

/// The words of `--plan`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum PlanFormat {
    /// A partition as gpmetis writes it
    Metis,
    /// A mask table
    Mom,
    /// A data.exch2 with the blank tiles
    Mitgcm,
    /// The cost of each cell, in NetCDF
    Cice,
    /// A manual decomposition
    Openfoam,
    /// A partition.prop
    Schism,
    /// A partmesh.txt
    Adcirc,
    /// A rankfile of Open MPI
    Rankfile,
    /// A list for srun's --cpu-bind
    #[value(name = "map_cpu")]
    MapCpu,
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn clap_definition_is_valid() {
        DcrunArgs::command().debug_assert();
    }

    #[test]
    fn double_dash_before_kernel_is_detected() {
        for (line, wanted) in [
            ("dcrun -n 4 -- ./k : -n 1 ./l", true),
            ("dcrun -n 4 ./k : -n 1 ./l", false),
            ("dcrun ./k -- : x", false),
            ("dcrun -n 4 --plan", false),
        ] {
            let cli = DcrunArgs::parse_args(
                <DcrunArgs as clap::CommandFactory>::command(),
                line.split(' ').map(OsString::from).collect(),
            )
            .unwrap();
            assert_eq!(cli.after_dashes, wanted, "{line}");
        }
    }

    #[test]
    fn json_file_needs_equals_sign() {
        let json = |given: &str| DcrunArgs::try_parse_from(["dcrun", given, "ls"]).unwrap().json;
        assert_eq!(json("--json"), Some(None));
        assert_eq!(json("--json=out"), Some(Some("out".into())));
    }
}
