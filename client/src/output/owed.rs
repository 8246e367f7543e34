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
    /// None of its output may have gone to another command.
    is_whole: bool,
}

#[derive(Debug, Default)]
pub struct Owed(BTreeMap<Key, Entry>);

impl Owed {
    /// An attempt was launched, with this many streams that come here.
    pub fn launched(&mut self, key: Key, streams: i8) {
        let entry = self.0.entry(key).or_default();
        (entry.left, entry.is_whole) = (entry.left + streams, true);
        self.tidy(key);
    }

    /// An attempt ran already when this command came: a part of its output may have gone to another one.
    pub fn runs_already(&mut self, key: Key, streams: i8) {
        self.0.entry(key).or_insert(Entry { left: streams, ..Entry::default() });
        self.tidy(key);
    }

    /// The last frame of one of its streams has come.
    pub fn on_last(&mut self, key: Key) {
        self.0.entry(key).or_default().left -= 1;
        self.tidy(key);
    }

    /// It has run and ended by itself: its streams have last frames.
    pub fn ended(&mut self, key: Key) {
        self.0.entry(key).and_modify(|entry| entry.has_ended = true);
    }

    /// It never ran, or was lost with its starter or node and is repeated: no output is expected.
    pub fn void(&mut self, key: Key) {
        self.0.remove(&key);
    }

    /// Another command has got some of the output.
    pub fn shared(&mut self) {
        self.0.values_mut().for_each(|entry| entry.is_whole = false);
    }

    /// Whether output may still come.
    #[must_use]
    pub fn waits(&self) -> bool {
        self.0.values().any(|entry| entry.left > 0)
    }

    /// Whether output is missing for certain if nothing more comes.
    #[must_use]
    pub fn misses(&self) -> bool {
        self.0.values().any(|entry| entry.left > 0 && entry.has_ended && entry.is_whole)
    }

    fn tidy(&mut self, key: Key) {
        if self.0.get(&key).is_some_and(|entry| entry.left == 0) {
            self.0.remove(&key);
        }
    }
}
