//! Runs the core's [`BlockCutter`] in virtual time.

use super::SimulatedRun;
use dc_job::dynamic_split::BlockCutter;
use dc_model::job::TileGrid;
use dc_model::{GridBlock, SubtaskId};
use std::collections::BTreeSet;
use std::sync::Arc;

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

/// The wall time in ns of a job that begins with these blocks, one for each rank.
pub fn dynamic_split_ns(
    run: &mut SimulatedRun<'_>,
    first: &[GridBlock],
    grids: Arc<[TileGrid]>,
    start: KernelStart,
) -> f64 {
    let mut cutter = BlockCutter::new(grids, &[], |_| true);
    let (mut blocks, ranks) = (first.to_vec(), first.len() as u32);
    let mut free: Vec<(u32, bool)> = (0..ranks).rev().map(|rank| (rank, true)).collect();
    let (mut now, mut ends) = (0, BTreeSet::<(u64, u32, SubtaskId)>::new());
    loop {
        while let Some(&(rank, is_new)) = free.last()
            && let Some(next) = cutter.next_block(now, ranks)
        {
            free.pop();
            for split in next.splits {
                blocks[split.subtask.index()] = split.kept.block;
                blocks.push(split.rest.block);
            }
            cutter.on_launched(now, next.subtask, is_new);
            let start_ns = if is_new { run.start_ns(start.ns) } else { 0.0 };
            let ns = DISPATCH_NS
                + start_ns
                + run.start_ns(start.block_ns)
                + run.block_ns(blocks[next.subtask.index()], rank);
            ends.insert((now + ns as u64, rank, next.subtask));
        }
        let Some((end, rank, subtask)) = ends.pop_first() else { return now as f64 };
        now = end;
        cutter.on_computed(now, subtask, start.stays);
        free.push((rank, !start.stays));
    }
}

/// The wall time in ns of one block for each rank.
pub fn static_split_ns(run: &mut SimulatedRun<'_>, blocks: &[GridBlock], start: KernelStart) -> f64 {
    let time = |(rank, block): (u32, &GridBlock)| {
        DISPATCH_NS + run.start_ns(start.ns + start.block_ns) + run.block_ns(*block, rank)
    };
    (0..).zip(blocks).map(time).fold(0.0, f64::max)
}
