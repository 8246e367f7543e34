//! `dcctl reboot`: a few nodes at a time are drained, and rebooted once they are empty.

use crate::cluster::Cluster;
use crate::cluster::planning::effects::Effects;
use dc_model::cluster::control::{
    ControlRecord, NodeReboot, PowerState, RebootMode, RebootNextState, RebootOptions, RebootStage,
};
use dc_model::{NodeId, Tick};
use dcsched_fit::SECOND_NS;
use dcsched_policy::display_duration;
use dcsched_state::{ClusterAction, Tables};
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
    unsent: BTreeMap<NodeId, UnsentOrder>,
}

#[derive(Clone, Copy, Debug)]
struct UnsentOrder {
    /// The order is sent once the journal's record with this number is durable.
    seq: u64,
    is_repeated: bool,
}

impl RebootTimers {
    /// Sends a node its order once the journal is durable.
    pub(crate) fn queue_reboot_order(&mut self, tables: &Tables, node: NodeId) {
        self.unsent.insert(node, UnsentOrder { seq: tables.journal.seq(), is_repeated: false });
    }

    /// Sends the order again to a node that registers with the boot that it was to end.
    pub(crate) fn repeat_reboot_order(&mut self, tables: &Tables, node: NodeId) {
        if is_in_boot_to_end(tables, node) {
            self.unsent.entry(node).or_insert(UnsentOrder { seq: tables.journal.seq(), is_repeated: true });
        }
    }

    pub(crate) fn send_durable_reboots(&mut self, effects: &mut Effects<'_>) {
        for (node, order) in std::mem::take(&mut self.unsent) {
            if !effects.journal.is_durable(order.seq) {
                self.unsent.insert(node, order);
            } else if is_in_boot_to_end(effects, node) {
                effects.emit(ClusterAction::Reboot { node, is_repeated: order.is_repeated });
            }
        }
    }
}

/// The boot ID of a node that is connected, and has listed what it runs.
fn boot_of_ready_node(tables: &Tables, node: NodeId) -> Option<[u8; 16]> {
    let live = tables.nodes.live(node)?;
    if tables.is_node_ready(node) { Some(live.incarnation.boot_id) } else { None }
}

/// Whether other nodes are rebooting and no other is ready. The checkpoints that they have left here need a node that
/// stays up.
fn is_last_node_up(tables: &Tables, node: NodeId) -> bool {
    let control = &tables.durable.control;
    if !control.reboots.keys().any(|other| control.is_rebooting(*other)) {
        return false;
    }
    let stays_up =
        |other: NodeId| other != node && tables.is_node_ready(other) && !control.is_rebooting(other);
    !tables.nodes.all_live().keys().copied().any(stays_up)
}

/// Whether a node still runs the boot that its reboot is to end.
fn is_in_boot_to_end(tables: &Tables, node: NodeId) -> bool {
    let Some(live) = tables.nodes.live(node) else { return false };
    tables.reboot_stage(node) == Some(RebootStage::Rebooting(live.incarnation.boot_id))
}

pub(crate) fn reboot_text(tables: &Tables, node: NodeId) -> Option<String> {
    let reboots = &tables.durable.control.reboots;
    let NodeReboot { stage, options } = reboots.get(&node)?;
    let failed = || reboots.iter().find(|(_, reboot)| matches!(reboot.stage, RebootStage::Failed(_)));
    let text = match stage {
        RebootStage::Queued if options.mode == RebootMode::WhenIdle => "reboots when it is idle".to_owned(),
        RebootStage::Queued => match failed() {
            Some((other, _)) => format!(
                "reboots in its turn, which the failed reboot of {} may hold up",
                tables.node_name(*other)
            ),
            None => "reboots in its turn".to_owned(),
        },
        RebootStage::Draining => "reboots when its jobs have left".to_owned(),
        RebootStage::Rebooting(_) => "is rebooting".to_owned(),
        RebootStage::Failed(_) => "its reboot has failed".to_owned(),
    };
    Some(if options.reason.is_empty() { text } else { format!("{text}: {}", options.reason) })
}

impl Cluster {
    pub(crate) fn cancel_reboot(&mut self, now: Tick, node: NodeId, out: &mut Vec<ClusterAction>) {
        if self.tables.durable.control.is_rebooting(node) {
            return;
        }
        self.set_reboot_stage(now, node, None, out);
    }

    /// Returns `None` if the node has no reboot.
    fn set_reboot_stage(
        &mut self,
        now: Tick,
        node: NodeId,
        stage: Option<RebootStage>,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(earlier) = self.tables.durable.control.reboots.get(&node) else { return };
        let options = earlier.options.clone();
        let reboot = stage.map(|stage| NodeReboot { stage, options });
        self.reboot_timers.since.remove(&node);
        self.set_reboot(now, node, reboot, out);
    }

    pub(crate) fn fail_reboot(
        &mut self,
        now: Tick,
        node: NodeId,
        reason: &str,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(RebootStage::Rebooting(boot)) = self.tables.reboot_stage(node) else { return };
        let record = &self.tables.durable.nodes[&node];
        let may_set_reason = match &record.drain_reason {
            Some(earlier) => earlier.starts_with(FAILURE_PREFIX),
            None => true,
        };
        if may_set_reason {
            self.on_drain(now, node, true, format!("{FAILURE_PREFIX}{reason}"), out);
        }
        self.set_reboot_stage(now, node, Some(RebootStage::Failed(boot)), out);
    }

