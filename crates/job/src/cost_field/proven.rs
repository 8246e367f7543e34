//! What the measured times prove about other blocks, without the guesses of the field.

use crate::dynamic_split::overlap;
use dc_domain::Domain;
use dc_model::GridBlock;
use dc_model::cost::{KernelMeasurements, RankTiming};

/// A run proves nothing if more pairs of blocks would have to be compared.
const PAIRS_MAX: usize = 1 << 26;

/// The most that each block can take at the speed of the last run, in ns: the time of all blocks that it overlaps, in
/// the run where that is least. Returns `None` if no run has a time for every cell.
#[must_use]
pub fn proven_block_times(
    measurements: &KernelMeasurements,
    domain: &Domain,
    blocks: &[GridBlock],
) -> Option<Vec<u64>> {
    let total_ns = |run: &[RankTiming]| run.iter().map(|it| it.ns as f64).sum::<f64>();
    let last_ns = total_ns(measurements.runs.last()?);
    let mut proven: Option<Vec<u64>> = None;
    for run in &measurements.runs {
        let measured = || run.iter().flat_map(|it| &it.blocks);
        let cells: u64 = measured().map(|block| domain.effective_cells_in(*block)).sum();
        if cells != domain.effective_cells() || measured().count() * blocks.len() > PAIRS_MAX {
            continue;
        }
        let speed = last_ns / total_ns(run).max(1.0);
        for (block, least_ns) in blocks.iter().zip(proven.get_or_insert(vec![u64::MAX; blocks.len()])) {
            let overlaps =
                |timing: &&RankTiming| timing.blocks.iter().any(|it| overlap(*it, *block).is_some());
            let ns: f64 = run.iter().filter(overlaps).map(|it| it.ns as f64).sum();
            *least_ns = ((ns * speed) as u64).min(*least_ns);
        }
    }
    proven
}
