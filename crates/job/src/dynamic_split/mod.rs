//! `--split dynamic`: cuts the next block when a core is free, from the times of the blocks before it.
//! docs/design/job-states.md has the rules.
//!
//! The job begins with the blocks of the default split, its *regions*. Each first gives up a thin sample. Then the
//! costliest uncut block goes next, cut down to a share of the time that is left. The cheaper a start is, the smaller
//! that share. With a dear start a region is computed whole, as in the default split, unless its sample was slow.
//! A block that takes far longer than expected is stopped, and its cells go out again in small parts.
//!
//! Times are floating point. No decision has to be repeated, because each cut is a record.

mod cells;
mod dear_places;
mod estimates;
mod overdue;
mod tiles;

#[cfg(test)]
mod tests;

pub(crate) use cells::overlap;
pub use cells::region_cells;
pub use tiles::tile_grids;

use dc_model::job::{
    BlockSplit, CountedBlock, EXTRA_SUBTASKS_PER_REGION, RegionCells, SUBTASKS_MAX, TileGrid,
};
use dc_model::{SubtaskId, Tick};
use dear_places::DearPlaces;
use estimates::{BlockTime, TimeEstimates};
use overdue::{OverdueWatch, RunOutlook};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A block gets the time left divided by the square root of this over a start's share of the run.
const START_SHARE_FOR_WHOLE_BLOCKS: f64 = 0.04;
/// A run counts as at least this long there. The first times come from its cheapest cells.
const RUN_NS_MIN: f64 = 30e9;
/// Below the first, a smaller block would not make up for its start.
const DIVISOR_MIN: f64 = 2.0;
const DIVISOR_MAX: f64 = 10.0;
/// The least divisor, however dear a start is, once cells are seen to differ much in cost.
const UNEVEN_DIVISOR: f64 = 3.0;
/// The error of an estimate from a sample, whose time is mostly that of a start.
const ESTIMATE_MARGIN: f64 = 1.25;
/// No block is cut to less than so many starts, or this share of the run.
const STARTS_PER_BLOCK_MIN: f64 = 2.0;
const RUN_SHARE_MIN: f64 = 0.004;
/// Nor to less than this many ns, unless that is more than `RUN_SHARE_MAX`: dc also stores, merges and removes its result.
const BLOCK_NS_MIN: f64 = 0.3e9;
/// With cheap starts a block has at most this multiple of the cells measured in its region, or as many as take the time of
/// so many starts.
const GROWTH_MAX: f64 = 2.0;
const GROWTH_STARTS_MIN: f64 = 20.0;
/// Nor has it more cells than would take this share of the run at the mean cost, or else so many starts: any may be in a
/// hot spot that no sample has touched.
const RUN_SHARE_MAX: f64 = 0.02;
const LARGE_BLOCK_STARTS_MIN: f64 = 35.0;
/// A start that takes at most this long is not worth a wait for a sample, in ns.
const CHEAP_START_NS: f64 = 50e6;
/// No core waits for a sample that has taken so many starts, since that may have hit a dear spot.
const SAMPLE_WAIT_STARTS: f64 = 4.0;
/// How many single tiles show the overhead of a block in a kernel that stays. One alone may be of dear cells.
const HANDOVER_PROBES: usize = 8;
/// With cheap starts, the most that is cut from a region before its first time.
const UNMEASURED_SHARE_MAX: f64 = 0.02;
const REGIONS_PER_BLOCK_AHEAD: usize = 3;
/// A block of less than this part of the one that it is cut from takes two cuts, so that it is no sliver.
const ONE_CUT_SHARE_MIN: f64 = 0.2;
/// A stopped block is cut into parts that would each have taken so many starts until the stop, within these bounds.
const STARTS_PER_PART: f64 = 2.0;
const PARTS_MIN: f64 = 4.0;
const PARTS_MAX: f64 = 24.0;
/// A tile is cut only if it would take this multiple of the wanted time, and of the time of usual cells.
const DEAR_TILE_FACTOR: f64 = 2.0;
/// Cells are dear if they take this multiple of the mean time, in a block that takes too many ns for a mere delay.
const DEAR_CELL_FACTOR: f64 = 4.0;
const DEAR_BLOCK_NS_MIN: f64 = 0.25e9;
/// A block beside dear cells is halved until it would take `RUN_SHARE_MAX` or so many starts, if it were as dear.
const BESIDE_DEAR_STARTS: f64 = 20.0;
/// It is not halved below this area on that suspicion alone: most such cells are cheap, and each block has its price.
const BESIDE_DEAR_AREA_MIN: u64 = 4;
/// A stopped block is assumed to need this multiple of its time until the stop.
const STOPPED_TIME_FACTOR: f64 = 6.0;
/// Without times, as after a restart, a block with more than this part of a region's cells may be nearly done, and runs on.
const UNTIMED_REGION_SHARE_MAX: f64 = 0.1;

