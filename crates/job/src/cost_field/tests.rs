//! Tests of the cost field on synthetic kernels with seeded noise.

use super::*;
use crate::partition::split;

type TrueCostFn = fn(f64, f64) -> f64;

const FLAT: TrueCostFn = |_, _| 1.0;
const POLES: TrueCostFn = |_, y| if (0.17..0.83).contains(&y) { 1.0 } else { 5.0 };
const BAND: TrueCostFn = |_, y| if (0.41..0.6).contains(&y) { 5.0 } else { 1.0 };
const HOT_SPOT: TrueCostFn = |x, y| 1.0 + 4.0 * (-((x - 0.43).powi(2) + (y - 0.6).powi(2)) / 0.01).exp();
const DISC: TrueCostFn = |x, y| if (x - 0.43).powi(2) + (y - 0.62).powi(2) < 0.02 { 5.0 } else { 1.0 };
const GRADIENT: TrueCostFn = |x, _| 1.0 + 4.0 * x;

/// A sea with two continents.
fn sea_domain() -> Domain {
    let is_land =
        |x: u32, y: u32, (cx, cy, r): (u32, u32, u32)| x.abs_diff(cx).pow(2) + y.abs_diff(cy).pow(2) < r * r;
    Domain::from_mask(480, 320, |x, y| !is_land(x, y, (90, 110, 70)) && !is_land(x, y, (370, 200, 85)))
        .unwrap()
}

struct SimulatedRuns {
    domain: Domain,
    truth: TrueCostFn,
    plain: Vec<GridBlock>,
    measurements: KernelMeasurements,
    /// The relative standard deviation of each time.
    noise: f64,
    seed: u64,
    /// Whether the cores are on nodes of eight, of which the second takes 1.5 times as long.
    has_slow_node: bool,
}

impl SimulatedRuns {
    fn new(domain: Domain, truth: TrueCostFn, ranks: u32) -> Self {
        let plain = split(&domain, ranks).iter().map(|piece| piece.block).collect();
        Self {
            domain,
            truth,
            plain,
            measurements: KernelMeasurements::default(),
            noise: 0.0,
            seed: 1,
            has_slow_node: false,
        }
    }

    fn next_blocks(&self) -> Vec<GridBlock> {
        let shape = SplitConstraints { slots: self.plain.len() as u32, area_max: None };
        split_by_cost_field(&self.measurements, &self.domain, &self.plain, shape)
            .unwrap_or_else(|| self.plain.clone())
    }

    fn true_ns(&self, block: GridBlock) -> f64 {
        let (nx, ny) = (f64::from(self.domain.nx()), f64::from(self.domain.ny()));
        let cells = (block.y0..block.y1).flat_map(|y| {
            self.domain.effective_runs_in_row(y, block.x0..block.x1).flatten().map(move |x| (x, y))
        });
        cells.map(|(x, y)| 1e6 * (self.truth)((f64::from(x) + 0.5) / nx, (f64::from(y) + 0.5) / ny)).sum()
    }

    /// The longest true time, and the ideal one.
    fn longest_and_ideal(&self, blocks: &[GridBlock]) -> (f64, f64) {
        let times: Vec<f64> = blocks.iter().map(|block| self.true_ns(*block)).collect();
        (times.iter().copied().fold(0.0, f64::max), times.iter().sum::<f64>() / times.len() as f64)
    }

    /// Nearly normal, with a standard deviation of 1.
    fn random(&mut self) -> f64 {
        let mut uniform = || {
            self.seed =
                self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (self.seed >> 40) as f64 / f64::from(1 << 24)
        };
        (0..12).map(|_| uniform()).sum::<f64>() - 6.0
    }

