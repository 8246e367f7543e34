//! The three ways to balance a job, each on 100 seeded cost shapes, with the core's own decisions in virtual time.

use super::split::read_mask;
use crate::balance::SimulatedRun;
use crate::balance::shape::{CostShape, coast_distances};
use crate::balance::simulate_dynamic::{KernelStart, run_dynamic_split, static_split_ns};
use crate::balance::simulate_learned::{learned_split_ns, longest_ns, measure_blocks, taught_by};
use crate::balance::simulate_rebalance::SteppingJob;
use crate::error::BenchError;
use crate::statistics::SortedSample;
use crate::target::BenchTarget;
use crate::{BenchSettings, table};
use dc_domain::Domain;
use dc_job::dynamic_split::{BlockCutter, region_cells, tile_grids};
use dc_job::partition::{DomainSplitter, split};
use dc_model::GridBlock;
use dc_model::cost::KernelMeasurements;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

pub(super) const RANKS: u32 = 64;
pub(super) const NODES: u32 = 8;
pub(super) const IDEAL_NS: f64 = 30e9;
/// The ideal time of a shape with very costly cells. Its rows are relative to this plus the dearest cell.
const HARSH_IDEAL_NS: f64 = 100e9;
/// dc's rules were tuned on seeds below 1000.
pub(super) const FIRST_SEED: u64 = 7000;
/// The drift of the cost during an MPI job, in units of a shape's time, and the maps that it is sampled at.
pub(super) const JOB_DRIFT: f64 = 2.0;
pub(super) const DRIFT_MAPS: u32 = 9;
const BLOCKS_PER_MPI_RANK: u32 = 16;
const RESTART_NS: f64 = 2e9;

const STAYS: &str = "dynamic, a persistent kernel";
const SLOW_START: &str = "dynamic, 1 s to start, of the default split";
const QUICK_START: &str = "dynamic, 10 ms to start";
const HARSH: &str = "costly cells, dynamic, a persistent kernel";
const LEARNED: &str = "learned, third run, equal nodes";
const BEHIND: &str = "learned, runs 2 to 5, of equal cells";

/// Results by the name of their row, in the order of their first appearance.
#[derive(Default)]
struct BalanceResults(Vec<String>, BTreeMap<String, Vec<f64>>);

impl BalanceResults {
    fn add(&mut self, row: &str, value: f64) {
        if !self.1.contains_key(row) {
            self.0.push(row.to_owned());
        }
        self.1.entry(row.to_owned()).or_default().push(value);
    }

    fn sample(&self, row: &str) -> SortedSample {
        SortedSample::new(self.1.get(row).cloned().unwrap_or_default())
    }
}