/// The next subtask to start, and the cuts that make its block.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NextBlock {
    pub subtask: SubtaskId,
    pub splits: Vec<BlockSplit>,
}

#[derive(Clone, Copy, Debug)]
struct RegionBlock {
    region: usize,
    counted: CountedBlock,
    /// The time without a start that was expected when the block was handed out.
    expected_ns: f64,
}

#[derive(Clone, Copy, Debug)]
struct StartedBlock {
    started_at: Tick,
    has_process_start: bool,
}

/// Where a block may be cut. The lines of tiles follow the chunks of the domain's file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CutLines {
    Tiles,
    Cells,
}

/// Chooses the blocks of a job with `--split dynamic`.
#[derive(Clone, Debug)]
pub struct BlockCutter {
    grids: Arc<[TileGrid]>,
    cells: Arc<[RegionCells]>,
    /// Whether `cells` describes each region.
    has_cells: Vec<bool>,
    /// The most subtasks that the job's nodes expect.
    blocks_max: usize,
    /// The block of each subtask.
    blocks: Vec<RegionBlock>,
    /// Regions that have given no sample.
    uncut_regions: BTreeSet<SubtaskId>,
    started: BTreeMap<SubtaskId, StartedBlock>,
    estimates: TimeEstimates,
    /// Single tiles for a kernel that stays, whose times show what a further block costs it.
    probes: Vec<SubtaskId>,
    /// Started blocks that have given no time.
    lost_attempts: usize,
    watch: OverdueWatch,
    may_stop: bool,
    dear_places: DearPlaces,
    /// The waiting parts of blocks that were stopped or lie beside dear cells, each with the most cells that a core gets of it.
    suspect_parts: BTreeMap<SubtaskId, u64>,
}

impl BlockCutter {
    /// Continues after these cuts. `is_unstarted` says which subtasks may still be cut.
    #[must_use]
    pub fn new(
        grids: Arc<[TileGrid]>,
        cells: Arc<[RegionCells]>,
        splits: &[BlockSplit],
        is_unstarted: impl Fn(SubtaskId) -> bool,
    ) -> Self {
        let region =
            |(region, grid)| RegionBlock { region, counted: tiles::whole_block(grid), expected_ns: 0.0 };
        let has_cells = |(region, grid): (usize, &TileGrid)| match cells.get(region) {
            Some(cells) => cells::describes(cells, tiles::whole_block(grid)),
            None => false,
        };
        let tile_count = grids.iter().flat_map(|grid| &grid.cells).filter(|cells| **cells > 0).count();
        let mut cutter = Self {
            blocks: grids.iter().enumerate().map(region).collect(),
            uncut_regions: (0..grids.len() as u32).map(SubtaskId).filter(|id| is_unstarted(*id)).collect(),
            started: BTreeMap::new(),
            estimates: TimeEstimates::new(
                grids.len(),
                grids.iter().flat_map(|it| &it.cells).map(|it| *it as f64).sum(),
            ),
            probes: Vec::new(),
            lost_attempts: 0,
            has_cells: grids.iter().enumerate().map(has_cells).collect(),
            blocks_max: (tile_count + EXTRA_SUBTASKS_PER_REGION * cells.len()).min(SUBTASKS_MAX as usize),
            watch: OverdueWatch::default(),
            may_stop: false,
            dear_places: DearPlaces::default(),
            suspect_parts: BTreeMap::new(),
            grids,
            cells,
        };
        splits.iter().for_each(|split| cutter.apply(split));
        for (id, block) in (0..).map(SubtaskId).zip(&cutter.blocks).filter(|(id, _)| is_unstarted(*id)) {
            cutter.estimates.add_waiting(id, block.region, block.counted);
        }
        cutter
    }

