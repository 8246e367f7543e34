//! Decides how much of the shared log is retained.

use super::{Head, Point, Report};

/// Retention limits of the shared log, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Bytes deleted at once; more would stall the store.
    pub step: u64,
    /// Bytes always retained, for a new member between its backup and its start.
    pub kept: u64,
    /// The most bytes retained for a lagging member.
    pub lag: u64,
}

impl Limits {
    pub const USUAL: Self = Self { step: 4 << 20, kept: 64 << 20, lag: 512 << 20 };
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Retention {
    /// The ends of the retained deletion steps, oldest first. Stored beside the log.
    pub steps: Vec<Point>,
    /// All entries up to this record are to be deleted.
    pub delete: Option<u64>,
    /// A member whose lag stops all deletion, since the leader would have the only copy. New jobs are refused.
    pub blocked_by: Option<String>,
}

#[must_use]
pub fn retain(limits: Limits, head: &Head, reports: &[Report], steps: &[Point]) -> Retention {
    let behind = |point: &Point| head.end.bytes.saturating_sub(point.bytes);
    let mut steps = steps.to_vec();
    if behind(&steps.last().copied().unwrap_or_default()) >= limits.step {
        steps.push(head.end);
    }
    let standbys = reports.iter().filter(|report| report.member != head.member);
    let (near, far): (Vec<_>, Vec<_>) = standbys.partition(|report| behind(&report.has) <= limits.lag);
    let blocked_by = far.first().filter(|_| near.is_empty()).map(|report| report.member.clone());
    let is_obsolete = |step: &Point| {
        blocked_by.is_none()
            && behind(step) >= limits.kept
            && near.iter().all(|report| report.has.at.record >= step.at.record)
    };
    let delete = steps.first().is_some_and(is_obsolete).then(|| steps.remove(0).at.record);
    Retention { steps, delete, blocked_by }
}
