//! The cost field: an estimate of each cell's cost from the measured times of blocks, and the split that follows from
//! it.
//!
//! Each run is compared with the current field (`noise.rs`). The field is refitted (`fit.rs`) only if noise and slow
//! cores do not explain the run, so a good split stays as it is. The fit uses floating point, but its result is stored
//! as integers, so all decisions based on it are exact.

mod cut;
mod fit;
mod noise;
mod solve;

#[cfg(test)]
mod tests;

pub use cut::{SplitConstraints, split_by_cost_field};
use dc_domain::Domain;
use dc_model::GridBlock;
use dc_model::cost::{CostField, KernelMeasurements, RankTiming};
use std::collections::BTreeMap;

/// The largest grid that gets a cost field, in cells. Splitting by the field takes about 3 bytes per cell.
pub const COST_FIELD_CELLS_MAX: u64 = 1 << 28;

/// By how much a field must predict worse than cells to count as wrong, as a standard deviation of logarithms.
const CONTRADICTION_MARGIN: f64 = 0.05;

/// Adds a run's timings to a kernel's measurements, and refits the cost field if it does not explain them.
pub fn learn_from_run(measurements: &mut KernelMeasurements, domain: &Domain, mut run: Vec<RankTiming>) {
    let verdict = noise::assess_run_noise(measurements, domain, &mut run);
    measurements.add_run(run);
    measurements.noise_permille = (verdict.noise * 1000.0).round() as u32;
    if verdict.is_explained || domain.full_block().area() > COST_FIELD_CELLS_MAX {
        return;
    }
    let mut fitted = fit::fit_cost_field(domain, &measurements.runs, verdict.noise);
    if fitted.is_contradictory && measurements.runs.len() > 1 {
        // The cost distribution has changed, for example with other arguments.
        measurements.runs.drain(..measurements.runs.len() - 1);
        fitted = fit::fit_cost_field(domain, &measurements.runs, verdict.noise);
    }
    (measurements.cost_field, measurements.startup_ns) = (Some(fitted.field), fitted.start_ns);
}

/// Whether a run has another cost field than the earlier ones: theirs predicts it worse than its cells do, or no field
/// explains both.
#[must_use]
pub fn contradicts_earlier_runs(
    measurements: &KernelMeasurements,
    domain: &Domain,
    run: &[RankTiming],
) -> bool {
    let Some(by_field) = BlockTimeEstimator::from_last_run(measurements, domain) else { return false };
    let by_cells = BlockTimeEstimator { domain, field: None, start_ns: 0.0, unit_ns: 1.0 };
    let error = |estimator: &BlockTimeEstimator<'_>| noise::standard_deviation(&estimator.log_errors(run));
    if by_field.field.is_some() && error(&by_field) > error(&by_cells) + CONTRADICTION_MARGIN {
        return true;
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

/// Predicts each block's time on one core, in ns: from the last run if it had the same blocks, else from the field.
/// Returns `None` before the first run.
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
        let rate = BlockTimeEstimator::from_last_run(measurements, domain)?;
        Some(blocks.iter().map(|block| rate.estimate_ns(std::slice::from_ref(block)) as u64).collect())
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
