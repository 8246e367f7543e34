//! Named arrays with attributes, laid out as in a classic NetCDF file. Other formats are presented in this way too,
//! so that all share one set of rules for variables, missing values and coordinates.

use super::{CellInterpretation, Domain, DomainError, DomainSelection};
use crate::formats::netcdf;
use crate::netcdf::{NetCdfHeader, NetCdfVariable};
use crate::variable::{find_variable, locate_grid};

/// The maximum number of bytes read from a dataset at once.
pub(super) const READ_CHUNK_BYTES: u64 = 1 << 20;
/// The most chunks of one grid. Each is looked for, also if a header of a few bytes only claims it.
const CHUNKS_MAX: u64 = 1 << 20;
/// The most cells in those chunks. Absent chunks take no room, and as much time as others.
const CELLS_MAX: u64 = 1 << 36;
/// The most bytes that are unpacked in one piece. A megabyte of a compressed file can claim a gigabyte.
pub(super) const UNPACKED_BYTES_MAX: u64 = 1 << 30;

/// Refuses to read a variable along the dimensions that `is_read` accepts, if its chunks are too many or too large.
pub(super) fn check_chunks(
    data: &dyn ArrayDataset,
    variable: &NetCdfVariable,
    is_read: impl Fn(usize) -> bool,
) -> Result<(), DomainError> {
    let header = data.header();
    let nth = header.variables.iter().position(|it| it.name == variable.name);
    let Some(lengths) = nth.and_then(|nth| data.chunk_lengths(nth)) else { return Ok(()) };
    let mut count: u64 = 1;
    let mut cells: u64 = 1;
    let mut bytes = u64::from(variable.kind.bytes());
    for (dimension, length) in variable.dimensions.iter().rev().zip(lengths.into_iter().rev()) {
        bytes = bytes.saturating_mul(length);
        if is_read(*dimension) {
            count = count.saturating_mul(header.dimensions[*dimension].length.div_ceil(length.max(1)));
            cells = cells.saturating_mul(header.dimensions[*dimension].length);
        }
    }
    if count > CHUNKS_MAX {
        return Err(DomainError::TooManyChunks { count, max: CHUNKS_MAX });
    }
    if cells > CELLS_MAX {
        return Err(DomainError::TooManyValues { count: cells, max: CELLS_MAX });
    }
    if bytes > UNPACKED_BYTES_MAX {
        return Err(DomainError::ChunksTooLarge { bytes });
    }
    Ok(())
}

pub trait ArrayDataset: std::fmt::Debug {
    /// The dataset's header, with the number of records filled in.
    fn header(&self) -> &NetCdfHeader;

    fn len_bytes(&self) -> u64;

    /// The lengths of a variable's chunks on its last axes, if it is stored in chunks.
    fn chunk_lengths(&self, _variable: usize) -> Option<Vec<u64>> {
        None
    }

    /// Whether the format marks unwritten cells by NetCDF's default fill values.
    fn has_default_fill_values(&self) -> bool {
        true
    }

    /// Fills `out` with big-endian values, starting at a position within one of the header's variables.
    ///
    /// # Errors
    /// The values cannot be read.
    fn read_at(&mut self, at: u64, out: &mut [u8]) -> Result<(), DomainError>;
}

impl Domain {
    /// Reads a domain from the selected variable of a dataset. Also returns the selection, completed by the variable's
    /// name.
    ///
    /// # Errors
    /// When there is no such grid, or it cannot be read.
    pub fn from_dataset(
        data: &mut dyn ArrayDataset,
        meaning: CellInterpretation,
        mut selection: DomainSelection,
    ) -> Result<(Self, DomainSelection), DomainError> {
        let variable = find_variable(data.header(), selection.variable.as_deref())?;
        let is_weights = meaning == CellInterpretation::Weights;
        let place = locate_grid(data.header(), variable, &selection, is_weights)?;
        check_chunks(data, variable, |axis| place.axes.contains(&axis) || place.level_axis == Some(axis))?;
        let grid =
            netcdf::NetCdfGridReader::try_new(data.header(), data.len_bytes(), meaning, &mut selection)?;
        Ok((grid.read(data)?, selection))
    }
}

/// Passes the bytes of a variable's values to `take`, in order and in whole values.
pub(super) fn for_each_chunk(
    data: &mut dyn ArrayDataset,
    variable: &NetCdfVariable,
    mut take: impl FnMut(&[u8]) -> Result<(), DomainError>,
) -> Result<(), DomainError> {
    check_chunks(data, variable, |_| true)?;
    let header = data.header();
    let records = if header.is_record_variable(variable) { header.records.unwrap_or(0) } else { 1 };
    let (bytes, distance) = (header.value_bytes(variable), header.record_stride_bytes());
    let mut chunk = vec![0; bytes.min(READ_CHUNK_BYTES) as usize];
    for record in 0..records {
        let begin = variable.begin.saturating_add(record.saturating_mul(distance));
        for at in (0..bytes).step_by(READ_CHUNK_BYTES as usize) {
            chunk.resize((bytes - at).min(READ_CHUNK_BYTES) as usize, 0);
            data.read_at(begin.saturating_add(at), &mut chunk)?;
            take(&chunk)?;
        }
    }
    Ok(())
}
