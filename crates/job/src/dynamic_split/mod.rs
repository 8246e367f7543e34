//! `--split dynamic`: cuts the next block when a core is free, from the times of the blocks before it.
//! docs/design/job-states.md has the rules.
//!
//! The job begins with the blocks of the default split, its *regions*. Each first gives up a thin sample. Then the
//! costliest uncut block goes next, cut down to a share of the time that is left. The cheaper a start is, the smaller
//! that share. With a dear start a region is computed whole, as in the default split, unless its sample was slow.
//!
//! Times are floating point. No decision has to be repeated, because each cut is a record.

mod estimates;
mod tiles;

#[cfg(test)]
mod tests;

pub use tiles::tile_grids;

use dc_model::job::{BlockSplit, CountedBlock, TileGrid};
use dc_model::{SubtaskId, Tick};
use estimates::{BlockTime, TimeEstimates};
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
/// With cheap starts a block has at most this multiple of the cells measured in its region, or as many as take the time of
/// so many starts.
const GROWTH_MAX: f64 = 2.0;
const GROWTH_STARTS_MIN: f64 = 20.0;
/// Nor has it more cells than would take this share of the run at the mean cost, or else so many starts: any may be in a
/// hot spot that no sample has touched.
const RUN_SHARE_MAX: f64 = 0.02;
const LARGE_BLOCK_STARTS_MIN: f64 = 100.0;
/// A start that takes at most this long is not worth a wait for a sample, in ns.
const CHEAP_START_NS: f64 = 50e6;
/// How many single tiles show the overhead of a block in a kernel that stays. One alone may be of dear cells.
const HANDOVER_PROBES: usize = 8;
/// With cheap starts, the most that is cut from a region before its first time.
const UNMEASURED_SHARE_MAX: f64 = 0.02;
const REGIONS_PER_BLOCK_AHEAD: usize = 3;
/// A block of less than this part of the one that it is cut from takes two cuts, so that it is no sliver.
const ONE_CUT_SHARE_MIN: f64 = 0.2;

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
}

#[derive(Clone, Copy, Debug)]
struct StartedBlock {
    started_at: Tick,
    has_process_start: bool,
}

/// Chooses the blocks of a job with `--split dynamic`.
#[derive(Clone, Debug)]
pub struct BlockCutter {
    grids: Arc<[TileGrid]>,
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
}

impl BlockCutter {
    /// Continues after these cuts. `is_unstarted` says which subtasks may still be cut.
    #[must_use]
    pub fn new(
        grids: Arc<[TileGrid]>,
        splits: &[BlockSplit],
        is_unstarted: impl Fn(SubtaskId) -> bool,
    ) -> Self {
        let region = |(region, grid)| RegionBlock { region, counted: tiles::whole_block(grid) };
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
            grids,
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
        self.blocks.push(RegionBlock { region, counted: split.rest });
        self.uncut_regions.remove(&split.subtask);
    }

    /// Chooses the block for a free core, of which the job has `slots`. `None` if no block is left, or if the core
    /// should wait for the next time to be measured.
    pub fn next_block(&mut self, now: Tick, slots: u32) -> Option<NextBlock> {
        if let Some(subtask) = self.uncut_regions.pop_first() {
            return Some(self.take(now, subtask, &[0]));
        }
        let is_sample_running =
            self.started.first_key_value().is_some_and(|(id, _)| id.index() < self.grids.len());
        let (subtask, block_ns) = self.estimates.costliest_waiting(is_sample_running)?;
        let is_unmeasured = self.estimates.measured_cells(self.blocks[subtask.index()].region) == 0;
        let has_few_times = self.estimates.time_count() <= 1 + self.grids.len() / 4;
        if is_unmeasured && is_sample_running && has_few_times && self.estimates.start_ns() > CHEAP_START_NS {
            return None;
        }
        if self.probes.len() == HANDOVER_PROBES
            && self.estimates.is_handover_unknown()
            && self.probes.iter().any(|it| self.estimates.is_running(*it))
        {
            return None;
        }
        let cells = self.blocks[subtask.index()].counted.cells as f64;
        let share = self.share_to_cut(now, subtask, block_ns, f64::from(slots).max(self.grids.len() as f64));
        let is_probe = self.estimates.kernel_stays && self.probes.len() < HANDOVER_PROBES;
        self.probes.extend(is_probe.then_some(subtask));
        let steps = match share {
            // A kernel that keeps failing would be started for every tile.
            _ if self.lost_attempts > self.grids.len() + self.estimates.time_count() => vec![],
            _ if is_probe => vec![0.0; 2],
            _ if share >= 1.0 => vec![],
            _ if share >= ONE_CUT_SHARE_MIN => vec![share],
            _ => vec![share.sqrt(), share],
        };
        Some(self.take(now, subtask, &steps.iter().map(|share| (share * cells) as u64).collect::<Vec<_>>()))
    }

