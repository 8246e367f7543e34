//! The cost field: an estimate of each cell's cost from the measured times of blocks, and the split that follows from
//! it.
//!
//! Each run is compared with the current field (`noise.rs`). The field is refitted (`fit.rs`) only if noise and slow
//! cores do not explain the run, so a good split stays as it is. The fit uses floating point, but its result is stored
//! as integers, so all decisions based on it are exact.

mod cut;
mod dynamic_run;
mod explanations;
mod fit;
mod mesh;
mod nodes;
mod noise;
mod proven;
mod solve;

#[cfg(test)]
mod tests;

pub use cut::{SplitConstraints, split_by_cost_field};
use dc_domain::Domain;
use dc_model::GridBlock;
use dc_model::cost::{CostField, KernelMeasurements, RUNS_MAX, RankTiming};
pub use dynamic_run::dynamic_run;
pub use mesh::{PartTime, fit_mesh_factors};
pub use nodes::node_slowdowns;
pub use proven::proven_block_times;
use std::collections::BTreeMap;

/// The largest grid that gets a cost field, in cells. Splitting by the field takes about 3 bytes per cell.
pub const COST_FIELD_CELLS_MAX: u64 = 1 << 28;

/// By how much a field must predict worse than cells to count as wrong, as a standard deviation of logarithms.
const CONTRADICTION_MARGIN: f64 = 0.05;

/// The part of the worst error of equal cells that a field may make and stay in use, and the part below which it is
/// used again.
const TRUSTED_ERROR_SHARE: f64 = 0.55;
const REGAINED_TRUST_ERROR_SHARE: f64 = 0.2;

/// Adds a run's timings to a kernel's measurements, and refits the cost field if it does not explain them. A
/// dynamic run that maps the cost replaces all earlier runs.
pub fn learn_from_run(measurements: &mut KernelMeasurements, domain: &Domain, mut run: Vec<RankTiming>) {
    if dynamic_run::maps_cost(&run) {
        measurements.runs = vec![run];
        measurements.has_failed_prediction = false;
        return refit(measurements, domain, 0.0);
    }
    let verdict = noise::assess_run_noise(measurements, domain, &mut run);
    measurements.has_failed_prediction =
        !verdict.is_explained && has_prediction_failed(measurements, domain, &run);
    if !verdict.is_explained && predicts_worse_than_cells(measurements, domain, &run) {
        measurements.has_failed_prediction = true;
        measurements.runs.clear();
    }
    if measurements.runs.len() == RUNS_MAX && dynamic_run::maps_cost(&measurements.runs[0]) {
        measurements.runs.remove(1);
    }
    measurements.add_run(run);
    measurements.noise_permille = (verdict.noise * 1000.0).round() as u32;
    if !verdict.is_explained {
        refit(measurements, domain, verdict.noise);
    }
}

fn refit(measurements: &mut KernelMeasurements, domain: &Domain, noise: f64) {
    if domain.full_block().area() > COST_FIELD_CELLS_MAX {
        return;
    }
    let fit = |runs: &[Vec<RankTiming>]| match runs {
        [first, later @ ..] if dynamic_run::maps_cost(first) => {
            dynamic_run::scale_cost_field(domain, first, later, noise)
        }
        _ => fit::fit_cost_field(domain, runs, noise),
    };
    let mut fitted = fit(&measurements.runs);
    if fitted.is_contradictory && measurements.runs.len() > 1 {
        // The cost distribution has changed, for example with other arguments.
        measurements.runs.drain(..measurements.runs.len() - 1);
        fitted = fit(&measurements.runs);
    }
    (measurements.cost_field, measurements.startup_ns) = (Some(fitted.field), fitted.start_ns);
}

