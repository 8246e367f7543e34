//! Fits a field to the times of several runs. Many fields give the same times, so the simplest one is taken: one that
//! depends on the row alone, as cost by latitude does, or on the column alone, and only then on both.

use super::solve::{CostFieldPrior, CostFitProblem, TimingEquation};
use super::split_by_tiles;
use dc_domain::Domain;
use dc_model::cost::{CostField, RankTiming};

/// Priors for fields that vary along one axis, and along both. The numbers were tuned on bands, hot spots and
/// gradients, with and without a coast (`tests.rs`).
const ONE_AXIS_PRIOR: CostFieldPrior =
    CostFieldPrior { stiffness: 1.25, steep: 6.0, power: 0.0, rounds: 25, steps: 60 };
const TWO_AXIS_PRIOR: CostFieldPrior =
    CostFieldPrior { stiffness: 15.0, steep: 3.0, power: 0.0, rounds: 14, steps: 30 };

/// Initial guess of a rank's start-up time, as a fraction of its total time.
const STARTUP_FRACTION: f64 = 0.03;

pub(super) struct FittedCostField {
    pub field: CostField,
    /// The start-up time of a rank, in ns: what it would take without any cells.
    pub start_ns: u64,
    /// Whether the runs contradict each other, so that no cost field explains all of them.
    pub is_contradictory: bool,
}

pub(super) fn fit_cost_field(domain: &Domain, runs: &[Vec<RankTiming>], noise: f64) -> FittedCostField {
    let (nx, ny) = (domain.nx(), domain.ny());
    let blocks = runs.iter().flatten().map(|timing| timing.blocks.len()).sum::<usize>() / runs.len().max(1);
    let across = (blocks.isqrt() as u32).clamp(4, 20);
    for tile in [(nx, ny.div_ceil(32 * across)), (nx.div_ceil(32 * across), ny)] {
        let mut problem = build_fit_problem(domain, runs, tile);
        let is_near = problem.solve(&ONE_AXIS_PRIOR.smooth_prior(), noise) < 2.0 * noise + 0.1;
        if is_near && problem.solve(&ONE_AXIS_PRIOR, noise) < 2.0 * noise {
            return cost_field_from_solution(&problem, runs, tile, false);
        }
    }
    // Squares, unless the grid is narrower than those.
    let tiles = u64::from(10 * across).pow(2);
    let side = (domain.full_block().area() / tiles).isqrt() as u32 + 1;
    let tile = (side.max(nx.div_ceil(tiles as u32)), side.max(ny.div_ceil(tiles as u32)));
    let mut problem = build_fit_problem(domain, runs, tile);
    problem.solve(&TWO_AXIS_PRIOR.smooth_prior(), noise);
    let residual = problem.solve(&TWO_AXIS_PRIOR, noise);
    cost_field_from_solution(&problem, runs, tile, residual > 3.0 * noise + 0.05)
}

fn build_fit_problem(domain: &Domain, runs: &[Vec<RankTiming>], tile: (u32, u32)) -> CostFitProblem {
    let (columns, rows) = (domain.nx().div_ceil(tile.0) as usize, domain.ny().div_ceil(tile.1) as usize);
    // A single run cannot distinguish start-up time from cheap cells.
    let ranks = runs.last().map_or(1, Vec::len) as f64;
    let start = if runs.len() > 1 { STARTUP_FRACTION * domain.cost() as f64 / ranks } else { 0.0 };
    let row = |run: usize, timing: &RankTiming| {
        let parts = timing.blocks.iter().flat_map(|block| split_by_tiles(*block, tile));
        let costs = parts.map(|part| (part, domain.cost_in(part))).filter(|(_, cost)| *cost > 0);
        let at = |x: u32, y: u32| (y / tile.1) as usize * columns + (x / tile.0) as usize;
        let mut costs: Vec<(usize, f64)> =
            costs.map(|(part, cost)| (at(part.x0, part.y0), cost as f64)).collect();
        let is_used = !costs.is_empty() && !timing.may_be_slow_core;
        costs.push((columns * rows, start));
        is_used.then(|| TimingEquation { run, costs, log_ns: (timing.ns.max(1) as f64).ln() })
    };
    let all =
        runs.iter().enumerate().flat_map(|(run, timings)| timings.iter().filter_map(move |it| row(run, it)));
    CostFitProblem {
        columns,
        log_costs: vec![0.0; columns * rows + 1],
        rows: all.collect(),
        runs: runs.len(),
    }
}

fn cost_field_from_solution(
    problem: &CostFitProblem,
    runs: &[Vec<RankTiming>],
    tile_size: (u32, u32),
    is_contradictory: bool,
) -> FittedCostField {
    let tiles = problem.log_costs.len() - 1;
    let used = problem.rows.iter().flat_map(|row| &row.costs).filter(|(at, _)| *at < tiles);
    let most = used.map(|(at, _)| problem.log_costs[*at]).fold(f64::MIN, f64::max);
    let value = |log: &f64| (((log - most).exp() * f64::from(u16::MAX)) as u16).max(1);
    let values = problem.log_costs[..tiles].iter().map(value).collect();
    let last = || problem.rows.iter().filter(|row| row.run + 1 == runs.len());
    let start_ns = |row: &TimingEquation| {
        let mut parts = row.costs.iter().map(|(at, cost)| cost * problem.log_costs[*at].exp());
        let whole: f64 = parts.clone().sum();
        row.log_ns.exp() * parts.next_back().unwrap_or(0.0) / whole
    };
    let start_ns = (last().map(start_ns).sum::<f64>() / last().count().max(1) as f64) as u64;
    FittedCostField {
        field: CostField { tile_size, columns: problem.columns as u32, values },
        start_ns,
        is_contradictory,
    }
}
