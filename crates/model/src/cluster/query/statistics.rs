//! What a scheduler has done since its start, as sdiag shows it.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct SchedulerStatistics {
    /// When the scheduler began to count, in ms since 1970.
    pub since_ms: u64,
    pub submitted: u64,
    pub started: u64,
    pub completed: u64,
    pub cancelled: u64,
    pub failed: u64,
    /// Ended jobs that the accounting database does not have yet.
    pub unwritten: u64,
    /// Scheduling passes, and the jobs that they have examined.
    pub passes: u64,
    pub examined: u64,
    /// The jobs that started while an earlier job had nodes reserved.
    pub backfilled: u64,
    /// The time of the events that led to a pass: of the last, of the longest and of all, in µs.
    pub last_pass_us: u64,
    pub longest_pass_us: u64,
    pub all_passes_us: u64,
}