/// Whether the field has underestimated a block nearly as much as equal cells do.
fn has_prediction_failed(measurements: &KernelMeasurements, domain: &Domain, run: &[RankTiming]) -> bool {
    let worst = |errors: &[f64]| {
        let inverse = run.iter().zip(errors).map(|(it, error)| it.ns as f64 / error.exp()).sum::<f64>();
        let mean = (run.iter().map(|it| it.ns as f64).sum::<f64>() / inverse).ln();
        errors.iter().map(|error| error - mean).fold(0.0, f64::max)
    };
    let share =
        if measurements.has_failed_prediction { REGAINED_TRUST_ERROR_SHARE } else { TRUSTED_ERROR_SHARE };
    errors_by_field_and_cells(measurements, domain, run).is_some_and(|[by_field, by_cells]| {
        worst(&by_field) > share * worst(&by_cells) + CONTRADICTION_MARGIN
    })
}

fn predicts_worse_than_cells(measurements: &KernelMeasurements, domain: &Domain, run: &[RankTiming]) -> bool {
    let errors = errors_by_field_and_cells(measurements, domain, run);
    errors
        .map(|both| both.map(|it| noise::standard_deviation(&it)))
        .is_some_and(|[by_field, by_cells]| by_field > by_cells + CONTRADICTION_MARGIN)
}

fn errors_by_field_and_cells(
    measurements: &KernelMeasurements,
    domain: &Domain,
    run: &[RankTiming],
) -> Option<[Vec<f64>; 2]> {
    let by_field = BlockTimeEstimator::from_last_run(measurements, domain).filter(|it| it.field.is_some())?;
    let by_cells = BlockTimeEstimator { domain, field: None, start_ns: 0.0, unit_ns: 1.0 };
    Some([by_field, by_cells].map(|estimator| estimator.log_errors_on_equal_nodes(run)))
}

/// Whether a run has another cost field than the earlier ones: theirs predicts it worse than its cells do, or no field
/// explains both.
#[must_use]
pub fn contradicts_earlier_runs(
    measurements: &KernelMeasurements,
    domain: &Domain,
    run: &[RankTiming],
) -> bool {
    if measurements.runs.is_empty() || predicts_worse_than_cells(measurements, domain, run) {
        return !measurements.runs.is_empty();
    }
    if dynamic_run::maps_cost(run) {
        return false;
    }
    let (mut both, mut last_two) = (measurements.clone(), KernelMeasurements::default());
    learn_from_run(&mut both, domain, run.to_vec());
    measurements
        .runs
        .last()
        .into_iter()
        .map(Vec::as_slice)
        .chain([run])
        .for_each(|it| last_two.add_run(it.to_vec()));
    // Runs are also dropped when they have too many timings.
    both.runs.len() == 1 && last_two.runs.len() > 1
}

/// Predicts each block's time on one core, in ns: from the last run if it had the same blocks, else from the field and
/// for a usual node. Returns `None` before the first run.
#[must_use]
pub fn predict_block_times(
    measurements: &KernelMeasurements,
    domain: &Domain,
    blocks: &[GridBlock],
) -> Option<Vec<u64>> {
    let last = measurements.runs.last()?;
    let singles = last.iter().filter(|timing| timing.blocks.len() == 1);
    let measured: BTreeMap<GridBlock, u64> = singles.map(|timing| (timing.blocks[0], timing.ns)).collect();
    let same: Option<Vec<u64>> = blocks.iter().map(|block| measured.get(block).copied()).collect();
    same.or_else(|| {
        let (rate, slowdowns) =
            (BlockTimeEstimator::from_last_run(measurements, domain)?, node_slowdowns(measurements, domain));
        let mean_slowdown =
            last.iter().map(|it| slowdowns.get(&it.key).unwrap_or(&1.0)).sum::<f64>() / last.len() as f64;
        Some(
            blocks
                .iter()
                .map(|block| (rate.estimate_ns(std::slice::from_ref(block)) / mean_slowdown) as u64)
                .collect(),
        )
    })
}

