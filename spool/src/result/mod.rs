//! Results: an attempt's output, one file per attempt, in `result/`; docs/formats/spool-format.md has the format. The journal
//! alone decides which of them count.

mod description;
mod format;
mod read;
mod rows;
mod write;

pub use dc_domain::dtype::{Dtype, Layout};
pub use description::{
    ResultAxis, ResultConstant, ResultDescription, ResultDescriptionError, ResultVariable,
};
pub use format::{ResultFormat, ResultFormatError};
pub use read::{ResultPayloadStream, ResultReader};
pub use rows::{Row, RowFile, RowFileError, RowFileWriter, RowState, StoredRow};
pub use write::ResultWriter;

use crate::layout;
use crate::record_file::RecordFileError;
use dc_model::{Attempt, JobUuid, ResultMeta, SubtaskId};
use dc_sys::files::{FileError, OpenDir};
use thiserror::Error;

/// Why a result was not written.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ResultWriteError {
    /// A step of writing failed. No partial file is left, and an earlier result stays until the rename.
    #[error("{0}")]
    File(#[from] FileError),
    /// The data do not fit the type, layout or values per cell.
    #[error("{0}")]
    Format(#[from] ResultFormatError),
}

/// The results of one job.
#[derive(Clone, Debug)]
pub struct ResultStore {
    dir: OpenDir,
    job: JobUuid,
}

impl ResultStore {
    /// Opens the job's results in its spool directory.
    ///
    /// # Errors
    /// When the directory is missing or may not be read.
    pub fn open(spool: &OpenDir, job: JobUuid) -> Result<Self, FileError> {
        Ok(Self { dir: spool.subdir(layout::RESULT_DIR)?, job })
    }

    /// Reads the payload's length and CRC from the header of an attempt's result; the payload itself is not read.
    /// Returns `None` if there is no result, which costs one system call.
    ///
    /// # Errors
    /// When there is a file that is not this attempt's result: torn, damaged in its header, or of another job.
    pub fn meta(&self, subtask: SubtaskId, attempt: Attempt) -> Result<Option<ResultMeta>, RecordFileError> {
        match self.reader(subtask, attempt) {
            Ok(reader) => Ok(Some(reader.meta())),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Notes that an attempt whose output was to be the result has printed something.
    pub fn note_printed(&self, subtask: SubtaskId) -> Result<(), FileError> {
        self.dir.new_file(layout::FILE_MODE)?.commit_unsynced(layout::printed_mark(subtask))
    }

    pub fn forget_printed(&self, subtask: SubtaskId) -> Result<(), FileError> {
        self.dir.remove(layout::printed_mark(subtask)).map(drop)
    }

    #[must_use]
    pub fn has_printed(&self, subtask: SubtaskId) -> bool {
        !matches!(self.dir.read(layout::printed_mark(subtask), 0), Err(error) if error.is_not_found())
    }

    /// Lists the results by their file names, in ascending order, without opening any.
    pub fn list(&self) -> Result<Vec<(SubtaskId, Attempt)>, FileError> {
        let entries = self.dir.list()?;
        let mut all: Vec<_> =
            entries.iter().filter_map(|entry| layout::parse_result_file_name(&entry.name)).collect();
        all.sort_unstable();
        Ok(all)
    }
}

#[cfg(test)]
mod tests;
