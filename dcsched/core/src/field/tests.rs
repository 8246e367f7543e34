//! Tests of the cost field on synthetic kernels with seeded noise.

use super::*;
use crate::partition::split;

type Truth = fn(f64, f64) -> f64;

const FLAT: Truth = |_, _| 1.0;
const POLES: Truth = |_, y| if (0.17..0.83).contains(&y) { 1.0 } else { 5.0 };
const BAND: Truth = |_, y| if (0.41..0.6).contains(&y) { 5.0 } else { 1.0 };
const HOT_SPOT: Truth = |x, y| 1.0 + 4.0 * (-((x - 0.43).powi(2) + (y - 0.6).powi(2)) / 0.01).exp();
const DISC: Truth = |x, y| if (x - 0.43).powi(2) + (y - 0.62).powi(2) < 0.02 { 5.0 } else { 1.0 };
const GRADIENT: Truth = |x, _| 1.0 + 4.0 * x;

/// A sea with two continents.
fn sea() -> Domain {
    let is_land =
        |x: u32, y: u32, (cx, cy, r): (u32, u32, u32)| x.abs_diff(cx).pow(2) + y.abs_diff(cy).pow(2) < r * r;
    Domain::from_mask(480, 320, |x, y| !is_land(x, y, (90, 110, 70)) && !is_land(x, y, (370, 200, 85)))
        .unwrap()
}

struct Series {
    domain: Domain,
    truth: Truth,
    plain: Vec<Block>,
    known: Measurements,
    /// The relative standard deviation of each time.
    noise: f64,
    seed: u64,
}

impl Series {
    fn new(domain: Domain, truth: Truth, ranks: u32) -> Self {
        let plain = split(&domain, ranks).iter().map(|piece| piece.block).collect();
        Self { domain, truth, plain, known: Measurements::default(), noise: 0.0, seed: 1 }
    }

    fn next_blocks(&self) -> Vec<Block> {
        let shape = Shape { slots: self.plain.len() as u32, area_max: None };
        cut(&self.known, &self.domain, &self.plain, shape).unwrap_or_else(|| self.plain.clone())
    }

    fn true_ns(&self, block: Block) -> f64 {
        let (nx, ny) = (f64::from(self.domain.nx()), f64::from(self.domain.ny()));
        let cells = (block.y0..block.y1)
            .flat_map(|y| self.domain.row_runs(y, block.x0..block.x1).flatten().map(move |x| (x, y)));
        cells.map(|(x, y)| 1e6 * (self.truth)((f64::from(x) + 0.5) / nx, (f64::from(y) + 0.5) / ny)).sum()
    }

    /// The longest true time, and the ideal one.
    fn longest_and_ideal(&self, blocks: &[Block]) -> (f64, f64) {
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
    fn run_on(&mut self, shift: usize, slow: Option<usize>) {
        let blocks = self.next_blocks();
        let timing = |(i, block): (usize, &Block)| {
            let core = (i + shift) % blocks.len();
            let factor = if slow == Some(core) { 2.0 } else { 1.0 } * (self.noise * self.random()).exp();
            let ns = (self.true_ns(*block) * factor) as u64;
            Timing { key: 0, blocks: vec![*block], ns, core: core as u64 + 1, is_doubted: false }
        };
        let run = blocks.iter().enumerate().map(timing).collect();
        learn(&mut self.known, &self.domain, run);
    }

    fn after(mut self, runs: u32) -> Self {
        (0..runs).for_each(|_| self.run_on(0, None));
        self
    }
}

fn third_run_is_within_5_percent(truth: Truth) {
    let series = Series { noise: 0.005, ..Series::new(sea(), truth, 64) }.after(2);
    let (first, ideal) = series.longest_and_ideal(&series.plain);
    let blocks = series.next_blocks();
    let (third, sum) = series.longest_and_ideal(&blocks);
    let predicted =
        predict(&series.known, &series.domain, &blocks).unwrap().into_iter().max().unwrap() as f64;
    assert!(blocks.len() == 64 && (sum / ideal - 1.0).abs() < 1e-9, "every cell is in one block");
    assert!(first > 1.4 * ideal && third <= 1.05 * ideal, "{first} {third} {ideal}");
    assert!((predicted / third - 1.0).abs() <= 0.1, "{predicted} {third}");
}

#[test]
fn bands() {
    [POLES, BAND].into_iter().for_each(third_run_is_within_5_percent);
}

#[test]
fn hot_spots() {
    [HOT_SPOT, DISC].into_iter().for_each(third_run_is_within_5_percent);
}

#[test]
fn a_gradient() {
    third_run_is_within_5_percent(GRADIENT);
}

fn small() -> Domain {
    Domain::from_mask(96, 64, |_, _| true).unwrap()
}

#[test]
fn noise_leaves_an_even_split_alone() {
    for seed in 1..=12 {
        let noise = [0.02, 0.05, 0.1][seed as usize % 3];
        let series = Series { noise, seed, ..Series::new(small(), FLAT, 64) }.after(4);
        assert_eq!(series.next_blocks(), series.plain, "seed {seed}");
    }
}

#[test]
fn a_slow_core_leaves_an_even_split_alone() {
    for (ranks, shift) in [(64, 0), (64, 7), (4, 0), (4, 1)] {
        let mut series = Series { noise: 0.02, ..Series::new(small(), FLAT, ranks) };
        for run in 0..4 {
            series.run_on(run * shift, Some(2));
            assert_eq!(series.next_blocks(), series.plain, "{ranks} ranks, run {run}");
        }
    }
}

#[test]
fn noise_and_a_slow_core_leave_a_learned_split_alone() {
    let mut series = Series::new(sea(), POLES, 64).after(3);
    let good = series.next_blocks();
    for (noise, slow) in [(0.05, None), (0.01, Some(20)), (0.05, Some(20))] {
        series.noise = noise;
        series.run_on(0, slow);
        assert_eq!(series.next_blocks(), good, "{noise} {slow:?}");
    }
}

#[test]
fn a_block_that_is_slow_on_two_cores_is_believed() {
    let mut series = Series::new(small(), |x, y| if x < 0.5 && y < 0.5 { 2.0 } else { 1.0 }, 4).after(2);
    assert_eq!(series.next_blocks(), series.plain);
    series.run_on(1, None);
    let (longest, ideal) = series.longest_and_ideal(&series.next_blocks());
    assert!(longest < 1.2 * ideal, "{longest} {ideal}");
}

#[test]
fn edges_among_few_blocks_are_no_noise() {
    let series = Series::new(sea(), POLES, 16).after(1);
    let (first, ideal) = series.longest_and_ideal(&series.plain);
    let (second, _) = series.longest_and_ideal(&series.next_blocks());
    assert!(second - ideal < (first - ideal) / 2.0, "{first} {second} {ideal}");
}

#[test]
fn the_field_serves_other_numbers_of_ranks() {
    let known = Series::new(sea(), GRADIENT, 24).after(1).known;
    let series = Series { known, ..Series::new(sea(), GRADIENT, 50) };
    let (longest, ideal) = series.longest_and_ideal(&series.next_blocks());
    assert!(longest < 1.1 * ideal, "{longest} {ideal}");
}

#[test]
fn a_cost_that_has_moved_is_learned_anew() {
    let series = Series::new(small(), GRADIENT, 16).after(2);
    let series = Series { truth: |x, _| 5.0 - 4.0 * x, ..series }.after(2);
    let (longest, ideal) = series.longest_and_ideal(&series.next_blocks());
    assert!(longest < 1.1 * ideal, "{longest} {ideal}");
}
