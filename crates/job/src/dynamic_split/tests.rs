//! Runs the block cutter in virtual time.

use super::*;
use crate::partition::split;
use dc_domain::Domain;
use dc_model::GridBlock;

const RANKS: u32 = 16;
const IDEAL_NS: f64 = 30e9;

type CellCost = fn(u32, u32) -> f64;

const EVEN: CellCost = |_, _| 1.0;
const HOT_CORNER: CellCost = |x, y| if x > 170 && y < 50 { 8.0 } else { 1.0 };

struct SimulatedJob {
    domain: Domain,
    first: Vec<GridBlock>,
    grids: Arc<[TileGrid]>,
    splits: Vec<BlockSplit>,
}

impl SimulatedJob {
    fn new(step: (u32, u32)) -> Self {
        let domain =
            Domain::from_mask(240, 160, |x, y| x.abs_diff(70).pow(2) + y.abs_diff(90).pow(2) > 1600).unwrap();
        let first: Vec<_> = split(&domain, RANKS).iter().map(|it| it.block).collect();
        Self { grids: tile_grids(&domain, &first, step).into(), domain, first, splits: Vec::new() }
    }

    /// The wall time over the ideal, and the blocks that were computed.
    fn run(&mut self, cost: CellCost, start_ns: f64) -> (f64, Vec<GridBlock>) {
        let sum = |block: GridBlock| {
            let cells = (block.y0..block.y1).flat_map(|y| (block.x0..block.x1).map(move |x| (x, y)));
            cells.filter(|(x, y)| self.domain.is_effective(*x, *y)).map(|(x, y)| cost(x, y)).sum::<f64>()
        };
        let unit_ns = IDEAL_NS * f64::from(RANKS) / sum(self.domain.full_block());
        let (mut cutter, mut blocks) =
            (BlockCutter::new(self.grids.clone(), &[], |_| true), self.first.clone());
        let (mut now, mut ends, mut computed) = (0, BTreeSet::new(), Vec::new());
        loop {
            while ends.len() < RANKS as usize
                && let Some(NextBlock { subtask, splits }) = cutter.next_block(now, RANKS)
            {
                for split in &splits {
                    assert_eq!(split.kept.cells, self.domain.cost_in(split.kept.block));
                    blocks[split.subtask.index()] = split.kept.block;
                    blocks.push(split.rest.block);
                }
                self.splits.extend(splits);
                cutter.on_launched(now, subtask, true);
                let start_ns = start_ns * (1.0 + f64::from(subtask.0 * 7919 % 300) / 1000.0);
                ends.insert((now + (start_ns + unit_ns * sum(blocks[subtask.index()])) as u64, subtask));
            }
            let Some((end, subtask)) = ends.pop_first() else { return (now as f64 / IDEAL_NS, computed) };
            now = end;
            computed.push(blocks[subtask.index()]);
            cutter.on_computed(now, subtask, false);
        }
    }
}

#[test]
fn each_cell_is_computed_once_and_all_cores_end_together() {
    let mut job = SimulatedJob::new((1, 1));
    let (time, blocks) = job.run(HOT_CORNER, 3e6);
    assert!(time < 1.06, "{time}");
    for (x, y) in
        (0..240).flat_map(|x| (0..160).map(move |y| (x, y))).filter(|at| job.domain.is_effective(at.0, at.1))
    {
        let has_cell = |it: &&GridBlock| (it.x0..it.x1).contains(&x) && (it.y0..it.y1).contains(&y);
        assert_eq!(blocks.iter().filter(has_cell).count(), 1, "{x} {y}");
    }
}

#[test]
fn dear_starts_get_few_blocks() {
    let ((_, cheap), (time, dear)) =
        (SimulatedJob::new((1, 1)).run(EVEN, 3e6), SimulatedJob::new((1, 1)).run(EVEN, 1e9));
    assert!(
        time < 1.05 * 31.3 / 30.0 && 4 * dear.len() < cheap.len(),
        "{time} {} {}",
        dear.len(),
        cheap.len()
    );
}

#[test]
fn cuts_follow_chunks() {
    let mut job = SimulatedJob::new((8, 5));
    job.run(HOT_CORNER, 3e6);
    assert!(job.splits.len() > job.first.len());
    for BlockSplit { kept, rest, .. } in &job.splits {
        let (a, b) = (kept.block, rest.block);
        let chunks_apart = |end: u32, start: u32, step: u32| end.div_ceil(step) <= start / step;
        let is_apart =
            |a: GridBlock, b: GridBlock| chunks_apart(a.x1, b.x0, 8) || chunks_apart(a.y1, b.y0, 5);
        assert!(is_apart(a, b) || is_apart(b, a), "{a:?} {b:?}");
    }
}

#[test]
fn resumed_cutter_hands_out_only_unstarted_cells() {
    let mut job = SimulatedJob::new((1, 1));
    job.run(HOT_CORNER, 3e6);
    let splits = &job.splits[..RANKS as usize];
    let mut cutter = BlockCutter::new(job.grids.clone(), splits, |id| id.0 >= RANKS);
    let mut cells = 0;
    while let Some(NextBlock { subtask, .. }) = cutter.next_block(0, RANKS) {
        assert!(subtask.0 >= RANKS);
        cells += cutter.blocks[subtask.index()].counted.cells;
    }
    assert_eq!(cells, splits.iter().map(|it| it.rest.cells).sum::<u64>());
}

#[test]
fn failing_kernel_is_not_started_for_every_tile() {
    let mut cutter = BlockCutter::new(SimulatedJob::new((1, 1)).grids, &[], |_| true);
    let mut starts = 0;
    while let Some(NextBlock { subtask, .. }) = cutter.next_block(0, RANKS) {
        cutter.on_launched(0, subtask, true);
        cutter.forget(subtask);
        starts += 1;
    }
    assert!(starts <= 3 * RANKS, "{starts}");
}
