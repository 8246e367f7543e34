//! One pass over a grid: its shape, and the least, mean and greatest of its values.

use crate::error::PictureError;
use dc_merge::npy::NpyReader;
use dc_merge::value;
use std::fmt;
use std::fs::File;
use std::io::BufReader;
use std::path::Path;

/// The shape and value statistics of a grid.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct GridStatistics {
    pub nx: u64,
    pub ny: u64,
    /// The least, greatest and mean of the finite values; meaningless if there are none.
    pub min: f64,
    pub max: f64,
    pub mean: f64,
    /// Cells that hold a finite number.
    pub finite: u64,
    pub nan: u64,
}

/// Opens a grid, positioned at its first row.
pub fn open_grid(path: &Path) -> Result<NpyReader<BufReader<File>>, PictureError> {
    let file = File::open(path).map_err(|source| PictureError::Open { path: path.to_owned(), source })?;
    NpyReader::try_new(BufReader::with_capacity(1 << 20, file)).map_err(PictureError::npy(path))
}

impl GridStatistics {
    pub fn from_file(path: &Path) -> Result<Self, PictureError> {
        let mut grid = open_grid(path)?;
        let dtype = grid.dtype();
        let (mut min, mut max, mut sum) = (f64::INFINITY, f64::NEG_INFINITY, 0.0);
        let (mut finite, mut nan) = (0, 0);
        let mut row = Vec::new();
        while grid.read_row(&mut row).map_err(PictureError::npy(path))? {
            // Summed by row, so that the mean of many cells keeps its precision.
            let mut row_sum = 0.0;
            for bytes in row.chunks_exact(dtype.bytes()) {
                let v = value::to_f64(dtype, bytes);
                if v.is_finite() {
                    (min, max) = (min.min(v), max.max(v));
                    row_sum += v;
                    finite += 1;
                } else if v.is_nan() {
                    nan += 1;
                }
            }
            sum += row_sum;
        }
        Ok(Self { nx: grid.nx(), ny: grid.ny(), min, max, mean: sum / finite as f64, finite, nan })
    }
}

impl fmt::Display for GridStatistics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cells = self.nx.saturating_mul(self.ny);
        write!(f, "{} x {} = {cells} cells, {} of them NaN", self.nx, self.ny, self.nan)?;
        if self.finite > 0 {
            write!(f, "; min {:.3}, mean {:.3}, max {:.3}", self.min, self.mean, self.max)?;
        }
        let other = cells - self.finite - self.nan;
        if other > 0 { write!(f, "; {other} infinite") } else { Ok(()) }
    }
}