/// Returns the domain with each cell's weight multiplied by the cost field, and scaled to 16 bits. The same cells are
/// effective.
#[must_use]
pub fn weighted_domain(domain: &Domain, field: Option<&CostField>) -> Option<Domain> {
    if domain.full_block().area() > COST_FIELD_CELLS_MAX {
        return None;
    }
    let cells = || (0..domain.ny()).flat_map(|y| (0..domain.nx()).map(move |x| (x, y)));
    let cost =
        |(x, y)| u64::from(domain.weight(x, y)) * u64::from(field.map_or(1, |field| field.value_at(x, y)));
    let most = if domain.is_mask() { 1 } else { cells().map(cost).max()? };
    let unit = most.div_ceil(u16::MAX.into());
    let weights = cells().map(|cell| cost(cell).div_ceil(unit) as u16).collect();
    Domain::from_weights(domain.nx(), domain.ny(), weights).ok()
}

/// Estimates the time of blocks, at the speed of the last run.
struct BlockTimeEstimator<'a> {
    domain: &'a Domain,
    field: Option<&'a CostField>,
    start_ns: f64,
    unit_ns: f64,
}

impl<'a> BlockTimeEstimator<'a> {
    /// An estimator for which one unit of cost takes a nanosecond.
    fn with_unit_rate(measurements: &'a KernelMeasurements, domain: &'a Domain) -> Self {
        Self { domain, field: measurements.cost_field.as_ref(), start_ns: 0.0, unit_ns: 1.0 }
    }

    fn from_last_run(measurements: &'a KernelMeasurements, domain: &'a Domain) -> Option<Self> {
        let trusted =
            || measurements.runs.last().into_iter().flatten().filter(|timing| !timing.may_be_slow_core);
        let unit = Self::with_unit_rate(measurements, domain);
        let cost: f64 = trusted().map(|timing| unit.estimate_ns(&timing.blocks)).sum();
        let (ns, count) = (trusted().map(|timing| timing.ns as f64).sum::<f64>(), trusted().count() as f64);
        let start_ns = (measurements.startup_ns as f64).min(ns / count / 2.0);
        (cost > 0.0).then(|| Self { start_ns, unit_ns: (ns - start_ns * count) / cost, ..unit })
    }

    /// The logarithm of each measured time over its estimate.
    fn log_errors(&self, run: &[RankTiming]) -> Vec<f64> {
        run.iter().map(|it| (it.ns.max(1) as f64 / self.estimate_ns(&it.blocks).max(1.0)).ln()).collect()
    }

    fn log_errors_on_equal_nodes(&self, run: &[RankTiming]) -> Vec<f64> {
        let errors = self.log_errors(run);
        let slowdowns = nodes::slowdowns_from_errors(run, &errors);
        run.iter()
            .zip(errors)
            .map(|(it, error)| error - slowdowns.get(&it.key).map_or(0.0, |by| by.ln()))
            .collect()
    }

    /// Estimates the time in ns of a rank that computes these blocks.
    fn estimate_ns(&self, blocks: &[GridBlock]) -> f64 {
        let cost = |block: &GridBlock| match self.field {
            Some(field) => split_by_tiles(*block, field.tile_size)
                .map(|part| self.domain.cost_in(part) as f64 * f64::from(field.value_at(part.x0, part.y0)))
                .sum(),
            None => self.domain.cost_in(*block) as f64,
        };
        self.start_ns + self.unit_ns * blocks.iter().map(cost).sum::<f64>()
    }
}

/// Splits a block into its parts in each tile of the cost field that it touches.
fn split_by_tiles(block: GridBlock, (width, height): (u32, u32)) -> impl Iterator<Item = GridBlock> {
    let spans = |from: u32, to: u32, step: u32| {
        let step = step.max(1);
        (from / step..to.div_ceil(step))
            .map(move |i| (from.max(i * step), to.min((i * step).saturating_add(step))))
    };
    spans(block.y0, block.y1, height).flat_map(move |(y0, y1)| {
        spans(block.x0, block.x1, width).map(move |(x0, x1)| GridBlock { x0, y0, x1, y1 })
    })
}
