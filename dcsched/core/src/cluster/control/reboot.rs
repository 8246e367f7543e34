//! `dcctl reboot`: a few nodes at a time are drained, and rebooted once they are empty.

use crate::cluster::Effects;
use crate::cluster::Nodes;
use crate::cluster::Tables;
use crate::cluster::priority::policy::SECOND_NS;
use crate::cluster::query::status::display_duration;
use crate::cluster::request::Request;
use crate::cluster::{ClusterAction, NodeId};
use dc_model::Tick;
use dc_model::cluster::control::{
    NodeReboot, PowerState, RebootMode, RebootNextState, RebootOptions, RebootStage,
};
use std::collections::BTreeMap;

/// How long a node is empty before it reboots, in ns: the jobs that have left fetch their checkpoints from it.
const EMPTY_NS_MIN: u64 = 3 * SECOND_NS;
/// Begins the reason for which a node is drained when its reboot fails.
const FAILURE_PREFIX: &str = "reboot failed: ";

/// What is not journalled about reboots. A restarted scheduler starts its timers again.
#[derive(Default, Debug)]
pub(crate) struct RebootTimers {
    /// Since when a draining node is empty, or a rebooting one is awaited.
    since: BTreeMap<NodeId, Tick>,
    /// Nodes that get their order once the journal's record with this number is durable.
    unsent: BTreeMap<NodeId, u64>,
}

impl RebootTimers {
    pub(super) fn cancel_reboots(&mut self, tables: &Tables, node: NodeId) -> Vec<Request> {
        let mut requests = Vec::new();
        if !matches!(tables.nodes().reboot_stage(node), Some(RebootStage::Rebooting(_))) {
            requests.extend(self.set_reboot_stage(tables, node, None));
        }
        requests
    }

    fn set_reboot_stage(
        &mut self,
        tables: &Tables,
        node: NodeId,
        stage: Option<RebootStage>,
    ) -> Vec<Request> {
        let mut requests = Vec::new();
        let Some(options) = tables.durable.control.reboots.get(&node).map(|it| it.options.clone()) else {
            return requests;
        };
        let reboot = stage.map(|stage| NodeReboot { stage, options });
        self.since.remove(&node);
        requests.push(Request::SetReboot { node, reboot });
        requests
    }

    pub(super) fn fail_reboot(&mut self, tables: &Tables, node: NodeId, reason: &str) -> Vec<Request> {
        let mut requests = Vec::new();
        let Some(RebootStage::Rebooting(boot)) = tables.nodes().reboot_stage(node) else { return requests };
        if tables.durable.nodes[&node].drain_reason.as_ref().is_none_or(|it| it.starts_with(FAILURE_PREFIX)) {
            requests.push(Request::DrainNode { node, reason: format!("{FAILURE_PREFIX}{reason}") });
        }
        requests.extend(self.set_reboot_stage(tables, node, Some(RebootStage::Failed(boot))));
        requests
    }

    /// Moves a node's reboot to its next stage, if that is due.
    pub(super) fn advance_reboot(&mut self, tables: &Tables, now: Tick, node: NodeId) -> Vec<Request> {
        let mut requests = Vec::new();
        let Some(stage) = tables.nodes().reboot_stage(node) else { return requests };
        let boot = boot_of_ready_node(tables, node);
        let power = tables.durable.control.power_of(node);
        match stage {
            RebootStage::Rebooting(old) | RebootStage::Failed(old) if boot.is_some() && boot != Some(old) => {
                requests.extend(self.finish_reboot(tables, node));
            }
            // The node boots when it is next started.
            RebootStage::Queued if matches!(power, PowerState::Off | PowerState::Starting) => {
                requests.extend(self.finish_reboot(tables, node));
            }
            RebootStage::Queued | RebootStage::Failed(_) => {}
            RebootStage::Draining if !tables.durable.nodes[&node].is_up => {
                requests.extend(self.set_reboot_stage(tables, node, Some(RebootStage::Queued)));
            }
            RebootStage::Draining => {
                requests.extend(self.reboot_if_empty(tables, now, node, boot));
            }
            RebootStage::Rebooting(_) => {
                let since = *self.since.entry(node).or_insert(now);
                let timeout_ns = tables.config.reboot_timeout_ns;
                if now.saturating_sub(since) >= timeout_ns {
                    let timeout = display_duration(timeout_ns);
                    let why = format!("no new boot within {timeout} (reboot_timeout in dc.toml)");
                    requests.extend(self.fail_reboot(tables, node, &why));
                }
            }
        }
        requests
    }

