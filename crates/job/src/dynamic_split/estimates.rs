//! Estimates the time of a start, and of the blocks that wait or run, from the blocks that were computed in this run.

use dc_model::job::CountedBlock;
use dc_model::{GridBlock, SubtaskId, Tick};
use std::collections::{BTreeMap, BTreeSet};

/// The assumed cost of handing a block to a process, in ns: a sync of the journal and two messages.
const DISPATCH_NS: f64 = 2e6;
/// A start may take this multiple of the quickest one without showing dear cells.
const START_TIME_SPREAD: f64 = 1.35;
/// A busy machine delays any block by up to this many ns, which says nothing about its cells.
const DELAY_NS: f64 = 30e6;
/// A block is estimated from so many of the newest times in its region.
const TIMES_PER_REGION_MAX: usize = 32;

/// The measured time of a block.
#[derive(Clone, Copy, Debug)]
pub(super) struct BlockTime {
    pub counted: CountedBlock,
    pub ns: f64,
    pub has_process_start: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct WaitingBlock {
    region: usize,
    counted: CountedBlock,
    /// The estimated time without a start; `None` while the region has no times.
    ns: Option<u64>,
}

#[derive(Clone, Default, Debug)]
struct RegionTimes {
    times: Vec<BlockTime>,
    measured_cells: u64,
    waiting: BTreeSet<SubtaskId>,
}

/// Fits the time that a block takes without any cells.
#[derive(Clone, Copy, Default, Debug)]
struct OverheadFit {
    count: f64,
    cells: f64,
    ns: f64,
    quickest: Option<BlockTime>,
    smallest: Option<BlockTime>,
    overhead_ns: f64,
}

impl OverheadFit {
    /// Adds a time, and returns whether the overhead has changed. No cell takes longer than `cell_ns_max` on average.
    fn add(&mut self, time: BlockTime, cell_ns_max: f64) -> bool {
        (self.count, self.cells, self.ns) =
            (self.count + 1.0, self.cells + time.counted.cells as f64, self.ns + time.ns);
        let quickest = self.quickest.filter(|it| it.ns <= time.ns).unwrap_or(time);
        self.quickest = Some(quickest);
        let cells = quickest.counted.cells as f64;
        let more_cells = self.cells - self.count * cells;
        let work_ns = match more_cells > (self.count - 1.0) * cells / 4.0 {
            true => (self.ns - self.count * quickest.ns) / more_cells * cells,
            // Blocks of one size do not show an overhead.
            false if self.count > 1.0 => quickest.ns / 2.0,
            false => quickest.ns / 10.0,
        };
        // Starts of unequal length may look like a slope. No cells explain the time of a very small block.
        let smallest = self.smallest.filter(|it| it.counted.cells <= time.counted.cells).unwrap_or(time);
        self.smallest = Some(smallest);
        let unexplained_ns = quickest.ns - cell_ns_max * smallest.counted.cells as f64;
        let fitted = (quickest.ns - work_ns).max(unexplained_ns).max(0.0);
        let has_changed = (fitted - self.overhead_ns).abs() > (self.overhead_ns / 50.0).max(DISPATCH_NS);
        self.overhead_ns = if has_changed { fitted } else { self.overhead_ns };
        has_changed
    }

    fn work_ns(&self) -> f64 {
        (self.ns - self.count * self.overhead_ns).max(0.0)
    }
}

#[derive(Clone, Default, Debug)]
pub(super) struct TimeEstimates {
    pub total_cells: f64,
    regions: Vec<RegionTimes>,
    pub waiting: BTreeMap<SubtaskId, WaitingBlock>,
    /// Waiting blocks by their estimated time, and those without one by their cells. Each with the sum of its keys.
    by_time: (BTreeSet<(u64, SubtaskId)>, u128),
    by_cells: (BTreeSet<(u64, SubtaskId)>, u128),
    /// The expected end of each running block, and the sum of these.
    ends: (BTreeMap<SubtaskId, Tick>, u128),
    in_new_process: OverheadFit,
    in_same_process: OverheadFit,
    /// By which part a block has most exceeded the time of as many mean cells.
    pub excess_max: f64,
    pub kernel_stays: bool,
}

impl TimeEstimates {
    pub fn new(regions: usize, total_cells: f64) -> Self {
        Self { total_cells, regions: vec![RegionTimes::default(); regions], ..Self::default() }
    }

