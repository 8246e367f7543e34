//! Command-line options that still apply when the job is resumed.

use super::streams::StreamOptions;
use super::{Array, NodeOptions};
use crate::{Bind, Counts, Distribution, MpiFamily, RestartOn};
use std::path::PathBuf;

/// The options of a job. The defaults are those of dcrun, for one rank.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JobOptions {
    pub ranks: u32,
    /// The fewest ranks that an MPI job may run on, if their number may change; then `ranks` is the most.
    pub ranks_min: Option<u32>,
    /// The indices of the subtasks, if they are the tasks of an array.
    pub array: Option<Array>,
    /// Cores of a subtask, unless its line in the list sets another number.
    pub cores: u32,
    /// Counted resources of each rank.
    pub resources: Counts,
    /// What ranks are bound to, if the user set it.
    pub bind: Option<Bind>,
    /// Whether each rank's CPUs are printed at its launch.
    pub bind_verbose: bool,
    /// How ranks are spread over the NUMA domains.
    pub distribution: Distribution,
    /// Whether ranks may share cores.
    pub oversubscribe: bool,
    /// Whether each line of output begins with its rank.
    pub label: bool,
    /// Whether the job's files are kept after a success.
    pub keep: bool,
    /// The time limit of one run, in ms.
    pub time_limit_ms: Option<u64>,
    /// Time between the signal and SIGKILL, in ms.
    pub grace_ms: u64,
    /// The MPI family that launches the ranks, if they are a gang.
    pub mpi: Option<MpiFamily>,
    /// Where results are merged; several targets are written in this order.
    pub merges: Vec<MergeTarget>,
    /// The sources and targets of the ranks' streams.
    pub streams: StreamOptions,
    pub failure: FailurePolicy,
    pub node: NodeOptions,
}

impl Default for JobOptions {
    fn default() -> Self {
        Self {
            ranks: 1,
            ranks_min: None,
            array: None,
            cores: 1,
            resources: Counts::NONE,
            bind: None,
            bind_verbose: false,
            distribution: Distribution::Cost,
            oversubscribe: false,
            label: false,
            keep: false,
            time_limit_ms: None,
            grace_ms: 30_000,
            mpi: None,
            merges: Vec::new(),
            streams: StreamOptions::default(),
            failure: FailurePolicy::default(),
            node: NodeOptions::default(),
        }
    }
}

/// The handling of failures, and the warning before the time limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FailurePolicy {
    /// The most restarts of a subtask.
    pub restarts: u32,
    /// Which failures lead to a restart.
    pub restart_on: RestartOn,
    /// Whether the other subtasks continue after one has failed for good.
    pub keep_going: bool,
    /// The signal that ranks get before the time limit.
    pub warning: Option<Warning>,
    /// The time limit of an attempt, in seconds.
    pub subtask_time_s: Option<u32>,
    pub growth: Growth,
}

impl Default for FailurePolicy {
    fn default() -> Self {
        Self {
            restarts: 3,
            restart_on: RestartOn::default(),
            keep_going: false,
            warning: None,
            subtask_time_s: None,
            growth: Growth::default(),
        }
    }
}

/// The factors by which memory and time grow after they were too little, in thousandths.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Growth {
    pub mem_permille: u32,
    pub time_permille: u32,
}

impl Growth {
    /// Whether it is 1, or large enough to reach a node's memory in few attempts.
    #[must_use]
    pub fn is_factor(permille: u32) -> bool {
        matches!(permille, 1000 | 1100..=100_000)
    }

    #[must_use]
    pub fn of_memory(self) -> bool {
        self.mem_permille > 1000
    }
}

impl Default for Growth {
    fn default() -> Self {
        Self { mem_permille: 1000, time_permille: 1500 }
    }
}

/// A signal before the time limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Warning {
    pub signal: u8,
    /// Only to the ranks' first processes, not to their process groups.
    pub leaders_only: bool,
    /// How long before the limit, in ms.
    pub before_ms: u64,
}

/// A file that results are merged into.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MergeTarget {
    /// How they are combined.
    pub kind: MergeKind,
    /// The absolute path of the file; for [`MergeKind::Exec`] the command.
    pub path: PathBuf,
    /// The value of cells without a result, as the user wrote it.
    pub fill: Option<String>,
    /// For [`MergeKind::GridNetCdf`]: the name of the variable, if the user gave one.
    pub variable: Option<String>,
}

impl MergeTarget {
    #[must_use]
    pub fn new(kind: MergeKind, path: impl Into<PathBuf>) -> Self {
        Self { kind, path: path.into(), fill: None, variable: None }
    }

    /// Concatenates results into this file.
    #[must_use]
    pub fn concat(path: impl Into<PathBuf>) -> Self {
        Self::new(MergeKind::Concat, path)
    }
}

/// How results are combined.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum MergeKind {
    /// Concatenated, in the order of subtasks.
    Concat = 1,
    /// As an array, each result at its place in the domain's grid.
    Grid = 2,
    /// Like `Grid`, as raw values.
    GridRaw = 3,
    /// Like `Grid`, as an image.
    GridPgm = 4,
    Exec = 5,
    /// As text, a row for each subtask. The file's ending gives the format, as for the following kinds.
    Table = 6,
    /// As one array, added element by element.
    Sum = 7,
    Mean = 8,
    /// As one array of the smallest elements.
    Min = 9,
    Max = 10,
    /// Like `Grid`, as a variable of a NetCDF file.
    GridNetCdf = 11,
}

impl MergeKind {
    /// From its number in the record.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        use MergeKind::{Concat, Exec, Grid, GridNetCdf, GridPgm, GridRaw, Max, Mean, Min, Sum, Table};
        [Concat, Grid, GridRaw, GridPgm, Exec, Table, Sum, Mean, Min, Max, GridNetCdf]
            .into_iter()
            .find(|kind| *kind as u8 == number)
    }

    /// Whether results are placed by their position in the domain.
    #[must_use]
    pub fn is_grid(self) -> bool {
        matches!(self, Self::Grid | Self::GridRaw | Self::GridPgm | Self::GridNetCdf)
    }

    /// Whether results are combined element by element into one array.
    #[must_use]
    pub fn is_reduction(self) -> bool {
        matches!(self, Self::Sum | Self::Mean | Self::Min | Self::Max)
    }

    /// Whether the first version of the record has this kind.
    pub(super) fn is_first(self) -> bool {
        matches!(self, Self::Concat | Self::Grid)
    }
}
