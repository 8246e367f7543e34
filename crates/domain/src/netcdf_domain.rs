//! Domains in NetCDF's classic formats: a variable of rows and columns, in the file's order. Read as a stream; bytes
//! outside the grid are skipped.

use super::cells::Cells;
use super::conventions::Conventions;
use super::dataset::{Dataset, PIECE_BYTES};
use super::levels::Levels;
use super::variable::{Place, find, place};
use super::{Domain, DomainError, Meaning, Selection};
use crate::netcdf::{Header, Variable};

/// The header is first parsed once this many bytes have arrived.
const HEAD_BYTES: usize = 4096;

/// Streaming decoder for a classic NetCDF file.
#[derive(Debug)]
pub(super) struct Decoder {
    meaning: Meaning,
    selection: Selection,
    len_bytes: u64,
    /// The first bytes of the file, until the header is complete.
    head: Vec<u8>,
    /// The header is parsed again once this many bytes have arrived.
    wanted: usize,
    grid: Option<Grid>,
}

impl Decoder {
    pub(super) fn new(meaning: Meaning, selection: Selection, len_bytes: u64) -> Self {
        Self { meaning, selection, len_bytes, head: Vec::new(), wanted: HEAD_BYTES, grid: None }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) -> Result<(), DomainError> {
        if let Some(grid) = &mut self.grid {
            return grid.push(bytes);
        }
        self.head.extend_from_slice(bytes);
        if self.head.len() >= self.wanted {
            self.try_begin()?;
            self.wanted = self.head.len() * 2;
        }
        Ok(())
    }

    /// Returns the domain, and the selection with the chosen variable's name.
    pub(super) fn finish(mut self) -> Result<(Domain, Selection), DomainError> {
        if self.grid.is_none() {
            self.try_begin()?;
        }
        match self.grid {
            Some(grid) => Ok((grid.finish()?, self.selection)),
            None => Err(DomainError::NetCdfCut),
        }
    }

    /// Starts reading values if the header is complete. Nothing is allocated if the file is too short for them.
    fn try_begin(&mut self) -> Result<(), DomainError> {
        let Some(mut header) = Header::parse(&self.head)? else { return Ok(()) };
        header.count_records(self.len_bytes);
        let mut grid = Grid::try_new(&header, self.len_bytes, self.meaning, &mut self.selection)?;
        grid.push(&std::mem::take(&mut self.head))?;
        self.grid = Some(grid);
        Ok(())
    }
}

/// A partly read variable.
#[derive(Debug)]
pub(super) struct Grid {
    place: Place,
    conventions: Conventions,
    /// Bytes of a value.
    size: u8,
    cells: Cells,
    /// File offset of the next input byte.
    at: u64,
    /// File offset of the next byte that belongs to the grid.
    next: u64,
    /// Position in the file after the last value.
    end: u64,
    /// The cell of the next value; after the last, y is ny.
    x: u32,
    y: u32,
    level: u64,
    /// The first bytes of a value that continues in the next chunk.
    cut: Vec<u8>,
}

impl Grid {
    /// Finds the variable, and names it in the selection.
    pub(super) fn try_new(
        header: &Header,
        len_bytes: u64,
        meaning: Meaning,
        selection: &mut Selection,
    ) -> Result<Self, DomainError> {
        let variable = find(header, selection.variable.as_deref())?;
        selection.variable = Some(variable.name.clone());
        if Selection::parse(&selection.to_string()).as_ref() != Ok(selection) {
            return Err(DomainError::NameOfVariable { name: variable.name.clone() });
        }
        let place = place(header, variable, selection, meaning == Meaning::Weights)?;
        Self::at(place, variable, len_bytes, meaning, selection)
    }

