//! The times of single subtasks in the last runs of a kernel on one domain or list.

use super::{CostUnit, cost_directory, hash_job_arguments, hash_job_programs};
use crate::process_env::ProcessEnv;
use dc_client::report::{AttemptLocation, SubtaskTiming};
use dc_domain::{Domain, effective_cells_hash};
use dc_job::cost_field;
use dc_model::cost::{KernelMeasurements, RankTiming, TIMINGS_MAX};
use dc_model::job::{ContentHash, DomainIdentity, JobRecord};
use dc_model::{GridBlock, Subtask};
use dc_spool::cost::{CostDir, CostStoreError};
use dc_sys::hash::{hash64, identify_bytes};
use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The file that stores a job's per-subtask timings.
#[derive(Clone, Debug)]
pub(crate) struct SubtaskTimesFile {
    pub(super) dir: Option<CostDir>,
    pub(super) name: ContentHash,
    /// For a grid: the name that follows from its file, under which earlier releases have stored its times.
    pub(super) name_by_file: Option<ContentHash>,
    pub(super) arguments: u64,
}

impl SubtaskTimesFile {
    /// Returns the timings file for a job, or `None` if the job is too large for per-subtask timings.
    pub(crate) fn for_job(record: &JobRecord, at: &ProcessEnv) -> Option<Self> {
        let mut key = hash_job_programs(record).0.to_le_bytes().to_vec();
        match job_grid_identity(record) {
            _ if record.subtasks.len() as usize > TIMINGS_MAX => return None,
            Some(grid) if u64::from(grid.nx) * u64::from(grid.ny) > cost_field::COST_FIELD_CELLS_MAX => {
                return None;
            }
            Some(grid) => {
                key.extend(grid.file.hash.0.to_le_bytes());
                key.push(grid.kind as u8);
                key.extend(grid.selection.as_bytes());
            }
            // A list may be edited, and its lines name files by relative paths.
            None => {
                key.extend(record.domain.iter().flat_map(|domain| domain.file.hash.0.to_le_bytes()));
                key.extend(hash_job_arguments(record).to_le_bytes());
                key.extend(record.cwd.as_os_str().as_bytes());
                key.extend(
                    record
                        .subtasks
                        .iter()
                        .take(1)
                        .filter(|it| is_anonymous(it))
                        .flat_map(|_| record.subtasks.len().to_le_bytes()),
                );
            }
        }
        let arguments = CostUnit::from_record(record).key(hash_job_arguments(record));
        Some(Self { dir: cost_directory(at), name: name_of(&key), name_by_file: None, arguments })
    }

    /// Ties the times of a grid to its effective cells, so that another file with the same cells finds them.
    #[must_use]
    pub(crate) fn with_cells(self, record: &JobRecord, domain: Option<&Domain>) -> Self {
        let grid = job_grid_identity(record).filter(|_| self.name_by_file.is_none());
        let Some((grid, domain)) = grid.zip(domain) else { return self };
        let (programs, cells) = (hash_job_programs(record).0, effective_cells_hash(domain));
        let name = name_of(&[&programs.to_le_bytes()[..], &cells.to_le_bytes(), &[grid.kind as u8]].concat());
        Self { name, name_by_file: Some(self.name), ..self }
    }

    fn read_named(&self, name: ContentHash) -> Result<Option<KernelMeasurements>, CostStoreError> {
        match &self.dir {
            Some(dir) => dir.read_times(name),
            None => Ok(None),
        }
    }

    fn write_named(
        &self,
        name: ContentHash,
        measurements: &KernelMeasurements,
    ) -> Result<(), CostStoreError> {
        match &self.dir {
            Some(dir) => dir.write_times(name, measurements),
            None => Ok(()),
        }
    }

    fn name_for_arguments(&self, arguments: u64) -> ContentHash {
        name_of(&[&self.name.0.to_le_bytes()[..], &arguments.to_le_bytes()].concat())
    }

