//! The journal position that a node has seen, used to detect a scheduler that runs on an older copy of its state.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SchedulerPosition {
    /// Identifies the journal's history: it differs between clusters, and changes with each restore.
    pub history: u64,
    /// Start of this run of dcsched, on its time axis.
    pub run: u64,
    /// The number of a record that is on disk.
    pub record: u64,
}

impl SchedulerPosition {
    /// Whether a scheduler whose run started at `start` lacks records up to this position.
    #[must_use]
    pub fn is_missing_from(self, start: Self) -> bool {
        self.history == start.history && self.run != start.run && self.record > start.record
    }
}
