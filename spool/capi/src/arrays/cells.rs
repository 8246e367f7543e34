//! Where the cells of blocks lie in a kernel's arrays and in files. There is no I/O here.
//!
//! An array of a grid has the block and its halo, row by row. One of a mesh has the block's effective cells, and then
//! those of its halo. A file has the *packed* cells of a block: only the effective ones, row by row.

use dc_domain::{Domain, HaloSpec};
use dc_model::GridBlock;
use std::collections::HashMap;
use std::ops::Range;

/// Cells that follow each other both in a source and in a target.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span {
    pub source: usize,
    pub target: usize,
    pub cells: usize,
}

impl Span {
    pub fn source_bytes(self, cell_bytes: usize) -> Range<usize> {
        self.source * cell_bytes..(self.source + self.cells) * cell_bytes
    }

    pub fn target_bytes(self, cell_bytes: usize) -> Range<usize> {
        self.target * cell_bytes..(self.target + self.cells) * cell_bytes
    }

    /// The part whose target lies in a range, counted from the start of that.
    pub fn within(self, targets: &Range<usize>) -> Option<Self> {
        let start = self.target.max(targets.start);
        let end = (self.target + self.cells).min(targets.end);
        if start >= end {
            return None;
        }
        Some(Self {
            source: self.source + start - self.target,
            target: start - targets.start,
            cells: end - start,
        })
    }
}

fn push_span(spans: &mut Vec<Span>, span: Span) {
    match spans.last_mut() {
        Some(last) if last.source + last.cells == span.source && last.target + last.cells == span.target => {
            last.cells += span.cells;
        }
        _ if span.cells > 0 => spans.push(span),
        _ => {}
    }
}

pub fn packed_count(domain: &Domain, block: GridBlock) -> usize {
    domain.effective_cells_in(block) as usize
}

/// The cells that two blocks share, as places among the packed cells of each.
pub fn shared_cells(domain: &Domain, source: GridBlock, target: GridBlock) -> Vec<Span> {
    let mut spans = Vec::new();
    let columns = source.x0.max(target.x0)..source.x1.min(target.x1);
    let rows = source.y0.max(target.y0)..source.y1.min(target.y1);
    if columns.is_empty() || rows.is_empty() {
        return spans;
    }
    let mut source_row = packed_count(domain, GridBlock { y1: rows.start, ..source });
    let mut target_row = packed_count(domain, GridBlock { y1: rows.start, ..target });
    for y in rows {
        let between = |x0, x1| packed_count(domain, GridBlock { x0, x1, y0: y, y1: y + 1 });
        let span = Span {
            source: source_row + between(source.x0, columns.start),
            target: target_row + between(target.x0, columns.start),
            cells: between(columns.start, columns.end),
        };
        push_span(&mut spans, span);
        source_row += between(source.x0, source.x1);
        target_row += between(target.x0, target.x1);
    }
    spans
}

/// The numbers of the effective cells in a block of a mesh.
pub fn mesh_cells(domain: &Domain, block: GridBlock) -> Vec<u32> {
    let places = domain.effective_runs_in_row(0, block.x0..block.x1).flatten();
    places.map(|x| domain.cell_index(x, 0) as u32).collect()
}

/// The places of some cells of a mesh, by their numbers.
pub struct MeshPlaces(HashMap<u32, usize>);

impl MeshPlaces {
    pub fn of_own_cells(domain: &Domain, block: GridBlock) -> Self {
        Self(mesh_cells(domain, block).into_iter().zip(0..).collect())
    }

    pub fn of_halo(domain: &Domain, block: GridBlock) -> Self {
        Self(domain.mesh_halo_cells(block).into_iter().zip(packed_count(domain, block)..).collect())
    }

    /// Which of the cells in `source` belong to these places.
    pub fn spans_from(&self, source: &[u32]) -> Vec<Span> {
        let mut spans = Vec::new();
        for (source, number) in source.iter().enumerate() {
            if let Some(&target) = self.0.get(number) {
                push_span(&mut spans, Span { source, target, cells: 1 });
            }
        }
        spans
    }
}

/// The layout of one level of a kernel's arrays.
#[derive(Clone, Copy)]
pub struct ArrayLayout<'a> {
    pub domain: &'a Domain,
    pub halo: HaloSpec,
}

impl ArrayLayout<'_> {
    pub fn is_mesh(self) -> bool {
        self.domain.mesh_order().is_some()
    }

    /// The rows and columns of a block with its halo. A mesh has one row.
    pub fn shape(self, block: GridBlock) -> [usize; 2] {
        if self.is_mesh() {
            return [1, packed_count(self.domain, block) + self.domain.mesh_halo_cells(block).len()];
        }
        [block.height(), block.width()].map(|side| side as usize + 2 * usize::from(self.halo.width))
    }

    fn place_in_grid(self, block: GridBlock, x: i64, y: i64) -> usize {
        let width = i64::from(self.halo.width);
        let columns = i64::from(block.width()) + 2 * width;
        ((y - i64::from(block.y0) + width) * columns + x - i64::from(block.x0) + width) as usize
    }

    /// A block's effective cells, from its array to their packed places.
    pub fn packing(self, block: GridBlock) -> Vec<Span> {
        let mut spans = Vec::new();
        let mut target = 0;
        for y in block.y0..block.y1 {
            for run in self.domain.effective_runs_in_row(y, block.x0..block.x1) {
                let source = if self.is_mesh() {
                    target
                } else {
                    self.place_in_grid(block, run.start.into(), y.into())
                };
                push_span(&mut spans, Span { source, target, cells: run.len() });
                target += run.len();
            }
        }
        spans
    }

    /// The effective cells of one block of a grid that lie in the halo of another, or of itself across a periodic axis.
    pub fn halo_in_grid(self, source: GridBlock, target: GridBlock) -> Vec<Span> {
        let nx = self.domain.nx();
        let ny = self.domain.ny();
        let wide = self.halo.expand_block(target, nx, ny);
        let mut spans = Vec::new();
        for (rows, y_shift) in periodic_images(source.y0..source.y1, wide.y0..wide.y1, ny) {
            for (columns, x_shift) in periodic_images(source.x0..source.x1, wide.x0..wide.x1, nx) {
                if source == target && x_shift == 0 && y_shift == 0 {
                    continue;
                }
                for y in rows.clone() {
                    for run in self.domain.effective_runs_in_row(y, columns.clone()) {
                        let x = i64::from(run.start);
                        let span = Span {
                            source: self.place_in_grid(source, x, y.into()),
                            target: self.place_in_grid(target, x + x_shift, i64::from(y) + y_shift),
                            cells: run.len(),
                        };
                        push_span(&mut spans, span);
                    }
                }
            }
        }
        spans
    }
}

/// The parts of `own` that fall into `wide` when they are shifted by a multiple of `side`, each with its shift. A halo
/// may be wider than the grid.
fn periodic_images(own: Range<u32>, wide: Range<i64>, side: u32) -> Vec<(Range<u32>, i64)> {
    let side = i64::from(side);
    let mut images = Vec::new();
    for period in wide.start.div_euclid(side)..=(wide.end - 1).div_euclid(side) {
        let shift = period * side;
        let start = (wide.start - shift).max(own.start.into());
        let end = (wide.end - shift).min(own.end.into());
        if start < end {
            images.push((start as u32..end as u32, shift));
        }
    }
    images
}
