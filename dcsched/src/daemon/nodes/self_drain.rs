//! Nodes that drain and resume themselves. A drained node keeps its first reason, unless the new one is harder to get
//! rid of. So a node never resumes by itself while an operator or another cause wants it drained.

use crate::daemon::requests::dispatch::sanitize_line;
use crate::daemon::{Daemon, DaemonError};
use dc_model::cluster::NodeCheck;
use dc_model::cluster::occupancy::OccupancyReport;
use dcsched_core::cluster::{ClusterEvent, NodeId};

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
        Self((!text.is_empty()).then(|| sanitize_line(&NodeCheck::Hardware.drain_reason(text))))
    }

    /// The event that drains or resumes the node, if one is needed.
    pub fn drain_event(&self, node: NodeId, drain_reason: Option<&str>) -> Option<ClusterEvent> {
        let is_own = |reason| NodeCheck::of_drain_reason(reason) == Some(NodeCheck::Hardware);
        (drain_reason != self.0.as_deref() && drain_reason.is_none_or(is_own)).then(|| ClusterEvent::Drain {
            node,
            drain: self.0.is_some(),
            reason: self.0.clone().unwrap_or_default(),
        })
    }
}

impl Daemon {
    pub(super) fn on_node_unhealthy(&mut self, node: NodeId, reason: &str) -> Result<(), DaemonError> {
        let (old, reason) =
            (self.core.nodes().get(node).and_then(|view| view.drain_reason()), sanitize_line(reason));
        if old.is_some_and(|old| DrainEnd::of_reason(old) >= DrainEnd::of_reason(&reason)) {
            return Ok(());
        }
        self.step_core(ClusterEvent::Drain { node, drain: true, reason })
    }

    pub(super) fn on_checks_passed(&mut self, node: NodeId, health_resume: bool) -> Result<(), DaemonError> {
        let check =
            self.core.nodes().get(node).and_then(|view| NodeCheck::of_drain_reason(view.drain_reason()?));
        if !check.is_some_and(|it| it != NodeCheck::Hardware && (health_resume || it.always_resumes())) {
            return Ok(());
        }
        tracing::info!(node = self.node_name(node), "resumes: its checks pass");
        let missing = self.node_facts.get(&node).and_then(|it| it.missing_hardware.drain_event(node, None));
        self.step_core(missing.unwrap_or(ClusterEvent::Drain { node, drain: false, reason: String::new() }))
    }

    /// A failed prolog or epilog drains the node before the core learns that it has ended.
    pub(super) fn on_occupancy_report(
        &mut self,
        node: NodeId,
        report: OccupancyReport,
    ) -> Result<(), DaemonError> {
        let states = match &report {
            OccupancyReport::List(all) => all.iter().map(|it| &it.1).collect(),
            OccupancyReport::Changed { state, .. } => vec![state],
        };
        if let Some(failed) = states.into_iter().find(|state| !state.failure.is_empty()) {
            self.on_node_unhealthy(node, &failed.failure)?;
        }
        self.step_core(ClusterEvent::Occupancy { node, report })
    }
}
