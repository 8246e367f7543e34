//! A copy of a rank's standard output, which becomes the subtask's result if the program commits none itself.

use dc_model::job::TABLE_RESULT_BYTES_MAX;
use dc_model::{Attempt, SubtaskId};
use dc_spool::result::{Dtype, Layout, ResultStore, ResultWriteError};

#[derive(Debug)]
pub struct OutputCopy {
    results: ResultStore,
    /// `None` once the output is too long for a table.
    bytes: Option<Vec<u8>>,
}

impl OutputCopy {
    #[must_use]
    pub fn new(results: ResultStore) -> Self {
        Self { results, bytes: Some(Vec::new()) }
    }

    pub fn append(&mut self, piece: &[u8]) {
        self.bytes.take_if(|bytes| bytes.len() + piece.len() > TABLE_RESULT_BYTES_MAX);
        if let Some(bytes) = &mut self.bytes {
            bytes.extend_from_slice(piece);
        }
    }

    /// Commits the output of an attempt that has succeeded, unless it has a result or the output is empty or too long.
    pub fn commit(self, subtask: SubtaskId, attempt: Attempt) -> Result<(), ResultWriteError> {
        let Some(bytes) = self.bytes.filter(|bytes| !bytes.is_empty()) else { return Ok(()) };
        if !matches!(self.results.meta(subtask, attempt), Ok(None)) {
            return Ok(());
        }
        let mut writer = self.results.writer(subtask, attempt, Dtype::U1, Layout::Bytes, 1)?;
        writer.append(&bytes)?;
        writer.finish()?;
        Ok(())
    }
}
