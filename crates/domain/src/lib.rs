//! A domain: a mask or weight field over a grid, from which subtasks are cut.
//! Reads a PBM, PGM, `.npy`, NetCDF, ESRI ASCII or text file at once ([`Domain::read`]) or piece by piece
//! ([`DomainReader`]), and stores it packed: a cell of a mask takes 1 bit, a weight 2 or 4 bytes.

mod axes;
mod bits;
mod block_hash;
mod cells;
mod conventions;
mod dataset;
pub mod dtype;
mod error;
#[cfg(feature = "files")]
pub mod file;
mod formats;
mod frame;
mod georeference;
pub mod geotiff;
mod halo;
mod levels;
pub mod mesh;
pub mod netcdf;
pub mod npy;
mod reader;
mod selection;
mod space;
mod splits;
mod variable;
mod weights;

#[cfg(test)]
#[path = "domain_tests.rs"]
mod tests;

pub use axes::{DomainAxis, GridOrientation, MapDirection};
use bits::BitMask;
pub use block_hash::{block_hash, effective_cells_hash};
pub use conventions::check_packed_limits;
pub use dataset::ArrayDataset;
use dc_model::GridBlock;
pub use error::DomainError;
pub use frame::{NetCdfOutputLayout, OutputVariableSource};
pub use georeference::{ControlPoint, GeoReference};
pub use halo::{BadPeriodicAxes, HaloBlock, HaloSpec, PeriodicAxes};
pub use reader::DomainReader;
pub use selection::{CellCondition, ComparisonOperator, DomainSelection, DomainSelectionError};
pub use space::CutAxes;
pub use splits::{apply_block_splits, halo_variables};
use std::ops::Range;
pub use variable::{grid_chunk, level_axis};
use weights::WeightGrid;
pub use weights::{RowWeights, WEIGHT_MAX};

/// The longest side of a grid, in cells. The formats' own tools have the same limit.
pub const GRID_SIDE_MAX: u32 = i32::MAX as u32;

/// A grid of `nx` columns and `ny` rows whose cells are effective or not.
///
/// Two notions are kept apart. A cell is *effective* when its weight is above 0; results hold one entry for each
/// such cell. The *cost* of a set of cells is the sum of their weights. In a mask every weight is 0 or 1, and the
/// two are equal. There is at least one effective cell.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Domain {
    nx: u32,
    ny: u32,
    cells: DomainCells,
    effective_cells: u64,
    cost: u64,
    /// A mesh is stored as one row.
    mesh: Option<Box<mesh::MeshParts>>,
    has_ineffective_zeros: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum DomainCells {
    /// 1 bit for each cell.
    Mask(BitMask),
    /// 2 or 4 bytes for each cell, row-major.
    Weights(WeightGrid),
}

/// How the values of a file are interpreted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum CellInterpretation {
    /// Depending on the format: bits, truth values and the fields of NetCDF and ESRI files are a mask, other numbers
    /// are weights. With a condition everything is a mask.
    #[default]
    Auto,
    /// As a mask: cells with a value other than 0 are effective.
    Mask,
    Weights,
}

impl Domain {
    /// Reads a PBM (P1, P4; 1 is effective), a PGM (P2, P5; the value is the weight), an `.npy` file of two axes, rows
    /// and columns (truth values are a mask, whole numbers weights), a NetCDF file with one field, or an ESRI ASCII grid.
    ///
    /// # Errors
    /// Describes the first error. Nothing is allocated for a header that claims more data than there is.
    pub fn read(bytes: &[u8]) -> Result<Self, DomainError> {
        Self::read_as(bytes, CellInterpretation::Auto)
    }

    /// As [`Domain::read`], with this interpretation of the values.
    ///
    /// # Errors
    /// As [`Domain::read`], and if the values do not allow this interpretation.
    pub fn read_as(bytes: &[u8], meaning: CellInterpretation) -> Result<Self, DomainError> {
        let mut reader = DomainReader::new(meaning, DomainSelection::default(), bytes.len() as u64);
        reader.push(bytes)?;
        Ok(reader.finish()?.0)
    }

    /// Creates a mask cell by cell from `effective(x, y)`.
    ///
    /// # Errors
    /// A side that is 0 or too long, or no effective cell at all.
    pub fn from_mask(
        nx: u32,
        ny: u32,
        mut effective: impl FnMut(u32, u32) -> bool,
    ) -> Result<Self, DomainError> {
        check_grid_sides(u64::from(nx), u64::from(ny))?;
        let mut bits = BitMask::new(nx, ny)?;
        for y in 0..ny {
            for x in 0..nx {
                if effective(x, y) {
                    bits.set(x, y);
                }
            }
        }
        Self::from_bit_mask(nx, ny, bits)
    }