    /// Moves a node's reboot to its next stage, if that is due.
    pub(crate) fn advance_reboot(&mut self, now: Tick, node: NodeId, out: &mut Vec<ClusterAction>) {
        let Some(stage) = self.tables.reboot_stage(node) else { return };
        let boot = boot_of_ready_node(&self.tables, node);
        let power = self.tables.durable.control.power_of(node);
        match stage {
            RebootStage::Rebooting(old) | RebootStage::Failed(old) if boot.is_some() && boot != Some(old) => {
                self.finish_reboot(now, node, out)
            }
            // The node boots when it is next started.
            RebootStage::Queued if matches!(power, PowerState::Off | PowerState::Starting) => {
                self.finish_reboot(now, node, out)
            }
            RebootStage::Queued | RebootStage::Failed(_) => {}
            RebootStage::Draining => {
                let record = &self.tables.durable.nodes[&node];
                if record.is_up {
                    self.reboot_if_empty(now, node, boot, out)
                } else {
                    self.set_reboot_stage(now, node, Some(RebootStage::Queued), out)
                }
            }
            RebootStage::Rebooting(_) => {
                let since = *self.reboot_timers.since.entry(node).or_insert(now);
                let timeout_ns = self.tables.config.reboot_timeout_ns;
                if now.saturating_sub(since) < timeout_ns {
                    return;
                }
                let timeout = display_duration(timeout_ns);
                let why = format!("no new boot within {timeout} (reboot_timeout in dc.toml)");
                self.fail_reboot(now, node, &why, out)
            }
        }
    }

    fn finish_reboot(&mut self, now: Tick, node: NodeId, out: &mut Vec<ClusterAction>) {
        let Some(reboot) = self.tables.durable.control.reboots.get(&node) else { return };
        let record = &self.tables.durable.nodes[&node];
        let has_failed = matches!(reboot.stage, RebootStage::Failed(_));
        let RebootOptions { next_state, reason, .. } = reboot.options.clone();
        if next_state == RebootNextState::Down {
            let reason = if reason.is_empty() { "rebooted".to_owned() } else { reason };
            self.set_node_down(now, node, reason, out);
        } else if let Some(drained_for) = &record.drain_reason
            && (next_state == RebootNextState::Resume || drained_for.starts_with(FAILURE_PREFIX))
        {
            self.on_drain(now, node, false, String::new(), out);
            // The resume itself ends a failed reboot.
            if has_failed {
                return;
            }
        }
        self.set_reboot_stage(now, node, None, out);
    }

    fn reboot_if_empty(
        &mut self,
        now: Tick,
        node: NodeId,
        boot: Option<[u8; 16]>,
        out: &mut Vec<ClusterAction>,
    ) {
        let boot = match boot {
            Some(boot) if self.tables.is_node_empty(node) && self.tables.nodes.have_all_reported() => boot,
            _ => {
                self.reboot_timers.since.remove(&node);
                return;
            }
        };
        let since = *self.reboot_timers.since.entry(node).or_insert(now);
        if now.saturating_sub(since) >= EMPTY_NS_MIN && !is_last_node_up(&self.tables, node) {
            self.set_reboot_stage(now, node, Some(RebootStage::Rebooting(boot)), out);
            self.reboot_timers.since.insert(node, now);
            self.reboot_timers.queue_reboot_order(&self.tables, node);
            self.tables.journal.request_sync(out);
        }
    }

    /// Gives the free turns to the queued nodes that will be empty soonest.
    pub(crate) fn drain_next_nodes(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        let control = &self.tables.durable.control;
        let mut taken =
            control.reboots.values().filter(|reboot| reboot.stage != RebootStage::Queued).count() as u32;
        let mut queued = Vec::new();
        for (&node, reboot) in &control.reboots {
            let is_next = reboot.stage == RebootStage::Queued
                && taken < reboot.options.at_once
                && self.tables.is_node_ready(node)
                && control.power_of(node) == PowerState::On
                && (reboot.options.mode != RebootMode::WhenIdle || self.tables.is_node_empty(node));
            if is_next {
                let live = &self.tables.nodes[node];
                let used_cores = live.cores.core_count() - live.cores.free_count();
                queued.push((
                    self.moves.work_that_cannot_move(&self.tables, node),
                    used_cores,
                    node,
                    reboot.options.at_once,
                ));
            }
        }
        queued.sort_unstable();
        for (.., node, at_once) in queued {
            if taken < at_once {
                taken += 1;
                self.set_reboot_stage(now, node, Some(RebootStage::Draining), out);
            }
        }
    }

    pub(crate) fn order_reboots(
        &mut self,
        now: Tick,
        nodes: &[NodeId],
        options: &RebootOptions,
        out: &mut Vec<ClusterAction>,
    ) {
        let at_once = options.turns_for(nodes.len() as u32);
        for &node in nodes {
            if !self.tables.durable.nodes.contains_key(&node) {
                continue;
            }
            let stage = match self.tables.durable.control.reboot_stage(node) {
                Some(stage @ (RebootStage::Draining | RebootStage::Rebooting(_))) => stage,
                _ => RebootStage::Queued,
            };
            let reboot = NodeReboot { stage, options: RebootOptions { at_once, ..options.clone() } };
            self.set_reboot(now, node, Some(reboot), out);
        }
    }

    pub(crate) fn set_reboot(
        &mut self,
        now: Tick,
        node: NodeId,
        reboot: Option<NodeReboot>,
        out: &mut Vec<ClusterAction>,
    ) {
        self.tables.record_control(ControlRecord::Reboot { node, reboot }, out);
        if self.tables.is_emptied_for_reboot(node) {
            self.moves.add(node);
            self.tables.pass.request_pass();
        }
        self.update_node(now, node, out);
    }
}