    fn apply(&mut self, split: &BlockSplit) {
        let block = &mut self.blocks[split.subtask.index()];
        block.counted = split.kept;
        let region = block.region;
        self.blocks.push(RegionBlock { region, counted: split.rest, expected_ns: 0.0 });
        self.uncut_regions.remove(&split.subtask);
    }

    /// Chooses the block for a free core, of which the job has `slots`. `None` if no block is left, or if the core
    /// should wait for the next time to be measured.
    pub fn next_block(&mut self, now: Tick, slots: u32) -> Option<NextBlock> {
        if let Some(subtask) = self.uncut_regions.pop_first() {
            return Some(self.take(now, subtask, &[0], CutLines::Tiles));
        }
        let slots = f64::from(slots).max(self.grids.len() as f64);
        if let Some(next) = self.next_suspect_part(now, slots) {
            return Some(next);
        }
        let is_sample_running =
            self.started.first_key_value().is_some_and(|(id, _)| id.index() < self.grids.len());
        let (subtask, block_ns) = self.estimates.costliest_waiting(is_sample_running)?;
        let is_unmeasured = self.estimates.measured_cells(self.blocks[subtask.index()].region) == 0;
        let has_few_times = self.estimates.time_count() <= 1 + self.grids.len() / 4;
        if is_unmeasured && is_sample_running && has_few_times && self.is_sample_worth_waiting_for(now) {
            return None;
        }
        if self.probes.len() == HANDOVER_PROBES
            && self.estimates.is_handover_unknown()
            && self.probes.iter().any(|it| self.estimates.is_running(*it))
        {
            return None;
        }
        let cells = self.blocks[subtask.index()].counted.cells;
        let share = self.share_to_cut(now, subtask, block_ns, slots);
        let is_probe = self.estimates.kernel_stays && self.probes.len() < HANDOVER_PROBES;
        self.probes.extend(is_probe.then_some(subtask));
        let steps = match share {
            // A kernel that keeps failing would be started for every tile.
            _ if self.lost_attempts > self.grids.len() + self.estimates.time_count() => vec![],
            _ if is_probe => vec![0; 2],
            _ => steps_to_share(cells, share),
        };
        let is_dear = block_ns > DEAR_TILE_FACTOR * self.estimates.mean_ns(cells) && !is_probe;
        Some(self.take(now, subtask, &steps, if is_dear { CutLines::Cells } else { CutLines::Tiles }))
    }

    fn is_sample_worth_waiting_for(&self, now: Tick) -> bool {
        let Some(sample) = self.started.values().next() else { return false };
        let age_ns = now.saturating_sub(sample.started_at) as f64;
        self.estimates.start_ns() > CHEAP_START_NS
            && age_ns < SAMPLE_WAIT_STARTS * self.estimates.process_start_ns()
    }

    /// Parts that may have dear cells go first, because nobody knows how long they take.
    fn next_suspect_part(&mut self, now: Tick, slots: f64) -> Option<NextBlock> {
        let (subtask, cells_max) = self.suspect_parts.pop_first()?;
        let RegionBlock { region, counted, .. } = self.blocks[subtask.index()];
        let by_time = self.share_to_cut(now, subtask, self.estimates.block_ns(region, counted), slots);
        let share = by_time.min(equal_share(counted.cells, cells_max as f64));
        let first_rest = self.blocks.len();
        let next = self.take(now, subtask, &steps_to_share(counted.cells, share), CutLines::Cells);
        for rest in first_rest..self.blocks.len() {
            self.suspect_parts.insert(SubtaskId(rest as u32), cells_max);
        }
        Some(next)
    }

