//! Adds a complete run's times to those of earlier runs, and writes them out on request.

use super::times::{self, SubtaskTimesFile};
use super::{
    CellCosts, KernelTimingStore, MEAN_SUBTASK_NS_MIN, MeshCostFile, apply, is_significant_saving,
    longest_first_makespan_ns, node_speed_key, now_unix_s,
};
use crate::prepare::{JobSetupError, work};
use crate::process_env::ProcessEnv;
use crate::request::{DomainSplit, NewJobRequest, SubtaskSource};
use dc_client::report::JobReportBuilder;
use dc_domain::{CellInterpretation, Domain, DomainSelection};
use dc_job::cost_field;
use dc_job::cost_field::SplitConstraints;
use dc_model::cost::KernelMeasurements;
use dc_model::job::{DomainKind, JobRecord};
use dc_spool::cost::CostStoreError;
use dc_sys::files::{AtomicFile, escaped};
use std::collections::BTreeSet;
use std::io::{BufWriter, Write};
use std::path::Path;

/// A dynamic run on a mesh is learned from if it has taken this long for each cell, so that the fit adds little to it.
const MESH_CELL_NS_MIN: u64 = 50_000;

/// The options with which the user could have this job's domain split by measured times (`--split learned`).
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LearnedSplitOptions {
    split: String,
    area_max: Option<u64>,
    is_in_use: bool,
}

impl LearnedSplitOptions {
    pub(crate) fn for_job(job: &NewJobRequest) -> Option<Self> {
        let split = match job.work {
            _ if job.split_options.is_dynamic || job.options.node.rebalance => return None,
            SubtaskSource::Domain { split: DomainSplit::Default, .. } => "learned".to_owned(),
            SubtaskSource::Domain { split: DomainSplit::Auto, .. } => "learned:auto".to_owned(),
            SubtaskSource::Domain { split: DomainSplit::Blocks(blocks), .. } => format!("learned:{blocks}"),
            _ => return None,
        };
        Some(Self { split, area_max: job.split_options.area_max, is_in_use: job.split_options.is_learned })
    }
}

