//! Command-line options that still apply when the job is resumed.
//!
//! A new option is one line here: its type, its default, and its section of the job record with tag, name and layout.
//! The core gets all options. One that dcd or the starter obeys belongs in [`NodeOptions`] instead. Options without a
//! `section` are written by `codec.rs` and `binding.rs`.

use super::dynamic_split::{RegionCells, TileGrid};
use super::section::options;
use super::streams::StreamOptions;
use super::{Array, ItemOptions, NodeOptions};
use crate::codec::{ByteLayout, ByteReader, ByteWriter, DecodeError, ItemsToEnd, UnflaggedOption};
use crate::stored::StoredFormat;
use crate::{CpuBind, GresCounts, MpiFamily, RankDistribution, RestartCauseSet, SubtaskId, layout, layouts};
use std::path::PathBuf;
use std::sync::Arc;

options! {
    /// The options of a job. The defaults are those of dcrun, for one rank.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct JobOptions {
        ranks: u32 = 1;
        /// The fewest ranks that an MPI job may run on, if their number may change; then `ranks` is the most.
        ranks_min: Option<u32> = None, section 0x78 "ranks-min" UnflaggedOption<PositiveU32Layout>;
        /// Whether the job is a step of a script: a gang that runs once, and whose ranks may fail individually
        /// (`keep_going`).
        is_step: bool = false, section 0x7c "step" StoredFormat;
        /// The indices of the subtasks, if they are the tasks of an array.
        array: Option<Array> = None, section 0x80 "array" UnflaggedOption<StoredFormat>;
        /// Set if the subtasks are workers that answer items.
        items: Option<ItemOptions> = None, section 0x90 "items" UnflaggedOption<StoredFormat>;
        /// The first of the subtasks that start only when all before it have succeeded: the reducers of `--reducers`.
        second_stage: Option<u32> = None, section 0x91 "second-stage" UnflaggedOption<PositiveU32Layout>;
        /// Whether the job has [`NodeOptions::container`]. Earlier releases refuse this section, where they would ignore
        /// that option and run the job outside its container.
        has_container: bool = false, section 0x92 "container" StoredFormat;
        /// Whether the ranks are a gang that gets the variables of torchrun.
        is_torch: bool = false, section 0x97 "torch" StoredFormat;
        /// An exit status by which a subtask asks for another node, as when its file is not on this one.
        declining_status: Option<u32> = None, section 0x8014 "declining-status" UnflaggedOption<PositiveU32Layout>;
        /// The command by which a node merges the results of a detached job; empty if a dcrun has to attach for that.
        merge_command: Vec<Vec<u8>> = Vec::<Vec<u8>>::new(), section 0x8015 "merge-command" StoredFormat;
        /// Whether that command also merges the good results of a job that has failed: `--partial`.
        merges_partially: bool = false, section 0x8017 "merges-partially" StoredFormat;
        /// The path of the file with the job's rows, beside which their results are saved for `--rerun`; empty: none.
        rows_file: Vec<u8> = Vec::<u8>::new(), section 0x8016 "rows-file" StoredFormat;
        /// Whether subtasks without cells stand for rows whose results are in `rows_file`. Earlier releases refuse this
        /// section, where they would merge without those results.
        has_kept_rows: bool = false, section 0x99 "kept-rows" StoredFormat;
        /// The state of the files that the arguments name when the latest run began, as JSON. Only dcrun reads it.
        sources: Vec<u8> = Vec::<u8>::new(), section 0x8018 "sources" StoredFormat;
        /// Whether `--split` has given the size of the blocks, so that no resume may cut others.
        has_tiles: bool = false, section 0x8019 "has-tiles" StoredFormat;
        /// Cores of a subtask, unless its line in the list sets another number.
        cores: u32 = 1;
        /// Counted resources of each rank.
        resources: GresCounts = GresCounts::NONE, section 0x34 "resources" StoredFormat;
        /// What ranks are bound to, if the user set it.
        bind: Option<CpuBind> = None;
        /// Whether each rank's CPUs are printed at its launch.
        bind_verbose: bool = false;
        /// How ranks are spread over the NUMA domains.
        distribution: RankDistribution = RankDistribution::Cost, section 0x32 "distribution" StoredFormat;
        /// Each subtask's predicted time in ns, from earlier runs, if it replaces cells for ordering and placement.
        expected_ns: Vec<u64> = Vec::new(), section 0x8010 "expected" StoredFormat;
        /// With `--split dynamic`: where each of the record's blocks may be cut.
        tile_grids: Arc<[TileGrid]> = Arc::default(), section 0x8011 "tiles" SharedListLayout;
        /// With `--split dynamic`: the cells of each of the record's blocks. No block of a job without them is stopped,
        /// because its dcrun is of a release that could not follow that.
        region_cells: Arc<[RegionCells]> = Arc::default(), section 0x8030 "cell-runs" SharedListLayout;
        /// With `--rebalance`: the pairs of subtasks that are expected to cost alike.
        rebalance_neighbours: Arc<[(SubtaskId, SubtaskId)]> = Arc::default(), section 0x8012 "neighbours" SharedListLayout;
        /// The choice of `--gather` for or against MPI.
        gathers_by_mpi: Option<bool> = None, section 0x8013 "gather" UnflaggedOption<StoredFormat>;
        /// Whether ranks may share cores.
        oversubscribe: bool = false;
        /// Whether each line of output begins with its rank.
        label: bool = false;
        /// Whether the job's files are kept after a success.
        keep: bool = false;
        /// The time limit of one run, in ms.
        time_limit_ms: Option<u64> = None;
        /// Time between the signal and SIGKILL, in ms.
        grace_ms: u64 = 30_000;
        /// The MPI family that launches the ranks, if they are a gang.
        mpi: Option<MpiFamily> = None, section 0x70 "mpi" UnflaggedOption<StoredFormat>;
        /// Where results are merged; several targets are written in this order.
        merges: Vec<MergeTarget> = Vec::new();
        /// The sources and targets of the ranks' streams.
        streams: StreamOptions = StreamOptions::default(), section 0x10 "streams" StoredFormat;
        failure: FailurePolicy = FailurePolicy::default();
        node: NodeOptions = NodeOptions::default();
    }
}

