//! The data of `--split dynamic`: where a job's first blocks may be cut, and the cuts that the run makes.

use super::JobRecord;
use crate::codec::BoundedList;
use crate::stored::StoredFormat;
use crate::{GridBlock, SubtaskId, layout, layouts};

/// The lines along which one of a job's first blocks may be cut, and the cells between them. With it a scheduler cuts
/// blocks without the domain's file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TileGrid {
    /// Rising, from the block's first column to the one after its last.
    pub x_edges: Vec<u32>,
    pub y_edges: Vec<u32>,
    /// The effective cells of each tile, row by row.
    pub cells: Vec<u64>,
}

fn is_valid_grid(grid: &TileGrid) -> bool {
    let rises = |edges: &[u32]| edges.len() > 1 && edges.is_sorted_by(|a, b| a < b);
    rises(&grid.x_edges)
        && rises(&grid.y_edges)
        && (grid.x_edges.len() - 1).checked_mul(grid.y_edges.len() - 1) == Some(grid.cells.len())
        && grid.cells.iter().try_fold(0, |sum: u64, cells| sum.checked_add(*cells)).is_some()
}

/// Consecutive cells of one weight. A run goes on from the end of a block's row to the start of the next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CellRun {
    pub length: u64,
    /// 0 for cells that are not effective.
    pub weight: u64,
}

/// The cells of one of a job's first blocks. With them a scheduler cuts inside of a tile.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct RegionCells {
    /// Empty if the block has too many runs.
    pub runs: Vec<CellRun>,
}

/// How many subtasks a job may gain for each of its first blocks by cuts inside of tiles.
pub const EXTRA_SUBTASKS_PER_REGION: usize = 256;

/// A block and its effective cells.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CountedBlock {
    pub block: GridBlock,
    pub cells: u64,
}

/// The cut of a subtask that waits. The subtask keeps one part, and a new last subtask gets the rest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BlockSplit {
    pub subtask: SubtaskId,
    pub kept: CountedBlock,
    pub rest: CountedBlock,
}

impl BlockSplit {
    /// The only cut of a subtask that has had an attempt: it keeps nothing, so that no other block can get its
    /// checkpoints or its result.
    #[must_use]
    pub fn handing_on(subtask: SubtaskId, whole: CountedBlock) -> Self {
        let block = GridBlock { x1: whole.block.x0, y1: whole.block.y0, ..whole.block };
        Self { subtask, kept: CountedBlock { block, cells: 0 }, rest: whole }
    }

    #[must_use]
    pub fn keeps_nothing(&self) -> bool {
        self.kept.cells == 0
    }
}

struct VarintLayout;
layout!(VarintLayout: u64, 1, |number, w| w.varint(*number), |r| r.varint());

layouts! { StoredFormat;
    struct TileGrid if is_valid_grid else "grid of tiles" { x_edges, y_edges, cells: BoundedList<VarintLayout> }
    struct CellRun { length: VarintLayout, weight: VarintLayout }
    struct RegionCells { runs }
    struct CountedBlock { block, cells }
    struct BlockSplit { subtask, kept, rest }
}

impl JobRecord {
    /// The most subtasks that the job can come to have.
    #[must_use]
    pub fn subtask_count_max(&self) -> u32 {
        let tiles = self.options.tile_grids.iter().flat_map(|grid| &grid.cells).filter(|cells| **cells > 0);
        let count = tiles.count() + EXTRA_SUBTASKS_PER_REGION * self.options.region_cells.len();
        self.subtasks.len().max(count.min(super::SUBTASKS_MAX as usize) as u32)
    }
}