struct Sea {
    domain: Domain,
    coast: Vec<u32>,
    plain: Vec<GridBlock>,
    cutter: BlockCutter,
    mpi_blocks: Vec<(GridBlock, u64)>,
}

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let domain = read_mask(settings)?;
    let nested = DomainSplitter::new(&domain).split_nested(RANKS * BLOCKS_PER_MPI_RANK);
    let plain: Vec<GridBlock> = split(&domain, RANKS).iter().map(|it| it.block).collect();
    let grids = tile_grids(&domain, &plain, (1, 1)).into();
    let sea = Sea {
        coast: coast_distances(&domain),
        cutter: BlockCutter::new(grids, region_cells(&domain, &plain).into(), &[], |_| true),
        plain,
        mpi_blocks: nested.iter().map(|it| (it.block, it.cells)).collect(),
        domain,
    };
    let (shapes, mut results) = (settings.repeats(100) as u64, BalanceResults::default());
    for seed in FIRST_SEED..FIRST_SEED + shapes {
        sea.simulate_dynamic(seed, &mut results);
        sea.simulate_learned(seed, &mut results);
        sea.simulate_harsh(seed, &mut results);
        // MPI jobs take longest to simulate.
        if seed % 5 == 0 {
            sea.simulate_rebalance(seed, &mut results);
        }
    }
    println!("{RANKS} ranks on {shapes} shapes, simulated: wall time over the ideal, unless said otherwise");
    let (mut rows, mut all) = (Vec::new(), Map::new());
    for name in &results.0 {
        let sample = results.sample(name);
        rows.push(vec![name.clone(), format!("{:.3}", sample.median()), format!("{:.3}", sample.max())]);
        all.insert(name.clone(), sample.to_json());
    }
    table::print(&["", "median", "worst"], &rows);
    let targets = [
        BenchTarget::at_most("dynamic, median", 1.03).check_and_print(results.sample(STAYS).median(), 3),
        BenchTarget::at_most("dynamic, worst", 1.10).check_and_print(results.sample(STAYS).max(), 3),
        BenchTarget::at_most("costly cells, median", 1.05).check_and_print(results.sample(HARSH).median(), 3),
        BenchTarget::at_most("costly cells, worst", 1.20).check_and_print(results.sample(HARSH).max(), 3),
        BenchTarget::at_most(QUICK_START, 1.10).check_and_print(results.sample(QUICK_START).max(), 3),
        BenchTarget::at_most(SLOW_START, 1.05).check_and_print(results.sample(SLOW_START).max(), 3),
        BenchTarget::at_most(LEARNED, 1.05).check_and_print(results.sample(LEARNED).median(), 3),
        BenchTarget::at_most(BEHIND, 1.05).check_and_print(results.sample(BEHIND).max(), 3),
    ];
    Ok(json!({ "targets": targets, "rows": all }))
}

impl Sea {
    fn simulate_dynamic(&self, seed: u64, results: &mut BalanceResults) {
        let shape = CostShape::new(seed, NODES);
        let map = shape.cost_map(&self.domain, &self.coast, 0.0);
        let times = |start: KernelStart| {
            let run = &mut SimulatedRun::new(&self.domain, &shape, &map, RANKS, IDEAL_NS);
            (
                static_split_ns(run, &self.plain, start),
                run_dynamic_split(run, &self.plain, self.cutter.clone(), start).wall_ns,
            )
        };
        let (plain_ns, dynamic_ns) = times(KernelStart { ns: 0.0, stays: true, block_ns: 0.0 });
        results.add("default split", plain_ns / IDEAL_NS);
        results.add(STAYS, dynamic_ns / IDEAL_NS);
        results.add(QUICK_START, times(KernelStart { ns: 1e7, stays: false, block_ns: 0.0 }).1 / IDEAL_NS);
        let (plain_ns, dynamic_ns) = times(KernelStart { ns: 1e9, stays: false, block_ns: 0.0 });
        results.add(SLOW_START, dynamic_ns / plain_ns);
        let (plain_ns, dynamic_ns) = times(KernelStart { ns: 0.0, stays: true, block_ns: 1e9 });
        results.add("dynamic, stays, 1 s for each block, of the default split", dynamic_ns / plain_ns);
    }

    fn simulate_harsh(&self, seed: u64, results: &mut BalanceResults) {
        let shape = CostShape::harsh(seed, NODES, &self.domain);
        let map = shape.cost_map(&self.domain, &self.coast, 0.0);
        let new_run = || SimulatedRun::new(&self.domain, &shape, &map, RANKS, HARSH_IDEAL_NS);
        let bound_ns = HARSH_IDEAL_NS + map.dearest_cell * new_run().unit_ns;
        let stays = KernelStart { ns: 5e6, stays: true, block_ns: 0.0 };
        let unstopped = run_dynamic_split(&mut new_run(), &self.plain, self.cutter.clone(), stays);
        results.add("costly cells, dynamic, no block may be stopped", unstopped.wall_ns / bound_ns);

        let mut cutter = self.cutter.clone();
        cutter.allow_stops();
        let starts_anew = KernelStart { ns: 1e7, stays: false, block_ns: 0.0 };
        let anew = run_dynamic_split(&mut new_run(), &self.plain, cutter.clone(), starts_anew);
        results.add("costly cells, dynamic, 10 ms to start", anew.wall_ns / bound_ns);
        let run = &mut new_run();
        let dynamic = run_dynamic_split(run, &self.plain, cutter, stays);
        results.add(HARSH, dynamic.wall_ns / bound_ns);
        results.add(&format!("{HARSH}, {}", shape.name), dynamic.wall_ns / bound_ns);

        if shape.slow_node.is_none() {
            let mut measurements = taught_by(&dynamic, &self.domain, self.plain.len());
            let learned_ns = learned_split_ns(run, &self.plain, &mut measurements);
            results.add("costly cells, learned after a dynamic run, equal nodes", learned_ns / bound_ns);
        }
    }