    /// Creates a field of weights from `nx` × `ny` values, row-major.
    ///
    /// # Errors
    /// A side that is 0 or too long, a count other than `nx` × `ny`, or no effective cell at all.
    pub fn from_weights(nx: u32, ny: u32, weights: Vec<u16>) -> Result<Self, DomainError> {
        check_grid_sides(u64::from(nx), u64::from(ny))?;
        let expected = u64::from(nx) * u64::from(ny);
        let found = weights.len() as u64;
        if expected != found {
            return Err(DomainError::WeightCountMismatch { expected, found });
        }
        Self::from_weight_grid(nx, ny, WeightGrid::Narrow(weights))
    }

    /// Creates a domain from a grid of weights, which must have one weight for each cell.
    fn from_weight_grid(nx: u32, ny: u32, weights: WeightGrid) -> Result<Self, DomainError> {
        let (effective_cells, cost) = weights.totals()?;
        if effective_cells == 0 {
            return Err(DomainError::Empty { nx, ny });
        }
        Ok(Self::new(nx, ny, DomainCells::Weights(weights), effective_cells, cost))
    }

    fn from_bit_mask(nx: u32, ny: u32, bits: BitMask) -> Result<Self, DomainError> {
        let effective_cells = bits.count_all();
        if effective_cells == 0 {
            return Err(DomainError::Empty { nx, ny });
        }
        Ok(Self::new(nx, ny, DomainCells::Mask(bits), effective_cells, effective_cells))
    }

    fn new(nx: u32, ny: u32, cells: DomainCells, effective_cells: u64, cost: u64) -> Self {
        Self { nx, ny, cells, effective_cells, cost, mesh: None, has_ineffective_zeros: false }
    }

    /// Whether a field that is more than 0 and 1 was taken for a mask, and its zeros are not effective.
    #[must_use]
    pub fn has_ineffective_zeros(&self) -> bool {
        self.has_ineffective_zeros
    }

    /// The numbers of the cells in the halo of a part of a mesh: ring by ring, each in rising order.
    #[must_use]
    pub fn mesh_halo_cells(&self, block: GridBlock) -> Vec<u32> {
        let own =
            self.effective_runs_in_row(0, block.x0..block.x1).flatten().map(|x| self.cell_index(x, 0) as u32);
        self.mesh.as_ref().and_then(|mesh| Some(mesh.halo.as_ref()?.around(own))).unwrap_or_default()
    }

    /// The number of rings in the halo of a part of a mesh.
    #[must_use]
    pub fn mesh_halo_rings(&self) -> u16 {
        match self.mesh.as_ref().and_then(|mesh| mesh.halo.as_ref()) {
            Some(halo) => halo.rings,
            None => 0,
        }
    }

    /// The user's file of a partitioned mesh, unless that was a pipe.
    #[must_use]
    pub fn mesh_origin(&self) -> Option<&mesh::MeshOrigin> {
        self.mesh.as_ref()?.origin.as_ref()
    }

    /// For a partitioned mesh: the mesh number of each cell in the single row.
    #[must_use]
    pub fn mesh_order(&self) -> Option<&[u32]> {
        self.mesh.as_ref().map(|mesh| &mesh.order[..])
    }

    /// A cell's index in the user's data: row-major in a grid, the cell's number in a mesh.
    #[must_use]
    pub fn cell_index(&self, x: u32, y: u32) -> u64 {
        match self.mesh_order().and_then(|order| order.get(x as usize)) {
            Some(cell) => (*cell).into(),
            None => u64::from(y) * u64::from(self.nx) + u64::from(x),
        }
    }

    #[must_use]
    pub fn nx(&self) -> u32 {
        self.nx
    }

    #[must_use]
    pub fn ny(&self) -> u32 {
        self.ny
    }

    #[must_use]
    pub fn full_block(&self) -> GridBlock {
        GridBlock { x0: 0, y0: 0, x1: self.nx, y1: self.ny }
    }

    /// Whether the domain is a mask: every weight is 0 or 1, and cost is the count of effective cells.
    #[must_use]
    pub fn is_mask(&self) -> bool {
        matches!(self.cells, DomainCells::Mask(_))
    }

    /// Effective cells of the whole grid; at least 1.
    #[must_use]
    pub fn effective_cells(&self) -> u64 {
        self.effective_cells
    }

    /// The sum of all weights; at least 1.
    #[must_use]
    pub fn cost(&self) -> u64 {
        self.cost
    }

    /// The weight of a cell; 0 outside the grid.
    #[must_use]
    pub fn weight(&self, x: u32, y: u32) -> u32 {
        if x >= self.nx || y >= self.ny {
            return 0;
        }
        match &self.cells {
            DomainCells::Mask(bits) => u32::from(bits.get(x, y)),
            DomainCells::Weights(_) => self.weights_in_row(y).get(x as usize),
        }
    }

    /// Whether a cell is effective; none is outside the grid.
    #[must_use]
    pub fn is_effective(&self, x: u32, y: u32) -> bool {
        self.weight(x, y) > 0
    }