    fn finish_reboot(&mut self, tables: &Tables, node: NodeId) -> Vec<Request> {
        let mut requests = Vec::new();
        let RebootOptions { next_state, reason, .. } = tables.durable.control.reboots[&node].options.clone();
        let drained_for = tables.durable.nodes[&node].drain_reason.as_ref();
        if next_state == RebootNextState::Down {
            let reason = if reason.is_empty() { "rebooted".to_owned() } else { reason };
            requests.push(Request::SetNodeDown { node, reason });
        } else if drained_for
            .is_some_and(|it| next_state == RebootNextState::Resume || it.starts_with(FAILURE_PREFIX))
        {
            requests.push(Request::ResumeNode(node));
            // The resume itself ends a failed reboot.
            if matches!(tables.nodes().reboot_stage(node), Some(RebootStage::Failed(_))) {
                return requests;
            }
        }
        requests.extend(self.set_reboot_stage(tables, node, None));
        requests
    }

    fn reboot_if_empty(
        &mut self,
        tables: &Tables,
        now: Tick,
        node: NodeId,
        boot: Option<[u8; 16]>,
    ) -> Vec<Request> {
        let mut requests = Vec::new();
        let Some(boot) =
            boot.filter(|_| tables.nodes().is_node_empty(node) && tables.nodes.unreported.is_empty())
        else {
            self.since.remove(&node);
            return requests;
        };
        let since = *self.since.entry(node).or_insert(now);
        let is_rebooting =
            |other: &NodeId| matches!(tables.nodes().reboot_stage(*other), Some(RebootStage::Rebooting(_)));
        // The checkpoints that other nodes have left here need a node that stays up.
        let is_last =
            tables.durable.control.reboots.keys().any(is_rebooting)
                && !tables.nodes.live.keys().any(|other| {
                    *other != node && tables.nodes().is_node_ready(*other) && !is_rebooting(other)
                });
        if now.saturating_sub(since) >= EMPTY_NS_MIN && !is_last {
            requests.extend(self.set_reboot_stage(tables, node, Some(RebootStage::Rebooting(boot))));
            self.since.insert(node, now);
            requests.push(Request::SendReboot(node));
        }
        requests
    }

    /// Gives the free turns to the queued nodes that will be empty soonest.
    pub(super) fn drain_next_nodes(
        &mut self,
        tables: &Tables,
        staying_work: impl Fn(NodeId) -> usize,
    ) -> Vec<Request> {
        let mut requests = Vec::new();
        let reboots = &tables.durable.control.reboots;
        let mut taken = reboots.values().filter(|it| it.stage != RebootStage::Queued).count() as u32;
        let is_next = |(node, it): &(&NodeId, &NodeReboot)| {
            it.stage == RebootStage::Queued
                && taken < it.options.at_once
                && tables.nodes().is_node_ready(**node)
                && tables.durable.control.power_of(**node) == PowerState::On
                && (it.options.mode != RebootMode::WhenIdle || tables.nodes().is_node_empty(**node))
        };
        let with_cost = |(node, it): (&NodeId, &NodeReboot)| {
            let used =
                tables.nodes.live[node].cores.core_count() - tables.nodes.live[node].cores.free_count();
            (staying_work(*node), used, *node, it.options.at_once)
        };
        let mut queued: Vec<_> = reboots.iter().filter(is_next).map(with_cost).collect();
        queued.sort_unstable();
        for (.., node, at_once) in queued {
            if taken < at_once {
                taken += 1;
                requests.extend(self.set_reboot_stage(tables, node, Some(RebootStage::Draining)));
            }
        }
        requests
    }

