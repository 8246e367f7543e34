//! The options that a job's nodes obey, and their encoding. Job records and a starter's first message carry them as
//! entries of an environment; only this module knows that. The names are reserved: a user's variable of such a name is
//! left out.

use super::{ContainerOptions, RestartFileOptions};
use crate::cluster::files::{self, JobFile};
use crate::layout;
use crate::stored::StoredFormat;
use crate::wire::fields::sent_as_stored;
use std::borrow::Cow;

const COMPAT_ENV_PREFIX: &str = "DC_COMPAT_ENV=";
const MPI_TIME_ENV_PREFIX: &str = "DC_MPI_TIME=";
const REBALANCE_ENV_PREFIX: &str = "DC_REBALANCE=";
const ITEMS_ENV_PREFIX: &str = "DC_ITEMS=";
const X11_NODE_ENV_PREFIX: &str = "DC_X11_NODE=";
const BROADCAST_ENV_PREFIX: &str = "DC_BCAST_FILES=";
const RESUMED_JOB_ENV_PREFIX: &str = "DC_RESUMED_JOB=";
const MPI: &str = "DC_MPI_HINT=";
const OPEN_MODE_ENV_PREFIX: &str = "DC_OPEN_MODE=";
const OUTPUT_IS_DATA_ENV_PREFIX: &str = "DC_OUTPUT_IS_DATA=";
const OUTPUT_IS_TERMINAL_ENV_PREFIX: &str = "DC_OUTPUT_IS_TERMINAL=";
const OUTPUT_IS_RESULT_ENV_PREFIX: &str = "DC_OUTPUT_IS_RESULT=";
const ONE_THREAD_ENV_PREFIX: &str = "DC_ONE_THREAD=";
const PROTECTS_FILES_ENV_PREFIX: &str = "DC_PROTECTS_FILES=";
const RESTART_FILES_ENV_PREFIX: &str = "DC_RESTART_FILES=";
const CONTAINER_ENV_PREFIX: &str = "DC_CONTAINER_OPTIONS=";
const TORCH_RESTARTS_ENV_PREFIX: &str = "DC_TORCH_RESTARTS=";
/// Prefix of the environment entry with the directory of broadcast files. The name is reserved in a starter's first
/// message only.
const BROADCAST_DIR_ENV_PREFIX: &str = "DC_BCAST_DIR=";
/// Prefix of the first environment entry that a starter's first message adds to those of the job record.
const JOB_NAME_ENV_PREFIX: &str = "DC_JOB_NAME=";

/// The job options that nodes obey, copied as a whole from the job record to dcd and the starter. Ranks see each as an
/// environment variable, except `mpi`, `x11_node`, `protects_files`, `torch_restarts` and `restart_files` (dc-kernel(7)).
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct NodeOptions {
    /// Whether ranks get other launchers' variables too.
    pub compat_env: bool,
    /// Whether ranks are given the library that measures their time outside MPI.
    pub mpi_time: bool,
    /// Whether that time is reported while the ranks run.
    pub rebalance: bool,
    /// The files that each node needs (`--bcast`).
    pub broadcast: Vec<JobFile>,
    /// The number of the job that this one resumes.
    pub resumed_job: Option<u64>,
    pub mpi: NodeMpiHint,
    /// How output files are opened; `None`: they are truncated once in the job's life.
    pub open_mode: Option<OutputOpenMode>,
    /// Whether ranks get only the first hardware thread of each core.
    pub one_thread: bool,
    /// Whether the standard output of an srun is piped or redirected, so that its tasks must not see a terminal.
    pub output_is_data: bool,
    /// Whether the standard output of the job's dcrun is a terminal, so that ranks get one too.
    pub output_is_terminal: bool,
    /// Whether a copy of a subtask's standard output becomes its result if it commits none.
    pub output_is_result: bool,
    /// Whether the kernel is a worker for items: each rank is then a supervisor that starts it.
    pub has_items: bool,
    /// The node whose ranks get an X display that is forwarded to srun; empty: every node.
    pub x11_node: Option<String>,
    /// [`super::JobOptions::restarts_need_evidence`], in a starter's first message only.
    pub protects_files: bool,
    /// For a job with [`super::JobOptions::is_torch`] its most restarts, in a starter's first message only.
    pub torch_restarts: Option<u32>,
    pub restart_files: Option<Box<RestartFileOptions>>,
    /// Set by [`super::JobOptions::set_container`].
    pub container: Option<Box<ContainerOptions>>,
}

/// How output files are opened (`--open-mode`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OutputOpenMode {
    /// Output files are never truncated.
    Append,
    /// A script's output files are truncated for each of its runs.
    Truncate,
}

