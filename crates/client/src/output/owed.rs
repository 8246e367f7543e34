//! Output that the ranks on one node still owe. Each stream of an attempt ends with exactly one last frame,
//! which tells whether all of it has come, whatever becomes of the node.

use dc_model::{Attempt, SubtaskId};
use std::collections::BTreeMap;

/// An attempt; for a gang, whose subtasks may share a process, with its rank in the subtask's place.
pub type Key = (SubtaskId, Attempt);

#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    /// Last frames still to come. Negative while they are ahead of the scheduler's report of the launch.
    left: i8,
    /// The attempt has run and ended by itself.
    has_ended: bool,
}

#[derive(Debug, Default)]
pub struct Owed(BTreeMap<Key, Entry>);

impl Owed {
    /// An attempt was launched, with this many streams that come here.
    pub fn launched(&mut self, key: Key, streams: i8) {
        self.add(key, streams);
    }

    /// The last frame of one of its streams has come.
    pub fn on_last(&mut self, key: Key) {
        self.add(key, -1);
    }

    /// It has run and ended by itself: its streams have last frames.
    pub fn ended(&mut self, key: Key) {
        self.0.entry(key).and_modify(|entry| entry.has_ended = true);
    }

    /// It never ran, or was lost with its starter or node and is repeated: no output is expected.
    pub fn void(&mut self, key: Key) {
        self.0.remove(&key);
    }

    /// Whether output may still come.
    #[must_use]
    pub fn waits(&self) -> bool {
        self.0.values().any(|entry| entry.left > 0)
    }

    /// Whether output of an attempt that ended by itself has not come.
    #[must_use]
    pub fn misses(&self) -> bool {
        self.0.values().any(|entry| entry.left > 0 && entry.has_ended)
    }

    /// The number of a subtask's attempts whose streams have all come, though no launch of theirs was reported.
    #[must_use]
    pub fn count_unreported(&self, subtask: SubtaskId, streams: i8) -> usize {
        let attempts = self.0.range((subtask, Attempt(0))..=(subtask, Attempt(u32::MAX)));
        attempts.filter(|(_, entry)| entry.left <= -streams).count()
    }

    fn add(&mut self, key: Key, frames: i8) {
        let entry = self.0.entry(key).or_default();
        entry.left = entry.left.saturating_add(frames);
        if entry.left == 0 {
            self.0.remove(&key);
        }
    }
}