    /// The part of a waiting block that the next core gets.
    fn share_to_cut(&self, now: Tick, subtask: SubtaskId, block_ns: f64, slots: f64) -> f64 {
        let RegionBlock { region, counted } = self.blocks[subtask.index()];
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
        let least_ns = (STARTS_PER_BLOCK_MIN * start_ns).max(RUN_SHARE_MIN * run_ns);
        let wanted_ns = (left_ns / divisor).max(least_ns);
        // A cheap block may hide dear cells.
        let careful_ns =
            if divisor > 2.0 { block_ns.max(self.estimates.mean_ns(counted.cells)) } else { block_ns };
        let share =
            if divisor == 1.0 || careful_ns <= wanted_ns + least_ns { 1.0 } else { wanted_ns / careful_ns };
        let cells_max =
            self.estimates.mean_cells((RUN_SHARE_MAX * run_ns).max(LARGE_BLOCK_STARTS_MIN * start_ns));
        let grown = (GROWTH_MAX * measured).max(self.estimates.mean_cells(GROWTH_STARTS_MIN * start_ns));
        let share_max = grown.min(cells_max) / counted.cells as f64;
        match measured == 0.0 && start_ns <= CHEAP_START_NS {
            true => share.min(UNMEASURED_SHARE_MAX),
            false if divisor > UNEVEN_DIVISOR => share.min(share_max),
            false => share,
        }
    }

    /// Cuts a waiting block down to each of these numbers of cells in turn, and counts it as started.
    fn take(&mut self, now: Tick, subtask: SubtaskId, steps: &[u64]) -> NextBlock {
        let mut splits = Vec::new();
        let region = self.blocks[subtask.index()].region;
        self.estimates.remove_waiting(subtask);
        for cells in steps {
            let CountedBlock { block, cells: had } = self.blocks[subtask.index()].counted;
            let cut = tiles::cut_off(&self.grids[region], block, *cells)
                .filter(|_| had - had / 4 > *cells || splits.is_empty());
            let Some((kept, rest)) = cut else { break };
            self.estimates.add_waiting(SubtaskId(self.blocks.len() as u32), region, rest);
            splits.push(BlockSplit { subtask, kept, rest });
            self.apply(&BlockSplit { subtask, kept, rest });
        }
        self.estimates.add_running(subtask, region, self.blocks[subtask.index()].counted, now);
        NextBlock { subtask, splits }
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

    /// Takes the time of a block that is computed. With `stays` its process asks for another.
    pub fn on_computed(&mut self, now: Tick, subtask: SubtaskId, stays: bool) {
        if let Some(StartedBlock { started_at, has_process_start }) = self.started.remove(&subtask) {
            let RegionBlock { region, counted } = self.blocks[subtask.index()];
            let time = BlockTime { counted, ns: now.saturating_sub(started_at) as f64, has_process_start };
            self.estimates.add_time(subtask, region, time, stays);
        }
    }

    /// Forgets a block whose attempt has given no time, or that will not start.
    pub fn forget(&mut self, subtask: SubtaskId) {
        self.lost_attempts += usize::from(self.started.remove(&subtask).is_some());
        self.uncut_regions.remove(&subtask);
        self.estimates.remove_waiting(subtask);
        self.estimates.remove_running(subtask);
    }
}