impl OutputOpenMode {
    #[must_use]
    pub fn keyword(self) -> &'static str {
        match self {
            Self::Append => "append",
            Self::Truncate => "truncate",
        }
    }

    /// Parses a keyword or a prefix of one.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.to_ascii_lowercase();
        [Self::Append, Self::Truncate]
            .into_iter()
            .find(|mode| !text.is_empty() && mode.keyword().starts_with(&text))
    }
}

/// What the nodes must know about a job's use of MPI.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum NodeMpiHint {
    #[default]
    Unspecified,
    /// The job has several ranks that are not a gang: they fail if they load an MPI library.
    Unexpected,
    /// An MPI job whose spawned processes may share cores.
    Oversubscribed,
    /// An MPI job whose kernel does not spawn processes, so that it needs no port for spawning.
    WithoutSpawn,
    /// A job step, whose tasks need not be MPI ranks.
    Step,
    /// A step whose tasks get no connection to PMI, such as the daemons of an mpirun.
    StepWithoutPmi,
}

impl NodeMpiHint {
    #[must_use]
    pub fn is_step(self) -> bool {
        matches!(self, Self::Step | Self::StepWithoutPmi)
    }

    const KEYWORDS: [(Self, &str); 5] = [
        (Self::Step, "step"),
        (Self::StepWithoutPmi, "step-without-pmi"),
        (Self::Unexpected, "unexpected"),
        (Self::Oversubscribed, "oversubscribed"),
        (Self::WithoutSpawn, "without-spawn"),
    ];
}

/// A list of `NAME=value`.
type EnvEntries<'a> = Vec<Cow<'a, [u8]>>;

impl NodeOptions {
    fn env_entries<'a>(&self) -> impl Iterator<Item = Cow<'a, [u8]>> {
        let Self {
            compat_env,
            mpi_time,
            rebalance,
            broadcast,
            resumed_job,
            mpi,
            open_mode,
            one_thread,
            output_is_data,
            output_is_terminal,
            output_is_result,
            has_items,
            x11_node,
            protects_files,
            torch_restarts,
            restart_files,
            container,
        } = self;
        let entries = [
            compat_env.then(|| format!("{COMPAT_ENV_PREFIX}1")),
            has_items.then(|| format!("{ITEMS_ENV_PREFIX}1")),
            x11_node.as_ref().map(|node| format!("{X11_NODE_ENV_PREFIX}{node}")),
            mpi_time.then(|| format!("{MPI_TIME_ENV_PREFIX}1")),
            rebalance.then(|| format!("{REBALANCE_ENV_PREFIX}1")),
            (!broadcast.is_empty())
                .then(|| format!("{BROADCAST_ENV_PREFIX}{}", files::format_file_list(broadcast))),
            resumed_job.map(|job| format!("{RESUMED_JOB_ENV_PREFIX}{job}")),
            NodeMpiHint::KEYWORDS.iter().find(|(it, _)| it == mpi).map(|(_, word)| format!("{MPI}{word}")),
            open_mode.map(|mode| format!("{OPEN_MODE_ENV_PREFIX}{}", mode.keyword())),
            one_thread.then(|| format!("{ONE_THREAD_ENV_PREFIX}1")),
            output_is_data.then(|| format!("{OUTPUT_IS_DATA_ENV_PREFIX}1")),
            output_is_terminal.then(|| format!("{OUTPUT_IS_TERMINAL_ENV_PREFIX}1")),
            output_is_result.then(|| format!("{OUTPUT_IS_RESULT_ENV_PREFIX}1")),
            protects_files.then(|| format!("{PROTECTS_FILES_ENV_PREFIX}1")),
            torch_restarts.map(|count| format!("{TORCH_RESTARTS_ENV_PREFIX}{count}")),
            restart_files.as_ref().map(|it| format!("{RESTART_FILES_ENV_PREFIX}{}", it.encode())),
            container.as_ref().map(|it| format!("{CONTAINER_ENV_PREFIX}{}", it.encode())),
        ];
        entries.into_iter().flatten().map(|entry| entry.into_bytes().into())
    }

