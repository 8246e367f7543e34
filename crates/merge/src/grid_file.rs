//! The file of a merged grid. Writes that follow each other in the file are joined into large ones.

use crate::MergeError;
use dc_domain::Domain;
use dc_sys::files::AtomicFile;

const WRITE_BYTES: usize = 1 << 20;

pub(crate) struct GridFileWriter {
    file: AtomicFile,
    /// Bytes that wait to be written at `pending_offset`.
    pending: Vec<u8>,
    pending_offset: u64,
}

impl GridFileWriter {
    /// Allocates the file, which then reads as zeros. `file_bytes` is `None` if the length overflows with cells of
    /// `cell_bytes`.
    pub(crate) fn try_new(
        mut file: AtomicFile,
        domain: &Domain,
        file_bytes: Option<u64>,
        cell_bytes: usize,
    ) -> Result<Self, MergeError> {
        let too_large = MergeError::TooLargeFile { nx: domain.nx(), ny: domain.ny(), bytes: cell_bytes };
        let bytes = file_bytes.filter(|bytes| *bytes < i64::MAX as u64).ok_or(too_large)?;
        // Detects a full disk early.
        file.allocate(bytes)?;
        Ok(Self { file, pending: Vec::new(), pending_offset: 0 })
    }

    pub(crate) fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), MergeError> {
        let follows = offset == self.pending_offset + self.pending.len() as u64;
        if !follows || self.pending.len() + bytes.len() >= WRITE_BYTES {
            self.flush()?;
            self.pending_offset = offset;
        }
        if bytes.len() >= WRITE_BYTES {
            self.file.write_all_at(bytes, offset)?;
        } else {
            self.pending.extend_from_slice(bytes);
        }
        Ok(())
    }

    /// Repeats `pattern` over so many bytes, of which none was written before.
    pub(crate) fn fill(&mut self, offset: u64, bytes: u64, pattern: &[u8]) -> Result<(), MergeError> {
        if pattern.iter().all(|byte| *byte == 0) {
            return Ok(());
        }
        let piece = pattern.repeat(WRITE_BYTES.min(bytes as usize).div_ceil(pattern.len()));
        for done in (0..bytes).step_by(piece.len()) {
            self.write_at(offset + done, &piece[..piece.len().min((bytes - done) as usize)])?;
        }
        Ok(())
    }

    pub(crate) fn read_back(&mut self, offset: u64, bytes: &mut [u8]) -> Result<(), MergeError> {
        self.flush()?;
        Ok(self.file.open_for_reading()?.read_exact_at(bytes, offset)?)
    }

    pub(crate) fn commit(mut self) -> Result<(), MergeError> {
        self.flush()?;
        Ok(self.file.commit_target()?)
    }

    fn flush(&mut self) -> Result<(), MergeError> {
        self.file.write_all_at(&self.pending, self.pending_offset)?;
        self.pending.clear();
        Ok(())
    }
}
