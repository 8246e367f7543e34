//! The file of a merged grid: written once from beginning to end with fill values, then cell by cell.

use crate::MergeError;
use dc_domain::Domain;
use dc_sys::files::NewFile;

const PIECE_BYTES: usize = 1 << 20;

pub(crate) struct Out<'a> {
    file: NewFile,
    domain: &'a Domain,
    /// For a mesh the whole file, because the cells of a part lie all over it.
    image: Option<Vec<u8>>,
}

impl<'a> Out<'a> {
    /// Allocates the file. `file_bytes` is `None` if the length overflows with cells of `cell_bytes`.
    pub(crate) fn try_new(
        mut file: NewFile,
        domain: &'a Domain,
        file_bytes: Option<u64>,
        cell_bytes: usize,
    ) -> Result<Self, MergeError> {
        let too_large = MergeError::TooLargeFile { nx: domain.nx(), ny: domain.ny(), bytes: cell_bytes };
        let bytes = file_bytes.filter(|bytes| *bytes < i64::MAX as u64).ok_or(too_large)?;
        // Detects a full disk early.
        file.allocate(bytes)?;
        let mut image = domain.order().map(|_| Vec::new());
        if image.as_mut().is_some_and(|image| image.try_reserve_exact(bytes as usize).is_err()) {
            return Err(MergeError::Memory { bytes });
        }
        Ok(Self { file, domain, image })
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) -> Result<(), MergeError> {
        match &mut self.image {
            Some(image) => image.extend_from_slice(bytes),
            None => self.file.append(bytes)?,
        }
        Ok(())
    }

    /// Appends `bytes` bytes of these values, repeated.
    pub(crate) fn repeat(&mut self, values: &[u8], bytes: u64) -> Result<(), MergeError> {
        let piece = values.repeat((PIECE_BYTES.min(bytes as usize) / values.len().max(1)).max(1));
        let mut ends = (0..bytes).step_by(piece.len().max(1)).map(|at| (bytes - at).min(piece.len() as u64));
        ends.try_for_each(|end| self.append(&piece[..end as usize]))
    }

    /// Like [`GridFileWriter::append_repeated`], to the end of the file. Zeros are skipped, because allocated space
    /// reads as zeros.
    pub(crate) fn fill(&mut self, values: &[u8], bytes: u64) -> Result<(), MergeError> {
        if self.image.is_none() && values.iter().all(|byte| *byte == 0) {
            Ok(())
        } else {
            self.repeat(values, bytes)
        }
    }

    /// Writes adjacent cells of a row, from column `x` on, into the array of the domain's shape at `begin`.
    pub(crate) fn put(
        &mut self,
        begin: u64,
        (x, y): (u32, u32),
        cell_bytes: usize,
        cells: &[u8],
    ) -> Result<(), MergeError> {
        let place = |x| begin + self.domain.index(x, y) * cell_bytes as u64;
        let Some(image) = &mut self.image else { return Ok(self.file.put(cells, place(x))?) };
        for (x, cell) in (x..).zip(cells.chunks_exact(cell_bytes)) {
            image[place(x) as usize..][..cell_bytes].copy_from_slice(cell);
        }
        Ok(())
    }

    pub(crate) fn commit(mut self) -> Result<(), MergeError> {
        self.image.iter().try_for_each(|image| self.file.append(image))?;
        Ok(self.file.commit_target()?)
    }
}