    /// Block i runs on core i + `shift`, and core `slow` takes twice as long.
    fn measure(&mut self, shift: usize, slow: Option<usize>) -> Vec<RankTiming> {
        let blocks = self.next_blocks();
        let timing = |(i, block): (usize, &GridBlock)| {
            let core = (i + shift) % blocks.len();
            let factor = if slow == Some(core) { 2.0 } else { 1.0 } * (self.noise * self.random()).exp();
            let node = if self.has_slow_node { core as u64 / 8 + 1 } else { 0 };
            let ns = (self.true_ns(*block) * factor * if node == 2 { 1.5 } else { 1.0 }) as u64;
            RankTiming {
                key: node,
                blocks: vec![*block],
                ns,
                core_key: core as u64 + 1,
                may_be_slow_core: false,
            }
        };
        blocks.iter().enumerate().map(timing).collect()
    }

    fn run_on(&mut self, shift: usize, slow: Option<usize>) {
        let run = self.measure(shift, slow);
        learn_from_run(&mut self.measurements, &self.domain, run);
    }

    fn after_runs(mut self, runs: u32) -> Self {
        (0..runs).for_each(|_| self.run_on(0, None));
        self
    }
}

fn third_run_is_within_5_percent(truth: TrueCostFn) {
    let series = SimulatedRuns { noise: 0.005, ..SimulatedRuns::new(sea_domain(), truth, 64) }.after_runs(2);
    let (first, ideal) = series.longest_and_ideal(&series.plain);
    let blocks = series.next_blocks();
    let (third, sum) = series.longest_and_ideal(&blocks);
    let predicted = predict_block_times(&series.measurements, &series.domain, &blocks)
        .unwrap()
        .into_iter()
        .max()
        .unwrap() as f64;
    assert!(blocks.len() == 64 && (sum / ideal - 1.0).abs() < 1e-9, "every cell is in one block");
    assert!(first > 1.4 * ideal && third <= 1.05 * ideal, "{first} {third} {ideal}");
    assert!((predicted / third - 1.0).abs() <= 0.1, "{predicted} {third}");
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn banded_cost_is_balanced_by_third_run() {
    [POLES, BAND].into_iter().for_each(third_run_is_within_5_percent);
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn hot_spot_cost_is_balanced_by_third_run() {
    [HOT_SPOT, DISC].into_iter().for_each(third_run_is_within_5_percent);
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn gradient_cost_is_balanced_by_third_run() {
    third_run_is_within_5_percent(GRADIENT);
}

fn small_domain() -> Domain {
    Domain::from_mask(96, 64, |_, _| true).unwrap()
}

#[test]
fn noise_does_not_change_even_split() {
    for seed in 1..=12 {
        let noise = [0.02, 0.05, 0.1][seed as usize % 3];
        let series =
            SimulatedRuns { noise, seed, ..SimulatedRuns::new(small_domain(), FLAT, 64) }.after_runs(4);
        assert_eq!(series.next_blocks(), series.plain, "seed {seed}");
    }
}

#[test]
fn slow_core_does_not_change_even_split() {
    for (ranks, shift) in [(64, 0), (64, 7), (4, 0), (4, 1)] {
        let mut series = SimulatedRuns { noise: 0.02, ..SimulatedRuns::new(small_domain(), FLAT, ranks) };
        for run in 0..4 {
            series.run_on(run * shift, Some(2));
            assert_eq!(series.next_blocks(), series.plain, "{ranks} ranks, run {run}");
        }
    }
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn noise_and_slow_core_do_not_change_learned_split() {
    let mut series = SimulatedRuns::new(sea_domain(), POLES, 64).after_runs(3);
    let good = series.next_blocks();
    for (noise, slow) in [(0.05, None), (0.01, Some(20)), (0.05, Some(20))] {
        series.noise = noise;
        series.run_on(0, slow);
        assert_eq!(series.next_blocks(), good, "{noise} {slow:?}");
    }
}

#[test]
fn block_slow_on_two_cores_counts_as_costly() {
    let mut series = SimulatedRuns::new(small_domain(), |x, y| if x < 0.5 && y < 0.5 { 2.0 } else { 1.0 }, 4)
        .after_runs(2);
    assert_eq!(series.next_blocks(), series.plain);
    series.run_on(1, None);
    let (longest, ideal) = series.longest_and_ideal(&series.next_blocks());
    assert!(longest < 1.2 * ideal, "{longest} {ideal}");
}

#[test]
fn cost_edges_among_few_blocks_are_not_noise() {
    let series = SimulatedRuns::new(sea_domain(), POLES, 16).after_runs(1);
    let (first, ideal) = series.longest_and_ideal(&series.plain);
    let (second, _) = series.longest_and_ideal(&series.next_blocks());
    assert!(second - ideal < (first - ideal) / 2.0, "{first} {second} {ideal}");
}

#[test]
fn cost_field_applies_to_other_rank_counts() {
    let measurements = SimulatedRuns::new(sea_domain(), GRADIENT, 24).after_runs(1).measurements;
    let series = SimulatedRuns { measurements, ..SimulatedRuns::new(sea_domain(), GRADIENT, 50) };
    let (longest, ideal) = series.longest_and_ideal(&series.next_blocks());
    assert!(longest < 1.1 * ideal, "{longest} {ideal}");
}

#[test]
fn changed_cost_distribution_is_relearned() {
    let series = SimulatedRuns::new(small_domain(), GRADIENT, 16).after_runs(2);
    let series = SimulatedRuns { truth: |x, _| 5.0 - 4.0 * x, ..series }.after_runs(2);
    let (longest, ideal) = series.longest_and_ideal(&series.next_blocks());
    assert!(longest < 1.1 * ideal, "{longest} {ideal}");
}

#[test]
fn only_another_cost_contradicts_earlier_runs() {
    for (before, after, differs) in [
        (FLAT, FLAT, false),
        (BAND, BAND, false),
        (HOT_SPOT, HOT_SPOT, false),
        (FLAT, BAND, true),
        (BAND, FLAT, true),
        (BAND, POLES, true),
        (GRADIENT, HOT_SPOT, true),
    ] {
        let mut series =
            SimulatedRuns { noise: 0.02, ..SimulatedRuns::new(small_domain(), before, 16) }.after_runs(1);
        series.truth = after;
        let run = series.measure(0, None);
        let costs = [before, after].map(|cost| [cost(0.43, 0.6), cost(0.9, 0.5), cost(0.1, 0.1)]);
        assert_eq!(
            contradicts_earlier_runs(&series.measurements, &series.domain, &run),
            differs,
            "{costs:?}"
        );
    }
}

#[test]
fn slow_node_is_told_from_the_map() {
    let flat =
        SimulatedRuns { has_slow_node: true, noise: 0.01, ..SimulatedRuns::new(small_domain(), FLAT, 32) }
            .after_runs(2);
    assert_eq!(flat.next_blocks(), flat.plain);
    let sloped =
        SimulatedRuns { has_slow_node: true, ..SimulatedRuns::new(sea_domain(), GRADIENT, 32) }.after_runs(2);
    let (longest, ideal) = sloped.longest_and_ideal(&sloped.next_blocks());
    assert!(longest < 1.08 * ideal, "{longest} {ideal}");
    for series in [flat, sloped] {
        let slow: Vec<_> = node_slowdowns(&series.measurements, &series.domain).into_iter().collect();
        assert!(matches!(slow[..], [(2, factor)] if (factor - 1.5).abs() < 0.08), "{slow:?}");
    }
}

#[test]
fn costs_in_turn_fall_back_to_equal_cells_until_one_stays() {
    let mut series = SimulatedRuns::new(small_domain(), BAND, 16).after_runs(1);
    for truth in [GRADIENT, BAND, GRADIENT] {
        series = SimulatedRuns { truth, ..series }.after_runs(1);
        assert_eq!(series.next_blocks(), series.plain);
    }
    let series = series.after_runs(1);
    assert_ne!(series.next_blocks(), series.plain);
}

#[test]
fn coast_explains_the_first_run() {
    const NEAR_LAKES: TrueCostFn = |x, y| if is_near_lake(x * 128.0, y * 128.0, 5.0) { 6.0 } else { 1.0 };
    fn is_near_lake(x: f64, y: f64, radius: f64) -> bool {
        (1..14)
            .any(|i| (x - f64::from(i * i * 7 % 128)).abs().max((y - f64::from(i * 37 % 128)).abs()) < radius)
    }
    let at = |cell: u32| (f64::from(cell % 128) + 0.5, f64::from(cell / 128) + 0.5);
    let domain = Domain::from_mask(128, 128, |x, y| !is_near_lake(at(x).0, at(y).0, 2.0)).unwrap();
    let series = SimulatedRuns::new(domain, NEAR_LAKES, 64).after_runs(1);
    let (first, ideal) = series.longest_and_ideal(&series.plain);
    let (second, _) = series.longest_and_ideal(&series.next_blocks());
    assert!(second - ideal < (first - ideal) / 3.0, "{first} {second} {ideal}");
}

const THIN_LINE: TrueCostFn = |x, y| if (x - 0.6 * y - 0.1).abs() < 0.01 { 30.0 } else { 1.0 };

/// A series that begins with a run of many small blocks, each with a start that takes as long as ten cells.
fn after_dynamic_run(truth: TrueCostFn) -> SimulatedRuns {
    let mut series = SimulatedRuns::new(small_domain(), truth, 8);
    let timing = |block| RankTiming {
        key: 1,
        blocks: vec![block],
        ns: series.true_ns(block) as u64 + 10_000_000,
        core_key: 0,
        may_be_slow_core: false,
    };
    let timings = split_by_tiles(series.domain.full_block(), (5, 3)).map(timing).collect();
    learn_from_run(&mut series.measurements, &series.domain, dynamic_run(&series.domain, timings, 8));
    series
}

#[test]
fn dynamic_run_teaches_a_thin_line_and_outlasts_later_runs() {
    let mut series = after_dynamic_run(THIN_LINE);
    for _ in 0..=RUNS_MAX {
        let (longest, ideal) = series.longest_and_ideal(&series.next_blocks());
        assert!(longest < 1.12 * ideal, "{longest} {ideal}");
        series.run_on(0, None);
    }
    assert!(dynamic_run::maps_cost(&series.measurements.runs[0]));
    let changed = SimulatedRuns { truth: GRADIENT, ..series }.after_runs(1);
    assert!(!dynamic_run::maps_cost(&changed.measurements.runs[0]));
}

#[test]
fn no_block_takes_longer_than_was_proven() {
    let mut series = SimulatedRuns::new(small_domain(), THIN_LINE, 8);
    for _ in 0..3 {
        series.run_on(0, None);
        let blocks = series.next_blocks();
        let proven = proven_block_times(&series.measurements, &series.domain, &blocks).unwrap();
        for (block, proven_ns) in blocks.iter().zip(proven) {
            assert!(series.true_ns(*block) <= 1.001 * proven_ns as f64, "{block} {proven_ns}");
        }
    }
}

#[test]
fn good_blocks_come_back_after_equal_cells_with_their_proven_time() {
    let mut series = SimulatedRuns::new(small_domain(), GRADIENT, 8).after_runs(2);
    let plain_run = series.measurements.runs[0].clone();
    learn_from_run(&mut series.measurements, &series.domain, plain_run);
    let blocks = series.next_blocks();
    let proven = proven_block_times(&series.measurements, &series.domain, &blocks).unwrap();
    let (_, ideal) = series.longest_and_ideal(&blocks);
    assert!(proven.iter().all(|ns| (*ns as f64) < 1.2 * ideal), "{proven:?} {ideal}");
}
