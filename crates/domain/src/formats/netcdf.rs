//! Domains in NetCDF's classic formats: a variable of rows and columns, in the file's order. Read as a stream; bytes
//! outside the grid are skipped.

use crate::cells::CellCollector;
use crate::conventions::CfConventions;
use crate::dataset::{ArrayDataset, READ_CHUNK_BYTES};
use crate::levels::LevelCounter;
use crate::netcdf::{NetCdfHeader, NetCdfVariable};
use crate::variable::{GridLocation, find_variable, locate_grid};
use crate::{CellInterpretation, Domain, DomainError, DomainSelection};

/// How many bytes of a NetCDF file must have arrived before the first try at parsing its header.
const FIRST_HEADER_PARSE_BYTES: usize = 4096;

/// Streaming decoder for a classic NetCDF file.
#[derive(Debug)]
pub(crate) struct NetCdfDecoder {
    meaning: CellInterpretation,
    selection: DomainSelection,
    len_bytes: u64,
    /// The first bytes of the file, until the header is complete.
    head: Vec<u8>,
    /// The header is parsed again once this many bytes have arrived.
    next_parse_len: usize,
    grid: Option<NetCdfGridReader>,
}

impl NetCdfDecoder {
    pub(crate) fn new(meaning: CellInterpretation, selection: DomainSelection, len_bytes: u64) -> Self {
        Self {
            meaning,
            selection,
            len_bytes,
            head: Vec::new(),
            next_parse_len: FIRST_HEADER_PARSE_BYTES,
            grid: None,
        }
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) -> Result<(), DomainError> {
        if let Some(grid) = &mut self.grid {
            return grid.push(bytes);
        }
        self.head.extend_from_slice(bytes);
        if self.head.len() >= self.next_parse_len {
            self.try_start_grid()?;
            self.next_parse_len = self.head.len() * 2;
        }
        Ok(())
    }

    /// Returns the domain, and the selection with the chosen variable's name.
    pub(crate) fn finish(mut self) -> Result<(Domain, DomainSelection), DomainError> {
        if self.grid.is_none() {
            self.try_start_grid()?;
        }
        match self.grid {
            Some(grid) => Ok((grid.finish()?, self.selection)),
            None => Err(DomainError::NetCdfHeaderTruncated),
        }
    }

    /// Starts reading values if the header is complete. Nothing is allocated if the file is too short for them.
    fn try_start_grid(&mut self) -> Result<(), DomainError> {
        let Some(mut header) = NetCdfHeader::parse(&self.head)? else { return Ok(()) };
        header.infer_record_count(self.len_bytes);
        let mut grid = NetCdfGridReader::try_new(&header, self.len_bytes, self.meaning, &mut self.selection)?;
        grid.push(&std::mem::take(&mut self.head))?;
        self.grid = Some(grid);
        Ok(())
    }
}

/// Reads the grid of a NetCDF variable as the file's bytes arrive.
#[derive(Debug)]
pub(crate) struct NetCdfGridReader {
    location: GridLocation,
    conventions: CfConventions,
    /// Bytes of a value.
    value_bytes: u8,
    cells: CellCollector,
    /// File offset of the next input byte.
    at: u64,
    /// File offset of the next byte that belongs to the grid.
    next_value_offset: u64,
    /// Position in the file after the last value.
    end_offset: u64,
    /// The cell of the next value; after the last, y is ny.
    x: u32,
    y: u32,
    level: u64,
    /// The first bytes of a value that continues in the next chunk.
    partial_value: Vec<u8>,
}

impl NetCdfGridReader {
    /// Creates a reader for the selected variable, and writes the variable's name into the selection.
    pub(crate) fn try_new(
        header: &NetCdfHeader,
        len_bytes: u64,
        meaning: CellInterpretation,
        selection: &mut DomainSelection,
    ) -> Result<Self, DomainError> {
        let variable = find_variable(header, selection.variable.as_deref())?;
        selection.variable = Some(variable.name.clone());
        if DomainSelection::parse(&selection.to_string()).as_ref() != Ok(selection) {
            return Err(DomainError::AmbiguousVariableName { name: variable.name.clone() });
        }
        let place = locate_grid(header, variable, selection, meaning == CellInterpretation::Weights)?;
        Self::at(place, variable, len_bytes, meaning, selection)
    }

