//! Runs a series of jobs with `--split learned` in virtual time.

use super::SimulatedRun;
use super::shape::RANKS_PER_NODE;
use super::simulate_dynamic::DynamicRun;
use dc_domain::Domain;
use dc_job::cost_field::{SplitConstraints, dynamic_run, learn_from_run, split_by_cost_field};
use dc_model::GridBlock;
use dc_model::cost::{KernelMeasurements, RankTiming};
use std::cmp::Reverse;

/// One block for each rank, the one with the most cells first.
pub fn measure_blocks(run: &mut SimulatedRun<'_>, mut blocks: Vec<GridBlock>) -> Vec<RankTiming> {
    blocks.sort_by_key(|block| Reverse(run.sea.cost_in(*block)));
    let timing = |(rank, block): (u32, GridBlock)| RankTiming {
        key: u64::from(rank / RANKS_PER_NODE) + 1,
        blocks: vec![block],
        ns: run.block_ns(block, rank) as u64,
        core_key: u64::from(rank) + 1,
        may_be_slow_core: false,
    };
    (0..).zip(blocks).map(timing).collect()
}

pub fn longest_ns(timings: &[RankTiming]) -> f64 {
    timings.iter().map(|it| it.ns).max().unwrap_or(0) as f64
}

/// Runs one job of a series whose blocks of equal cells are `plain`, and returns its wall time in ns.
pub fn learned_split_ns(
    run: &mut SimulatedRun<'_>,
    plain: &[GridBlock],
    measurements: &mut KernelMeasurements,
) -> f64 {
    let constraints = SplitConstraints { slots: plain.len() as u32, area_max: None };
    let blocks = split_by_cost_field(measurements, run.sea, plain, constraints);
    let timings = measure_blocks(run, blocks.unwrap_or_else(|| plain.to_vec()));
    let ns = longest_ns(&timings);
    learn_from_run(measurements, run.sea, timings);
    ns
}

/// What a run with `--split dynamic` on so many ranks teaches.
pub fn taught_by(dynamic: &DynamicRun, sea: &Domain, ranks: usize) -> KernelMeasurements {
    let timing = |&(block, ns): &(GridBlock, u64)| RankTiming {
        key: 0,
        blocks: vec![block],
        ns,
        core_key: 0,
        may_be_slow_core: false,
    };
    let samples = dynamic.times.keys().filter(|subtask| subtask.index() < ranks).count();
    let mut measurements = KernelMeasurements::default();
    learn_from_run(
        &mut measurements,
        sea,
        dynamic_run(sea, dynamic.times.values().map(timing).collect(), samples),
    );
    measurements
}
