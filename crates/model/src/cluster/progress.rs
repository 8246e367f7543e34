//! Progress that ranks report: a hint, passed from a node to dcsched and on to the job's subscribers. Never written to
//! disk.

use crate::{Attempt, SubtaskId};
use serde::{Deserialize, Serialize};

/// The maximum number of ranks in one progress message: above the number of cores of any node.
pub const PROGRESS_RANKS_MAX: usize = 1 << 14;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RankProgress {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    /// Cells done, by the rank's own count.
    pub cells: u64,
    /// Checkpoints that this attempt has written.
    pub checkpoints: u32,
}