    pub(crate) fn at(
        location: GridLocation,
        variable: &NetCdfVariable,
        len_bytes: u64,
        meaning: CellInterpretation,
        selection: &DomainSelection,
    ) -> Result<Self, DomainError> {
        let (nx, ny, value_bytes) = (location.nx, location.ny, variable.kind.bytes());
        let last = [
            (location.levels, location.level_bytes),
            (ny.into(), location.row_bytes),
            (nx.into(), location.cell_bytes),
        ];
        let end_offset = last
            .into_iter()
            .fold(location.begin.saturating_add(value_bytes.into()), |end_offset, (count, bytes)| {
                end_offset.saturating_add((count - 1).saturating_mul(bytes))
            });
        if end_offset > len_bytes {
            return Err(DomainError::VariableTruncated {
                variable: variable.name.clone(),
                end: end_offset,
                len_bytes,
            });
        }
        let conventions = CfConventions::from_variable(variable);
        let condition = conventions.condition(selection);
        let cells = match location.level_axis {
            Some(_) => CellCollector::Levels(LevelCounter::new(nx, ny, condition)?),
            None => CellCollector::for_field(nx, ny, meaning, condition)?,
        };
        let (next_value_offset, partial_value) = (location.begin, Vec::new());
        Ok(Self {
            location,
            conventions,
            value_bytes,
            cells,
            at: 0,
            next_value_offset,
            end_offset,
            x: 0,
            y: 0,
            level: 0,
            partial_value,
        })
    }

    /// Reads all of the grid's values from a dataset, and builds the domain.
    pub(crate) fn read(mut self, data: &mut dyn ArrayDataset) -> Result<Domain, DomainError> {
        self.conventions.restrict_to_format_of(data);
        let mut chunk = Vec::new();
        while self.next_value_offset < self.end_offset {
            self.at = self.next_value_offset;
            chunk.resize((self.end_offset - self.at).min(READ_CHUNK_BYTES) as usize, 0);
            data.read_at(self.at, &mut chunk)?;
            self.push(&chunk)?;
        }
        self.finish()
    }

    fn push(&mut self, mut bytes: &[u8]) -> Result<(), DomainError> {
        let size = usize::from(self.value_bytes);
        while self.y < self.location.ny {
            let unused =
                usize::try_from(self.next_value_offset.saturating_sub(self.at)).unwrap_or(usize::MAX);
            bytes = self.advance(bytes, unused.min(bytes.len())).1;
            if self.partial_value.is_empty() && bytes.len() >= size {
                // The number of this row's values that are contiguous in the file.
                let left =
                    if self.location.cell_bytes == size as u64 { self.location.nx - self.x } else { 1 };
                let count = (bytes.len() / size).min(left as usize);
                let (values, later) = self.advance(bytes, count * size);
                self.put(values)?;
                bytes = later;
                continue;
            }
            let (now, later) = self.advance(bytes, (size - self.partial_value.len()).min(bytes.len()));
            self.partial_value.extend_from_slice(now);
            if self.partial_value.len() < size {
                self.next_value_offset += now.len() as u64;
                return Ok(());
            }
            let value = std::mem::take(&mut self.partial_value);
            self.put(&value)?;
            bytes = later;
        }
        self.at += bytes.len() as u64;
        self.next_value_offset = u64::MAX;
        Ok(())
    }

    /// Consumes up to `count` bytes; returns them and the rest.
    fn advance<'a>(&mut self, bytes: &'a [u8], count: usize) -> (&'a [u8], &'a [u8]) {
        self.at += count as u64;
        bytes.split_at_checked(count).unwrap_or((bytes, &[]))
    }

    /// Stores the next values of a row from their bytes.
    fn put(&mut self, bytes: &[u8]) -> Result<(), DomainError> {
        let GridLocation { nx, ny, levels, begin, level_bytes, row_bytes, cell_bytes, .. } = self.location;
        for value in bytes.chunks_exact(self.value_bytes.into()) {
            self.cells.put(nx, self.x, self.y, self.conventions.decode_value(value))?;
            self.x += 1;
        }
        if self.x >= nx {
            (self.x, self.y) = (0, self.y + 1);
        }
        if self.y >= ny && self.level + 1 < levels {
            (self.y, self.level) = (0, self.level + 1);
        }
        // Cells lie in the file, which limits these products; after the last one this is not used.
        self.next_value_offset = begin
            .saturating_add(self.level.saturating_mul(level_bytes))
            .saturating_add(u64::from(self.y).saturating_mul(row_bytes))
            .saturating_add(u64::from(self.x).saturating_mul(cell_bytes));
        Ok(())
    }

    fn finish(self) -> Result<Domain, DomainError> {
        let (nx, ny) = (self.location.nx, self.location.ny);
        if self.y < ny {
            // The file has shrunk while it was being read.
            let found = u64::from(self.y) * u64::from(nx) + u64::from(self.x);
            let expected = u64::from(nx) * u64::from(ny);
            return Err(DomainError::WeightCountMismatch { expected, found });
        }
        self.cells.finish(nx, ny)
    }
}

#[cfg(test)]
#[path = "netcdf_tests.rs"]
mod tests;
