//! The cost field of a kernel that has run with `--split dynamic`. Such a run has many blocks, and small ones where
//! cells are dear, so its times are the field and need no explanation. Later runs only rescale it.

use super::fit::FittedCostField;
use super::nodes::slowdowns_from_errors;
use super::noise::{quantile, standard_deviation};
use super::split_by_tiles;
use dc_domain::Domain;
use dc_model::cost::{CostField, RankTiming, TIMINGS_MAX};

/// The core of the times of a run that maps the cost.
const MAPPING_RUN_CORE_KEY: u64 = u64::MAX;
/// A run with fewer blocks for each rank is fitted like a run with fixed blocks.
const BLOCKS_PER_RANK_MIN: usize = 8;
const TILES_PER_BLOCK: u64 = 1024;
const TILES_MAX: u64 = 1 << 20;
/// How often the field is rescaled to each time.
const SCALING_ROUNDS: usize = 6;

/// Makes a run to learn from out of the times of a dynamic split, whose first `regions` blocks were its samples.
#[must_use]
pub fn dynamic_run(domain: &Domain, mut timings: Vec<RankTiming>, regions: usize) -> Vec<RankTiming> {
    if timings.len() < 2 * regions {
        return timings;
    }
    let cell_ns = |timing: &RankTiming| timing.ns as f64 / cost_of(domain, timing);
    let (samples, others) = timings.split_at_mut(regions);
    let usual_cell_ns = quantile(&mut others.iter().map(cell_ns).collect::<Vec<_>>(), 4);
    // A kernel that stays starts only for its sample.
    subtract_start(domain, samples, usual_cell_ns);
    subtract_start(domain, others, usual_cell_ns);
    if timings.len() < BLOCKS_PER_RANK_MIN * regions {
        // Starts are dear, and their spread hides the cost of a sample.
        return timings.split_off(regions);
    }
    // Where there are too many times to store, blocks of like cost share one. The bits of positive numbers sort as they do.
    timings.sort_by_cached_key(|timing| cell_ns(timing).to_bits());
    let joined = |group: &[RankTiming]| RankTiming {
        key: 0,
        blocks: group.iter().flat_map(|it| &it.blocks).copied().collect(),
        ns: group.iter().map(|it| it.ns).fold(0, u64::saturating_add),
        core_key: MAPPING_RUN_CORE_KEY,
        may_be_slow_core: false,
    };
    timings.chunks(timings.len().div_ceil(TIMINGS_MAX / 2).max(1)).map(joined).collect()
}

fn cost_of(domain: &Domain, timing: &RankTiming) -> f64 {
    timing.blocks.iter().map(|block| domain.cost_in(*block)).sum::<u64>().max(1) as f64
}

/// Takes from each time as much as the cells of the quickest block do not explain.
fn subtract_start(domain: &Domain, timings: &mut [RankTiming], usual_cell_ns: f64) {
    let Some(quickest) = timings.iter().min_by_key(|timing| timing.ns) else { return };
    let start_ns = quickest.ns.saturating_sub((usual_cell_ns * cost_of(domain, quickest)) as u64);
    for timing in timings {
        timing.ns -= start_ns;
    }
}

/// Whether a run comes from a dynamic split with enough blocks to map the cost.
pub(super) fn maps_cost(run: &[RankTiming]) -> bool {
    matches!(run.first(), Some(timing) if timing.core_key == MAPPING_RUN_CORE_KEY)
}

/// A time, and the tiles that it was spent on, each with the weight of its cells there.
struct TimedTiles {
    tiles: Vec<(u32, f32)>,
    ns: f64,
}

impl TimedTiles {
    fn predicted_ns(&self, costs: &[f64]) -> f64 {
        self.tiles.iter().map(|(tile, weight)| costs[*tile as usize] * f64::from(*weight)).sum()
    }
}

/// Scales the tiles of each block to its share of the run's time. Returns the logarithms of the factors.
fn scale_to_run(costs: &mut [f64], run: &[TimedTiles]) -> Vec<f64> {
    let predicted_ns: f64 = run.iter().map(|it| it.predicted_ns(costs)).sum();
    let speed = predicted_ns / run.iter().map(|it| it.ns).sum::<f64>();
    let mut errors = Vec::new();
    for timed in run {
        let factor = speed * timed.ns / timed.predicted_ns(costs);
        for (tile, _) in &timed.tiles {
            costs[*tile as usize] *= factor;
        }
        errors.push(factor.ln());
    }
    errors
}

/// Makes the field of a run that maps the cost, and of the runs after it.
pub(super) fn scale_cost_field(
    domain: &Domain,
    mapping: &[RankTiming],
    later: &[Vec<RankTiming>],
    noise: f64,
) -> FittedCostField {
    let tiles_max = (TILES_PER_BLOCK * mapping.len() as u64).min(TILES_MAX);
    let mut side = 1;
    while u64::from(domain.nx().div_ceil(side)) * u64::from(domain.ny().div_ceil(side)) > tiles_max {
        side += 1;
    }
    let columns = domain.nx().div_ceil(side);
    let timed_tiles = |timing: &RankTiming| {
        let parts = timing.blocks.iter().flat_map(|block| split_by_tiles(*block, (side, side)));
        let mut tiles = Vec::new();
        for part in parts {
            let weight = domain.cost_in(part);
            if weight > 0 {
                tiles.push((part.y0 / side * columns + part.x0 / side, weight as f32));
            }
        }
        TimedTiles { tiles, ns: timing.ns.max(1) as f64 }
    };
    let mut costs = vec![1.0; columns as usize * domain.ny().div_ceil(side) as usize];
    let mut runs: Vec<Vec<TimedTiles>> = vec![mapping.iter().map(timed_tiles).collect()];
    scale_to_run(&mut costs, &runs[0]);
    for run in later {
        let trusted: Vec<RankTiming> = run.iter().filter(|it| !it.may_be_slow_core).cloned().collect();
        let mut all: Vec<TimedTiles> = trusted.iter().map(timed_tiles).collect();
        let errors: Vec<f64> = all.iter().map(|it| (it.ns / it.predicted_ns(&costs)).ln()).collect();
        let slowdowns = slowdowns_from_errors(&trusted, &errors);
        for (timed, timing) in all.iter_mut().zip(&trusted) {
            timed.ns /= slowdowns.get(&timing.key).unwrap_or(&1.0);
        }
        runs.push(all);
    }
    let mut last_errors = Vec::new();
    for _ in 0..SCALING_ROUNDS {
        for run in &runs {
            last_errors = scale_to_run(&mut costs, run);
        }
    }
    FittedCostField {
        field: CostField { tile_size: (side, side), columns, values: to_16_bits(&costs) },
        start_ns: 0,
        is_contradictory: standard_deviation(&last_errors) > super::fit::residual_max(noise),
    }
}

/// Beside very dear tiles the others get few bits, so each passes the error of its rounding on to the next.
fn to_16_bits(costs: &[f64]) -> Vec<u16> {
    let unit = costs.iter().copied().fold(0.0, f64::max) / f64::from(u16::MAX);
    let mut carried = 0.0;
    let mut values = Vec::with_capacity(costs.len());
    for cost in costs {
        let exact: f64 = cost / unit + carried;
        carried = exact - exact.round();
        values.push((exact.round() as u16).max(1));
    }
    values
}