    /// Parses the node options from their entries in a decoded environment, and removes those entries. A malformed one
    /// sets nothing.
    pub(crate) fn extract_from_env(env: &mut Vec<Vec<u8>>) -> Self {
        let mut options = Self::default();
        env.retain(|entry| {
            if !is_reserved_env_entry(entry) {
                return true;
            }
            let value = |name: &str| std::str::from_utf8(entry.strip_prefix(name.as_bytes())?).ok();
            options.compat_env |= value(COMPAT_ENV_PREFIX) == Some("1");
            options.mpi_time |= value(MPI_TIME_ENV_PREFIX) == Some("1");
            options.rebalance |= value(REBALANCE_ENV_PREFIX) == Some("1");
            options.has_items |= value(ITEMS_ENV_PREFIX) == Some("1");
            options.x11_node =
                options.x11_node.take().or_else(|| value(X11_NODE_ENV_PREFIX).map(str::to_owned));
            options.one_thread |= value(ONE_THREAD_ENV_PREFIX) == Some("1");
            options.output_is_data |= value(OUTPUT_IS_DATA_ENV_PREFIX) == Some("1");
            options.output_is_terminal |= value(OUTPUT_IS_TERMINAL_ENV_PREFIX) == Some("1");
            options.output_is_result |= value(OUTPUT_IS_RESULT_ENV_PREFIX) == Some("1");
            options.protects_files |= value(PROTECTS_FILES_ENV_PREFIX) == Some("1");
            options.open_mode =
                options.open_mode.or_else(|| OutputOpenMode::parse(value(OPEN_MODE_ENV_PREFIX)?));
            if let Some(text) = value(TORCH_RESTARTS_ENV_PREFIX) {
                options.torch_restarts = text.parse().ok();
            }
            if let Some(text) = value(RESTART_FILES_ENV_PREFIX) {
                options.restart_files = RestartFileOptions::decode(text).map(Box::new);
            }
            if let Some(text) = value(CONTAINER_ENV_PREFIX) {
                options.container = ContainerOptions::decode(text).map(Box::new);
            }
            if options.broadcast.is_empty() {
                options.broadcast =
                    value(BROADCAST_ENV_PREFIX).and_then(files::parse_file_list).unwrap_or_default();
            }
            options.resumed_job = options.resumed_job.or_else(|| value(RESUMED_JOB_ENV_PREFIX)?.parse().ok());
            if let Some((mpi, _)) = NodeMpiHint::KEYWORDS.iter().find(|(_, word)| value(MPI) == Some(word)) {
                options.mpi = *mpi;
            }
            false
        });
        options
    }

    /// The environment as a job record stores it.
    pub(super) fn env_for_record<'a>(&self, env: &'a [Vec<u8>]) -> EnvEntries<'a> {
        let mut entries = without_reserved_env_entries(env);
        entries.extend(self.env_entries());
        entries
    }

    /// The environment that all ranks get.
    pub(crate) fn env_for_hello<'a>(
        &self,
        env: &'a [Vec<u8>],
        broadcast_dir: Option<&[u8]>,
    ) -> EnvEntries<'a> {
        let mut entries = without_reserved_env_entries(env);
        entries.retain(|entry| !entry.starts_with(BROADCAST_DIR_ENV_PREFIX.as_bytes()));
        let at = entries.iter().rposition(|entry| entry.starts_with(JOB_NAME_ENV_PREFIX.as_bytes()));
        let at = at.unwrap_or(entries.len());
        entries.splice(at..at, self.env_entries());
        entries.extend(broadcast_dir.map(|dir| [BROADCAST_DIR_ENV_PREFIX.as_bytes(), dir].concat().into()));
        entries
    }
}

struct EntriesLayout;
layout!(EntriesLayout: NodeOptions, 4,
    |options, w| StoredFormat::put(&Vec::from_iter(options.env_entries().map(Cow::into_owned)), w),
    |r| Ok(NodeOptions::extract_from_env(&mut StoredFormat::get(r)?)));
sent_as_stored!(NodeOptions as EntriesLayout);

fn is_reserved_env_entry(entry: &[u8]) -> bool {
    entry.starts_with(b"DC_")
        && [
            COMPAT_ENV_PREFIX,
            MPI_TIME_ENV_PREFIX,
            REBALANCE_ENV_PREFIX,
            BROADCAST_ENV_PREFIX,
            RESUMED_JOB_ENV_PREFIX,
            MPI,
            OPEN_MODE_ENV_PREFIX,
            ONE_THREAD_ENV_PREFIX,
            OUTPUT_IS_DATA_ENV_PREFIX,
            OUTPUT_IS_TERMINAL_ENV_PREFIX,
            OUTPUT_IS_RESULT_ENV_PREFIX,
            ITEMS_ENV_PREFIX,
            X11_NODE_ENV_PREFIX,
            PROTECTS_FILES_ENV_PREFIX,
            TORCH_RESTARTS_ENV_PREFIX,
            RESTART_FILES_ENV_PREFIX,
            CONTAINER_ENV_PREFIX,
        ]
        .iter()
        .any(|name| entry.starts_with(name.as_bytes()))
}

fn without_reserved_env_entries(env: &[Vec<u8>]) -> EnvEntries<'_> {
    let mut entries = Vec::with_capacity(env.len());
    entries
        .extend(env.iter().filter(|entry| !is_reserved_env_entry(entry)).map(|entry| Cow::from(&entry[..])));
    entries
}
