//! Run times learned from earlier runs of a kernel: read when a job starts, extended when it ends. They are only hints:
//! the job runs whatever is wrong with them.

mod apply;
mod cell_costs;
mod detached;
mod mesh;
mod save;
mod times;

pub(crate) use apply::apply_learned_times;
pub(crate) use cell_costs::CellCosts;
pub(crate) use mesh::{MeshCostFile, scaled_costs};
pub(crate) use save::{
    LearnedSplitAdvice, LearnedSplitOptions, LearnedSplitSaving, SlowNode, TimingSaveOutcome,
    check_save_cost_target, write_stored_cost,
};

use crate::process_env::ProcessEnv;
use dc_domain::Domain;
use dc_job::cost::{CostModel, makespan};
use dc_model::job::{ContentHash, JobRecord};
use dc_model::{CostSums, Topology};
use dc_spool::cost::{CostDir, CostKey, CostStoreError, KernelCost};
use dc_sys::hash::hash64;
use std::time::{SystemTime, UNIX_EPOCH};
use times::SubtaskTimesFile;

/// Runs whose ranks ran for less than this in total are not learned from: they measure mostly overhead, and
/// should not wait for a file.
const LEARNED_RUN_NS_MIN: u64 = 100_000_000;
/// The most observations that timings from earlier runs count as in the cost model, so that the current run's own soon
/// outweigh them.
const PRIOR_OBSERVATIONS_MAX: u64 = 16;
/// The most cells of a domain that is kept in memory for saving timings at the end of the run. A larger domain is read
/// again.
const COPIED_DOMAIN_CELLS_MAX: u64 = 1 << 24;
/// The mean subtask run time below which timings are not stored, because they show mostly launch overhead.
const MEAN_SUBTASK_NS_MIN: u64 = 10_000_000;

/// Which earlier runs a prediction is based on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum PredictionSource {
    /// The same kernel, on this node, with these arguments.
    Same,
    /// The same kernel, on this node, with other arguments.
    OtherArguments,
    /// The same kernel, on another node.
    OtherNode,
}

impl PredictionSource {
    #[must_use]
    pub(crate) fn json_name(self) -> &'static str {
        match self {
            Self::Same => "same",
            Self::OtherArguments => "other_arguments",
            Self::OtherNode => "other_node",
        }
    }
}

/// A kernel's timings from earlier runs.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct KernelTimings {
    pub model: CostModel,
    /// Which earlier runs the timings come from.
    pub source: PredictionSource,
    pub observations: u64,
    /// Time of the latest observed run, in seconds since 1970.
    pub last_s: u64,
    /// Each subtask's time in ns, if these subtasks or their cells were measured; it replaces `model`.
    pub subtask_ns: Vec<u64>,
    /// How much longer the whole job takes than its subtasks account for, in ns.
    pub extra_ns: u64,
}

/// Loads a kernel's timings from earlier runs, and stores new ones.
#[derive(Debug)]
pub(crate) struct KernelTimingStore {
    dir: Option<CostDir>,
    /// Hash of the kernel and of the program that it runs.
    kernel: ContentHash,
    /// The node's hardware, as hwloc describes it.
    shape: String,
    arguments: u64,
    /// Timings from earlier runs; `None` for a new kernel.
    pub timings: Option<KernelTimings>,
    /// Why the stored times cannot be used.
    pub error: Option<CostStoreError>,
    times: Option<SubtaskTimesFile>,
    domain: Option<Domain>,
    mesh: Option<Domain>,
    /// The options for splitting the domain by measured times, and how many of the job's blocks run at once.
    pub learnable: Option<(LearnedSplitOptions, u32)>,
}