    /// Effective cells in the part of `block` that lies in the grid.
    #[must_use]
    pub fn effective_cells_in(&self, block: GridBlock) -> u64 {
        self.clipped_rows(block)
            .map(|(y, xs)| match &self.cells {
                DomainCells::Mask(bits) => bits.count(y, xs),
                DomainCells::Weights(_) => self.weights_in(y, &xs).count_nonzero(),
            })
            .sum()
    }

    /// The sum of the weights in the part of `block` that lies in the grid.
    #[must_use]
    pub fn cost_in(&self, block: GridBlock) -> u64 {
        self.clipped_rows(block)
            .map(|(y, xs)| match &self.cells {
                DomainCells::Mask(bits) => bits.count(y, xs),
                DomainCells::Weights(_) => self.weights_in_row(y).sum(xs.start as usize..xs.end as usize),
            })
            .sum()
    }

    /// Whether each cell of row `y` within `columns` is effective. Cells outside the grid are not.
    pub fn row_mask(&self, y: u32, columns: Range<u32>) -> impl Iterator<Item = bool> + '_ {
        columns.map(move |x| self.is_effective(x, y))
    }

    /// The runs of effective cells of row `y` within `columns`, from left to right; a merge copies each run
    /// at once.
    pub fn effective_runs_in_row(
        &self,
        y: u32,
        columns: Range<u32>,
    ) -> impl Iterator<Item = Range<u32>> + '_ {
        let end = columns.end.min(self.nx);
        let mut at = columns.start;
        std::iter::from_fn(move || {
            if y >= self.ny {
                return None;
            }
            let start = self.find_in_row(y, at..end, true)?;
            let stop = self.find_in_row(y, start..end, false).unwrap_or(end);
            at = stop;
            Some(start..stop)
        })
    }

    /// 64 cells of row `y` from column `64 * word` on, the leftmost in the highest bit: set where effective.
    /// Bits outside the grid are 0.
    #[must_use]
    #[inline]
    pub fn row_mask_word(&self, y: u32, word: u32) -> u64 {
        if y >= self.ny {
            return 0;
        }
        match &self.cells {
            DomainCells::Mask(bits) => bits.word(y, word),
            DomainCells::Weights(_) => self.mask_word_of_weights(y, word),
        }
    }

    fn mask_word_of_weights(&self, y: u32, word: u32) -> u64 {
        let first = word.saturating_mul(64);
        let columns = first..first.saturating_add(64).min(self.nx).max(first);
        let row = self.weights_in(y, &columns);
        let bit = |i: u32| u64::from(row.get(i as usize) != 0) << (63 - i);
        (0..columns.end - first).fold(0, |w, i| w | bit(i))
    }

    /// The weights of row `y`; `None` for a mask or a row outside the grid.
    #[must_use]
    #[inline]
    pub fn row_weights(&self, y: u32) -> Option<RowWeights<'_>> {
        (!self.is_mask() && y < self.ny).then(|| self.weights_in_row(y))
    }

    /// The first column in `columns` whose cell is (or is not) `effective`. All columns must be in the grid.
    fn find_in_row(&self, y: u32, columns: Range<u32>, effective: bool) -> Option<u32> {
        match &self.cells {
            DomainCells::Mask(bits) => bits.find_bit(y, columns, effective),
            DomainCells::Weights(_) => {
                let found = self.weights_in(y, &columns).position(effective)?;
                Some(columns.start + found as u32)
            }
        }
    }

    /// For each row of `block`, the columns that lie in the grid.
    fn clipped_rows(&self, block: GridBlock) -> impl Iterator<Item = (u32, Range<u32>)> + use<> {
        let (x0, x1) = (block.x0, block.x1.min(self.nx));
        (block.y0..block.y1.min(self.ny)).filter(move |_| x0 < x1).map(move |y| (y, x0..x1))
    }

    /// A row of the weights; empty for a mask. `y` must be in the grid.
    fn weights_in_row(&self, y: u32) -> RowWeights<'_> {
        self.weights_in(y, &(0..self.nx))
    }

    fn weights_in(&self, y: u32, columns: &Range<u32>) -> RowWeights<'_> {
        let DomainCells::Weights(weights) = &self.cells else { return RowWeights::Narrow(&[]) };
        let row = y as usize * self.nx as usize;
        weights.slice(row + columns.start as usize..row + columns.end as usize)
    }
}

/// Checks the side lengths of a grid.
fn check_grid_sides(nx: u64, ny: u64) -> Result<(), DomainError> {
    if nx == 0 || ny == 0 {
        return Err(DomainError::NoCells { nx, ny });
    }
    if nx > u64::from(GRID_SIDE_MAX) || ny > u64::from(GRID_SIDE_MAX) {
        return Err(DomainError::GridTooLarge { nx, ny });
    }
    Ok(())
}