/// The time that splitting the domain by measured times (`--split learned`) saves, as far as those times prove it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LearnedSplitSaving {
    /// The value of `--split`.
    pub split: String,
    pub predicted_ns: u64,
    pub saved_ns: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum LearnedSplitAdvice {
    Proven(LearnedSplitSaving),
    /// Only the fitted field says that this value of `--split` is faster.
    Untried {
        split: String,
    },
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct SlowNode {
    pub name: String,
    /// Its time for the same work, over that of the median node.
    pub slowdown: f64,
}

/// The outcome of saving a run's timings.
#[derive(Default, Debug)]
pub(crate) struct TimingSaveOutcome {
    pub advice: Option<LearnedSplitAdvice>,
    pub slow_nodes: Vec<SlowNode>,
    /// Why the timings could not be stored.
    pub store_error: Option<CostStoreError>,
    /// Why the file of `--save-cost` was not written.
    pub save_cost_error: Option<JobSetupError>,
}

impl KernelTimingStore {
    /// Saves the subtask timings of a job whose subtasks are all done. `host` names a cluster's node.
    pub(crate) fn save_subtask_times(
        &mut self,
        record: &JobRecord,
        account: &JobReportBuilder,
        host: &dyn Fn(u32) -> String,
        save: Option<&Path>,
    ) -> TimingSaveOutcome {
        let mut outcome = TimingSaveOutcome::default();
        let wall_ns = account.core_ns() / u64::from(record.options.ranks.max(1));
        let is_wanted = |mesh: &mut Domain| {
            let teaches = record.options.is_dynamic() && wall_ns / u64::from(mesh.nx()) >= MESH_CELL_NS_MIN;
            save.is_some() || teaches || mesh.mesh_origin().is_some_and(|it| it.learns_cost)
        };
        if let Some(mesh) = self.mesh.take_if(is_wanted) {
            let file = self.dir.as_ref().and_then(|dir| MeshCostFile::for_job(dir, record, &mesh));
            outcome.store_error =
                file.and_then(|it| it.add_run(record, &mesh, &account.subtask_timings()).err());
            let costs = || CellCosts::of_mesh(record, &mesh, self.dir.as_ref());
            outcome.save_cost_error = save.and_then(|file| write_cell_costs(file, record, &costs()).err());
            return outcome;
        }
        let Some(times) =
            self.times.take().filter(|_| save.is_some() || times::has_distinct_subtasks(record))
        else {
            outcome.save_cost_error =
                save.map(|_| JobSetupError::Cost(apply::too_large_message("--save-cost")));
            return outcome;
        };
        let took = account.subtask_timings();
        let sum_ns = took.iter().fold(0, |sum, it| it.ns.saturating_add(sum));
        // No later run has the blocks of a dynamic split, so they say something only about a grid.
        let is_worth_keeping = !record.options.balances_itself()
            || record.options.is_dynamic() && times::job_grid_identity(record).is_some();
        let is_significant = !took.is_empty()
            && (save.is_some() || sum_ns / took.len() as u64 >= MEAN_SUBTASK_NS_MIN && is_worth_keeping);
        if !is_significant && save.is_none() {
            return outcome;
        }
        let domain = self.domain.take().or_else(|| reread_unchanged_domain(record));
        let times = times.with_cells(record, domain.as_ref());
        let (mut measurements, is_writable) = match times.read() {
            Ok(measurements) => (measurements, true),
            Err(error) => (KernelMeasurements::default(), matches!(error, CostStoreError::Damaged(_))),
        };
        if is_significant && domain.is_some() == times::job_grid_identity(record).is_some() {
            let mut run = times::to_stored_timings(record, &took, host);
            match &domain {
                Some(domain) => {
                    if record.options.is_dynamic() {
                        let regions = record.options.tile_grids.len();
                        let samples = took.iter().filter(|it| it.subtask.index() < regions).count();
                        run = cost_field::dynamic_run(domain, run, samples);
                    }
                    times.add_grid_run(&mut measurements, domain, run);
                    outcome.slow_nodes =
                        slow_nodes(&measurements, domain, took.iter().map(|it| it.node), host);
                }
                None => measurements.add_run(run),
            }
            measurements.node_key = node_speed_key(&self.shape);
            measurements.arguments_key = self.arguments;
            measurements.last_run_end_s = now_unix_s();
            let spans = account.wall_and_busiest_ns();
            if let Some((wall_ns, busy_ns)) = spans {
                measurements.extra_ns = wall_ns.saturating_sub(busy_ns);
            }
            outcome.store_error = if is_writable { times.write(&measurements).err() } else { None };
            let is_stored = is_writable && outcome.store_error.is_none() && self.dir.is_some();
            outcome.advice = domain
                .as_ref()
                .zip(spans)
                .filter(|_| is_stored)
                .and_then(|(it, spans)| self.advise_learned_split(&measurements, record, it, spans.0));
        }
        outcome.save_cost_error =
            save.and_then(|file| write_cost_file(file, &measurements, record, domain.as_ref()).err());
        outcome
    }

    fn advise_learned_split(
        &self,
        measurements: &KernelMeasurements,
        record: &JobRecord,
        domain: &Domain,
        wall_ns: u64,
    ) -> Option<LearnedSplitAdvice> {
        let (LearnedSplitOptions { split, area_max, is_in_use }, slots) = self.learnable.clone()?;
        let blocks = cost_field::split_by_cost_field(
            measurements,
            domain,
            &times::subtask_blocks(record),
            SplitConstraints { slots, area_max },
        )?;
        let slowdown = cost_field::node_slowdowns(measurements, domain).into_values().fold(1.0, f64::max);
        let wall_with = |times_ns: Vec<u64>| {
            let longest_ns = (longest_first_makespan_ns(&times_ns, slots) as f64 * slowdown) as u64;
            (longest_ns / u64::from(record.options.cores.max(1))).saturating_add(measurements.extra_ns)
        };
        if let Some(predicted_ns) =
            cost_field::proven_block_times(measurements, domain, &blocks).map(wall_with)
            && is_significant_saving(wall_ns, predicted_ns)
        {
            let saving = LearnedSplitSaving { split, predicted_ns, saved_ns: wall_ns - predicted_ns };
            return Some(LearnedSplitAdvice::Proven(saving));
        }
        let fitted_ns = wall_with(cost_field::predict_block_times(measurements, domain, &blocks)?);
        if is_in_use || !is_significant_saving(wall_ns, fitted_ns) {
            return None;
        }
        Some(LearnedSplitAdvice::Untried { split })
    }
}

fn slow_nodes(
    measurements: &KernelMeasurements,
    domain: &Domain,
    nodes: impl Iterator<Item = u32>,
    host: &dyn Fn(u32) -> String,
) -> Vec<SlowNode> {
    let nodes: BTreeSet<u32> = nodes.collect();
    if nodes.len() < 2 {
        return Vec::new();
    }
    let slowdowns = cost_field::node_slowdowns(measurements, domain);
    let slow = |name: String| Some(SlowNode { slowdown: *slowdowns.get(&times::node_key(&name))?, name });
    nodes.into_iter().map(host).filter_map(slow).filter(|it| it.slowdown > 1.0).collect()
}

/// Rereads the job's domain; `None` unless its file is unchanged.
fn reread_unchanged_domain(record: &JobRecord) -> Option<Domain> {
    let grid = times::job_grid_identity(record).filter(|grid| dc_domain::file::is_stored(&grid.file.path))?;
    let meaning =
        if grid.kind == DomainKind::Mask { CellInterpretation::Mask } else { CellInterpretation::Weights };
    let selection = if grid.selection.is_empty() {
        DomainSelection::default()
    } else {
        DomainSelection::parse(&grid.selection).ok()?
    };
    let found = work::read_domain(&grid.file.path, meaning, selection).ok()?;
    if found.file.has_same_content(&grid.file) { Some(found.domain) } else { None }
}

/// Refuses a file for `--save-cost` that could not be written after the run.
pub(crate) fn check_save_cost_target(
    file: &Path,
    record: &JobRecord,
    at: &ProcessEnv,
) -> Result<(), JobSetupError> {
    SubtaskTimesFile::for_job(record, at)
        .ok_or_else(|| JobSetupError::Cost(apply::too_large_message("--save-cost")))?;
    AtomicFile::for_target(file)
        .map(drop)
        .map_err(|error| JobSetupError::Cost(format!("--save-cost: {error}")))
}

/// Writes the costs measured by earlier runs to the file of `--save-cost`.
pub(crate) fn write_stored_cost(
    file: &Path,
    record: &JobRecord,
    domain: Option<&Domain>,
    at: &ProcessEnv,
) -> Result<(), JobSetupError> {
    if let Some(mesh) = domain.filter(|it| it.mesh_origin().is_some()) {
        return write_cell_costs(file, record, &CellCosts::load(record, mesh, at));
    }
    let measurements = SubtaskTimesFile::for_job(record, at)
        .map(|times| times.with_cells(record, domain).read())
        .transpose();
    let measurements = measurements.map_err(|error| JobSetupError::Cost(format!("--save-cost: {error}")))?;
    write_cost_file(
        file,
        &measurements.unwrap_or_default(),
        record,
        domain.filter(|_| times::job_grid_identity(record).is_some()),
    )
}

fn write_cost_file(
    file: &Path,
    measurements: &KernelMeasurements,
    record: &JobRecord,
    domain: Option<&Domain>,
) -> Result<(), JobSetupError> {
    let seconds = times::predict_subtask_times(measurements, record, domain).ok_or_else(unmeasured)?;
    if let Some(domain) = domain {
        return write_cell_costs(file, record, &CellCosts::of_grid(domain, measurements.cost_field.as_ref()));
    }
    write_file(file, |out| {
        let mut all = seconds.iter().zip(record.subtasks.iter());
        all.try_for_each(|(ns, subtask)| writeln!(out, "{:.6}", *ns as f64 * f64::from(subtask.cores) / 1e9))
    })
}

fn write_cell_costs(file: &Path, record: &JobRecord, costs: &CellCosts<'_>) -> Result<(), JobSetupError> {
    let is_netcdf = file.extension().is_some_and(|it| it.eq_ignore_ascii_case("nc"));
    match record.domain.as_ref().filter(|_| is_netcdf) {
        _ if !costs.are_measured => Err(unmeasured()),
        Some(identity) => {
            let bytes = costs.to_netcdf(identity).map_err(|why| failed(&why))?;
            write_file(file, |out| out.write_all(&bytes))
        }
        None => write_file(file, |out| costs.write_npy(out)),
    }
}

fn write_file(
    file: &Path,
    write: impl FnOnce(&mut BufWriter<&mut AtomicFile>) -> std::io::Result<()>,
) -> Result<(), JobSetupError> {
    let mut new = AtomicFile::for_target(file).map_err(|error| failed(&error))?;
    let mut out = BufWriter::new(&mut new);
    let written = write(&mut out).and_then(|()| out.flush());
    written.map_err(|error| failed(&format!("cannot write {}: {error}", escaped(file))))?;
    drop(out);
    new.commit_target().map_err(|error| failed(&error))
}

fn failed(why: &dyn std::fmt::Display) -> JobSetupError {
    JobSetupError::Cost(format!("--save-cost: {why}"))
}

fn unmeasured() -> JobSetupError {
    failed(&"no times of this job are known; it must run to its end once, an MPI job with --mpi-time")
}
