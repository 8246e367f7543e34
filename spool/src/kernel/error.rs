//! Errors of the kernel's interface to dc, each in one line.

use super::{KernelEnvError, StandaloneSpoolError};
use crate::checkpoint::CheckpointError;
use crate::record_file::RecordFileError;
use crate::result::{ResultDescriptionError, ResultFormat, ResultFormatError, ResultWriteError};
use dc_domain::DomainError;
use dc_model::{Attempt, GridBlock, Restart};
use dc_sys::files::{FileError, FileOp, escaped};
use nix::errno::Errno;
use std::path::PathBuf;
use thiserror::Error;

/// An error of the kernel's interface to dc.
#[derive(Clone, PartialEq, Debug, Error)]
pub enum KernelError {
    /// An environment variable is malformed or missing.
    #[error("{0}")]
    Env(#[from] KernelEnvError),
    /// The spool of a standalone kernel cannot be used.
    #[error("{0}")]
    Standalone(#[from] StandaloneSpoolError),
    #[error("the variables of the result cannot be used: {0}")]
    Description(ResultDescriptionError),
    #[error("{0}")]
    File(#[from] FileError),
    #[error("{0}")]
    Checkpoint(#[from] CheckpointError),
    #[error("{0}")]
    Result(#[from] ResultWriteError),
    /// The checkpoint to resume from cannot be used, nor the one before it if there is one.
    #[error("{newest}{}; not starting from the beginning instead", .older.as_ref().map(|older| format!("; {older}")).unwrap_or_default())]
    Restart {
        newest: Box<RecordFileError>,
        /// Why the older checkpoint cannot be used.
        older: Option<Box<RecordFileError>>,
    },
    /// A standalone kernel has checkpoints, but none can be used.
    #[error("no checkpoint can be used: {first}; remove {} to start from the beginning", escaped(.dir))]
    NoValidCheckpoint {
        /// Why the newest checkpoint cannot be used.
        first: String,
        dir: PathBuf,
    },
    /// The checkpoint to resume from was not written by an earlier attempt, but by this one or a later one.
    #[error(
        "the checkpoint to resume from is {found}, but this is attempt {own}: only one of an earlier \
         attempt will do"
    )]
    Fenced { found: Restart, own: Attempt },
    /// The domain's mask file cannot be read or does not fit the job.
    #[error("the domain {} {why}", escaped(.path))]
    Domain { path: PathBuf, why: KernelDomainError },
    #[error("no checkpoint is written, since a process of this rank was killed at its memory limit")]
    OutOfMemory,
    #[error("there is no domain: DC_DOMAIN is not set")]
    NoDomain,
    /// The buffer for the mask has another length than the block.
    #[error("a mask of {found} cells was given for a block of {expected}")]
    MaskLength { found: u64, expected: u64 },
    /// A result that should cover the whole block has a different number of cells than the block.
    #[error("the result has {found} cells in the layout block, but the block {block} has {}", .block.area())]
    BlockCellCount { found: u64, block: GridBlock },
    /// A result to be merged into a grid does not have as many cells as the block has effective cells.
    #[error(
        "the result has {} values, {} a cell; --merge grid needs them for the {effective} effective cells of the block {block}, or for all {} with the layout block",
        .head.values, .head.values_per_cell, .block.area()
    )]
    EffectiveCellCount {
        head: ResultFormat,
        /// Effective cells of the block.
        effective: u64,
        block: GridBlock,
    },
    /// A result to be merged into a grid consists of untyped bytes.
    #[error("the result is bytes without a type; --merge grid needs a type: f8, for example")]
    NoType,
    /// An array to be merged into a grid has a different shape than the subtask's block.
    #[error(
        "the array has the shape {}, but the block {block} has {} ({}): {advice}",
        format_shape(.found), format_shape(&block_shape(.block, *.values)),
        if *.values > 1 { "rows, columns, values" } else { "rows, columns" }
    )]
    Shape { found: Vec<u64>, values: u64, block: GridBlock, advice: String },
    /// The list of this rank's subtasks cannot be used.
    #[error("the list of this rank's subtasks, {}, {why}", escaped(.path))]
    SubtaskList { path: PathBuf, why: String },
    #[error("this rank has no subtask of index {index}: it has {count}, counted from 0")]
    NoSuchSubtask { index: u32, count: u32 },
    /// A shell kernel cannot restore a checkpoint that a program wrote.
    #[error("{} holds {regions} regions of a program's memory, not a file that `dcspool save` wrote", escaped(.path))]
    NotAStream {
        path: PathBuf,
        /// Number of regions in the checkpoint.
        regions: usize,
    },
}

/// Why the kernel cannot use the domain's mask file.
#[derive(Clone, PartialEq, Debug, Error)]
pub enum KernelDomainError {
    #[error("cannot be read: {0}")]
    Read(String),
    /// The file is not a mask.
    #[error("is not a mask: {0}")]
    Format(#[from] DomainError),
    /// The mask's size differs from the job's grid.
    #[error("has {nx} columns and {ny} rows, not the job's: it was changed, perhaps")]
    Grid { nx: u32, ny: u32 },
    #[error("does not cover the block {0}: it was changed, perhaps")]
    Block(GridBlock),
}

/// Formats a shape as numpy does.
fn format_shape(lengths: &[u64]) -> String {
    format!("({})", lengths.iter().map(u64::to_string).collect::<Vec<_>>().join(", "))
}

/// The shape of an array of all cells of a block.
fn block_shape(block: &GridBlock, values: u64) -> Vec<u64> {
    let mut shape = vec![block.height().into(), block.width().into()];
    shape.extend((values > 1).then_some(values));
    shape
}

impl From<ResultFormatError> for KernelError {
    fn from(error: ResultFormatError) -> Self {
        Self::Result(error.into())
    }
}

impl KernelError {
    /// The errno, if a write has failed because the disk is full, read-only or broken.
    pub(super) fn disk_fault(&self) -> Option<Errno> {
        match self {
            Self::File(error)
            | Self::Checkpoint(CheckpointError::File(error))
            | Self::Result(ResultWriteError::File(error))
                if error.op != FileOp::Read =>
            {
                error.disk_fault()
            }
            _ => None,
        }
    }
}
