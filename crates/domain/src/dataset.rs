//! Named arrays with attributes, laid out as in a classic NetCDF file. Other formats are presented in this way too,
//! so that all share one set of rules for variables, missing values and coordinates.

use super::{Domain, DomainError, Meaning, Selection, netcdf_domain};
use crate::netcdf::{Header, Variable};

/// The most bytes that are read at once.
pub(super) const PIECE_BYTES: u64 = 1 << 20;

pub trait Dataset: std::fmt::Debug {
    /// The dataset's header, with the number of records filled in.
    fn header(&self) -> &Header;

    fn len_bytes(&self) -> u64;

    /// Fills `out` with big-endian values, starting at a position within one of the header's variables.
    ///
    /// # Errors
    /// The values cannot be read.
    fn read_at(&mut self, at: u64, out: &mut [u8]) -> Result<(), DomainError>;
}

impl Domain {
    /// Reads the selected variable. Returns the selection completed by its name.
    ///
    /// # Errors
    /// When there is no such grid, or it cannot be read.
    pub fn of_dataset(
        data: &mut dyn Dataset,
        meaning: Meaning,
        mut selection: Selection,
    ) -> Result<(Self, Selection), DomainError> {
        let grid = netcdf_domain::Grid::try_new(data.header(), data.len_bytes(), meaning, &mut selection)?;
        Ok((grid.read(data)?, selection))
    }
}

/// Passes the bytes of a variable's values to `take`, in order and in whole values.
pub(super) fn each_piece(
    data: &mut dyn Dataset,
    variable: &Variable,
    mut take: impl FnMut(&[u8]) -> Result<(), DomainError>,
) -> Result<(), DomainError> {
    let header = data.header();
    let records = if header.is_record(variable) { header.records.unwrap_or(0) } else { 1 };
    let (bytes, distance) = (header.value_bytes(variable), header.record_bytes());
    let mut piece = vec![0; bytes.min(PIECE_BYTES) as usize];
    for record in 0..records {
        let begin = variable.begin.saturating_add(record.saturating_mul(distance));
        for at in (0..bytes).step_by(PIECE_BYTES as usize) {
            piece.resize((bytes - at).min(PIECE_BYTES) as usize, 0);
            data.read_at(begin.saturating_add(at), &mut piece)?;
            take(&piece)?;
        }
    }
    Ok(())
}