    /// Reads the timings; empty if nothing was measured.
    pub(crate) fn read(&self) -> Result<KernelMeasurements, CostStoreError> {
        let found = match (self.read_named(self.name)?, self.name_by_file) {
            (Some(shared), _) if depends_on_arguments(&shared) => {
                self.read_named(self.name_for_arguments(self.arguments))?
            }
            (None, Some(name)) => self.read_named(name)?,
            (shared, _) => shared,
        };
        Ok(found.unwrap_or_default())
    }

    pub(crate) fn write(&self, measurements: &KernelMeasurements) -> Result<(), CostStoreError> {
        match self.read_named(self.name) {
            Ok(Some(shared)) if depends_on_arguments(&shared) => self.write_apart(measurements),
            _ => self.write_named(self.name, measurements),
        }
    }

    /// Adds a run with this file's arguments. If it shows that they matter, the earlier runs are stored apart.
    pub(crate) fn add_grid_run(
        &self,
        measurements: &mut KernelMeasurements,
        domain: &Domain,
        run: Vec<RankTiming>,
    ) {
        if measurements.arguments_key != self.arguments
            && cost_field::contradicts_earlier_runs(measurements, domain, &run)
        {
            // A failure shows when this run's times are written.
            let _ = self.write_apart(&std::mem::take(measurements));
        }
        cost_field::learn_from_run(measurements, domain, run);
        measurements.arguments_key = self.arguments;
    }

    /// Stores timings for their own arguments alone. All later ones are stored so too.
    fn write_apart(&self, measurements: &KernelMeasurements) -> Result<(), CostStoreError> {
        self.write_named(self.name_for_arguments(measurements.arguments_key), measurements)?;
        let last_run_end_s = measurements.last_run_end_s.max(1);
        self.write_named(self.name, &KernelMeasurements { last_run_end_s, ..KernelMeasurements::default() })
    }
}

pub(super) fn name_of(key: &[u8]) -> ContentHash {
    identify_bytes(Path::new(""), key).hash
}

/// Whether the file for all arguments only says that each set of arguments has its own.
fn depends_on_arguments(shared: &KernelMeasurements) -> bool {
    shared.runs.is_empty() && shared.last_run_end_s > 0
}

/// Whether a later run of the job can tell its subtasks apart, to match them with stored times.
pub(crate) fn has_distinct_subtasks(record: &JobRecord) -> bool {
    let first = record.subtasks.iter().next();
    record.options.mpi.is_some() || record.domain.is_some() || first.is_some_and(|it| !is_anonymous(it))
}

fn is_anonymous(subtask: &Subtask) -> bool {
    subtask.name.is_none() && subtask.args.iter().next().is_none()
}

/// Returns the identity of the job's domain, if it is a grid and all subtasks are cut from it.
pub(crate) fn job_grid_identity(record: &JobRecord) -> Option<&DomainIdentity> {
    let is_complete = record.first_program_subtask_count() == record.subtasks.len() as usize;
    record.domain.as_ref().filter(|domain| is_complete && !crate::prepare::work::is_mesh(domain))
}

pub(crate) fn subtask_blocks(record: &JobRecord) -> Vec<GridBlock> {
    record.subtasks.iter().filter_map(|subtask| subtask.block).collect()
}

/// Returns the key that identifies a subtask from run to run. Ranks of an MPI job and plain subtasks are identified by
/// their number.
fn subtask_timing_key(record: &JobRecord, id: usize, subtask: &Subtask) -> u64 {
    if record.options.mpi.is_some() || is_anonymous(subtask) {
        return id as u64;
    }
    let mut bytes = subtask.cells.to_le_bytes().to_vec();
    let name = subtask.name.as_deref().map(str::as_bytes);
    // A list without names numbers its lines, and a new line changes the numbers after it.
    let name =
        name.filter(|name| subtask.args.iter().next().is_none() || !name.iter().all(u8::is_ascii_digit));
    name.into_iter().chain(subtask.args.iter()).for_each(|word| bytes.extend([word, b"\0"].concat()));
    hash64(&bytes)
}

