//! Operators drain, resume and forget nodes. A request applies to all nodes of its list or to none.

use crate::daemon::net::authorization::{Permission, Principal};
use crate::daemon::net::connections::ConnectionId;
use crate::daemon::nodes::self_drain::requested_drain_reason;
use crate::daemon::{Daemon, DaemonError, clock};
use dc_model::cluster::{NodeState, ToClient};
use dc_sys::files::escaped;
use dcsched_core::cluster::{ClusterEvent, ControlEvent, NodeId};
use tracing::info;

/// A list of node names longer than this is replaced by their number in a reply.
const NODE_NAME_LIST_BYTES_MAX: usize = 4096;
/// Keeps the list of jobs that move or stay within the size of a reply.
pub(super) const MOVE_LINES_MAX: usize = 4096;

impl Daemon {
    pub(crate) fn on_drain_nodes(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        names: &[String],
        (drain, reason): (bool, &str),
        moves_jobs: bool,
    ) -> Result<(), DaemonError> {
        let Some(nodes) = self.resolve_nodes_or_refuse(connection, principal, request, names) else {
            return Ok(());
        };
        let reason = requested_drain_reason(reason);
        for (name, node) in names.iter().zip(&nodes) {
            info!(node = name, uid = principal.uid(), reason, "{}", if drain { "drain" } else { "resume" });
            self.step_core(ClusterEvent::Drain { node: *node, drain, reason: reason.clone() })?;
        }
        let text = if drain && moves_jobs {
            // Only now, so that no job counts on another node of the list.
            self.step_core(ClusterEvent::MoveJobs { nodes: nodes.clone() })?;
            self.move_reply_text(names, &nodes)
        } else if drain {
            format!("nothing new starts on {}", format_node_names(names))
        } else {
            let mut text = self.resume_reply_text(names, &nodes);
            // A health check that resumes its node knows nothing of a reboot.
            if self.name_of_node_key(connection).is_none() {
                text += &self.cancel_pending_reboots(&nodes)?;
            }
            text
        };
        self.reply_when_durable(connection, &ToClient::Text { request, text });
        Ok(())
    }

    /// Calls off the reboots of these nodes that have not begun, and returns a further line of the reply.
    fn cancel_pending_reboots(&mut self, nodes: &[NodeId]) -> Result<String, DaemonError> {
        let nodes: Vec<_> =
            nodes.iter().copied().filter(|node| self.core.nodes().is_reboot_pending(*node)).collect();
        let Some(line) = self.nodes_line("\nnot rebooted", &nodes) else { return Ok(String::new()) };
        self.step_core(ClusterEvent::Control(ControlEvent::CancelReboot { nodes })).map(|()| line)
    }

    fn move_reply_text(&self, names: &[String], nodes: &[NodeId]) -> String {
        let mut lines = self.core.status().drain_outcomes(nodes);
        if lines.len() > MOVE_LINES_MAX {
            lines.truncate(MOVE_LINES_MAX);
            lines.push("and more: dcctl explain NODE lists the jobs of a node".to_owned());
        }
        lines.insert(0, format!("nothing new starts on {}", format_node_names(names)));
        lines.join("\n")
    }

    /// Builds the reply to an operator's request to resume nodes. It lists nodes without a connected dcd separately,
    /// since nothing starts there.
    fn resume_reply_text(&self, names: &[String], nodes: &[NodeId]) -> String {
        let is_connected = |node: &NodeId| {
            self.core.nodes().get(*node).is_some_and(|view| view.is_connected())
                || self.core.nodes().shown_node_state(*node).is_some_and(NodeState::is_placeholder)
        };
        let (there, away): (Vec<_>, Vec<_>) =
            names.iter().zip(nodes).partition(|(_, node)| is_connected(node));
        let names = |of: Vec<(&String, &NodeId)>| {
            format_node_names(&of.into_iter().map(|(name, _)| name.clone()).collect::<Vec<_>>())
        };
        let mut lines = Vec::new();
        if !there.is_empty() {
            lines.push(format!("jobs are started again on {}", names(there)));
        }
        if !away.is_empty() {
            lines.push(format!("not connected, and used again when its dcd is back: {}", names(away)));
        }
        lines.join("\n")
    }

    pub(crate) fn on_forget_nodes(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        names: &[String],
    ) -> Result<(), DaemonError> {
        let Some(nodes) = self.resolve_nodes_or_refuse(connection, principal, request, names) else {
            return Ok(());
        };
        for (name, node) in names.iter().zip(&nodes) {
            if let Some(why) = self.forget_refusal_reason(*node) {
                self.refuse_request(connection, request, &format!("{name} {why}; nothing was changed"));
                return Ok(());
            }
        }
        for (name, node) in names.iter().zip(nodes) {
            info!(node = name, uid = principal.uid(), "forget");
            self.step_core(ClusterEvent::ForgetNode { node })?;
        }
        let text = format!("forgotten: {}", format_node_names(names));
        self.reply_when_durable(connection, &ToClient::Text { request, text });
        Ok(())
    }

    fn forget_refusal_reason(&self, node: NodeId) -> Option<String> {
        let view = self.core.nodes().get(node).filter(|view| view.state != NodeState::Lost)?;
        if view.is_connected() {
            return Some("is connected: stop its dcd first".to_owned());
        }
        let left_ns = self.core.nodes().lease_expiry(node).unwrap_or(0).saturating_sub(clock::now());
        let left = left_ns.div_ceil(1_000_000_000);
        Some(format!("may run something until its lease ends: forget it in {left} s"))
    }

    /// The nodes of these names; the request is refused if it is not permitted or names an unknown node.
    fn resolve_nodes_or_refuse(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        names: &[String],
    ) -> Option<Vec<NodeId>> {
        let is_own =
            !names.is_empty() && names.iter().all(|name| self.name_of_node_key(connection) == Some(name));
        if !is_own && !self.authorize_or_refuse(connection, principal, request, Permission::Drain, None) {
            return None;
        }
        let unknown = names.iter().find(|name| self.core.nodes().node_by_name(name).is_none());
        if let Some(name) = unknown {
            let text =
                format!("no node is called {}: nothing was changed (dcinfo lists them)", escaped(name));
            self.refuse_request(connection, request, &text);
            return None;
        }
        Some(names.iter().filter_map(|name| self.core.nodes().node_by_name(name)).collect())
    }
}

pub(super) fn format_node_names(names: &[String]) -> String {
    let text = names.join(" ");
    if text.len() <= NODE_NAME_LIST_BYTES_MAX { text } else { format!("{} nodes", names.len()) }
}
