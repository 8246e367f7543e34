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
    cells: Arc<[RegionCells]>,
    may_stop: bool,
    splits: Vec<BlockSplit>,
}

impl SimulatedJob {
    fn new(step: (u32, u32)) -> Self {
        let domain =
            Domain::from_mask(240, 160, |x, y| x.abs_diff(70).pow(2) + y.abs_diff(90).pow(2) > 1600).unwrap();
        let first: Vec<_> = split(&domain, RANKS).iter().map(|it| it.block).collect();
        Self {
            grids: tile_grids(&domain, &first, step).into(),
            cells: region_cells(&domain, &first).into(),
            may_stop: false,
            domain,
            first,
            splits: Vec::new(),
        }
    }

    fn cutter(&self) -> BlockCutter {
        let mut cutter = BlockCutter::new(self.grids.clone(), self.cells.clone(), &[], |_| true);
        if self.may_stop {
            cutter.allow_stops();
        }
        cutter
    }

    fn assert_each_cell_is_in_one_of(&self, blocks: &[GridBlock]) {
        let mut counts = vec![0; 240 * 160];
        for block in blocks {
            for y in block.y0..block.y1 {
                (block.x0..block.x1).for_each(|x| counts[(y * 240 + x) as usize] += 1);
            }
        }
        for (at, count) in (0..).zip(counts) {
            assert!(count == 1 || !self.domain.is_effective(at % 240, at / 240), "cell {at}: {count}");
        }
    }

