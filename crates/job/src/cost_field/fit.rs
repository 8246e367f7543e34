//! Fits a field to the times of several runs. A time is the cost of its cells plus that of a start, times a factor of
//! its node and one of its run. Many fields give the same times, so the simplest is taken.

use super::explanations::CostExplanations;
use super::nodes::comparable_nodes;
use super::solve::{CostFitProblem, TimingEquation};
use super::split_by_tiles;
use dc_domain::Domain;
use dc_model::cost::{CostField, RankTiming};

/// Initial guess of a rank's start-up time, as a fraction of its total time.
const STARTUP_FRACTION: f64 = 0.03;

pub(super) struct FittedCostField {
    pub field: CostField,
    /// The start-up time of a rank, in ns: what it would take without any cells.
    pub start_ns: u64,
    /// Whether the runs contradict each other, so that no cost field explains all of them.
    pub is_contradictory: bool,
}

/// The largest residual of runs that have the same cost.
pub(super) fn residual_max(noise: f64) -> f64 {
    3.0 * noise + 0.05
}

/// `noise` is the most that the fit may leave unexplained.
pub(super) fn fit_cost_field(domain: &Domain, runs: &[Vec<RankTiming>], noise: f64) -> FittedCostField {
    let blocks = runs.iter().flatten().map(|timing| timing.blocks.len()).sum::<usize>() / runs.len().max(1);
    let explanations = CostExplanations::new(domain, blocks);
    // A single run cannot distinguish start-up time from cheap cells.
    let ranks = runs.last().map_or(1, Vec::len) as f64;
    let start_cost = if runs.len() > 1 { STARTUP_FRACTION * domain.cost() as f64 / ranks } else { 0.0 };
    let nodes: Vec<u64> = comparable_nodes(runs.iter().flatten()).into_keys().collect();
    let equation = |run: usize, timing: &RankTiming| {
        let parts = timing.blocks.iter().flat_map(|block| split_by_tiles(*block, explanations.tile_size));
        let tiles = parts.map(|part| (explanations.tile_at(part), domain.cost_in(part) as f64));
        let tiles: Vec<_> = tiles.filter(|(_, cost)| *cost > 0.0).collect();
        let (node, log_ns) = (nodes.binary_search(&timing.key).ok(), (timing.ns.max(1) as f64).ln());
        (!tiles.is_empty() && !timing.may_be_slow_core).then_some(TimingEquation { run, node, tiles, log_ns })
    };
    let equations =
        runs.iter().enumerate().flat_map(|(run, all)| all.iter().filter_map(move |it| equation(run, it)));
    let mut problem = CostFitProblem::new(&explanations, equations.collect(), nodes.len(), start_cost);
    let residual = problem.solve(noise);

    let costs = problem.tile_costs();
    let most =
        problem.equations.iter().flat_map(|it| &it.tiles).map(|(at, _)| costs[*at]).fold(0.0, f64::max);
    let values = costs.iter().map(|cost| ((cost / most * f64::from(u16::MAX)) as u16).max(1)).collect();
    let last = || problem.equations.iter().filter(|it| it.run + 1 == runs.len());
    let start_ns = |it: &TimingEquation| it.log_ns.exp() * problem.start_cost() / problem.cost_of(it, &costs);
    FittedCostField {
        field: CostField { tile_size: explanations.tile_size, columns: explanations.columns as u32, values },
        start_ns: (last().map(start_ns).sum::<f64>() / last().count().max(1) as f64) as u64,
        is_contradictory: residual > residual_max(noise),
    }
}