    pub(super) fn at(
        place: Place,
        variable: &Variable,
        len_bytes: u64,
        meaning: Meaning,
        selection: &Selection,
    ) -> Result<Self, DomainError> {
        let (nx, ny, size) = (place.nx, place.ny, variable.kind.bytes());
        let last =
            [(place.levels, place.level_bytes), (ny.into(), place.row_bytes), (nx.into(), place.cell_bytes)];
        let end = last.into_iter().fold(place.begin.saturating_add(size.into()), |end, (count, bytes)| {
            end.saturating_add((count - 1).saturating_mul(bytes))
        });
        if end > len_bytes {
            return Err(DomainError::VariableCut { variable: variable.name.clone(), end, len_bytes });
        }
        let conventions = Conventions::of(variable);
        let narrow = |c: super::Condition| if conventions.is_single() { c.in_single_precision() } else { c };
        let condition = selection.condition.map(narrow);
        let cells = match place.level_axis {
            Some(_) => Cells::Levels(Levels::new(nx, ny, condition)?),
            None => Cells::of_field(nx, ny, meaning, condition)?,
        };
        let (next, cut) = (place.begin, Vec::new());
        Ok(Self { place, conventions, size, cells, at: 0, next, end, x: 0, y: 0, level: 0, cut })
    }

    /// Reads all values.
    pub(super) fn read(mut self, data: &mut dyn Dataset) -> Result<Domain, DomainError> {
        let mut piece = Vec::new();
        while self.next < self.end {
            self.at = self.next;
            piece.resize((self.end - self.at).min(PIECE_BYTES) as usize, 0);
            data.read_at(self.at, &mut piece)?;
            self.push(&piece)?;
        }
        self.finish()
    }

    fn push(&mut self, mut bytes: &[u8]) -> Result<(), DomainError> {
        let size = usize::from(self.size);
        while self.y < self.place.ny {
            let unused = usize::try_from(self.next.saturating_sub(self.at)).unwrap_or(usize::MAX);
            bytes = self.pass(bytes, unused.min(bytes.len())).1;
            if self.cut.is_empty() && bytes.len() >= size {
                // The number of this row's values that are contiguous in the file.
                let left = if self.place.cell_bytes == size as u64 { self.place.nx - self.x } else { 1 };
                let count = (bytes.len() / size).min(left as usize);
                let (values, later) = self.pass(bytes, count * size);
                self.put(values)?;
                bytes = later;
                continue;
            }
            let (now, later) = self.pass(bytes, (size - self.cut.len()).min(bytes.len()));
            self.cut.extend_from_slice(now);
            if self.cut.len() < size {
                self.next += now.len() as u64;
                return Ok(());
            }
            let value = std::mem::take(&mut self.cut);
            self.put(&value)?;
            bytes = later;
        }
        self.at += bytes.len() as u64;
        self.next = u64::MAX;
        Ok(())
    }

    /// Consumes up to `count` bytes; returns them and the rest.
    fn pass<'a>(&mut self, bytes: &'a [u8], count: usize) -> (&'a [u8], &'a [u8]) {
        self.at += count as u64;
        bytes.split_at_checked(count).unwrap_or((bytes, &[]))
    }

    /// Stores the next values of a row from their bytes.
    fn put(&mut self, bytes: &[u8]) -> Result<(), DomainError> {
        let Place { nx, ny, levels, begin, level_bytes, row_bytes, cell_bytes, .. } = self.place;
        for value in bytes.chunks_exact(self.size.into()) {
            self.cells.put(nx, self.x, self.y, self.conventions.value(value))?;
            self.x += 1;
        }
        if self.x >= nx {
            (self.x, self.y) = (0, self.y + 1);
        }
        if self.y >= ny && self.level + 1 < levels {
            (self.y, self.level) = (0, self.level + 1);
        }
        // Cells lie in the file, which limits these products; after the last one this is not used.
        self.next = begin
            .saturating_add(self.level.saturating_mul(level_bytes))
            .saturating_add(u64::from(self.y).saturating_mul(row_bytes))
            .saturating_add(u64::from(self.x).saturating_mul(cell_bytes));
        Ok(())
    }

    fn finish(self) -> Result<Domain, DomainError> {
        let (nx, ny) = (self.place.nx, self.place.ny);
        if self.y < ny {
            // The file has shrunk while it was being read.
            let found = u64::from(self.y) * u64::from(nx) + u64::from(self.x);
            let expected = u64::from(nx) * u64::from(ny);
            return Err(DomainError::Values { expected, found });
        }
        self.cells.finish(nx, ny)
    }
}

#[cfg(test)]
#[path = "netcdf_domain_tests.rs"]
mod tests;
