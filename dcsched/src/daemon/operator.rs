//! Operators drain, resume and forget nodes. A request applies to all nodes of its list or to none.

use super::authority::{Party, Verb};
use super::clients::one_line;
use super::links::LinkId;
use super::{Daemon, Failed, clock};
use dc_model::cluster::{NodeState, ToClient};
use dc_sys::files::shown;
use dcsched_core::cluster::{Event, NodeId};
use tracing::info;

/// A list of node names longer than this is replaced by their number in a reply.
const NAMES_BYTES_MAX: usize = 4096;

impl Daemon {
    pub(super) fn on_drain(
        &mut self,
        link: LinkId,
        party: Party,
        request: u64,
        names: &[String],
        (drain, reason): (bool, &str),
    ) -> Result<(), Failed> {
        let Some(nodes) = self.nodes_meant(link, party, request, names) else { return Ok(()) };
        let reason = one_line(reason);
        for (name, node) in names.iter().zip(&nodes) {
            info!(node = name, uid = party.uid(), reason, "{}", if drain { "drain" } else { "resume" });
            self.step(Event::Drain { node: *node, drain, reason: reason.clone() })?;
        }
        let text = if drain {
            format!("nothing new starts on {}", list(names))
        } else {
            self.resumed(names, &nodes)
        };
        self.answer_durably(link, &ToClient::Text { request, text });
        Ok(())
    }

    /// Builds the reply to a resume. It singles out nodes without a connected dcd, since nothing starts there.
    fn resumed(&self, names: &[String], nodes: &[NodeId]) -> String {
        let is_connected = |node: &NodeId| self.core.node(*node).is_some_and(|view| view.is_connected());
        let (there, away): (Vec<_>, Vec<_>) =
            names.iter().zip(nodes).partition(|(_, node)| is_connected(node));
        let names = |of: Vec<(&String, &NodeId)>| {
            list(&of.into_iter().map(|(name, _)| name.clone()).collect::<Vec<_>>())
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

    pub(super) fn on_forget(
        &mut self,
        link: LinkId,
        party: Party,
        request: u64,
        names: &[String],
    ) -> Result<(), Failed> {
        let Some(nodes) = self.nodes_meant(link, party, request, names) else { return Ok(()) };
        for (name, node) in names.iter().zip(&nodes) {
            if let Some(why) = self.cannot_forget(*node) {
                self.refuse(link, request, &format!("{name} {why}; nothing was changed"));
                return Ok(());
            }
        }
        for (name, node) in names.iter().zip(nodes) {
            info!(node = name, uid = party.uid(), "forget");
            self.step(Event::Forget { node })?;
        }
        let text = format!("forgotten: {}", list(names));
        self.answer_durably(link, &ToClient::Text { request, text });
        Ok(())
    }

    fn cannot_forget(&self, node: NodeId) -> Option<String> {
        let view = self.core.node(node).filter(|view| view.state != NodeState::Lost)?;
        if view.is_connected() {
            return Some("is connected: stop its dcd first".to_owned());
        }
        let left_ns = self.core.lease_due(node).unwrap_or(0).saturating_sub(clock::now());
        let left = left_ns.div_ceil(1_000_000_000);
        Some(format!("may run something until its lease ends: forget it in {left} s"))
    }

    /// The nodes of these names; the request is refused if it is not permitted or names an unknown node.
    fn nodes_meant(
        &mut self,
        link: LinkId,
        party: Party,
        request: u64,
        names: &[String],
    ) -> Option<Vec<NodeId>> {
        if !self.may(link, party, request, Verb::Drain, None) {
            return None;
        }
        let unknown = names.iter().find(|name| self.core.node_by_name(name).is_none());
        if let Some(name) = unknown {
            let text = format!("no node is called {}: nothing was changed (dcinfo lists them)", shown(name));
            self.refuse(link, request, &text);
            return None;
        }
        Some(names.iter().filter_map(|name| self.core.node_by_name(name)).collect())
    }
}

fn list(names: &[String]) -> String {
    let text = names.join(" ");
    if text.len() <= NAMES_BYTES_MAX { text } else { format!("{} nodes", names.len()) }
}
