//! The single cells of a dynamic split's regions, for cuts inside of a tile.

use super::tiles::{Axis, enclose};
use dc_domain::Domain;
use dc_model::GridBlock;
use dc_model::job::{CellRun, CountedBlock, RegionCells};
use std::collections::BTreeMap;

/// The most runs of one region, which a cut reads, and of all together, which a job's record holds.
const RUNS_PER_REGION_MAX: usize = 1 << 16;
const RUNS_MAX: usize = 1 << 20;
/// The most strips across a block. They bound the work of a cut.
const STRIPS_MAX: u32 = 64;

/// Lists the cells of a job's first blocks.
#[must_use]
pub fn region_cells(domain: &Domain, blocks: &[GridBlock]) -> Vec<RegionCells> {
    let runs_max = (RUNS_MAX / blocks.len().max(1)).min(RUNS_PER_REGION_MAX);
    blocks.iter().map(|block| cells_of_region(domain, *block, runs_max)).collect()
}

fn cells_of_region(domain: &Domain, block: GridBlock, runs_max: usize) -> RegionCells {
    let mut runs = Vec::new();
    for y in block.y0..block.y1 {
        let mut end = block.x0;
        for columns in domain.effective_runs_in_row(y, block.x0..block.x1) {
            append_cells(&mut runs, columns.start - end, 0);
            end = columns.end;
            if domain.is_mask() {
                append_cells(&mut runs, columns.end - columns.start, 1);
            } else {
                columns.for_each(|x| append_cells(&mut runs, 1, domain.weight(x, y).into()));
            }
        }
        append_cells(&mut runs, block.x1 - end, 0);
        if runs.len() > runs_max {
            return RegionCells::default();
        }
    }
    RegionCells { runs }
}

fn append_cells(runs: &mut Vec<CellRun>, count: u32, weight: u64) {
    match runs.last_mut() {
        _ if count == 0 => {}
        Some(last) if last.weight == weight => last.length += u64::from(count),
        _ => runs.push(CellRun { length: count.into(), weight }),
    }
}

/// Whether the runs have exactly the area and the cells of this region. A scheduler cannot trust a job's record.
pub(super) fn describes(cells: &RegionCells, region: CountedBlock) -> bool {
    let mut area: u128 = 0;
    let mut cost: u128 = 0;
    for run in &cells.runs {
        area += u128::from(run.length);
        cost = cost.saturating_add(u128::from(run.length) * u128::from(run.weight));
    }
    cells.runs.len() <= RUNS_PER_REGION_MAX
        && area == region.block.area().into()
        && cost == region.cells.into()
}

/// The strips across `axis` that lie in `block` and have cells. In a small block each is one cell wide.
pub(super) fn strips(
    cells: &RegionCells,
    region: GridBlock,
    block: GridBlock,
    axis: Axis,
) -> Vec<CountedBlock> {
    let extent = axis.extent(block);
    let step = (extent.end - extent.start).div_ceil(STRIPS_MAX);
    let mut strips: BTreeMap<u32, CountedBlock> = BTreeMap::new();
    let mut end = 0;
    for run in &cells.runs {
        let start = end;
        end += run.length;
        if run.weight == 0 || run.length == 0 {
            continue;
        }
        for part in rectangles_of_run(region, start, end).into_iter().filter_map(|it| overlap(it, block)) {
            let along = axis.extent(part);
            for strip in along.start / step..along.end.div_ceil(step) {
                let from = strip * step;
                let piece = axis.slice(part, along.start.max(from), along.end.min(from.saturating_add(step)));
                let piece = CountedBlock { block: piece, cells: piece.area() * run.weight };
                if let Some(grown) = enclose(strips.get(&strip).copied().into_iter().chain([piece])) {
                    strips.insert(strip, grown);
                }
            }
        }
    }
    strips.into_values().collect()
}

/// The first row, the whole rows and the last row of a region's cells from `start` to `end`. Some may be empty.
fn rectangles_of_run(region: GridBlock, start: u64, end: u64) -> [GridBlock; 3] {
    let width = u64::from(region.width());
    let x0 = region.x0 + (start % width) as u32;
    let x1 = region.x0 + ((end - 1) % width) as u32 + 1;
    let first_row = region.y0 + (start / width) as u32;
    let last_row = region.y0 + ((end - 1) / width) as u32;
    let first_x1 = if first_row == last_row { x1 } else { region.x1 };
    [
        GridBlock { x0, y0: first_row, x1: first_x1, y1: first_row + 1 },
        GridBlock { y0: first_row + 1, y1: last_row, ..region },
        GridBlock { x0: region.x0, y0: last_row.max(first_row + 1), x1, y1: last_row + 1 },
    ]
}

/// The cells that two blocks have in common.
pub(crate) fn overlap(a: GridBlock, b: GridBlock) -> Option<GridBlock> {
    let both = GridBlock { x0: a.x0.max(b.x0), y0: a.y0.max(b.y0), x1: a.x1.min(b.x1), y1: a.y1.min(b.y1) };
    if both.x0 < both.x1 && both.y0 < both.y1 { Some(both) } else { None }
}
