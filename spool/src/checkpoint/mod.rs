//! Checkpoints: a kernel's memory at a step, one file per attempt and step, in `ckpt/`; docs/formats/spool-format.md has the
//! format. Only [`CheckpointStore::prune`] removes any, and only the starter calls it.

mod choose;
mod copy;
mod files;
mod prune;
mod read;
mod regions;
mod saved_sets;
mod set;
mod write;

pub use choose::{CheckpointChoice, ValidCheckpoint};
pub use copy::IncomingCheckpoint;
pub use files::{StoredFile, StoredFiles, StoredGeneration, StoredLink};
pub use prune::PruneOutcome;
pub use read::{CheckpointReader, stream_offset};
pub use regions::{REGIONS_MAX, Region, RegionMut, RegionTableEntry};
pub use saved_sets::{SAVED_SETS_VARIABLE, SavedSet, SavedSetList};
pub use set::{CHECKPOINT_SETS_MAX, CheckpointSetChoice};

use crate::layout;
use crate::record_file::RecordFileError;
use dc_model::{JobUuid, Restart, SubtaskId};
use dc_sys::files::{FileError, FileOp, OpenDir};
use std::collections::BTreeSet;
use std::sync::Mutex;
use thiserror::Error;

/// Why a checkpoint was not written or not restored.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum CheckpointError {
    /// A step of writing failed; no partial file is left.
    #[error("{0}")]
    File(#[from] FileError),
    /// The checkpoint file is unreadable or invalid.
    #[error("{0}")]
    Record(#[from] RecordFileError),
    /// The caller's regions and the checkpoint's differ.
    #[error(
        "the checkpoint {path} {why}: it was written by another version of this kernel, or with other arguments"
    )]
    RegionMismatch {
        /// The checkpoint's path, escaped for display.
        path: String,
        why: String,
    },
    /// The caller passed a region id twice.
    #[error("region {0} is given twice: each needs an id of its own")]
    RepeatedRegion(u32),
    /// The caller passed too many regions.
    #[error("{0} regions are more than a checkpoint holds ({REGIONS_MAX})")]
    TooManyRegions(usize),
}

impl CheckpointError {
    /// Wraps an error from copying a checkpoint to an output stream; `named` describes the stream in the message.
    #[must_use]
    pub fn output(error: std::io::Error, named: &str) -> Self {
        Self::File(FileError::io(FileOp::Write, named.as_ref(), error))
    }
}

/// The checkpoints of one job.
#[derive(Debug)]
pub struct CheckpointStore {
    dir: OpenDir,
    job: JobUuid,
    /// Subtasks whose directory is known to be durable.
    synced: Mutex<BTreeSet<SubtaskId>>,
}

impl CheckpointStore {
    /// Opens the job's checkpoints in its spool directory.
    ///
    /// # Errors
    /// When the directory is missing or may not be read.
    pub fn open(spool: &OpenDir, job: JobUuid) -> Result<Self, FileError> {
        Ok(Self { dir: spool.subdir(layout::CHECKPOINT_DIR)?, job, synced: Mutex::default() })
    }

    pub(crate) fn job(&self) -> JobUuid {
        self.job
    }

    /// Opens the subtask's checkpoint directory; `None` if the subtask has no checkpoint yet.
    fn subtask_dir(&self, subtask: SubtaskId) -> Result<Option<OpenDir>, FileError> {
        match self.dir.subdir(layout::subtask_dir_name(subtask)) {
            Err(error) if error.is_not_found() => Ok(None),
            other => other.map(Some),
        }
    }

    /// Lists the checkpoints by their file names, oldest first, without opening any.
    pub fn list(&self, subtask: SubtaskId) -> Result<Vec<Restart>, FileError> {
        self.subtask_dir(subtask)?.map_or(Ok(Vec::new()), |dir| list_checkpoints(&dir))
    }
}

fn list_checkpoints(dir: &OpenDir) -> Result<Vec<Restart>, FileError> {
    let entries = dir.list()?;
    let mut all: Vec<Restart> =
        entries.iter().filter_map(|entry| layout::parse_checkpoint_file_name(&entry.name)).collect();
    all.sort_unstable();
    Ok(all)
}

#[cfg(test)]
#[path = "corrupt_tests.rs"]
mod corrupt_tests;
#[cfg(test)]
mod tests;
