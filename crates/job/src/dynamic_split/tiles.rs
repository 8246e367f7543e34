//! Lays a grid of tiles over each first block of a dynamic split, and cuts blocks along its lines.

use dc_domain::Domain;
use dc_model::GridBlock;
use dc_model::job::{CountedBlock, TileGrid};
use std::ops::Range;

/// The most tiles of one first block, and of all together. A job's record has a number for each tile.
const TILES_PER_BLOCK_MAX: u64 = 1024;
const TILES_MAX: u64 = 1 << 18;
/// A block's first line of tiles is its sample, and has at least its cells divided by this.
const SAMPLE_DIVISOR: u64 = 56;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Axis {
    X,
    Y,
}

impl Axis {
    fn of_longer_side(block: GridBlock) -> Self {
        if block.width() >= block.height() { Self::X } else { Self::Y }
    }

    fn other(self) -> Self {
        if self == Self::X { Self::Y } else { Self::X }
    }

    pub fn extent(self, block: GridBlock) -> Range<u32> {
        if self == Self::X { block.x0..block.x1 } else { block.y0..block.y1 }
    }

    pub fn slice(self, block: GridBlock, from: u32, to: u32) -> GridBlock {
        if self == Self::X {
            GridBlock { x0: from, x1: to, ..block }
        } else {
            GridBlock { y0: from, y1: to, ..block }
        }
    }
}

/// Makes the tiles of a job's first blocks. Lines lie on multiples of `step`, in columns and rows.
///
/// One block's sample is a single line with few cells: its time is nearly that of a start.
#[must_use]
pub fn tile_grids(domain: &Domain, blocks: &[GridBlock], step: (u32, u32)) -> Vec<TileGrid> {
    let tiles = (TILES_MAX / blocks.len().max(1) as u64).clamp(4, TILES_PER_BLOCK_MAX);
    let step_along = |axis| if axis == Axis::X { step.0 } else { step.1 }.max(1);
    let lines = |block: GridBlock, axis: Axis| {
        let (extent, step) = (axis.extent(block), step_along(axis));
        (extent.start / step + 1..extent.end.div_ceil(step)).map(move |line| line * step)
    };
    let cells_before = |block: GridBlock, line: u32| {
        let axis = Axis::of_longer_side(block);
        domain.cost_in(axis.slice(block, axis.extent(block).start, line))
    };
    let first_line_cells = |block: &GridBlock| {
        lines(*block, Axis::of_longer_side(*block)).next().map_or(u64::MAX, |line| cells_before(*block, line))
    };
    let probe = blocks.iter().min_by_key(|block| first_line_cells(block));
    let grid = |block: &GridBlock| {
        let long = Axis::of_longer_side(*block);
        let all: [Vec<u32>; 2] = [long, long.other()].map(|axis| lines(*block, axis).collect());
        let sample_cells =
            if Some(block) == probe { 1 } else { domain.cost_in(*block).div_ceil(SAMPLE_DIVISOR) };
        let after_sample =
            &all[0][all[0].partition_point(|line| cells_before(*block, *line) < sample_cells)..];
        let across = (tiles.isqrt() as usize).min(all[1].len() + 1);
        let mut along = spread(after_sample.get(1..).unwrap_or_default(), tiles as usize / across - 1);
        along.splice(..0, after_sample.first().copied());
        let edges = |axis: Axis, inner: Vec<u32>| {
            [axis.extent(*block).start].into_iter().chain(inner).chain([axis.extent(*block).end]).collect()
        };
        let (along, across) = (edges(long, along), edges(long.other(), spread(&all[1], across)));
        if long == Axis::X { count_tiles(domain, along, across) } else { count_tiles(domain, across, along) }
    };
    blocks.iter().map(grid).collect()
}

/// Picks lines that leave `parts` nearly equal parts, or all lines if there are too few.
fn spread(lines: &[u32], parts: usize) -> Vec<u32> {
    let parts = parts.min(lines.len() + 1);
    (1..parts).map(|part| lines[part * (lines.len() + 1) / parts - 1]).collect()
}