    /// Sends a node its order once the journal is durable, also again if it registers with the boot that it was to end.
    pub(crate) fn queue_reboot_order(&mut self, tables: &Tables, node: NodeId) {
        if is_in_boot_to_end(tables, node) {
            self.unsent.insert(node, tables.journal.seq());
        }
    }

    pub(super) fn send_durable_reboots(&mut self, effects: &mut Effects<'_>) {
        for (node, seq) in std::mem::take(&mut self.unsent) {
            if !effects.journal.is_durable(seq) {
                self.unsent.insert(node, seq);
            } else if is_in_boot_to_end(effects, node) {
                effects.emit(ClusterAction::Reboot { node });
            }
        }
    }
}

impl Nodes<'_> {
    #[must_use]
    pub fn reboot_stage(self, node: NodeId) -> Option<RebootStage> {
        self.tables.durable.control.reboot_stage(node)
    }

    #[must_use]
    pub fn is_reboot_pending(self, node: NodeId) -> bool {
        matches!(self.reboot_stage(node), Some(RebootStage::Queued | RebootStage::Draining))
    }

    pub(crate) fn is_emptied_for_reboot(self, node: NodeId) -> bool {
        let reboot = self.tables.durable.control.reboots.get(&node);
        reboot.is_some_and(|it| it.stage == RebootStage::Draining && it.options.mode == RebootMode::Move)
    }
}

pub(super) fn order_reboots(tables: &Tables, nodes: &[NodeId], options: &RebootOptions) -> Vec<Request> {
    let mut requests = Vec::new();
    let at_once = options.turns_for(nodes.len() as u32);
    for &node in nodes {
        let stage = match tables.durable.control.reboot_stage(node) {
            _ if !tables.durable.nodes.contains_key(&node) => continue,
            Some(stage @ (RebootStage::Draining | RebootStage::Rebooting(_))) => stage,
            _ => RebootStage::Queued,
        };
        let reboot = NodeReboot { stage, options: RebootOptions { at_once, ..options.clone() } };
        requests.push(Request::SetReboot { node, reboot: Some(reboot) });
    }
    requests
}

/// The boot ID of a node that is connected, and has listed what it runs.
fn boot_of_ready_node(tables: &Tables, node: NodeId) -> Option<[u8; 16]> {
    tables
        .nodes
        .live
        .get(&node)
        .filter(|_| tables.nodes().is_node_ready(node))
        .map(|live| live.incarnation.boot_id)
}

/// Whether a node still runs the boot that its reboot is to end.
fn is_in_boot_to_end(tables: &Tables, node: NodeId) -> bool {
    match tables.nodes.live.get(&node) {
        Some(live) => {
            tables.nodes().reboot_stage(node) == Some(RebootStage::Rebooting(live.incarnation.boot_id))
        }
        None => false,
    }
}

pub(super) fn reboot_text(tables: &Tables, node: NodeId) -> Option<String> {
    let NodeReboot { stage, options } = tables.durable.control.reboots.get(&node)?;
    let failed =
        || tables.durable.control.reboots.iter().find(|(_, it)| matches!(it.stage, RebootStage::Failed(_)));
    let text = match stage {
        RebootStage::Queued if options.mode == RebootMode::WhenIdle => "reboots when it is idle".to_owned(),
        RebootStage::Queued => match failed() {
            Some((other, _)) => format!(
                "reboots in its turn, which the failed reboot of {} may hold up",
                tables.nodes().node_name(*other)
            ),
            None => "reboots in its turn".to_owned(),
        },
        RebootStage::Draining => "reboots when its jobs have left".to_owned(),
        RebootStage::Rebooting(_) => "is rebooting".to_owned(),
        RebootStage::Failed(_) => "its reboot has failed".to_owned(),
    };
    Some(if options.reason.is_empty() { text } else { format!("{text}: {}", options.reason) })
}
