//! Splits the domain into one block for each rank, and with `--rebalance` moves the borders by the ranks' times.

use super::header::SavedBlock;
use dc_domain::Domain;
use dc_job::partition::DomainSplitter;
use dc_model::GridBlock;
use serde::{Deserialize, Serialize};

/// The times of this many earlier splits tell where the cost lies inside the blocks of the latest.
pub const TIMINGS_MAX: usize = 4;
/// Work is measured over at least this part of an attempt's steps, and at most twice that.
const STEPS_PER_WINDOW: u64 = 8;

/// The blocks of one split, each with its time outside MPI for the same steps, in ns.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Timing(pub Vec<(SavedBlock, u64)>);

/// This rank's work in its latest steps. The window goes by steps, so that it is the same in all ranks.
#[derive(Default)]
pub struct WorkWindow {
    steps: u64,
    /// The steps since the newer of the two marks.
    steps_since_mark: u64,
    /// The rank's time outside MPI at the two marks.
    marks_ns: [u64; 2],
}

impl WorkWindow {
    /// Returns the time of the window that ends with this step. The first step, with the program's start, has none.
    pub fn on_step(&mut self, worked_ns: u64) -> u64 {
        self.steps += 1;
        self.steps_since_mark += 1;
        if self.steps == 1 {
            self.marks_ns = [worked_ns; 2];
        } else if self.steps_since_mark >= self.steps / STEPS_PER_WINDOW {
            self.marks_ns = [self.marks_ns[1], worked_ns];
            self.steps_since_mark = 0;
        }
        worked_ns.saturating_sub(self.marks_ns[0])
    }

    /// Leaves out the time of a checkpoint, which does not move with the cells' cost.
    pub fn skip(&mut self, ns: u64) {
        self.marks_ns = self.marks_ns.map(|mark| mark + ns);
    }
}

/// The domain with weights that give each split its times, the oldest first.
fn weigh(domain: &Domain, timings: &[Timing]) -> Option<Domain> {
    let nx = domain.nx() as usize;
    let mut costs = Vec::with_capacity(nx * domain.ny() as usize);
    for y in 0..domain.ny() {
        costs.extend((0..domain.nx()).map(|x| domain.weight(x, y) as f32));
    }
    for (piece, ns) in timings.iter().flat_map(|timing| &timing.0) {
        let GridBlock { x0, y0, x1, y1 } = piece.block();
        let rows = (y0 as usize..y1 as usize).map(|y| y * nx + x0 as usize..y * nx + x1 as usize);
        let sum: f64 = rows.clone().flatten().map(|cell| f64::from(costs[cell])).sum();
        for cell in rows.flatten() {
            costs[cell] *= (*ns as f64 / sum) as f32;
        }
    }
    let unit = costs.iter().copied().fold(0.0, f32::max) / f32::from(u16::MAX);
    let mut weights = Vec::with_capacity(costs.len());
    for (cell, cost) in costs.into_iter().enumerate() {
        let is_effective = domain.is_effective((cell % nx) as u32, (cell / nx) as u32);
        weights.push(((cost / unit) as u16).max(is_effective.into()));
    }
    Domain::from_weights(domain.nx(), domain.ny(), weights).ok()
}

/// One block for each rank, in the order of the cuts. The domain has at least as many effective cells as there are ranks.
pub fn split(domain: &Domain, ranks: usize, timings: &[Timing]) -> Vec<GridBlock> {
    let weighted = if timings.is_empty() { None } else { weigh(domain, timings) };
    let splitter = DomainSplitter::new(weighted.as_ref().unwrap_or(domain));
    let mut moved = None;
    // A rank that keeps its place keeps its node, whose speed is part of its time.
    if let Some(Timing(latest)) = timings.last()
        && latest.len() == ranks
    {
        moved = splitter.move_cuts(&Vec::from_iter(latest.iter().map(|(piece, _)| piece.block())));
    }
    let pieces = moved.unwrap_or_else(|| splitter.split_nested(ranks as u32));
    pieces.into_iter().map(|piece| piece.block).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn borders_close_in_on_a_dear_spot() {
        let domain = Domain::from_mask(200, 120, |_, _| true).unwrap();
        let cost = |cell: u32| {
            if (30..80).contains(&(cell % 200)) && (20..70).contains(&(cell / 200)) { 8 } else { 1 }
        };
        let real = Domain::from_weights(200, 120, (0..24_000).map(cost).collect()).unwrap();
        let mut timings = Vec::new();
        let mut percents = Vec::new();
        for _ in 0..=TIMINGS_MAX {
            let blocks = split(&domain, 16, &timings);
            assert_eq!(blocks.iter().map(|block| block.area()).sum::<u64>(), 24_000);
            let timed =
                Vec::from_iter(blocks.iter().map(|block| (SavedBlock::new(0, *block), real.cost_in(*block))));
            percents.push(timed.iter().map(|(_, ns)| ns * 1600 / real.cost()).max().unwrap());
            timings.push(Timing(timed));
        }
        assert!(percents[0] > 200 && percents[TIMINGS_MAX] < 120, "{percents:?}");
    }
}