    /// The part of a waiting block that the next core gets.
    fn share_to_cut(&self, now: Tick, subtask: SubtaskId, block_ns: f64, slots: f64) -> f64 {
        let RegionBlock { region, counted, .. } = self.blocks[subtask.index()];
        let Some(run_ns) = self.estimates.total_ns().map(|ns| ns / slots) else { return 1.0 / DIVISOR_MAX };
        let (start_ns, left_ns) = (self.estimates.start_ns(), self.estimates.left_ns(now) / slots);
        let measured = self.estimates.measured_cells(region) as f64;
        let for_uneven_cost = (1.0 + 2.0 * self.estimates.excess_max).min(UNEVEN_DIVISOR);
        let affordable = (START_SHARE_FOR_WHOLE_BLOCKS * run_ns.max(RUN_NS_MIN) / start_ns).sqrt();
        let mut divisor =
            if affordable < DIVISOR_MIN { 1.0 } else { affordable }.clamp(for_uneven_cost, DIVISOR_MAX);
        if block_ns > left_ns * ESTIMATE_MARGIN + STARTS_PER_BLOCK_MIN * start_ns {
            divisor = divisor.max(UNEVEN_DIVISOR);
        }
        let least_ns = (STARTS_PER_BLOCK_MIN * start_ns)
            .max(BLOCK_NS_MIN.clamp(RUN_SHARE_MIN * run_ns, RUN_SHARE_MAX * run_ns));
        let wanted_ns = (left_ns / divisor).max(least_ns);
        // A cheap block may hide dear cells.
        let careful_ns =
            if divisor > 2.0 { block_ns.max(self.estimates.mean_ns(counted.cells)) } else { block_ns };
        let share =
            if divisor == 1.0 || careful_ns <= wanted_ns + least_ns { 1.0 } else { wanted_ns / careful_ns };
        let cells_max =
            self.estimates.mean_cells(large_block_ns(run_ns).max(LARGE_BLOCK_STARTS_MIN * start_ns));
        let grown = (GROWTH_MAX * measured)
            .max(self.estimates.mean_cells((GROWTH_STARTS_MIN * start_ns).max(least_ns)));
        let share_max = equal_share(counted.cells, grown.min(cells_max));
        match measured == 0.0 && start_ns <= CHEAP_START_NS {
            true => share.min(UNMEASURED_SHARE_MAX),
            false if divisor > UNEVEN_DIVISOR => share.min(share_max),
            false => share,
        }
    }

    /// Cuts a waiting block down to each of these numbers of cells in turn, and further beside dear cells. Counts it as
    /// started.
    fn take(&mut self, now: Tick, subtask: SubtaskId, steps: &[u64], lines: CutLines) -> NextBlock {
        let mut splits = Vec::new();
        let RegionBlock { region, mut counted, .. } = self.blocks[subtask.index()];
        self.estimates.remove_waiting(subtask);
        for cells in steps {
            if !splits.is_empty() && counted.cells - counted.cells / 4 <= *cells {
                break;
            }
            let Some(split) = self.try_split(subtask, *cells, lines) else { break };
            splits.push(split);
            counted = split.kept;
        }
        while self.may_be_too_dear(region, counted)
            && let Some(split) = self.try_split(subtask, counted.cells / 2, CutLines::Cells)
        {
            self.suspect_parts.insert(SubtaskId(self.blocks.len() as u32 - 1), split.rest.cells);
            splits.push(split);
            counted = split.kept;
        }
        let expected_ns = self.estimates.block_ns(region, counted);
        self.blocks[subtask.index()].expected_ns = expected_ns;
        self.estimates.add_running(subtask, expected_ns, now);
        NextBlock { subtask, splits }
    }

    fn may_be_too_dear(&self, region: usize, counted: CountedBlock) -> bool {
        let Some(run_ns) = self.run_ns() else { return false };
        let mut feared_ns = 0.0;
        if counted.block.area() > BESIDE_DEAR_AREA_MIN {
            feared_ns = self.dear_places.cell_ns_beside(counted.block) * counted.cells as f64;
        }
        let estimated_ns = self.estimates.block_ns(region, counted);
        if estimated_ns > DEAR_TILE_FACTOR * self.estimates.mean_ns(counted.cells) {
            feared_ns = feared_ns.max(estimated_ns);
        }
        feared_ns > large_block_ns(run_ns).max(BESIDE_DEAR_STARTS * self.estimates.start_ns())
    }

