//! The input of a merge: the parts of a job in order, each with its committed result according to the journal.

use crate::MergeError;
use dc_model::{Attempt, GridBlock, ResultMeta, Subtask, SubtaskId};
use dc_spool::result::{ResultReader, ResultStore};
use dc_sys::files::escaped;
use std::io;

/// A subtask whose result is merged. Subtasks of zero cost are never run, and do not take part in a merge.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MergePart {
    pub subtask: SubtaskId,
    /// The subtask's name in the user's list, if it has one.
    pub name: Option<Box<str>>,
    /// For messages about a table's row without a name: its values, as in `lr=0.1`.
    pub values: Option<Box<str>>,
    /// The subtask's block, if it was cut from a domain.
    pub block: Option<GridBlock>,
    /// The committed result according to the journal; `None` if the subtask left none.
    pub committed: Option<(Attempt, ResultMeta)>,
}

impl MergePart {
    /// Creates the merge input for one subtask of the job and its committed result.
    #[must_use]
    pub fn new(subtask: SubtaskId, of: &Subtask, committed: Option<(Attempt, ResultMeta)>) -> Self {
        Self { subtask, name: of.name.clone(), values: None, block: of.block, committed }
    }

    /// The subtask's label in messages: its number, and its name if it has one.
    #[must_use]
    pub fn label(&self) -> String {
        match self.name.as_ref().or(self.values.as_ref()) {
            Some(name) => format!("subtask {} ({})", self.subtask, escaped(&**name)),
            None => format!("subtask {}", self.subtask),
        }
    }

    /// Opens the result, and checks that it exists, has a valid header, and is the committed one.
    pub(crate) fn open_result(&self, results: &ResultStore) -> Result<ResultReader, MergeError> {
        let missing = || MergeError::Missing { subtask: self.label() };
        let (attempt, meta) = self.committed.ok_or_else(missing)?;
        let reader = results.reader(self.subtask, attempt).map_err(|error| match error.is_not_found() {
            true => missing(),
            false => self.read_error(io::Error::other(error)),
        })?;
        if reader.meta() == meta {
            Ok(reader)
        } else {
            Err(MergeError::NotCommitted { subtask: self.label() })
        }
    }

    /// Builds the error for a failed read of the payload.
    pub(crate) fn read_error(&self, source: io::Error) -> MergeError {
        MergeError::Unusable { subtask: self.label(), source }
    }
}