impl KernelTimingStore {
    /// Loads the stored timings of a job's kernel.
    #[must_use]
    pub(crate) fn load(
        record: &JobRecord,
        domain: Option<&Domain>,
        topology: &Topology,
        at: &ProcessEnv,
    ) -> Self {
        let dir = cost_directory(at);
        let kernel = hash_programs_and_scale(record, domain);
        let unit = CostUnit::from_record(record);
        let shape = describe_node_hardware(topology);
        let old = hash_job_arguments(record);
        let arguments = unit.key(old);
        let stored = match &dir {
            Some(dir) => dir.read(kernel),
            None => Ok(None),
        };
        let (found, read_error) = match stored {
            Ok(found) => (found, None),
            Err(error) => (None, Some(error)),
        };
        // The node is identified only if times are stored: otherwise the job starts sooner.
        let timings = found.and_then(|cost| {
            let node = node_speed_key(&shape);
            closest_timings(&cost, unit, &[CostKey { node, arguments }, CostKey { node, arguments: old }])
        });
        let times = SubtaskTimesFile::for_job(record, at).map(|it| it.with_cells(record, domain));
        let copy = domain
            .filter(|it| {
                times::job_grid_identity(record).is_some()
                    && it.full_block().area() <= COPIED_DOMAIN_CELLS_MAX
            })
            .cloned();
        let mut learning = Self {
            dir,
            kernel,
            shape,
            arguments,
            timings,
            error: read_error,
            times,
            domain: copy,
            mesh: domain.filter(|it| it.mesh_origin().is_some()).cloned(),
            learnable: None,
        };
        if times::has_distinct_subtasks(record) {
            learning.load_subtask_times(record, domain);
        }
        learning
    }

    /// Loads the stored times of individual subtasks. They replace the cost model's timings, unless they come from runs
    /// that are less like this one.
    fn load_subtask_times(&mut self, record: &JobRecord, domain: Option<&Domain>) {
        let found = match self.times.as_ref().map(SubtaskTimesFile::read) {
            Some(Ok(found)) if found.has_failed_prediction => return self.timings = None,
            Some(Ok(found)) => found,
            Some(Err(error)) if self.timings.is_none() => return self.error = Some(error),
            _ => return,
        };
        let Some(subtask_ns) = times::predict_subtask_times(&found, record, domain) else { return };
        // Detached jobs give no key.
        let source = match (
            [0, node_speed_key(&self.shape)].contains(&found.node_key),
            found.arguments_key == self.arguments,
        ) {
            (true, true) => PredictionSource::Same,
            (true, false) => PredictionSource::OtherArguments,
            (false, _) => PredictionSource::OtherNode,
        };
        if self.timings.as_ref().is_none_or(|timings| source <= timings.source) {
            let model =
                self.timings.take().filter(|timings| timings.source == source).map(|timings| timings.model);
            let (model, observations) =
                (model.unwrap_or_default(), found.runs.iter().map(|run| run.len() as u64).sum());
            let (last_s, extra_ns) = (found.last_run_end_s, found.extra_ns);
            self.timings = Some(KernelTimings { model, source, observations, last_s, subtask_ns, extra_ns });
        }
    }

    /// The cost model to start with. Uses only timings of the same kernel, node and arguments.
    #[must_use]
    pub(crate) fn initial_cost_model(&self) -> CostModel {
        match &self.timings {
            Some(KernelTimings { model, source: PredictionSource::Same, .. }) => {
                let mut model = model.clone();
                model.limit_weight(PRIOR_OBSERVATIONS_MAX);
                model
            }
            _ => CostModel::default(),
        }
    }

    /// Stores a run's timings, unless the run was too short.
    ///
    /// # Errors
    /// If the timings cannot be written. Nothing depends on them.
    pub(crate) fn save_cost_model(&self, measured: &CostModel, ran_ns: u64) -> Result<(), CostStoreError> {
        let Some(dir) =
            self.dir.as_ref().filter(|_| measured.observations() > 0 && ran_ns >= LEARNED_RUN_NS_MIN)
        else {
            return Ok(());
        };
        let key = CostKey { node: node_speed_key(&self.shape), arguments: self.arguments };
        dir.add(self.kernel, key, measured.sums(), now_unix_s())
    }
}

pub(crate) fn cost_directory(at: &ProcessEnv) -> Option<CostDir> {
    CostDir::of_user(|name| at.var(name).map(std::ffi::OsStr::to_owned))
}