options! {
    /// The handling of failures, and the warning before the time limit.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct FailurePolicy {
        /// The most restarts of a subtask.
        restarts: u32 = 3;
        /// Which failures lead to a restart.
        restart_on: RestartCauseSet = RestartCauseSet::default(), section 0x20 "restart-on" StoredFormat;
        /// Whether the other subtasks continue after one has failed permanently.
        keep_going: bool = false;
        /// The signal that ranks get before the time limit.
        warning: Option<TimeLimitWarning> = None, section 0x21 "warning" UnflaggedOption<StoredFormat>;
        /// The time limit of an attempt, in seconds.
        subtask_time_s: Option<u32> = None, section 0x23 "subtask-time" UnflaggedOption<PositiveU32Layout>;
        growth: RetryGrowth = RetryGrowth::default(), section 0x24 "growth" StoredFormat;
        /// The silence after which an attempt counts as hung, in seconds.
        stall_s: Option<u32> = None, section 0x98 "stall" UnflaggedOption<PositiveU32Layout>;
        /// Whether the ranks are one MPI job that is not known to use dc, and the user has not asked for restarts. After it
        /// may have written files, not even a lost node or a preemption runs it again.
        protects_files: bool = false, section 0x8020 "protects-files" StoredFormat;
        /// Whether the user has not asked for restarts, so that dc makes only those that it knows to be harmless.
        has_default_restarts: bool = false, section 0x8021 "default-restarts" StoredFormat;
        /// Whether the job has [`NodeOptions::restart_files`], which a partial decoding leaves out.
        has_restart_files: bool = false, section 0x8022 "has-restart-files" StoredFormat;
    }
}

layouts! { StoredFormat;
    struct RetryGrowth if has_valid_factors else "factor" { mem_permille, time_permille }
    struct TimeLimitWarning if has_signal else "signal" { signal, leaders_only, before_ms }
    enum RankDistribution: u8, "distribution" { 0 => Cost, 1 => Block, 2 => Cyclic }
    enum MergeKind: u8, "kind of merge" {
        1 => Concat, 2 => Grid, 3 => GridRaw, 4 => GridPgm, 5 => Exec, 6 => Table, 7 => Sum, 8 => Mean, 9 => Min,
        10 => Max, 11 => GridNetCdf, 12 => Reduce,
    }
}

layout!(StoredFormat: RestartCauseSet, 1,
    |causes, w| w.u8(causes.bits()),
    |r| RestartCauseSet::from_bits(r.u8()?).ok_or(DecodeError::Unknown("cause of a restart")));