    pub fn add_waiting(&mut self, subtask: SubtaskId, region: usize, counted: CountedBlock) {
        let ns = self.estimate_ns(region, counted).map(|ns| ns as u64);
        let ((order, sum), key) =
            ns.map_or((&mut self.by_cells, counted.cells), |ns| (&mut self.by_time, ns));
        order.insert((key, subtask));
        *sum += u128::from(key);
        self.waiting.insert(subtask, WaitingBlock { region, counted, ns });
        self.regions[region].waiting.insert(subtask);
    }

    pub fn remove_waiting(&mut self, subtask: SubtaskId) {
        let Some(WaitingBlock { region, counted, ns }) = self.waiting.remove(&subtask) else { return };
        let ((order, sum), key) =
            ns.map_or((&mut self.by_cells, counted.cells), |ns| (&mut self.by_time, ns));
        order.remove(&(key, subtask));
        *sum -= u128::from(key);
        self.regions[region].waiting.remove(&subtask);
    }

    /// A block's time without a start.
    pub fn block_ns(&self, region: usize, counted: CountedBlock) -> f64 {
        self.estimate_ns(region, counted).unwrap_or(self.mean_ns(counted.cells))
    }

    pub fn add_running(&mut self, subtask: SubtaskId, block_ns: f64, now: Tick) {
        let end = now.saturating_add((block_ns + self.start_ns()) as u64);
        self.ends.0.insert(subtask, end);
        self.ends.1 += u128::from(end);
    }

    pub fn is_running(&self, subtask: SubtaskId) -> bool {
        self.ends.0.contains_key(&subtask)
    }

    pub fn remove_running(&mut self, subtask: SubtaskId) {
        self.ends.1 -= self.ends.0.remove(&subtask).map_or(0, u128::from);
    }

    pub fn add_time(&mut self, subtask: SubtaskId, region: usize, time: BlockTime, stays: bool) {
        self.remove_running(subtask);
        self.kernel_stays = stays;
        let (new, same) = (self.in_new_process, self.in_same_process);
        let cell_ns_max = (new.ns + same.ns + time.ns) / (new.cells + same.cells + time.counted.cells as f64);
        let fit = if time.has_process_start { &mut self.in_new_process } else { &mut self.in_same_process };
        let has_moved = fit.add(time, cell_ns_max);
        // The first time is mostly that of a start, and says little about its region.
        if self.time_count() > 1 {
            let region_times = &mut self.regions[region];
            region_times.measured_cells += time.counted.cells;
            region_times.times.push(time);
            region_times.times.drain(..region_times.times.len().saturating_sub(TIMES_PER_REGION_MAX));
        }
        let (overhead_ns, mean_ns) = (self.overhead_ns(&time), self.mean_ns(time.counted.cells));
        let excess = (time.ns - mean_ns - overhead_ns * START_TIME_SPREAD) / (mean_ns + overhead_ns / 10.0);
        self.excess_max = self.excess_max.max(excess);
        let outdated: Vec<SubtaskId> = match has_moved {
            true => self
                .by_time
                .0
                .iter()
                .map(|it| it.1)
                .chain(self.regions[region].waiting.iter().copied())
                .collect(),
            false => self.regions[region].waiting.iter().copied().collect(),
        };
        for subtask in outdated {
            let WaitingBlock { region, counted, .. } = self.waiting[&subtask];
            self.remove_waiting(subtask);
            self.add_waiting(subtask, region, counted);
        }
    }

    pub fn time_count(&self) -> usize {
        (self.in_new_process.count + self.in_same_process.count) as usize
    }

    fn overhead_ns(&self, time: &BlockTime) -> f64 {
        if time.has_process_start { self.in_new_process } else { self.in_same_process }.overhead_ns
    }

