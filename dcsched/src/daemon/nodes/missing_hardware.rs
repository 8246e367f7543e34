//! Keeps a node drained for as long as it reports missing hardware. A drain for another reason is left alone.

use crate::daemon::requests::dispatch::sanitize_line;
use dcsched_core::cluster::{ClusterEvent, NodeId};

/// Marks the drains that end by themselves.
const REASON_PREFIX: &str = "missing hardware: ";

/// The reason for a drain that follows from a node's registration.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct MissingHardware(Option<String>);

impl MissingHardware {
    pub fn from_report(text: &str) -> Self {
        Self((!text.is_empty()).then(|| sanitize_line(&format!("{REASON_PREFIX}{text}"))))
    }

    pub fn is_cause_of(drain_reason: &str) -> bool {
        drain_reason.starts_with(REASON_PREFIX)
    }

    /// The event that drains or resumes the node, if one is needed.
    pub fn drain_event(&self, node: NodeId, drain_reason: Option<&str>) -> Option<ClusterEvent> {
        (drain_reason != self.0.as_deref() && drain_reason.is_none_or(Self::is_cause_of)).then(|| {
            ClusterEvent::Drain { node, drain: self.0.is_some(), reason: self.0.clone().unwrap_or_default() }
        })
    }
}
