//! Tracks the output still expected from the ranks on one node. Each stream of an attempt ends with exactly one last
//! frame, which shows whether all of it has arrived, whatever happens to the node.

use dc_model::{Attempt, SubtaskId};
use std::collections::BTreeMap;

/// Identifies an attempt's output streams by subtask and attempt. For a gang, whose subtasks may share a process, the
/// rank takes the subtask's place.
pub type OutputStreamKey = (SubtaskId, Attempt);

#[derive(Clone, Copy, Debug, Default)]
struct OutstandingStreams {
    /// The number of the attempt's output streams whose last frame has not arrived. Negative while last frames arrive
    /// before the scheduler reports the launch.
    open_streams: i8,
    /// The attempt has run and ended by itself.
    has_ended: bool,
}

#[derive(Debug, Default)]
pub struct OutstandingOutput(BTreeMap<OutputStreamKey, OutstandingStreams>);

impl OutstandingOutput {
    /// Records the launch of an attempt that sends this many streams to this client.
    pub fn on_launched(&mut self, key: OutputStreamKey, streams: i8) {
        self.adjust_open_streams(key, streams);
    }

    /// Records the last frame of one of an attempt's streams.
    pub fn on_last_frame(&mut self, key: OutputStreamKey) {
        self.adjust_open_streams(key, -1);
    }

    /// Records that an attempt has run and ended by itself, so its streams must have last frames.
    pub fn on_ended(&mut self, key: OutputStreamKey) {
        self.0.entry(key).and_modify(|entry| entry.has_ended = true);
    }

    /// Stops expecting output from an attempt that never ran, or was lost with its starter or node and is repeated.
    pub fn on_abandoned(&mut self, key: OutputStreamKey) {
        self.0.remove(&key);
    }

    /// Whether more output may arrive.
    #[must_use]
    pub fn expects_more(&self) -> bool {
        self.0.values().any(|entry| entry.open_streams > 0)
    }

    /// Whether output is missing from an attempt that ended by itself.
    #[must_use]
    pub fn is_missing_output(&self) -> bool {
        self.0.values().any(|entry| entry.open_streams > 0 && entry.has_ended)
    }

    /// Counts a subtask's attempts whose output has arrived completely although the scheduler never reported their
    /// launch.
    #[must_use]
    pub fn count_unreported_attempts(&self, subtask: SubtaskId, streams: i8) -> usize {
        let attempts = self.0.range((subtask, Attempt(0))..=(subtask, Attempt(u32::MAX)));
        attempts.filter(|(_, entry)| entry.open_streams <= -streams).count()
    }

    fn adjust_open_streams(&mut self, key: OutputStreamKey, frames: i8) {
        let entry = self.0.entry(key).or_default();
        entry.open_streams = entry.open_streams.saturating_add(frames);
        if entry.open_streams == 0 {
            self.0.remove(&key);
        }
    }
}