    /// The part of a time that even a slow start does not explain.
    pub fn sure_work_ns(&self, time: &BlockTime) -> f64 {
        if self.time_count() == 0 { 0.0 } else { time.ns - START_TIME_SPREAD * self.overhead_ns(time) }
    }

    /// A block's time without a start, from the times in its region. Near and large blocks count most.
    fn estimate_ns(&self, region: usize, counted: CountedBlock) -> Option<f64> {
        let (mut ns, mut cells) = (0.0, 0.0);
        for time in &self.regions[region].times {
            let weight = squared_distance(time.counted.block, counted.block).max(1.0).powi(-2);
            // Until cells are seen to differ, what the spread of starts explains is not believed.
            let spread = (START_TIME_SPREAD - 1.0) * (1.0 - self.excess_max).max(0.0);
            let (work_ns, jitter_ns) = (time.ns - self.overhead_ns(time), self.overhead_ns(time) * spread);
            ns += weight
                * self
                    .mean_ns(time.counted.cells)
                    .clamp(work_ns - jitter_ns - DELAY_NS, work_ns + jitter_ns / 2.0)
                    .max(0.0);
            cells += weight * time.counted.cells as f64;
        }
        (cells > 0.0).then(|| ns / cells * counted.cells as f64)
    }

    pub fn measured_cells(&self, region: usize) -> u64 {
        self.regions[region].measured_cells
    }

    /// The time of so many cells of mean cost; 0 before the first time.
    pub fn mean_ns(&self, cells: u64) -> f64 {
        let (new, same) = (self.in_new_process, self.in_same_process);
        (new.work_ns() + same.work_ns()) / (new.cells + same.cells).max(1.0) * cells as f64
    }

    /// How many cells of mean cost take this time.
    pub fn mean_cells(&self, ns: f64) -> f64 {
        ns / self.mean_ns(1)
    }

    /// The time of all cells on one core.
    pub fn total_ns(&self) -> Option<f64> {
        Some(self.mean_ns(self.total_cells as u64)).filter(|ns| *ns > 0.0)
    }

    /// Whether no block has been timed in a process that has stayed.
    pub fn is_handover_unknown(&self) -> bool {
        self.in_same_process.count == 0.0
    }

    /// The time that one more block costs.
    pub fn start_ns(&self) -> f64 {
        DISPATCH_NS
            + match self.kernel_stays {
                true => self.in_same_process.overhead_ns,
                false => self.in_new_process.overhead_ns,
            }
    }

    /// The time that a block costs in a new process.
    pub fn process_start_ns(&self) -> f64 {
        self.start_ns().max(self.in_new_process.overhead_ns)
    }

    /// The time that all waiting and running blocks still take on one core.
    pub fn left_ns(&self, now: Tick) -> f64 {
        let running = self.ends.1.saturating_sub(u128::from(now) * self.ends.0.len() as u128);
        (self.by_time.1 + running) as f64 + self.mean_ns(self.by_cells.1 as u64)
    }

    /// The waiting block with the longest estimated time, and that time. With `awaits_samples`, blocks of regions without
    /// times come last.
    pub fn costliest_waiting(&self, awaits_samples: bool) -> Option<(SubtaskId, f64)> {
        let by_time = self.by_time.0.last().map(|(ns, subtask)| (*subtask, *ns as f64));
        let by_cells = self.by_cells.0.last().map(|(cells, subtask)| (*subtask, self.mean_ns(*cells)));
        match by_time.zip(by_cells) {
            Some((timed, untimed)) if !awaits_samples && untimed.1 > timed.1 => Some(untimed),
            _ => by_time.or(by_cells),
        }
    }
}

fn squared_distance(a: GridBlock, b: GridBlock) -> f64 {
    let apart = |a: [u32; 2], b: [u32; 2]| {
        (f64::from(a[0]) + f64::from(a[1]) - f64::from(b[0]) - f64::from(b[1])) / 2.0
    };
    apart([a.x0, a.x1], [b.x0, b.x1]).powi(2) + apart([a.y0, a.y1], [b.y0, b.y1]).powi(2)
}
