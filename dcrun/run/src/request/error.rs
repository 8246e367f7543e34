//! Errors in a syntactically valid command line. Each message is one line and says what to do.

use crate::cli::container::ContainerOptionError;
use dc_domain::DomainSelectionError;
use std::path::PathBuf;
use thiserror::Error;

/// Why dcrun rejects a command line. The exit status is always 125.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum RequestError {
    #[error(transparent)]
    Option(#[from] super::option_table::OptionRefusal),
    #[error("{0}")]
    Resources(dc_model::syntax::OptionError),
    #[error("{0}")]
    Cost(String),
    #[error("{0}")]
    Map(String),
    #[error("{option} {}: wanted a factor from 1.1 to 100 without a unit, such as 1.5; or 1 for none", given.escape_debug())]
    Factor { option: &'static str, given: String },
    #[error("--retry-mem needs an amount to begin with: add --mem")]
    RetryWithoutMemory,
    #[error("no program is given; say what to run: dcrun [OPTIONS] PROGRAM [ARGS]...")]
    NoKernel,
    #[error("{0}")]
    Container(ContainerOptionError),
    #[error("{option} {}: ranks cannot use this descriptor; name a file, or use a pipe of the shell", given.escape_debug())]
    Descriptor { option: &'static str, given: String },
    #[error("--pty {0}")]
    Pty(&'static str),
    #[error(
        "`:` begins another program of the MPI job, and none follows: as in dcrun -n 2 ./a : -n 1 ./b; after -- before the \
         kernel, `:` is its argument"
    )]
    NoProgram,
    /// An option after `:` that applies to the whole job, not to one program.
    #[error(
        "{option} holds for the whole job, not for one program: give it before the first; after `:` there are -n, -c and --domain"
    )]
    JobWideOption { option: String },
    #[error(
        "{option} and several programs (`:`) exclude each other: each rank has one subtask, whose cost comes from --domain or --weights"
    )]
    WithSeveralPrograms { option: &'static str },
    #[error("-n 0 asks for nothing to run; give 1 or more")]
    ZeroRanks,
    /// `-n` with an invalid range.
    #[error("-n {}: not a range of ranks, the fewest first, as in 32-64", given.escape_debug())]
    RankRange { given: String },
    #[error("-c 0 asks for subtasks without a core; give 1 or more")]
    ZeroCores,
    #[error("--split 0 asks for no blocks at all; give 1 or more, or auto")]
    ZeroBlocks,
    /// A malformed `--split WxH`.
    #[error("--split {}: tiles are WxH, columns and rows, each from 1 to {}", given.escape_debug(), dc_domain::GRID_SIDE_MAX)]
    InvalidTiles { given: String },
    /// `--domain mask:` without a file.
    #[error("--domain {prefix} names no file; give {prefix}FILE")]
    NoDomainFile { prefix: &'static str },
    /// An invalid variable or condition after the domain's file name.
    #[error("--domain {}: {why}", dc_sys::files::escaped(given))]
    Selection { given: PathBuf, why: DomainSelectionError },
    /// A value that is not a number in the valid range.
    #[error("{option} {}: not a whole number from 1 to {max}", given.escape_debug())]
    InvalidCount { option: &'static str, given: String, max: u32 },
    /// `--restarts` is not a number.
    #[error("--restarts {}: not a whole number from 0 to {max}", given.escape_debug())]
    InvalidRestarts { given: String, max: u32 },
    /// An invalid `--bind`.
    #[error("--bind {}: {why}", given.escape_debug())]
    Bind {
        given: String,
        /// The problem, and the valid forms.
        why: String,
    },
    /// An invalid `-m`.
    #[error("-m {}: {why}", given.escape_debug())]
    Distribution {
        given: String,
        /// The problem, and the valid forms.
        why: String,
    },
    /// An invalid amount of memory.
    #[error("{option} {}: {why}", given.escape_debug())]
    Memory { option: &'static str, given: String, why: String },
    /// An invalid time.
    #[error("{option} {}: {why}", given.escape_debug())]
    Time { option: &'static str, given: String, why: String },
    /// An invalid `--mpi`.
    #[error("--mpi {}: give auto, native, exec, exec:openmpi, exec:mpich, torch, none or list", given.escape_debug())]
    Mpi { given: String },
    #[error("--gather {}: give auto, direct or mpi", given.escape_debug())]
    Gather { given: String },
    /// `--merge` of an unknown kind, or without a file.
    #[error(
        "--merge {}: give concat:FILE, table:FILE.csv, grid:FILE.npy, grid:FILE.nc, grid:FILE.raw, grid:FILE.pgm, \
         sum:FILE.npy, mean:FILE.npy, min:FILE.npy, max:FILE.npy or exec:COMMAND",
        given.escape_debug()
    )]
    MergeKind { given: String },
    /// `--merge` names a file format that dc does not write.
    #[error("--merge {}: {what} is written as {formats}; merge into one of these and convert that", given.escape_debug())]
    MergeFormat { given: String, what: &'static str, formats: &'static str },
    #[error(
        "--merge: '{}' is not a valid name for a variable, which has letters, digits and '_', and begins \
         with a letter; several are given as u[m/s],v[m/s]",
        name.escape_debug()
    )]
    MergeVariable { name: String },
    /// `--partial` of a job that merges nothing.
    #[error("--partial is for --merge; leave it out, or say what to merge into")]
    PartialWithoutMerge,
    #[error("{0}")]
    Scheduling(dc_model::syntax::OptionError),
    #[error("the list is read from standard input, which -i cannot give to ranks as well")]
    InputIsList,
    #[error(
        "--result stdout without --merge would discard the output: say what to merge into, or give --keep"
    )]
    ResultWithoutMerge,
    /// Two merges into one file.
    #[error("--merge is given twice with the file {}: give each its own", dc_sys::files::escaped(file))]
    MergeTwice { file: std::path::PathBuf },
    /// A grid merge without `--domain`, which defines the grid's shape.
    #[error("--merge grid: needs --domain, which gives the grid its shape")]
    GridWithoutDomain,
    /// `--fill` without a grid merge.
    #[error("--fill is for --merge grid: only; leave it out")]
    FillWithoutGrid,
    /// `--fill` is not a number.
    #[error("--fill {}: not a number; give one such as 0, -999 or NaN", given.escape_debug())]
    Fill { given: String },
    /// An invalid job name.
    #[error(
        "-J {}: a job's name is 1 to {} of A-Z a-z 0-9 . _ -, the first neither '.' nor '-'",
        given.escape_debug(), dc_lists::NAME_BYTES_MAX
    )]
    Name { given: String },
    /// An invalid file name pattern.
    #[error("{option} {}: {why}", given.escape_debug())]
    Pattern { option: &'static str, given: String, why: dc_model::syntax::pattern::FilePatternError },
    /// `-i` with the number of a rank that does not exist.
    #[error("-i {}: there is no such rank; for a file of that name give ./{}", given.escape_debug(), given.escape_debug())]
    InputRank { given: String },
    /// `--result stdout` together with `-o`.
    #[error(
        "--result stdout and -o exclude each other: standard output goes to one place; -e takes standard error"
    )]
    ResultWithOutputFile,
    /// `--result stdout`, which yields bytes, together with a grid merge, which needs numbers.
    #[error("--result stdout gives bytes, and --merge grid: needs numbers; give --merge concat:FILE")]
    ResultWithGridMerge,
    #[error("a job with a directory of its own needs dcrun to keep running: leave out --detach")]
    DetachedDirectory,
    #[error(
        "the latest job here, {id}, has its files on a cluster's nodes: --resume with --hostfile needs a directory"
    )]
    ResumeOnHosts { id: u64 },
    #[error("--json and --plan=FORMAT exclude each other: --plan --json is the plan as JSON")]
    JsonWithFormat,
    /// `--restart-on` with an unknown word.
    #[error(
        "--restart-on {}: {} is none of signal, node, progress and exit; give some of them with commas between, or none",
        given.escape_debug(), if word.is_empty() { "an empty word" } else { word }
    )]
    RestartOn {
        given: String,
        /// The unknown word.
        word: String,
    },
    /// `-K` with a value other than 0 or 1.
    #[error("-K{}: give -K1 (the others are stopped, which is the default) or -K0 (they go on)", given.escape_debug())]
    InvalidKillValue { given: String },
    /// `-K 1` with a space, which srun does not read as `-K1` either.
    #[error("-K {word}: write -K{word} without a space, or {word} is taken as the program")]
    KillValueSeparated {
        /// The argument that looks like the value of `-K`.
        word: String,
    },
    #[error("-K1 excludes --keep-going and --partial")]
    KillAndKeepGoing,
    /// An invalid `--signal`.
    #[error(
        "--signal {}: give [B:]SIG[@SECONDS], as in USR1@60: a signal's name or number from 1 to {}, and 0 to {} seconds",
        given.escape_debug(), super::failure::SIGNAL_MAX, super::failure::WARNING_S_MAX
    )]
    Signal { given: String },
    /// `--signal` without a time limit.
    #[error("--signal needs a time limit: give one with -t")]
    SignalWithoutLimit,
    /// The signal of `--signal` would be due before the job starts.
    #[error(
        "--signal is due {seconds} s before the time limit, but the limit is too short for that: give a longer -t, or fewer seconds, as in USR1@5"
    )]
    SignalBeforeStart { seconds: u64 },
    /// `DC_EXIT_ERROR` is not an exit status.
    #[error("DC_EXIT_ERROR={}: not a number from 1 to 255", given.escape_debug())]
    ExitError { given: String },
    /// An invalid `-N`.
    #[error("-N {}: give a number of nodes, or at least and at most, as in 2-4; ranks a node are --ntasks-per-node", given.escape_debug())]
    Nodes { given: String },
    /// An invalid host list (`-w`, `-x`) or list of job dependencies.
    #[error("{option} {}: {why}", given.escape_debug())]
    Hosts { option: &'static str, given: String, why: String },
    #[error("-x {}: -x leaves nodes out, as in srun; ranks get the whole environment, set the variable before dcrun", given.escape_debug())]
    ExportForExclude { given: String },
    /// An option that needs a scheduler, where there is none.
    #[error(
        "{option} needs a scheduler, and none is named: dcctl personal start makes a queue on this machine; for a cluster set DC_SCHED or give --sched"
    )]
    NeedsScheduler { option: &'static str },
    #[error(
        "-N {min}: there is one node here, this machine; -N counts nodes, -n ranks, and --ntasks-per-node the ranks of a node"
    )]
    OneNode { min: u32 },
    /// A list of hosts that leaves this machine out.
    #[error(
        "{option}: this job runs on this machine alone, {host}, which the list leaves out; name a scheduler to run elsewhere"
    )]
    NotThisHost { option: &'static str, host: String },
    /// `-n` asks for more ranks than `--ntasks-per-node` allows on the only node.
    #[error(
        "--ntasks-per-node {per_node}: {ranks} ranks (-n) do not fit on one node; leave one of the two out"
    )]
    TooManyRanksForNode {
        /// The value of `--ntasks-per-node`.
        per_node: u32,
        ranks: u32,
    },
    /// `--columns` names an unknown column, or gives one no name.
    #[error("--columns {}: wanted pairs such as cells=ncells,name=id; name, cells, cores, mem and args can \
             be renamed", given.escape_debug())]
    Columns { given: String },
    #[error("{option} does not work with --items: {why}")]
    NotWithItems { option: &'static str, why: &'static str },
    /// `DC_GRACE` is not a number.
    #[error("DC_GRACE={}: not a number of seconds from 0 to {}", given.escape_debug(), super::GRACE_S_MAX)]
    Grace { given: String },
}
