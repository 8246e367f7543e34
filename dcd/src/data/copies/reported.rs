//! New checkpoints of other users' jobs, as reported by their starters. A user can impersonate the starter
//! and change the files at any time: so reports are bounded, nothing here waits for the user's processes, and
//! the partner verifies what it receives.

use dc_model::{JobUuid, Restart};
use dc_starter::transfer::changes::WatchedSubtask;
use std::collections::BTreeMap;

/// Limit of subtasks whose checkpoints are tracked: more than a node runs.
pub(super) const TRACKED_SUBTASKS_MAX: usize = 1 << 18;

/// The newest reported checkpoint of each subtask.
#[derive(Debug, Default)]
pub(super) struct ReportedCheckpoints(BTreeMap<WatchedSubtask, Restart>);

impl ReportedCheckpoints {
    /// Records a checkpoint that a starter reported; returns whether it is newer than the subtask's known one.
    pub fn record(&mut self, key: WatchedSubtask, restart: Restart) -> bool {
        let is_newer = self.0.get(&key).map_or(self.0.len() < TRACKED_SUBTASKS_MAX, |known| *known < restart);
        if is_newer {
            self.0.insert(key, restart);
        }
        is_newer
    }

    /// Forgets a closed job.
    pub fn close(&mut self, job: JobUuid) {
        self.0.retain(|(of, _), _| *of != job);
    }

    pub fn newest(&self, key: WatchedSubtask) -> Option<Restart> {
        self.0.get(&key).copied()
    }

    pub fn keys(&self) -> impl Iterator<Item = &WatchedSubtask> {
        self.0.keys()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::{Attempt, SubtaskId};

    #[test]
    fn only_newer_checkpoints_are_recorded_up_to_a_limit() {
        let (one, two) = (Restart { attempt: Attempt(1), step: 1 }, Restart { attempt: Attempt(1), step: 2 });
        let (ann, bob) = (JobUuid([1; 16]), JobUuid([2; 16]));
        let mut others = ReportedCheckpoints::default();
        let accepted = [two, one, two].map(|restart| others.record((ann, SubtaskId(7)), restart));
        assert_eq!((accepted, others.newest((ann, SubtaskId(7)))), ([true, false, false], Some(two)));
        let taken =
            (0..=TRACKED_SUBTASKS_MAX as u32).filter(|i| others.record((bob, SubtaskId(*i)), one)).count();
        assert_eq!(taken, TRACKED_SUBTASKS_MAX - 1);
        others.close(bob);
        assert_eq!(others.keys().count(), 1);
    }
}