impl JobOptions {
    /// Whether the job cuts its blocks while it runs, and so gains subtasks.
    #[must_use]
    pub fn is_dynamic(&self) -> bool {
        !self.tile_grids.is_empty()
    }

    /// Whether a failed attempt is restarted only if its node reports that this is harmless. A kernel whose results go
    /// through dc needs no such report, since those of a failed attempt never count, nor does one with restart files.
    #[must_use]
    pub fn restarts_need_evidence(&self) -> bool {
        let has_results = !self.merges.is_empty() || self.streams.result_stdout || self.items.is_some();
        let expects_restarts = has_results || self.failure.has_restart_files;
        self.failure.protects_files || self.failure.has_default_restarts && !expects_restarts
    }

    /// Whether a gang's subtasks are divided anew by measured times.
    #[must_use]
    pub fn rebalances(&self) -> bool {
        !self.rebalance_neighbours.is_empty()
    }

    /// Whether the job's blocks or their ranks change while it runs.
    #[must_use]
    pub fn balances_itself(&self) -> bool {
        self.is_dynamic() || self.rebalances()
    }
}

/// A long list that copies of the options share: its items, up to the section's end.
struct SharedListLayout;

impl<T> ByteLayout<Arc<[T]>> for SharedListLayout
where
    StoredFormat: ByteLayout<T>,
{
    const BYTES_MIN: usize = 0;

    fn put(items: &Arc<[T]>, w: &mut ByteWriter) {
        items.iter().for_each(|item| StoredFormat::put(item, w));
    }

    fn get(r: &mut ByteReader<'_>) -> Result<Arc<[T]>, DecodeError> {
        <ItemsToEnd<StoredFormat> as ByteLayout<Vec<T>>>::get(r).map(Arc::from)
    }
}

struct PositiveU32Layout;
layout!(PositiveU32Layout: u32, 4,
    |number, w| w.u32(*number),
    |r| Some(r.u32()?).filter(|number| *number > 0).ok_or(DecodeError::Invalid("value of an option")));

fn has_valid_factors(growth: &RetryGrowth) -> bool {
    RetryGrowth::is_valid_factor(growth.mem_permille) && RetryGrowth::is_valid_factor(growth.time_permille)
}

fn has_signal(warning: &TimeLimitWarning) -> bool {
    warning.signal != 0
}

/// The factors, in thousandths, by which memory and time requests grow after an attempt ran out of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RetryGrowth {
    pub mem_permille: u32,
    pub time_permille: u32,
}

impl RetryGrowth {
    /// Whether a growth factor is valid: 1, or large enough to reach a node's memory in a few attempts.
    #[must_use]
    pub fn is_valid_factor(permille: u32) -> bool {
        matches!(permille, 1000 | 1100..=100_000)
    }

    #[must_use]
    pub fn grows_memory(self) -> bool {
        self.mem_permille > 1000
    }
}

impl Default for RetryGrowth {
    fn default() -> Self {
        Self { mem_permille: 1000, time_permille: 1500 }
    }
}

/// A signal that warns a job's ranks before its time limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimeLimitWarning {
    pub signal: u8,
    /// Whether to signal only the ranks' first processes, not their process groups.
    pub leaders_only: bool,
    /// How long before the time limit the signal is sent, in ms.
    pub before_ms: u64,
}

/// The maximum size of a result that is merged into a table.
pub const TABLE_RESULT_BYTES_MAX: usize = 1 << 20;

/// A file that results are merged into.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MergeTarget {
    pub kind: MergeKind,
    /// The absolute path of the file; if [`MergeKind::is_command`], the command.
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
    /// As a text table, with a row for each subtask. The file name's extension selects the format, as for the following
    /// kinds.
    Table = 6,
    /// As one array, added element by element.
    Sum = 7,
    Mean = 8,
    /// As one array of the smallest elements.
    Min = 9,
    Max = 10,
    /// Like `Grid`, as a variable of a NetCDF file.
    GridNetCdf = 11,
    /// As lines, sorted by key, through a reducer.
    Reduce = 12,
}

impl MergeKind {
    /// Whether results go to a command, and not into a file.
    #[must_use]
    pub fn is_command(self) -> bool {
        matches!(self, Self::Exec | Self::Reduce)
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

    /// Whether this kind existed in the first version of the job record.
    pub(super) fn is_in_first_version(self) -> bool {
        matches!(self, Self::Concat | Self::Grid)
    }
}
