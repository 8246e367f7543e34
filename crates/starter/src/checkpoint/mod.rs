//! The checkpoints from which ranks can restart. No I/O; `checkpoint_files` reads and removes them.

pub mod safe_sets;

use dc_model::Restart;
use std::path::PathBuf;

/// The checkpoint from which a rank restarts, as passed in its environment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestartCheckpoint {
    /// The checkpoint to restart from.
    pub from: Restart,
    pub path: PathBuf,
    /// The file of the previous checkpoint.
    pub older: Option<PathBuf>,
}
