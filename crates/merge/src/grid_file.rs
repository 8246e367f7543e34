//! The file of a merged grid: written once from beginning to end with fill values, then cell by cell.

use crate::MergeError;
use dc_domain::Domain;
use dc_sys::files::AtomicFile;

const FILL_CHUNK_BYTES: usize = 1 << 20;

pub(crate) struct GridFileWriter<'a> {
    file: AtomicFile,
    domain: &'a Domain,
    /// For a mesh, the whole output file in memory, because the cells of one subtask lie all over it.
    mesh_buffer: Option<Vec<u8>>,
}

impl<'a> GridFileWriter<'a> {
    /// Allocates the file. `file_bytes` is `None` if the length overflows with cells of `cell_bytes`.
    pub(crate) fn try_new(
        mut file: AtomicFile,
        domain: &'a Domain,
        file_bytes: Option<u64>,
        cell_bytes: usize,
    ) -> Result<Self, MergeError> {
        let too_large = MergeError::TooLargeFile { nx: domain.nx(), ny: domain.ny(), bytes: cell_bytes };
        let bytes = file_bytes.filter(|bytes| *bytes < i64::MAX as u64).ok_or(too_large)?;
        // Detects a full disk early.
        file.allocate(bytes)?;
        let mut mesh_buffer = domain.mesh_order().map(|_| Vec::new());
        if mesh_buffer
            .as_mut()
            .is_some_and(|mesh_buffer| mesh_buffer.try_reserve_exact(bytes as usize).is_err())
        {
            return Err(MergeError::Memory { bytes });
        }
        Ok(Self { file, domain, mesh_buffer })
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) -> Result<(), MergeError> {
        match &mut self.mesh_buffer {
            Some(mesh_buffer) => mesh_buffer.extend_from_slice(bytes),
            None => self.file.append(bytes)?,
        }
        Ok(())
    }

    /// Appends the pattern `values` to the file repeatedly, `bytes` bytes in total.
    pub(crate) fn append_repeated(&mut self, values: &[u8], bytes: u64) -> Result<(), MergeError> {
        let piece = values.repeat((FILL_CHUNK_BYTES.min(bytes as usize) / values.len().max(1)).max(1));
        let mut ends = (0..bytes).step_by(piece.len().max(1)).map(|at| (bytes - at).min(piece.len() as u64));
        ends.try_for_each(|end| self.append(&piece[..end as usize]))
    }

    /// Like [`GridFileWriter::append_repeated`], to the end of the file. Zeros are skipped, because allocated space
    /// reads as zeros.
    pub(crate) fn fill_to_end(&mut self, values: &[u8], bytes: u64) -> Result<(), MergeError> {
        if self.mesh_buffer.is_none() && values.iter().all(|byte| *byte == 0) {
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
        let place = |x| begin + self.domain.cell_index(x, y) * cell_bytes as u64;
        let Some(mesh_buffer) = &mut self.mesh_buffer else {
            return Ok(self.file.write_all_at(cells, place(x))?);
        };
        for (x, cell) in (x..).zip(cells.chunks_exact(cell_bytes)) {
            mesh_buffer[place(x) as usize..][..cell_bytes].copy_from_slice(cell);
        }
        Ok(())
    }

    pub(crate) fn commit(mut self) -> Result<(), MergeError> {
        self.mesh_buffer.iter().try_for_each(|mesh_buffer| self.file.append(mesh_buffer))?;
        Ok(self.file.commit_target()?)
    }
}
