//! Why a job cannot be started or resumed: one line each, with what to do about it.

use super::mpi::MpiSetupError;
use super::resources::fit::MachineFitError;
use crate::kernel::KernelLookupError;
use crate::request::RequestError;
use dc_domain::DomainError;
use dc_host::topology::TopologyError;
use dc_job::job::JobReplayError;
use dc_lists::SubtaskListError;
use dc_model::exit;
use dc_model::format::count_with_noun;
use dc_spool::job::JobRecordError;
use dc_spool::lock::JobLockError;
use dc_spool::spool::SpoolError;
use dc_starter::spawn::StarterSpawnError;
use dc_sys::files::{FileError, escaped};
use std::io;
use std::path::PathBuf;
use thiserror::Error;

/// Why a job cannot be started or resumed.
#[derive(Debug, Error)]
pub enum JobSetupError {
    #[error(transparent)]
    Chain(#[from] crate::arrays::ChainError),
    #[error("-n was fixed when the job was started, since {0}: leave it out")]
    FixedRanks(super::resume::other_ranks::FixedRanks),
    #[error(transparent)]
    Rerun(#[from] Box<crate::rerun::RerunError>),
    #[error(transparent)]
    Overwrite(#[from] super::files::overwrites::OverwriteError),
    #[error("{0}; -- before the program runs the command as it stands")]
    Slip(#[from] super::slips::CommandSlip),
    #[error("{{{}}} is no column of a table (--subtasks), so it cannot name an output file", escaped(.0))]
    NoColumn(String),
    #[error(
        "a detached job cannot read dcrun's standard input: give -i FILE, or </dev/null if it needs none"
    )]
    DetachedInput,
    #[error("row {row}: {source}; name the file by another column")]
    RowFileName { row: String, source: dc_model::syntax::pattern::UnsafePatternValue },
    /// An option given with a resume does not fit the existing job.
    #[error(transparent)]
    Request(RequestError),
    #[error(transparent)]
    Mpmd(#[from] crate::request::MpmdError),
    #[error("{0}: --force resumes all the same, and --rerun makes a new job")]
    Outdated(super::resume::earlier_work::OutdatedWork),
    /// Nobody can give an option to the step of a requeued script, which starts over.
    #[error(transparent)]
    OutdatedStep(super::resume::earlier_work::OutdatedWork),
    /// An option about measured cost or the shape of blocks cannot be followed.
    #[error("{0}")]
    Cost(String),
    /// `--recipe` or an option for restart files cannot be followed.
    #[error("{0}")]
    RestartFiles(String),
    /// The container does not start on this machine.
    #[error("{0}")]
    Container(String),
    /// dcmpiexec's hosts or mapping do not fit the nodes.
    #[error("{0}")]
    RankMap(String),
    /// The kernel cannot be run.
    #[error("cannot run the program: {0}")]
    Kernel(#[from] KernelLookupError),
    /// The kernel is an MPI program, but cannot be launched as one.
    #[error(transparent)]
    Mpi(#[from] MpiSetupError),
    /// A file of the user's cannot be read.
    #[error("cannot read {}: {source}", escaped(path))]
    Read { path: PathBuf, source: io::Error },
    /// `-i` names a rank that does not exist.
    #[error("-i {rank}: the last subtask is {}; give a number from 0 to that, all or none", total.saturating_sub(1))]
    InputRank { rank: u32, total: u32 },
    /// `DC_STDIN_KEEP` is not a number of bytes.
    #[error("DC_STDIN_KEEP={}: not a number of bytes, with or without K, M or G", given.escape_debug())]
    StdinKeep { given: String },
    /// The domain file is invalid.
    #[error("{}: {source}", escaped(path))]
    Domain { path: PathBuf, source: DomainError },
    #[error("--bcast: {0}")]
    Broadcast(String),
    /// `--split WxH` makes more tiles than a job can have subtasks.
    #[error(
        "--split {width}x{height} makes {total} tiles; {} is the most: give larger ones",
        crate::request::COUNT_MAX
    )]
    Tiles { width: u32, height: u32, total: u64 },
    /// The subtask list is invalid.
    #[error("{}: {source}", escaped(path))]
    List { path: PathBuf, source: SubtaskListError },
    /// `--report` names a directory that does not exist.
    #[error(
        "{} does not exist: a job's directory is removed after a success, unless it was run with --keep",
        escaped(dir)
    )]
    NoJobToReport { dir: PathBuf },
    /// No job was started in this directory that `--resume` could use.
    #[error(
        "there is no job to resume that was started in {}: dcrun --list shows all, and each takes a job's directory too",
        escaped(dir)
    )]
    NoJobHere { dir: PathBuf },
    /// `--report` for a job run by an older dc that recorded no times.
    #[error(
        "{} has no timings: an older dc ran it; only work resumed with this version is measured",
        escaped(dir)
    )]
    NoTimes { dir: PathBuf },
    /// The subtask list would be read from a terminal.
    #[error("--subtasks -: standard input is a terminal; pipe a list into dcrun, or give its file")]
    ListFromTerminal,
    /// Every subtask of the list costs nothing.
    #[error("{}: every subtask has 0 cells, so that there is nothing to run", escaped(path))]
    NothingToDo { path: PathBuf },
    /// A subtask needs more cores than there are.
    #[error("{what} needs {}, but this process may use {allowed}; ask for fewer with {remedy}", count_with_noun(u64::from(*cores), "core", "cores"))]
    Cores {
        what: String,
        cores: u32,
        allowed: usize,
        /// The option or column with which to request fewer cores.
        remedy: &'static str,
    },
    /// A node that the scheduler does not know.
    #[error("{option}: there is no node {}; dcinfo lists the nodes", name.escape_debug())]
    NoSuchNode { option: &'static str, name: String },
    /// No node has registered yet, so the number of cores to split the domain for is unknown.
    #[error(
        "no node has registered with the scheduler yet, so the number of cores to cut the domain for is unknown: give -n RANKS"
    )]
    CoresUnknown,
    #[error("-c auto: the cluster has no node yet whose cores could be divided; give -c a number")]
    AutoCoresUnknown,
    #[error("no node may run this job: -w and -x leave none; dcinfo lists the nodes")]
    NoNodes,
    #[error(
        "{} has {}, and -n asks for {}: give a line for each rank",
        escaped(path),
        count_with_noun((*weights).into(), "weight", "weights"),
        count_with_noun((*ranks).into(), "rank", "ranks")
    )]
    Weights { path: PathBuf, weights: u32, ranks: u32 },
    /// `-N` asks for more nodes than exist.
    #[error("-N {min}: this job can have only {}: lower -N; it counts nodes, -n ranks, and --ntasks-per-node the ranks of a node", count_with_noun(*nodes as u64, "node", "nodes"))]
    TooFewNodes { min: u32, nodes: usize },
    /// A subtask needs more cores than any node has.
    #[error("{what} needs {}, and no node for this job has more than {most}; ask for fewer with -c", count_with_noun(u64::from(*cores), "core", "cores"))]
    NodeCores {
        what: String,
        cores: u32,
        /// Cores of the largest node.
        most: u32,
    },
    /// A subtask needs more memory than any node has.
    #[error(
        "{what} needs {wanted} of memory, and no node for this job has more than {most}; ask for less with --mem"
    )]
    NodeMemory {
        what: String,
        wanted: String,
        /// The most memory of any node.
        most: String,
    },
    /// The job can never run on this machine.
    #[error(transparent)]
    Fit(#[from] MachineFitError),
    /// `--mem-per-cpu` times the cores overflows.
    #[error("--mem-per-cpu: a subtask's cores together need too much memory (overflow)")]
    MemoryOverflow,
    /// A subtask's arguments are too long for a process.
    #[error(
        "subtask {subtask} has {bytes} bytes of arguments; {max} is the most that can be passed on: put them into a file"
    )]
    Arguments { subtask: String, bytes: usize, max: usize },
    /// The working directory cannot be used.
    #[error("-D {}: {source}", escaped(path))]
    Directory { path: PathBuf, source: io::Error },
    /// The merge target cannot be written.
    #[error("--merge into {}: {why}", escaped(target))]
    Target { target: PathBuf, why: String },
    /// The event file of `--json` cannot be opened.
    #[error("--json={}: {source}", escaped(path))]
    Events { path: PathBuf, source: io::Error },
    /// There is no default directory for the job's files.
    #[error(
        "neither XDG_STATE_HOME nor HOME is set: choose a directory for the job's files with --spool \
             DIR"
    )]
    NoHome,
    /// The parent of the job's default directory cannot be created.
    #[error("{0}; choose a directory for the job's files with --spool DIR")]
    StateDirectory(#[source] FileError),
    #[error(transparent)]
    Spool(#[from] SpoolError),
    #[error(transparent)]
    Job(#[from] JobRecordError),
    #[error(transparent)]
    Topology(#[from] TopologyError),
    #[error(transparent)]
    Starter(#[from] StarterSpawnError),
    #[error("cannot {what}: {source}")]
    System { what: &'static str, source: io::Error },
    /// The job to resume belongs to another user.
    #[error("{} is a job of user {}: only that user can resume it", escaped(dir), escaped(owner))]
    NotOwner { dir: PathBuf, owner: String },
    #[error(transparent)]
    Tmpdir(#[from] crate::script_step::tmpdir::ResultsInOldTmpdir),
    #[error(
        "the job in {} has {what}: {stored}, and this command has {typed}; --force goes on with that job, or remove \
         the directory to start this one",
        escaped(dir)
    )]
    OtherJob { dir: PathBuf, what: &'static str, stored: String, typed: String },
    /// The domain has changed since the job was started.
    #[error(
        "the domain {} has changed since the job was started: its blocks would not fit it; {remedy}",
        escaped(path)
    )]
    DomainChanged { path: PathBuf, remedy: &'static str },
    /// `--fill` was given for a job that merges no grid.
    #[error("--fill: this job merges no grid; leave it out")]
    NoGrid,
    #[error("{}: {error}; dcspool dump shows it, the job must be started from scratch", escaped(dir))]
    Replay { dir: PathBuf, error: JobReplayError },
}

impl JobSetupError {
    #[must_use]
    pub(crate) fn exit_status(&self) -> u8 {
        match self {
            Self::Kernel(error) => error.exit_status(),
            Self::Mpi(error) => error.exit_status(),
            _ => exit::DC_ERROR,
        }
    }

    /// Whether another dcrun holds the job's lock.
    #[must_use]
    pub(crate) fn is_job_running(&self) -> bool {
        matches!(self, Self::Spool(SpoolError::Lock(JobLockError::Held { .. })))
    }

    /// Returns a function that wraps an I/O error as a system failure, which the user did not cause. `what` completes
    /// "cannot ...".
    pub(crate) fn system(what: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::System { what, source }
    }
}