fn now_unix_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

/// The makespan when the longest subtasks start first.
fn longest_first_makespan_ns(times_ns: &[u64], slots: u32) -> u64 {
    let mut sorted = times_ns.to_vec();
    sorted.sort_unstable_by(|a, b| b.cmp(a));
    u64::try_from(makespan(sorted, slots)).unwrap_or(u64::MAX)
}

/// Whether a change in run time saves at least 5 % and at least 0.1 s.
fn is_significant_saving(before_ns: u64, after_ns: u64) -> bool {
    before_ns.saturating_sub(after_ns) >= (before_ns / 20).max(100_000_000)
}

/// The unit in which subtask costs are counted. Times measured in one unit say nothing about the other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CostUnit {
    /// Subtasks of equal cost, 1 each.
    Subtasks,
    /// Cells, of a domain or a list.
    Cells,
}

impl CostUnit {
    fn from_record(record: &JobRecord) -> Self {
        let is_plain = record.domain.is_none() && record.subtasks.iter().all(|subtask| subtask.cells == 1);
        if is_plain { Self::Subtasks } else { Self::Cells }
    }

    /// Infers the cost unit from stored sums: `Subtasks` if every subtask cost 1, and otherwise `Cells`.
    fn from_sums(sums: &CostSums) -> Self {
        let weight = u128::from(sums.weight);
        if sums.shift == 0 && sums.x == weight && sums.xx == weight { Self::Subtasks } else { Self::Cells }
    }

    /// Combines the hash of the kernel's arguments with this cost unit, into the key under which timings are stored.
    fn key(self, arguments: u64) -> u64 {
        match self {
            Self::Subtasks => hash64(&[&arguments.to_le_bytes()[..], b"subtasks"].concat()),
            Self::Cells => hash64(&[&arguments.to_le_bytes()[..], b"cells"].concat()),
        }
    }
}

/// Returns the stored timings that best match this run: those under one of `keys` (this node and these arguments), else
/// this node's with any arguments, else those of all other nodes.
fn closest_timings(cost: &KernelCost, unit: CostUnit, keys: &[CostKey]) -> Option<KernelTimings> {
    let sources: [(PredictionSource, &dyn Fn(CostKey) -> bool); 3] = [
        (PredictionSource::Same, &|other| keys.contains(&other)),
        (PredictionSource::OtherArguments, &|other| keys.iter().any(|key| other.node == key.node)),
        (PredictionSource::OtherNode, &|_| true),
    ];
    sources.into_iter().find_map(|(source, is_meant)| {
        let mut model = CostModel::default();
        let mut last_s = 0;
        let of_unit = cost.entries.iter().filter(|entry| CostUnit::from_sums(&entry.sums) == unit);
        for entry in of_unit.filter(|entry| is_meant(entry.key)) {
            model.add(&CostModel::from(entry.sums));
            last_s = last_s.max(entry.last_s);
        }
        let observations = model.observations();
        if observations == 0 {
            return None;
        }
        Some(KernelTimings { model, source, observations, last_s, subtask_ns: Vec::new(), extra_ns: 0 })
    })
}

/// Hashes what determines a node's speed: its name, its topology and its processor. A name alone says little where
/// containers get a new one each time, and a processor alone says little where two nodes share a home directory.
fn node_speed_key(shape: &str) -> u64 {
    hash64(format!("{shape}\n{}", processor_id()).as_bytes())
}

fn describe_node_hardware(topology: &Topology) -> String {
    format!(
        "{}\n{} cores, {} threads, {} NUMA domains",
        topology.host,
        topology.cores.len(),
        topology.cpus().iter().count(),
        topology.numa.len()
    )
}

/// Hashes the programs that the job's run times depend on: the kernel, and all other programs that ranks run.
fn hash_job_programs(record: &JobRecord) -> ContentHash {
    if record.programs.is_empty() {
        return record.kernel.hash;
    }
    let files = std::iter::once(&record.kernel).chain(&record.programs);
    let hashes: Vec<u8> = files.flat_map(|file| file.hash.0.to_le_bytes()).collect();
    dc_sys::hash::identify_bytes(&record.kernel.path, &hashes).hash
}