/// Each subtask's predicted time, in ns; `None` if less than half of them were measured.
pub(crate) fn predict_subtask_times(
    measurements: &KernelMeasurements,
    record: &JobRecord,
    domain: Option<&Domain>,
) -> Option<Vec<u64>> {
    measurements.runs.last()?;
    let on_one_core = match job_grid_identity(record) {
        Some(_) => cost_field::predict_block_times(measurements, domain?, &subtask_blocks(record))?,
        None => predict_list(measurements, record)?,
    };
    let each = |(ns, subtask): (u64, &Subtask)| {
        if subtask.cells == 0 { 0 } else { ns / u64::from(subtask.cores.max(1)) }
    };
    Some(on_one_core.into_iter().zip(record.subtasks.iter()).map(each).collect())
}

/// Predicts the times of a list's subtasks. A new subtask is assumed to take as long per cell as the others.
fn predict_list(measurements: &KernelMeasurements, record: &JobRecord) -> Option<Vec<u64>> {
    let newest: BTreeMap<u64, u64> =
        measurements.runs.iter().flatten().map(|timing| (timing.key, timing.ns)).collect();
    let find = |(id, subtask): (usize, &Subtask)| {
        (newest.get(&subtask_timing_key(record, id, subtask)).copied(), subtask.cells)
    };
    let all: Vec<(Option<u64>, u64)> = record.subtasks.iter().enumerate().map(find).collect();
    let found = || all.iter().filter_map(|(ns, cells)| Some(((*ns)? as f64, *cells as f64)));
    let with_cells = all.iter().filter(|(_, cells)| *cells > 0).count();
    if 2 * found().count() < with_cells {
        return None;
    }
    let cell_ns = found().map(|(ns, _)| ns).sum::<f64>() / found().map(|(_, cells)| cells).sum::<f64>();
    Some(all.iter().map(|(ns, cells)| ns.unwrap_or((cell_ns * *cells as f64) as u64)).collect())
}

pub(crate) fn node_key(node: &str) -> u64 {
    hash64(node.as_bytes())
}

pub(crate) fn empty_block_timing(node: &str, cpu: Option<u32>) -> RankTiming {
    let core_key = match cpu {
        Some(cpu) => hash64(format!("{node} {cpu}").as_bytes()),
        None => 0,
    };
    RankTiming { key: node_key(node), blocks: Vec::new(), ns: 0, core_key, may_be_slow_core: false }
}

/// Converts a run's times to their stored form. The blocks of one MPI rank share one time.
pub(crate) fn to_stored_timings(
    record: &JobRecord,
    took: &[SubtaskTiming],
    host: &dyn Fn(u32) -> String,
) -> Vec<RankTiming> {
    let has_blocks = job_grid_identity(record).is_some();
    let mut all: BTreeMap<u32, RankTiming> = BTreeMap::new();
    for (one, subtask) in took.iter().filter_map(|it| Some((it, record.subtasks.get(it.subtask)?))) {
        let cpu = match one.place {
            AttemptLocation::Cpu { cpu, .. } => Some(cpu),
            AttemptLocation::Rank(_) => None,
        };
        let group = if has_blocks && record.options.mpi.is_some() { one.rank.0 } else { one.subtask.0 };
        let timing = all.entry(group).or_insert_with(|| empty_block_timing(&host(one.node), cpu));
        if !has_blocks {
            timing.key = subtask_timing_key(record, one.subtask.index(), subtask);
        }
        timing.blocks.extend(subtask.block.filter(|_| has_blocks));
        timing.ns = timing.ns.saturating_add(one.ns.saturating_mul(subtask.cores.max(1).into()));
    }
    all.into_values().collect()
}
