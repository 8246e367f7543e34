//! Runs the core's [`BlockCutter`] in virtual time.

use super::SimulatedRun;
use dc_job::dynamic_split::BlockCutter;
use dc_model::{GridBlock, SubtaskId};
use std::collections::{BTreeMap, BTreeSet};

/// What dc takes to hand a block to a process, in ns.
const DISPATCH_NS: f64 = 3e6;

/// A kernel's time to start, in ns, and whether it stays for further blocks.
#[derive(Clone, Copy, Debug)]
pub struct KernelStart {
    pub ns: f64,
    pub stays: bool,
    /// The time that each block takes besides its cells.
    pub block_ns: f64,
}

/// How a job with a dynamic split has gone.
pub struct DynamicRun {
    pub wall_ns: f64,
    /// The blocks that were computed, each with its time in ns.
    pub times: BTreeMap<SubtaskId, (GridBlock, u64)>,
}

/// Runs a job that begins with these blocks, one for each rank, for which `cutter` was made.
pub fn run_dynamic_split(
    run: &mut SimulatedRun<'_>,
    first: &[GridBlock],
    mut cutter: BlockCutter,
    start: KernelStart,
) -> DynamicRun {
    let ranks = first.len() as u32;
    let mut blocks = first.to_vec();
    let mut free: Vec<u32> = (0..ranks).rev().collect();
    let mut staying_rank = None;
    let mut now = 0;
    let mut ends = BTreeSet::<(u64, u32, SubtaskId)>::new();
    let mut times = BTreeMap::new();
    loop {
        while let Some(&rank) = free.last()
            && let Some(next) = cutter.next_block(now, ranks)
        {
            free.pop();
            for split in next.splits {
                blocks[split.subtask.index()] = split.kept.block;
                blocks.push(split.rest.block);
            }
            let is_new = staying_rank != Some(rank);
            cutter.on_launched(now, next.subtask, is_new);
            cutter.on_started(now, next.subtask);
            let block = blocks[next.subtask.index()];
            let start_ns = if is_new { run.start_ns(start.ns) } else { 0.0 };
            let ns = start_ns + run.start_ns(start.block_ns) + run.block_ns(block, rank);
            times.insert(next.subtask, (block, ns as u64));
            ends.insert((now + (DISPATCH_NS + ns) as u64, rank, next.subtask));
        }
        // A process that gets no block is dismissed.
        staying_rank = None;
        let Some(&(end, rank, subtask)) = ends.first() else {
            return DynamicRun { wall_ns: now as f64, times };
        };
        if let Some(due) = cutter.next_check().filter(|due| *due < end) {
            now = now.max(due);
            for overdue in cutter.overdue_blocks(now, false) {
                let Some(split) = cutter.on_stopped(overdue) else { continue };
                blocks.push(split.rest.block);
                times.remove(&overdue);
                free.extend(ends.iter().filter(|it| it.2 == overdue).map(|it| it.1));
                ends.retain(|it| it.2 != overdue);
            }
            continue;
        }
        ends.pop_first();
        now = end;
        cutter.on_computed(now, subtask, start.stays);
        free.push(rank);
        if start.stays {
            staying_rank = Some(rank);
        }
    }
}

/// The wall time in ns of one block for each rank.
pub fn static_split_ns(run: &mut SimulatedRun<'_>, blocks: &[GridBlock], start: KernelStart) -> f64 {
    let time = |(rank, block): (u32, &GridBlock)| {
        DISPATCH_NS + run.start_ns(start.ns + start.block_ns) + run.block_ns(*block, rank)
    };
    (0..).zip(blocks).map(time).fold(0.0, f64::max)
}