    /// The estimated time of the whole run; `None` while few blocks have given a time.
    fn run_ns(&self) -> Option<f64> {
        let total_ns = self.estimates.total_ns()?;
        if 2 * self.estimates.time_count() > self.grids.len() {
            Some(total_ns / self.grids.len() as f64)
        } else {
            None
        }
    }

    /// Leaves a subtask about `cells`, and lets the rest wait as a new one.
    fn try_split(&mut self, subtask: SubtaskId, cells: u64, lines: CutLines) -> Option<BlockSplit> {
        if self.blocks.len() >= self.blocks_max {
            return None;
        }
        let RegionBlock { region, counted, .. } = self.blocks[subtask.index()];
        let (kept, rest) = self.cut_off(region, counted, cells, lines)?;
        self.estimates.add_waiting(SubtaskId(self.blocks.len() as u32), region, rest);
        let split = BlockSplit { subtask, kept, rest };
        self.apply(&split);
        Some(split)
    }

    /// Cuts about `cells` off a block. One that does not consist of whole tiles is cut between any cells.
    fn cut_off(
        &self,
        region: usize,
        whole: CountedBlock,
        cells: u64,
        lines: CutLines,
    ) -> Option<(CountedBlock, CountedBlock)> {
        let grid = &self.grids[region];
        let by_tiles = tiles::cut_off(whole, cells, |axis| tiles::strips(grid, whole.block, axis));
        let is_fine_enough = match by_tiles {
            Some((kept, _)) => {
                lines == CutLines::Tiles || kept.cells as f64 <= DEAR_TILE_FACTOR * cells as f64
            }
            None => lines == CutLines::Tiles && tiles::is_on_lines(grid, whole.block),
        };
        if is_fine_enough || !self.has_cells[region] {
            return by_tiles;
        }
        let outline = tiles::outline(grid);
        tiles::cut_off(whole, cells, |axis| cells::strips(&self.cells[region], outline, whole.block, axis))
    }

    /// How many blocks are cut before a core is free for them, so that no core waits for the journal. None while a block
    /// may be a large part of the run.
    #[must_use]
    pub fn blocks_ahead(&self) -> usize {
        let is_cheap =
            self.estimates.start_ns() <= CHEAP_START_NS && self.estimates.time_count() > self.grids.len();
        if is_cheap { self.grids.len().div_ceil(REGIONS_PER_BLOCK_AHEAD) } else { 0 }
    }

    /// How many blocks may still be cut.
    #[must_use]
    pub fn waiting_count(&self) -> usize {
        self.estimates.waiting.len()
    }

    #[must_use]
    pub fn is_waiting(&self, subtask: SubtaskId) -> bool {
        self.estimates.waiting.contains_key(&subtask)
    }

    /// Notes the launch of a first attempt: in a new process, or in one that has stayed.
    pub fn on_launched(&mut self, now: Tick, subtask: SubtaskId, has_process_start: bool) {
        self.started.insert(subtask, StartedBlock { started_at: now, has_process_start });
    }

    /// Notes that an attempt runs on its node.
    pub fn on_started(&mut self, now: Tick, subtask: SubtaskId) {
        let RegionBlock { region, counted, .. } = self.blocks[subtask.index()];
        let is_divisible =
            counted.cells > 1 && self.cut_off(region, counted, counted.cells, CutLines::Cells).is_some();
        let parts_max = if is_divisible { counted.cells.min(counted.block.area()) } else { 1 };
        self.watch.on_started(now, subtask, parts_max);
    }

    /// Lets the cutter stop blocks from here on.
    pub fn allow_stops(&mut self) {
        self.may_stop = self.grids.len() > 1;
    }

    /// When [`Self::overdue_blocks`] should be called next.
    #[must_use]
    pub fn next_check(&self) -> Option<Tick> {
        let has_room = self.blocks.len() + 2 * self.grids.len() < self.blocks_max;
        if self.may_stop && has_room { self.watch.next_check() } else { None }
    }

