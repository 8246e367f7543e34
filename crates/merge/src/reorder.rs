//! Brings values from the order of the results into that of a file, in large writes and bounded memory. Results have
//! the values of a cell together, block by block. A file has a plane for each value, a turned grid, or a mesh's order.
//!
//! The file is divided into *regions* that fit in memory: several whole planes, or some rows of one. Each region
//! collects its values as they come, and when memory is full it parks them in its own part of the file. At the end
//! each region is put in order and written whole. Parked values need no positions, since the blocks give them again.

use crate::MergeError;
use crate::grid_file::GridFileWriter;
use dc_domain::{Domain, GridOrientation};
use dc_model::GridBlock;
use std::ops::Range;

/// The size of a region, and of all values that wait in memory. Even a file of 100 GiB is then parked in pieces of
/// about 10 KiB.
pub(crate) const REGION_BYTES: usize = 32 << 20;

/// Planes that follow each other in a file. Each has one value for every cell of the domain.
pub(crate) struct PlaneStack {
    pub offset: u64,
    pub planes: usize,
    /// What a plane holds for a cell without a result. Every value has this length.
    pub fill: Vec<u8>,
}

/// Where the cells of a domain lie within a plane. Each cell of a mesh counts as a row.
#[derive(Clone, Copy)]
pub(crate) struct CellPlacement<'a> {
    pub domain: &'a Domain,
    pub orientation: GridOrientation,
}

impl CellPlacement<'_> {
    fn sides(self) -> (u32, u32) {
        (self.domain.nx(), self.domain.ny())
    }

    fn row_cells(self) -> usize {
        match self.domain.mesh_order() {
            Some(_) => 1,
            None => self.orientation.image_size(self.sides()).0 as usize,
        }
    }

    /// The positions of some cells of the domain's row `y`, as ranges within rows of the plane.
    fn positions(self, y: u32, columns: Range<u32>) -> impl Iterator<Item = Range<usize>> {
        let mesh_order = self.domain.mesh_order();
        let are_apart =
            mesh_order.is_some() || self.orientation.is_transposed || self.orientation.flips_columns;
        let length = if are_apart { 1 } else { columns.len() };
        columns.step_by(length).map(move |x| {
            let first = match mesh_order {
                Some(order) => order[x as usize] as usize,
                None => {
                    let (column, row) = self.orientation.image_position((x, y), self.sides());
                    row as usize * self.row_cells() + column as usize
                }
            };
            first..first + length
        })
    }

    /// Leaves out cells of a grid's block that lie outside these positions, which are whole rows of the plane.
    fn clip(self, block: GridBlock, positions: &Range<usize>) -> GridBlock {
        if self.domain.mesh_order().is_some() {
            return block;
        }
        let (width, height) = self.orientation.image_size(self.sides());
        let mut rows = (positions.start / width as usize) as u32..(positions.end / width as usize) as u32;
        if self.orientation.flips_rows {
            rows = height - rows.end..height - rows.start;
        }
        if self.orientation.is_transposed {
            GridBlock { x0: block.x0.max(rows.start), x1: block.x1.min(rows.end), ..block }
        } else {
            GridBlock { y0: block.y0.max(rows.start), y1: block.y1.min(rows.end), ..block }
        }
    }

    /// Those positions of the blocks' effective cells that lie in `region`, in the order of the results.
    fn positions_in(self, blocks: &[GridBlock], region: &Range<usize>) -> impl Iterator<Item = Range<usize>> {
        let of_row = move |y, columns| {
            self.domain.effective_runs_in_row(y, columns).flat_map(move |run| self.positions(y, run))
        };
        blocks
            .iter()
            .map(move |block| self.clip(*block, region))
            .filter(|block| block.x0 < block.x1)
            .flat_map(move |block| (block.y0..block.y1).flat_map(move |y| of_row(y, block.x0..block.x1)))
            .filter(|positions| region.contains(&positions.start))
    }
}

/// Several planes in one region, or one plane in any number of regions.
struct PlaneGroup {
    /// Where the values of these planes are among the bytes of a cell.
    in_cell: Range<usize>,
    fill: Vec<u8>,
    regions: Vec<Region>,
}

struct Region {
    offset: u64,
    positions: Range<usize>,
    parked_bytes: usize,
    waiting: Vec<u8>,
}

pub(crate) struct ReorderingWriter<'a> {
    placement: CellPlacement<'a>,
    groups: Vec<PlaneGroup>,
    cell_bytes: usize,
    region_bytes: usize,
    waiting_bytes: usize,
    has_parked: bool,
}

