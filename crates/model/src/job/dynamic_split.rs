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

/// A block and its effective cells.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CountedBlock {
    pub block: GridBlock,
    pub cells: u64,
}

/// The cut of a subtask that has never been granted. The subtask keeps one part, and a new last subtask gets the rest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BlockSplit {
    pub subtask: SubtaskId,
    pub kept: CountedBlock,
    pub rest: CountedBlock,
}

struct VarintLayout;
layout!(VarintLayout: u64, 1, |number, w| w.varint(*number), |r| r.varint());

layouts! { StoredFormat;
    struct TileGrid if is_valid_grid else "grid of tiles" { x_edges, y_edges, cells: BoundedList<VarintLayout> }
    struct CountedBlock { block, cells }
    struct BlockSplit { subtask, kept, rest }
}

impl JobRecord {
    /// The most subtasks that the job can come to have.
    #[must_use]
    pub fn subtask_count_max(&self) -> u32 {
        let tiles = self.options.tile_grids.iter().flat_map(|grid| &grid.cells).filter(|cells| **cells > 0);
        self.subtasks.len().max(tiles.take(super::SUBTASKS_MAX as usize).count() as u32)
    }
}
