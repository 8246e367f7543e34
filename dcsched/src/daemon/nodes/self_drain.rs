//! Nodes that drain and resume themselves. A drained node keeps its first reason, unless the new one is harder to get
//! rid of. So a node never resumes by itself while an operator or another cause wants it drained.

use super::NodeLinks;
use crate::daemon::node_names::node_name;
use crate::daemon::text::sanitize_line;
use dc_model::cluster::NodeCheck;
use dc_model::cluster::occupancy::OccupancyReport;
use dcsched_core::cluster::{Cluster, ClusterEvent, NodeId};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum DrainEnd {
    ByItself,
    WithHealthResume,
    ByRequest,
}

impl DrainEnd {
    fn of_reason(reason: &str) -> Self {
        match NodeCheck::of_drain_reason(reason) {
            Some(check) if check.always_resumes() => Self::ByItself,
            Some(_) => Self::WithHealthResume,
            None => Self::ByRequest,
        }
    }
}

/// The reason for a requested drain, which must not read as that of a check.
pub fn requested_drain_reason(text: &str) -> String {
    let line = sanitize_line(text);
    if NodeCheck::of_drain_reason(&line).is_some() {
        sanitize_line(&format!("by request: {line}"))
    } else {
        line
    }
}

/// The reason for a drain that follows from a node's registration.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct MissingHardware(Option<String>);

impl MissingHardware {
    pub fn from_report(text: &str) -> Self {
        if text.is_empty() {
            return Self(None);
        }
        Self(Some(sanitize_line(&NodeCheck::Hardware.drain_reason(text))))
    }

    /// The event that drains or resumes the node, if one is needed.
    fn drain_event(&self, node: NodeId, drain_reason: Option<&str>) -> Option<ClusterEvent> {
        let has_other_cause = matches!(drain_reason, Some(reason) if NodeCheck::of_drain_reason(reason) != Some(NodeCheck::Hardware));
        if has_other_cause || drain_reason == self.0.as_deref() {
            return None;
        }
        Some(ClusterEvent::Drain {
            node,
            drain: self.0.is_some(),
            reason: self.0.clone().unwrap_or_default(),
        })
    }
}

fn drain_reason_of(core: &Cluster, node: NodeId) -> Option<&str> {
    core.tables().node(node)?.drain_reason()
}

/// The event that drains a node which has found itself unhealthy, unless its present reason is to stay.
pub fn drain_of_unhealthy_node(core: &Cluster, node: NodeId, reason: &str) -> Option<ClusterEvent> {
    let reason = sanitize_line(reason);
    match drain_reason_of(core, node) {
        Some(old) if DrainEnd::of_reason(old) >= DrainEnd::of_reason(&reason) => None,
        _ => Some(ClusterEvent::Drain { node, drain: true, reason }),
    }
}

/// The event that drains a node whose report has a failed prolog or epilog.
pub fn drain_after_failed_hook(
    core: &Cluster,
    node: NodeId,
    report: &OccupancyReport,
) -> Option<ClusterEvent> {
    let states = match report {
        OccupancyReport::List(all) => all.iter().map(|(_, state)| state).collect(),
        OccupancyReport::Changed { state, .. } => vec![state],
    };
    let failed = states.into_iter().find(|state| !state.failure.is_empty())?;
    drain_of_unhealthy_node(core, node, &failed.failure)
}

impl NodeLinks {
    /// The event that drains a node which has registered with missing hardware, or resumes one that has it again.
    pub fn drain_for_hardware(&self, core: &Cluster, node: NodeId) -> Option<ClusterEvent> {
        self.facts(node)?.missing_hardware.drain_event(node, drain_reason_of(core, node))
    }

    /// The event that ends the drain by a check, after the node's checks have passed.
    pub fn resume_after_checks(
        &self,
        core: &Cluster,
        node: NodeId,
        health_resume: bool,
    ) -> Option<ClusterEvent> {
        let check = NodeCheck::of_drain_reason(drain_reason_of(core, node)?)?;
        if check == NodeCheck::Hardware || !(health_resume || check.always_resumes()) {
            return None;
        }
        tracing::info!(node = node_name(core, node), "resumes: its checks pass");
        let missing = self.facts(node).and_then(|facts| facts.missing_hardware.drain_event(node, None));
        Some(missing.unwrap_or(ClusterEvent::Drain { node, drain: false, reason: String::new() }))
    }
}
