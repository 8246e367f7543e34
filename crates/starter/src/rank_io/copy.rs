//! A copy of a rank's standard output, which becomes the subtask's result if the program commits none itself.

use dc_model::{Attempt, SubtaskId};
use dc_spool::result::{Dtype, Layout, ResultStore, ResultWriteError, ResultWriter};

/// Longer output goes to disk as it comes. Shorter output costs no file if the program commits a result.
const BUFFERED_BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub struct OutputCopy {
    results: ResultStore,
    subtask: SubtaskId,
    attempt: Attempt,
    buffer: Vec<u8>,
    /// What has gone to disk. An error counts only if the output is needed as the result.
    written: Option<Result<ResultWriter, ResultWriteError>>,
}

impl OutputCopy {
    #[must_use]
    pub fn new(results: ResultStore, subtask: SubtaskId, attempt: Attempt) -> Self {
        Self { results, subtask, attempt, buffer: Vec::new(), written: None }
    }

    pub fn append(&mut self, piece: &[u8]) {
        self.buffer.extend_from_slice(piece);
        if self.buffer.len() > BUFFERED_BYTES_MAX {
            self.written = Some(self.write_buffer());
            self.buffer.clear();
        }
    }

    fn write_buffer(&mut self) -> Result<ResultWriter, ResultWriteError> {
        let mut writer = match self.written.take() {
            Some(written) => written?,
            None => self.results.writer(self.subtask, self.attempt, Dtype::U1, Layout::Bytes, 1)?,
        };
        writer.append(&self.buffer)?;
        Ok(writer)
    }

    #[must_use]
    pub fn results(&self) -> &ResultStore {
        &self.results
    }

    /// Commits the output as the attempt's result, even if it is empty.
    pub fn commit(mut self) -> Result<(), ResultWriteError> {
        self.write_buffer()?.finish().map(drop)
    }
}
