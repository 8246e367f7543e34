//! Decides how much of the shared log is retained.

use super::{FailoverMemberReport, LogHead, LogPoint};

/// Retention limits of the shared log, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogRetentionLimits {
    /// How many bytes of the log are deleted at once; more would stall the store.
    pub step_bytes: u64,
    /// How many bytes of the log are always retained, for a new member between its backup and its start.
    pub retained_bytes_min: u64,
    /// The most bytes retained for a lagging member.
    pub lag_bytes_max: u64,
}

impl LogRetentionLimits {
    pub const DEFAULT: Self =
        Self { step_bytes: 4 << 20, retained_bytes_min: 64 << 20, lag_bytes_max: 512 << 20 };
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogRetentionPlan {
    /// The log positions that end the chunks still to be deleted, oldest first. Stored beside the log.
    pub steps: Vec<LogPoint>,
    /// All entries up to this record are to be deleted.
    pub delete_through: Option<u64>,
    /// A member whose lag stops all deletion, since the leader would have the only copy. New jobs are refused.
    pub blocked_by: Option<String>,
}

#[must_use]
pub fn plan_log_retention(
    limits: LogRetentionLimits,
    head: &LogHead,
    reports: &[FailoverMemberReport],
    steps: &[LogPoint],
) -> LogRetentionPlan {
    let behind = |point: &LogPoint| head.end.bytes.saturating_sub(point.bytes);
    let mut steps = steps.to_vec();
    if behind(&steps.last().copied().unwrap_or_default()) >= limits.step_bytes {
        steps.push(head.end);
    }
    let standbys = reports.iter().filter(|report| report.member != head.member);
    let (near, far): (Vec<_>, Vec<_>) =
        standbys.partition(|report| behind(&report.journal_end) <= limits.lag_bytes_max);
    let blocked_by = far.first().filter(|_| near.is_empty()).map(|report| report.member.clone());
    let is_obsolete = |step: &LogPoint| {
        blocked_by.is_none()
            && behind(step) >= limits.retained_bytes_min
            && near.iter().all(|report| report.journal_end.position.record >= step.position.record)
    };
    let delete_through = steps.first().is_some_and(is_obsolete).then(|| steps.remove(0).position.record);
    LogRetentionPlan { steps, delete_through, blocked_by }
}