impl<'a> ReorderingWriter<'a> {
    pub(crate) fn new(placement: CellPlacement<'a>, stacks: &[PlaneStack], region_bytes: usize) -> Self {
        let cells = placement.domain.full_block().area() as usize;
        let row_cells = placement.row_cells();
        let mut groups = Vec::new();
        let mut cell_bytes = 0;
        for stack in stacks {
            let value_bytes = stack.fill.len();
            let region_planes = (region_bytes / (cells * value_bytes)).max(1);
            let region_cells = (region_bytes / (row_cells * value_bytes)).max(1) * row_cells;
            for plane in (0..stack.planes).step_by(region_planes) {
                let regions = (0..cells).step_by(region_cells).map(|first| Region {
                    offset: stack.offset + ((plane * cells + first) * value_bytes) as u64,
                    positions: first..cells.min(first + region_cells),
                    parked_bytes: 0,
                    waiting: Vec::new(),
                });
                let in_cell = cell_bytes..cell_bytes + region_planes.min(stack.planes - plane) * value_bytes;
                cell_bytes = in_cell.end;
                groups.push(PlaneGroup { in_cell, fill: stack.fill.clone(), regions: regions.collect() });
            }
        }
        Self { placement, groups, cell_bytes, region_bytes, waiting_bytes: 0, has_parked: false }
    }

    /// Takes a run of effective cells of row `y`, each with its values for all planes. Runs must come block by block,
    /// and row by row within a block.
    pub(crate) fn push(
        &mut self,
        out: &mut GridFileWriter,
        y: u32,
        columns: Range<u32>,
        mut values: &[u8],
    ) -> Result<(), MergeError> {
        self.waiting_bytes += values.len();
        for positions in self.placement.positions(y, columns) {
            let (cells, rest) = values.split_at(positions.len() * self.cell_bytes);
            values = rest;
            for group in &mut self.groups {
                let region = positions.start / group.regions[0].positions.len();
                let waiting = &mut group.regions[region].waiting;
                if group.in_cell.len() == self.cell_bytes {
                    waiting.extend_from_slice(cells);
                    continue;
                }
                for cell in cells.chunks_exact(self.cell_bytes) {
                    waiting.extend_from_slice(&cell[group.in_cell.clone()]);
                }
            }
        }
        if self.waiting_bytes > self.region_bytes {
            self.park(out)?;
        }
        Ok(())
    }

    fn park(&mut self, out: &mut GridFileWriter) -> Result<(), MergeError> {
        for region in self.groups.iter_mut().flat_map(|group| &mut group.regions) {
            let values = std::mem::take(&mut region.waiting);
            out.write_at(region.offset + region.parked_bytes as u64, &values)?;
            region.parked_bytes += values.len();
        }
        self.waiting_bytes = 0;
        self.has_parked = true;
        Ok(())
    }

    /// Writes all planes. `blocks` are those whose cells were pushed, in that order.
    pub(crate) fn finish(mut self, out: &mut GridFileWriter, blocks: &[GridBlock]) -> Result<(), MergeError> {
        if self.has_parked {
            self.park(out)?;
        }
        for PlaneGroup { in_cell, fill, regions } in self.groups {
            let planes = in_cell.len() / fill.len();
            for region in regions {
                let mut collected = region.waiting;
                if region.parked_bytes > 0 {
                    collected = vec![0; region.parked_bytes];
                    out.read_back(region.offset, &mut collected)?;
                }
                let plane_bytes = region.positions.len() * fill.len();
                let mut ordered = fill.repeat(planes * region.positions.len());
                let mut values = &collected[..];
                for positions in self.placement.positions_in(blocks, &region.positions) {
                    let (cells, rest) = values.split_at(positions.len() * in_cell.len());
                    values = rest;
                    let first = (positions.start - region.positions.start) * fill.len();
                    spread_over_planes(cells, fill.len(), planes, plane_bytes, &mut ordered[first..]);
                }
                out.write_at(region.offset, &ordered)?;
            }
        }
        Ok(())
    }
}

/// Copies the values of adjacent cells into planes. `target` begins at the first cell's place in the first plane.
fn spread_over_planes(
    cells: &[u8],
    value_bytes: usize,
    planes: usize,
    plane_bytes: usize,
    target: &mut [u8],
) {
    if planes == 1 {
        target[..cells.len()].copy_from_slice(cells);
        return;
    }
    for (index, cell) in cells.chunks_exact(planes * value_bytes).enumerate() {
        let mut at = index * value_bytes;
        for value in cell.chunks_exact(value_bytes) {
            target[at..at + value_bytes].copy_from_slice(value);
            at += plane_bytes;
        }
    }
}