fn count_tiles(domain: &Domain, x_edges: Vec<u32>, y_edges: Vec<u32>) -> TileGrid {
    let tile = |x: &[u32], y: &[u32]| domain.cost_in(GridBlock { x0: x[0], y0: y[0], x1: x[1], y1: y[1] });
    let cells = y_edges.windows(2).flat_map(|y| x_edges.windows(2).map(move |x| tile(x, y))).collect();
    TileGrid { x_edges, y_edges, cells }
}

/// The rectangle that a grid covers.
pub(super) fn outline(grid: &TileGrid) -> GridBlock {
    let last = |edges: &[u32]| edges[edges.len() - 1];
    GridBlock { x0: grid.x_edges[0], y0: grid.y_edges[0], x1: last(&grid.x_edges), y1: last(&grid.y_edges) }
}

pub(super) fn whole_block(grid: &TileGrid) -> CountedBlock {
    CountedBlock { block: outline(grid), cells: grid.cells.iter().sum() }
}

/// Whether a block consists of whole tiles.
pub(super) fn is_on_lines(grid: &TileGrid, block: GridBlock) -> bool {
    [block.x0, block.x1].iter().all(|x| grid.x_edges.contains(x))
        && [block.y0, block.y1].iter().all(|y| grid.y_edges.contains(y))
}

/// The lines of tiles across `axis` that lie in `block` and have cells.
pub(super) fn strips(grid: &TileGrid, block: GridBlock, axis: Axis) -> Vec<CountedBlock> {
    let tiles_in = |edges: &[u32], extent: Range<u32>| {
        edges.partition_point(|it| *it < extent.start)
            ..edges.partition_point(|it| *it <= extent.end).saturating_sub(1)
    };
    let (columns, rows) =
        (tiles_in(&grid.x_edges, block.x0..block.x1), tiles_in(&grid.y_edges, block.y0..block.y1));
    let (along, across) = if axis == Axis::X { (columns, rows) } else { (rows, columns) };
    let tile = |line: usize, at: usize| {
        let (x, y) = if axis == Axis::X { (line, at) } else { (at, line) };
        let block = GridBlock {
            x0: grid.x_edges[x],
            y0: grid.y_edges[y],
            x1: grid.x_edges[x + 1],
            y1: grid.y_edges[y + 1],
        };
        CountedBlock { block, cells: grid.cells[y * (grid.x_edges.len() - 1) + x] }
    };
    along.filter_map(|line| enclose(across.clone().map(|at| tile(line, at)))).collect()
}

/// The smallest block around those with cells.
pub(super) fn enclose(blocks: impl Iterator<Item = CountedBlock>) -> Option<CountedBlock> {
    blocks.filter(|it| it.cells > 0).reduce(|one, other| {
        let (a, b) = (one.block, other.block);
        let block =
            GridBlock { x0: a.x0.min(b.x0), y0: a.y0.min(b.y0), x1: a.x1.max(b.x1), y1: a.y1.max(b.y1) };
        CountedBlock { block, cells: one.cells + other.cells }
    })
}

/// Cuts about `cells` off the start of a block's longer side, at least one of the strips that `strips_across` gives.
/// Returns that part and the rest, or `None` if the block does not consist of several strips.
pub(super) fn cut_off(
    whole: CountedBlock,
    cells: u64,
    strips_across: impl Fn(Axis) -> Vec<CountedBlock>,
) -> Option<(CountedBlock, CountedBlock)> {
    let long = Axis::of_longer_side(whole.block);
    let strips = [long, long.other()].into_iter().map(strips_across).find(|it| it.len() > 1)?;
    if strips.iter().map(|it| it.cells).sum::<u64>() != whole.cells {
        return None;
    }
    let mut count = 1;
    let mut taken = strips[0].cells;
    while count + 1 < strips.len() && taken + strips[count].cells / 2 < cells {
        taken += strips[count].cells;
        count += 1;
    }
    enclose(strips[..count].iter().copied()).zip(enclose(strips[count..].iter().copied()))
}
