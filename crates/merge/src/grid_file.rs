//! The file of a merged grid: written once from beginning to end with fill values, then cell by cell.

use crate::MergeError;
use dc_domain::{Domain, GridOrientation};
use dc_sys::files::AtomicFile;

const FILL_CHUNK_BYTES: usize = 1 << 20;

pub(crate) struct GridFileWriter<'a> {
    file: AtomicFile,
    domain: &'a Domain,
    orientation: GridOrientation,
    /// The whole output file in memory, if adjacent cells are apart in it: for a mesh, or a grid that is turned.
    buffer: Option<Vec<u8>>,
}

impl<'a> GridFileWriter<'a> {
    /// Allocates the file. `file_bytes` is `None` if the length overflows with cells of `cell_bytes`.
    pub(crate) fn try_new(
        mut file: AtomicFile,
        (domain, orientation): (&'a Domain, GridOrientation),
        file_bytes: Option<u64>,
        cell_bytes: usize,
    ) -> Result<Self, MergeError> {
        let too_large = MergeError::TooLargeFile { nx: domain.nx(), ny: domain.ny(), bytes: cell_bytes };
        let bytes = file_bytes.filter(|bytes| *bytes < i64::MAX as u64).ok_or(too_large)?;
        // Detects a full disk early.
        file.allocate(bytes)?;
        let is_scattered =
            domain.mesh_order().is_some() || orientation.is_transposed || orientation.flips_columns;
        let mut buffer = is_scattered.then(Vec::new);
        if buffer.as_mut().is_some_and(|buffer| buffer.try_reserve_exact(bytes as usize).is_err()) {
            return Err(MergeError::Memory { bytes });
        }
        Ok(Self { file, domain, orientation, buffer })
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) -> Result<(), MergeError> {
        match &mut self.buffer {
            Some(buffer) => buffer.extend_from_slice(bytes),
            None => self.file.append(bytes)?,
        }
        Ok(())
    }

    /// Appends the pattern `values` to the file repeatedly, `bytes` bytes in total.
    fn append_repeated(&mut self, values: &[u8], bytes: u64) -> Result<(), MergeError> {
        let piece = values.repeat((FILL_CHUNK_BYTES.min(bytes as usize) / values.len().max(1)).max(1));
        let mut ends = (0..bytes).step_by(piece.len().max(1)).map(|at| (bytes - at).min(piece.len() as u64));
        ends.try_for_each(|end| self.append(&piece[..end as usize]))
    }

    /// Like [`GridFileWriter::append_repeated`], to the end of the file. Zeros are skipped, because allocated space
    /// reads as zeros.
    pub(crate) fn fill_to_end(&mut self, values: &[u8], bytes: u64) -> Result<(), MergeError> {
        if self.buffer.is_none() && values.iter().all(|byte| *byte == 0) {
            Ok(())
        } else {
            self.append_repeated(values, bytes)
        }
    }

    /// Writes adjacent cells of row `y`, from column `x` on, into the domain-shaped array that starts at file offset
    /// `begin`.
    pub(crate) fn write_cells(
        &mut self,
        begin: u64,
        (x, y): (u32, u32),
        cell_bytes: usize,
        cells: &[u8],
    ) -> Result<(), MergeError> {
        let (sides, orientation) = ((self.domain.nx(), self.domain.ny()), self.orientation);
        let index = |x| {
            let ((column, row), (width, _)) =
                (orientation.image_position((x, y), sides), orientation.image_size(sides));
            let in_image = u64::from(row) * u64::from(width) + u64::from(column);
            if self.domain.mesh_order().is_some() { self.domain.cell_index(x, y) } else { in_image }
        };
        let place = |x| begin + index(x) * cell_bytes as u64;
        let Some(buffer) = &mut self.buffer else {
            return Ok(self.file.write_all_at(cells, place(x))?);
        };
        for (x, cell) in (x..).zip(cells.chunks_exact(cell_bytes)) {
            buffer[place(x) as usize..][..cell_bytes].copy_from_slice(cell);
        }
        Ok(())
    }

    pub(crate) fn commit(mut self) -> Result<(), MergeError> {
        self.buffer.iter().try_for_each(|buffer| self.file.append(buffer))?;
        Ok(self.file.commit_target()?)
    }
}
