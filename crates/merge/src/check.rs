//! Checks a merged grid whose kernel wrote each cell's own index: exact, cell by cell.

use crate::fill::{FillValue, FillValueError, encode_fill_value};
use crate::npy::{NpyError, NpyReader};
use crate::{Dtype, value};
use dc_domain::Domain;
use std::io::Read;
use thiserror::Error;

/// Why a merged grid fails the check that each effective cell holds its own index.
#[derive(Debug, Error)]
pub enum IndexCheckError {
    /// The file is no valid grid.
    #[error(transparent)]
    Npy(#[from] NpyError),
    /// The grid does not have the domain's shape.
    #[error("has {nx} x {ny} cells, the domain {domain_nx} x {domain_ny}")]
    Shape { nx: u64, ny: u64, domain_nx: u32, domain_ny: u32 },
    /// The grid's type cannot hold the fill value.
    #[error(transparent)]
    Fill(#[from] FillValueError),
    /// The grid's value type cannot represent all cell indices exactly.
    #[error("is of type {0}, which cannot hold every index of the domain")]
    Type(Dtype),
    /// Some cells hold a wrong value; reports their count and the first of them.
    #[error("is wrong in {count} cells, the first at column {x}, row {y}: {found} in place of {expected}")]
    Wrong { count: u64, x: u32, y: u32, found: f64, expected: f64 },
}

/// The cell counts of a merged grid that passed the index check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IndexCheckReport {
    /// Cells that hold their own index.
    pub effective: u64,
    /// Cells that hold the fill value.
    pub filled: u64,
}

/// Whether every effective cell of the grid holds `y * nx + x` exactly, and every other one the fill value.
///
/// # Errors
/// How many cells are wrong, and the first of them; or what is wrong with the grid as a whole.
pub fn check_index_grid(
    grid: impl Read,
    domain: &Domain,
    fill: Option<&FillValue>,
) -> Result<IndexCheckReport, IndexCheckError> {
    let mut grid = NpyReader::try_new(grid)?;
    let dtype = grid.dtype();
    let (nx, ny) = (domain.nx(), domain.ny());
    if (grid.nx(), grid.ny()) != (nx.into(), ny.into()) {
        return Err(IndexCheckError::Shape { nx: grid.nx(), ny: grid.ny(), domain_nx: nx, domain_ny: ny });
    }
    let fill = encode_fill_value(fill, dtype)?;
    let last = i128::from(nx) * i128::from(ny) - 1;
    if !value::can_represent_all_up_to(dtype, last) {
        return Err(IndexCheckError::Type(dtype));
    }
    let nan_fill = value::to_f64(dtype, &fill).is_nan();
    let mut report = IndexCheckReport { effective: 0, filled: 0 };
    let mut wrong: Option<(u64, u32, u32, f64, f64)> = None;
    let mut row = Vec::new();
    for y in 0..ny {
        grid.read_row(&mut row)?;
        for ((x, found), effective) in
            (0..nx).zip(row.chunks_exact(dtype.bytes())).zip(domain.row_mask(y, 0..nx))
        {
            let index = i128::from(y) * i128::from(nx) + i128::from(x);
            let (right, count) = if effective {
                (
                    value::encode_exact(dtype, index) == Some(value::pad_to_eight_bytes(found)),
                    &mut report.effective,
                )
            } else {
                // Any NaN matches, whatever its bits.
                let nan = nan_fill && value::to_f64(dtype, found).is_nan();
                (nan || fill == found, &mut report.filled)
            };
            if right {
                *count += 1;
                continue;
            }
            let expected = if effective { index as f64 } else { value::to_f64(dtype, &fill) };
            wrong.get_or_insert((0, x, y, value::to_f64(dtype, found), expected)).0 += 1;
        }
    }
    grid.read_row(&mut row)?;
    match wrong {
        None => Ok(report),
        Some((count, x, y, found, expected)) => Err(IndexCheckError::Wrong { count, x, y, found, expected }),
    }
}
