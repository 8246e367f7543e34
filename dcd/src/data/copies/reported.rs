//! New checkpoints of other users' jobs, as reported by their starters. A user can impersonate the starter
//! and change the files at any time: so reports are bounded, nothing here waits for the user's processes, and
//! the partner verifies what it receives.

use dc_model::{JobUuid, Restart};
use dc_starter::transfer::changes::Key;
use std::collections::BTreeMap;

/// Limit of subtasks whose checkpoints are tracked: more than a node runs.
pub(super) const KNOWN_MAX: usize = 1 << 18;

/// The newest reported checkpoint of each subtask.
#[derive(Debug, Default)]
pub(super) struct Reported(BTreeMap<Key, Restart>);

impl Reported {
    /// Records a reported checkpoint; returns whether it is newer.
    pub fn on_told(&mut self, key: Key, restart: Restart) -> bool {
        let is_news = self.0.get(&key).map_or(self.0.len() < KNOWN_MAX, |known| *known < restart);
        if is_news {
            self.0.insert(key, restart);
        }
        is_news
    }

    /// Forgets a closed job.
    pub fn close(&mut self, job: JobUuid) {
        self.0.retain(|(of, _), _| *of != job);
    }

    pub fn newest(&self, key: Key) -> Option<Restart> {
        self.0.get(&key).copied()
    }

    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.0.keys()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::{Attempt, SubtaskId};

    #[test]
    fn only_news_count_and_not_without_end() {
        let (one, two) = (Restart { attempt: Attempt(1), step: 1 }, Restart { attempt: Attempt(1), step: 2 });
        let (ann, bob) = (JobUuid([1; 16]), JobUuid([2; 16]));
        let mut others = Reported::default();
        let told = [two, one, two].map(|restart| others.on_told((ann, SubtaskId(7)), restart));
        assert_eq!((told, others.newest((ann, SubtaskId(7)))), ([true, false, false], Some(two)));
        let taken = (0..=KNOWN_MAX as u32).filter(|i| others.on_told((bob, SubtaskId(*i)), one)).count();
        assert_eq!(taken, KNOWN_MAX - 1);
        others.close(bob);
        assert_eq!(others.keys().count(), 1);
    }
}