    /// The wall time over the ideal, and the blocks that were computed.
    fn run(&mut self, cost: CellCost, start_ns: f64) -> (f64, Vec<GridBlock>) {
        let sum = |block: GridBlock| {
            let cells = (block.y0..block.y1).flat_map(|y| (block.x0..block.x1).map(move |x| (x, y)));
            cells.filter(|(x, y)| self.domain.is_effective(*x, *y)).map(|(x, y)| cost(x, y)).sum::<f64>()
        };
        let unit_ns = IDEAL_NS * f64::from(RANKS) / sum(self.domain.full_block());
        let mut cutter = self.cutter();
        let mut blocks = self.first.clone();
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
                cutter.on_started(now, subtask);
                let start_ns = start_ns * (1.0 + f64::from(subtask.0 * 7919 % 300) / 1000.0);
                ends.insert((now + (start_ns + unit_ns * sum(blocks[subtask.index()])) as u64, subtask));
            }
            if let Some(due) = cutter.next_check()
                && ends.iter().all(|(end, _)| due < *end)
            {
                now = now.max(due);
                for overdue in cutter.overdue_blocks(now, false) {
                    let split = cutter.on_stopped(overdue).unwrap();
                    blocks.push(split.rest.block);
                    self.splits.push(split);
                    ends.retain(|(_, subtask)| *subtask != overdue);
                }
                continue;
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
    job.assert_each_cell_is_in_one_of(&blocks);
}

#[test]
fn dear_spot_is_shared_even_inside_of_a_tile() {
    const SPOT: CellCost =
        |x, y| if (200..208).contains(&x) && (100..110).contains(&y) { 120.0 } else { 1.0 };
    let mut job = SimulatedJob { may_stop: true, ..SimulatedJob::new((8, 10)) };
    let (time, blocks) = job.run(SPOT, 3e6);
    assert!(time < 1.2 && job.splits.iter().any(BlockSplit::keeps_nothing), "{time}");
    job.assert_each_cell_is_in_one_of(&blocks);
    let (time_without_stops, _) = SimulatedJob::new((8, 10)).run(SPOT, 3e6);
    assert!(time_without_stops > 3.0, "{time_without_stops}");
}

#[test]
fn no_block_of_an_even_cost_is_stopped() {
    for start_ns in [3e6, 1e8, 1e9] {
        let mut job = SimulatedJob { may_stop: true, ..SimulatedJob::new((1, 1)) };
        job.run(EVEN, start_ns);
        assert!(!job.splits.iter().any(BlockSplit::keeps_nothing), "{start_ns}");
    }
}

#[test]
fn suspension_does_not_make_a_block_overdue() {
    let outlook = RunOutlook {
        slots: 4,
        has_waiting_blocks: false,
        run_ns: Some(IDEAL_NS),
        left_ns: 0.0,
        process_start_ns: 0.0,
    };
    let mut watch = OverdueWatch::default();
    watch.on_started(0, SubtaskId(0), 100);
    watch.on_started(0, SubtaskId(1), 1);
    assert_eq!(watch.check(3_600_000_000_000, outlook, |_| 1e9), []);
    let mut stopped = Vec::new();
    for _ in 0..30 {
        stopped.extend(watch.check(watch.next_check().unwrap(), outlook, |_| 1e9));
    }
    assert_eq!(stopped, [SubtaskId(0)]);
}

#[test]
fn cuts_between_cells_count_weights_and_reach_every_cell() {
    let weights =
        (0..90 * 7).map(|at: u32| if at / 200 == 1 { 2 } else { (at * at / 37 % 4) as u16 }).collect();
    let domain = Domain::from_weights(90, 7, weights).unwrap();
    let region = GridBlock { x0: 3, y0: 1, x1: 88, y1: 7 };
    let whole = CountedBlock { block: region, cells: domain.cost_in(region) };
    let runs = &region_cells(&domain, &[region])[0];
    assert!(cells::describes(runs, whole) && !cells::describes(&RegionCells::default(), whole));
    let mut uncut = vec![whole];
    while let Some(counted) = uncut.pop() {
        assert_eq!(counted.cells, domain.cost_in(counted.block));
        match tiles::cut_off(counted, counted.cells / 3, |axis| {
            cells::strips(runs, region, counted.block, axis)
        }) {
            Some((kept, rest)) => uncut.extend([kept, rest]),
            None => assert_eq!(counted.block.area(), 1),
        }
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
    job.run(EVEN, 3e6);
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
    let mut cutter = BlockCutter::new(job.grids.clone(), job.cells.clone(), splits, |id| id.0 >= RANKS);
    let mut cells = 0;
    while let Some(NextBlock { subtask, .. }) = cutter.next_block(0, RANKS) {
        assert!(subtask.0 >= RANKS);
        cells += cutter.blocks[subtask.index()].counted.cells;
    }
    assert_eq!(cells, splits.iter().map(|it| it.rest.cells).sum::<u64>());
}

#[test]
fn failing_kernel_is_not_started_for_every_tile() {
    let mut cutter = SimulatedJob::new((1, 1)).cutter();
    let mut starts = 0;
    while let Some(NextBlock { subtask, .. }) = cutter.next_block(0, RANKS) {
        cutter.on_launched(0, subtask, true);
        cutter.forget(subtask);
        starts += 1;
    }
    assert!(starts <= 3 * RANKS, "{starts}");
}

#[test]
fn large_block_of_unknown_age_runs_on_after_a_restart() {
    let job = SimulatedJob::new((1, 1));
    let mut cutter = BlockCutter::new(job.grids, job.cells, &[], |_| false);
    cutter.allow_stops();
    cutter.on_started(0, SubtaskId(0));
    for _ in 0..1000 {
        assert_eq!(cutter.overdue_blocks(cutter.next_check().unwrap(), false), []);
    }
}

#[test]
fn a_free_core_does_not_wait_long_for_dear_samples() {
    const START_NS: u64 = 200_000_000;
    let job = SimulatedJob::new((1, 1));
    let slots = job.grids.len() as u32;
    let mut cutter = BlockCutter::new(job.grids, job.cells, &[], |_| true);
    for _ in 0..slots {
        let sample = cutter.next_block(0, slots).unwrap();
        cutter.on_launched(0, sample.subtask, true);
    }
    cutter.on_computed(START_NS, SubtaskId(1), false);
    assert!(cutter.next_block(START_NS, slots).is_none());
    assert!(cutter.next_block(5 * START_NS, slots).is_some());
}
