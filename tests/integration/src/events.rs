//! Parses dcrun's JSON events.

use crate::wait::until;
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};

/// Parses one event per line, and asserts that each has a version and a kind.
#[must_use]
pub fn parse_events(text: &str) -> Vec<Value> {
    let read = |line: &str| {
        let value: Value = serde_json::from_str(line).unwrap_or_else(|e| panic!("not JSON: {line:?}: {e}"));
        assert!(value["v"].is_u64() && value["event"].is_string(), "no version or kind: {line}");
        value
    };
    text.lines().map(read).collect()
}

/// Returns the event of this kind, and asserts that there is exactly one.
#[must_use]
pub fn only_event<'a>(events: &'a [Value], kind: &str) -> &'a Value {
    let found: Vec<_> = events.iter().filter(|event| event["event"] == kind).collect();
    assert!(found.len() == 1, "{} events {kind:?} in {events:#?}", found.len());
    found[0]
}

/// A file that dcrun writes events to while it runs.
pub struct EventFile {
    path: PathBuf,
}

impl EventFile {
    /// Creates a reader for a file that need not exist yet.
    #[must_use]
    pub fn new(path: impl AsRef<Path>) -> Self {
        Self { path: path.as_ref().to_owned() }
    }

    /// The events of all complete lines so far.
    #[must_use]
    pub fn all(&self) -> Vec<Value> {
        let text = fs::read_to_string(&self.path).unwrap_or_default();
        parse_events(text.rsplit_once('\n').map_or("", |(whole, _)| whole))
    }

    /// Waits for `count` events that match `wanted`.
    #[must_use]
    pub fn wait_for(&self, what: &str, count: usize, wanted: impl Fn(&Value) -> bool) -> Vec<Value> {
        until(what, || {
            let found: Vec<_> = self.all().into_iter().filter(|event| wanted(event)).collect();
            (found.len() >= count).then_some(found)
        })
    }
}