    /// Returns the running blocks that are to be stopped, each of them once. With `has_other_work` the job has retries,
    /// grants or unreported attempts that may use its cores.
    pub fn overdue_blocks(&mut self, now: Tick, has_other_work: bool) -> Vec<SubtaskId> {
        let slots = self.grids.len();
        let outlook = RunOutlook {
            slots,
            has_waiting_blocks: has_other_work || self.waiting_count() > 0,
            run_ns: self.run_ns(),
            left_ns: self.estimates.left_ns(now) / slots as f64,
            process_start_ns: self.estimates.process_start_ns(),
        };
        self.watch.check(now, outlook, |subtask| {
            let block = self.blocks[subtask.index()];
            let is_large = block.counted.cells as f64
                > UNTIMED_REGION_SHARE_MAX * self.estimates.total_cells / slots as f64;
            if is_large && outlook.run_ns.is_none() {
                return f64::INFINITY;
            }
            block.expected_ns.max(self.estimates.mean_ns(block.counted.cells))
        })
    }

    /// Takes back the cells of a block whose attempt has ended by a stop. Returns the cut that gives them to a new
    /// subtask, or `None` if the block was stopped for another reason than being overdue.
    pub fn on_stopped(&mut self, subtask: SubtaskId) -> Option<BlockSplit> {
        let age_ns = self.watch.take_stopped(subtask)?;
        if self.blocks.len() >= self.blocks_max {
            return None;
        }
        self.started.remove(&subtask);
        self.estimates.remove_running(subtask);
        let RegionBlock { region, counted, .. } = self.blocks[subtask.index()];
        self.dear_places.add(counted.block, STOPPED_TIME_FACTOR * age_ns / counted.cells as f64);
        let heir = SubtaskId(self.blocks.len() as u32);
        let parts = (age_ns / (STARTS_PER_PART * self.estimates.start_ns())).clamp(PARTS_MIN, PARTS_MAX);
        self.suspect_parts.insert(heir, counted.cells.div_ceil(parts as u64));
        self.estimates.add_waiting(heir, region, counted);
        let split = BlockSplit::handing_on(subtask, counted);
        self.apply(&split);
        Some(split)
    }

    /// Takes the time of a block that is computed. With `stays` its process asks for another.
    pub fn on_computed(&mut self, now: Tick, subtask: SubtaskId, stays: bool) {
        self.watch.on_ended(subtask);
        if let Some(StartedBlock { started_at, has_process_start }) = self.started.remove(&subtask) {
            let RegionBlock { region, counted, .. } = self.blocks[subtask.index()];
            let time = BlockTime { counted, ns: now.saturating_sub(started_at) as f64, has_process_start };
            let work_ns = self.estimates.sure_work_ns(&time);
            let is_long = work_ns > DEAR_BLOCK_NS_MIN.max(self.estimates.start_ns());
            if is_long && work_ns > DEAR_CELL_FACTOR * self.estimates.mean_ns(counted.cells) {
                self.dear_places.add(counted.block, work_ns / counted.cells as f64);
            }
            self.estimates.add_time(subtask, region, time, stays);
        }
    }

    /// Forgets a block whose attempt has given no time, or that will not start.
    pub fn forget(&mut self, subtask: SubtaskId) {
        self.lost_attempts += usize::from(self.started.remove(&subtask).is_some());
        self.uncut_regions.remove(&subtask);
        self.suspect_parts.remove(&subtask);
        self.watch.on_ended(subtask);
        self.watch.take_stopped(subtask);
        self.estimates.remove_waiting(subtask);
        self.estimates.remove_running(subtask);
    }
}

/// The time of the largest blocks, if starts are cheap. In a short run they are up to three times the usual share of it.
fn large_block_ns(run_ns: f64) -> f64 {
    RUN_SHARE_MAX * RUN_NS_MIN.clamp(run_ns, 3.0 * run_ns)
}

/// The share of a block that has about `wanted` of its cells, and that leaves no sliver when it is cut off again and again.
fn equal_share(cells: u64, wanted: f64) -> f64 {
    1.0 / (cells as f64 / wanted).round().max(1.0)
}

/// The numbers of cells that a block is cut down to in turn, so that this share of it is left.
fn steps_to_share(cells: u64, share: f64) -> Vec<u64> {
    let part = |share: f64| (share * cells as f64) as u64;
    if share >= 1.0 {
        Vec::new()
    } else if share >= ONE_CUT_SHARE_MIN {
        vec![part(share)]
    } else {
        vec![part(share.sqrt()), part(share)]
    }
}