    /// The times of five runs, each over the ideal and over equal cells. `shape_of` gives a run's shape and its time.
    fn learned_series(&self, shape_of: impl Fn(u32) -> (CostShape, f64)) -> Vec<(f64, f64)> {
        let mut measurements = KernelMeasurements::default();
        let times = |at: u32| {
            let (shape, time) = shape_of(at);
            let map = shape.cost_map(&self.domain, &self.coast, time);
            let run = &mut SimulatedRun::new(&self.domain, &shape, &map, RANKS, IDEAL_NS + f64::from(at));
            let plain_ns = longest_ns(&measure_blocks(run, self.plain.clone()));
            let ns = learned_split_ns(run, &self.plain, &mut measurements);
            (ns / IDEAL_NS, ns / plain_ns)
        };
        (0..5).map(times).collect()
    }

    fn simulate_learned(&self, seed: u64, results: &mut BalanceResults) {
        let shape = |seed| CostShape::new(seed, NODES);
        let steady = self.learned_series(|_| (shape(seed), 0.0));
        results.add("learned, third run", steady[2].0);
        if shape(seed).slow_node.is_none() {
            results.add(LEARNED, steady[2].0);
        }
        steady[1..].iter().for_each(|run| results.add(BEHIND, run.1));
        let (row, series) = match seed % 2 {
            0 => (
                "learned, drift, runs 3 to 5, of equal cells",
                self.learned_series(|at| (shape(seed), at.into())),
            ),
            _ => (
                "learned, two costs in turn, runs 3 to 5, of equal cells",
                self.learned_series(|at| (shape(seed + u64::from(at % 2) * 1000), 0.0)),
            ),
        };
        series[2..].iter().for_each(|run| results.add(row, run.1));
    }

    fn simulate_rebalance(&self, seed: u64, results: &mut BalanceResults) {
        for shape in [CostShape::moving_spot(seed, &self.domain), CostShape::with_slow_node(seed, NODES)] {
            let costs_at = |at: u32| {
                let map = shape.cost_map(
                    &self.domain,
                    &self.coast,
                    JOB_DRIFT * f64::from(at) / f64::from(DRIFT_MAPS - 1),
                );
                self.mpi_blocks.iter().map(|(block, _)| map.cost_in(*block)).collect()
            };
            let costs: Vec<Vec<f64>> = (0..DRIFT_MAPS).map(costs_at).collect();
            for (seconds, rebalances) in [(60, false), (60, true), (300, true), (3600, true)] {
                let ideal_ns = f64::from(seconds) * 1e9;
                let job = SteppingJob {
                    shape: &shape,
                    blocks: &self.mpi_blocks,
                    costs: &costs,
                    ranks: RANKS,
                    ideal_ns,
                    restart_ns: RESTART_NS,
                };
                let way = if rebalances { format!("rebalanced, {seconds} s") } else { "static".to_owned() };
                results.add(&format!("MPI, {}, {way}", shape.name), job.simulate(rebalances) / ideal_ns);
            }
        }
    }
}