/// Large weights, as of a saved cost, have a scale of their own: times for a unit of them hold for no other file.
fn hash_programs_and_scale(record: &JobRecord, domain: Option<&Domain>) -> ContentHash {
    const MEAN_WEIGHT_MAX: u64 = 256;
    let (programs, is_scaled) =
        (hash_job_programs(record), |it: &Domain| it.cost() / it.effective_cells() > MEAN_WEIGHT_MAX);
    match record.domain.as_ref().filter(|_| domain.is_some_and(is_scaled)) {
        Some(grid) => times::name_of(&[programs, grid.file.hash].map(|hash| hash.0.to_le_bytes()).concat()),
        None => programs,
    }
}

/// Hashes the arguments that all subtasks share, and the cores per subtask.
fn hash_job_arguments(record: &JobRecord) -> u64 {
    let mut bytes = Vec::with_capacity(256);
    for arg in record.argv.iter().skip(1) {
        bytes.extend_from_slice(arg);
        bytes.push(0);
    }
    bytes.extend_from_slice(&record.options.cores.to_le_bytes());
    hash64(&bytes)
}

/// Identifies the processor by the short sysfs file with its family, model and features; empty without one. Reading
/// /proc/cpuinfo takes milliseconds on large machines.
fn processor_id() -> String {
    let paths =
        ["/sys/devices/system/cpu/modalias", "/sys/devices/system/cpu/cpu0/regs/identification/midr_el1"];
    paths.iter().filter_map(|path| std::fs::read_to_string(path).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(ns: u64) -> dc_model::CostSums {
        let mut model = CostModel::default();
        model.observe(10, ns);
        model.sums()
    }

    #[test]
    fn closest_matching_timings_are_chosen() {
        let key = |node, arguments| CostKey { node, arguments };
        let mut cost = KernelCost::new(ContentHash(1));
        let choose = |cost: &KernelCost, key| closest_timings(cost, CostUnit::Cells, &[key]);
        assert_eq!(choose(&cost, key(1, 1)), None);
        cost.add(key(2, 1), measured(100), 5);
        let timings = |cost: &KernelCost, key| choose(cost, key).unwrap();
        assert_eq!(timings(&cost, key(1, 1)).source, PredictionSource::OtherNode);
        cost.add(key(1, 2), measured(200), 6);
        cost.add(key(1, 3), measured(400), 7);
        let other = timings(&cost, key(1, 1));
        assert_eq!(
            (other.source, other.observations, other.last_s),
            (PredictionSource::OtherArguments, 2, 7)
        );
        assert_eq!(other.model.predict_ns(10), Some(300));
        cost.add(key(1, 1), measured(800), 4);
        let same = timings(&cost, key(1, 1));
        assert_eq!((same.source, same.model.predict_ns(10)), (PredictionSource::Same, Some(800)));
    }

    #[test]
    fn per_subtask_timings_are_not_used_for_cells() {
        let key = |arguments| CostKey { node: 1, arguments };
        let mut cost = KernelCost::new(ContentHash(1));
        let mut model = CostModel::default();
        model.observe(1, 1_000_000_000);
        model.observe(1, 3_000_000_000);
        cost.add(key(1), model.sums(), 5);
        assert_eq!(closest_timings(&cost, CostUnit::Cells, &[key(1)]), None);
        let timings = closest_timings(&cost, CostUnit::Subtasks, &[key(7), key(1)]).unwrap();
        assert_eq!(
            (timings.source, timings.model.predict_ns(1)),
            (PredictionSource::Same, Some(2_000_000_000))
        );
        cost.add(key(2), measured(500), 6);
        assert_eq!(
            closest_timings(&cost, CostUnit::Cells, &[key(1)]).unwrap().model.predict_ns(10),
            Some(500)
        );
        assert_ne!(CostUnit::Cells.key(1), CostUnit::Subtasks.key(1));
    }
}
