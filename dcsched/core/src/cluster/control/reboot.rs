//! `dcctl reboot`: a few nodes at a time are drained, and rebooted once they are empty.

use crate::cluster::priority::policy::SECOND_NS;
use crate::cluster::query::status::display_duration;
use crate::cluster::{Cluster, ClusterAction, NodeId};
use dc_model::Tick;
use dc_model::cluster::control::{
    ControlRecord, NodeReboot, PowerState, RebootMode, RebootNextState, RebootOptions, RebootStage,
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

impl Cluster {
    pub(super) fn order_reboots(
        &mut self,
        nodes: &[NodeId],
        options: &RebootOptions,
        out: &mut Vec<ClusterAction>,
    ) {
        let at_once = options.turns_for(nodes.len() as u32);
        for &node in nodes {
            let stage = match self.durable.control.reboot_stage(node) {
                _ if !self.durable.nodes.contains_key(&node) => continue,
                Some(stage @ (RebootStage::Draining | RebootStage::Rebooting(_))) => stage,
                _ => RebootStage::Queued,
            };
            let reboot = Some(NodeReboot { stage, options: RebootOptions { at_once, ..options.clone() } });
            self.record_control(ControlRecord::Reboot { node, reboot }, out);
            self.on_reboot_changed(self.queue_index.now, node, out);
        }
    }

    pub(super) fn cancel_reboots(&mut self, now: Tick, nodes: &[NodeId], out: &mut Vec<ClusterAction>) {
        for &node in nodes {
            if !matches!(self.reboot_stage(node), Some(RebootStage::Rebooting(_))) {
                self.set_reboot_stage(now, node, None, out);
            }
        }
    }

    #[must_use]
    pub fn reboot_stage(&self, node: NodeId) -> Option<RebootStage> {
        self.durable.control.reboot_stage(node)
    }

    #[must_use]
    pub fn is_reboot_pending(&self, node: NodeId) -> bool {
        matches!(self.reboot_stage(node), Some(RebootStage::Queued | RebootStage::Draining))
    }

    fn set_reboot_stage(
        &mut self,
        now: Tick,
        node: NodeId,
        stage: Option<RebootStage>,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(options) = self.durable.control.reboots.get(&node).map(|it| it.options.clone()) else {
            return;
        };
        self.record_control(
            ControlRecord::Reboot { node, reboot: stage.map(|stage| NodeReboot { stage, options }) },
            out,
        );
        self.reboot_timers.since.remove(&node);
        self.on_reboot_changed(now, node, out);
    }

    fn on_reboot_changed(&mut self, now: Tick, node: NodeId, out: &mut Vec<ClusterAction>) {
        if self.is_emptied_for_reboot(node) {
            self.start_moving_jobs_off(node);
        }
        self.update_node_tier(node);
        self.notify_node_usability(now, node, out);
    }

    pub(crate) fn is_emptied_for_reboot(&self, node: NodeId) -> bool {
        let reboot = self.durable.control.reboots.get(&node);
        reboot.is_some_and(|it| it.stage == RebootStage::Draining && it.options.mode == RebootMode::Move)
    }

    pub(super) fn fail_reboot(
        &mut self,
        now: Tick,
        node: NodeId,
        reason: &str,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(RebootStage::Rebooting(boot)) = self.reboot_stage(node) else { return };
        if self.durable.nodes[&node].drain_reason.as_ref().is_none_or(|it| it.starts_with(FAILURE_PREFIX)) {
            self.on_drain(now, node, true, format!("{FAILURE_PREFIX}{reason}"), out);
        }
        self.set_reboot_stage(now, node, Some(RebootStage::Failed(boot)), out);
    }

    /// The boot ID of a node that is connected, and has listed what it runs.
    fn boot_of_ready_node(&self, node: NodeId) -> Option<[u8; 16]> {
        self.nodes.get(&node).filter(|_| self.is_node_ready(node)).map(|live| live.incarnation.boot_id)
    }

    pub(super) fn advance_reboots(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        let all: Vec<_> = self.durable.control.reboots.iter().map(|(node, it)| (*node, it.stage)).collect();
        for (node, stage) in all {
            let (boot, power) = (self.boot_of_ready_node(node), self.durable.control.power_of(node));
            match stage {
                RebootStage::Rebooting(old) | RebootStage::Failed(old)
                    if boot.is_some_and(|boot| boot != old) =>
                {
                    self.finish_reboot(now, node, out)
                }
                // The node boots when it is next started.
                RebootStage::Queued if matches!(power, PowerState::Off | PowerState::Starting) => {
                    self.finish_reboot(now, node, out)
                }
                RebootStage::Queued | RebootStage::Failed(_) => {}
                RebootStage::Draining if !self.durable.nodes[&node].is_up => {
                    self.set_reboot_stage(now, node, Some(RebootStage::Queued), out)
                }
                RebootStage::Draining => self.reboot_if_empty(now, node, boot, out),
                RebootStage::Rebooting(_) => {
                    let (since, timeout_ns) =
                        (*self.reboot_timers.since.entry(node).or_insert(now), self.config.reboot_timeout_ns);
                    if now.saturating_sub(since) >= timeout_ns {
                        let why = format!(
                            "no new boot within {} (reboot_timeout in dc.toml)",
                            display_duration(timeout_ns)
                        );
                        self.fail_reboot(now, node, &why, out);
                    }
                }
            }
        }
        self.drain_next_nodes(now, out);
    }

    fn finish_reboot(&mut self, now: Tick, node: NodeId, out: &mut Vec<ClusterAction>) {
        let RebootOptions { next_state, reason, .. } = self.durable.control.reboots[&node].options.clone();
        let drained_for = self.durable.nodes[&node].drain_reason.as_ref();
        if next_state == RebootNextState::Down {
            self.set_node_down(
                now,
                node,
                if reason.is_empty() { "rebooted".to_owned() } else { reason },
                out,
            );
        } else if drained_for
            .is_some_and(|it| next_state == RebootNextState::Resume || it.starts_with(FAILURE_PREFIX))
        {
            self.on_drain(now, node, false, String::new(), out);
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
        let Some(boot) = boot.filter(|_| self.is_node_empty(node) && self.unreported_nodes.is_empty()) else {
            self.reboot_timers.since.remove(&node);
            return;
        };
        let since = *self.reboot_timers.since.entry(node).or_insert(now);
        let is_rebooting =
            |other: &NodeId| matches!(self.reboot_stage(*other), Some(RebootStage::Rebooting(_)));
        // The checkpoints that other nodes have left here need a node that stays up.
        let is_last = self.durable.control.reboots.keys().any(is_rebooting)
            && !self
                .nodes
                .keys()
                .any(|other| *other != node && self.is_node_ready(*other) && !is_rebooting(other));
        if now.saturating_sub(since) >= EMPTY_NS_MIN && !is_last {
            self.set_reboot_stage(now, node, Some(RebootStage::Rebooting(boot)), out);
            self.reboot_timers.since.insert(node, now);
            self.reboot_timers.unsent.insert(node, self.seq);
            self.request_sync(out);
        }
    }

    /// Gives the free turns to the queued nodes that will be empty soonest.
    fn drain_next_nodes(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        let reboots = &self.durable.control.reboots;
        let mut taken = reboots.values().filter(|it| it.stage != RebootStage::Queued).count() as u32;
        let is_next = |(node, it): &(&NodeId, &NodeReboot)| {
            it.stage == RebootStage::Queued
                && taken < it.options.at_once
                && self.is_node_ready(**node)
                && self.durable.control.power_of(**node) == PowerState::On
                && (it.options.mode != RebootMode::WhenIdle || self.is_node_empty(**node))
        };
        let with_cost = |(node, it): (&NodeId, &NodeReboot)| {
            let used = self.nodes[node].cores.core_count() - self.nodes[node].cores.free_count();
            (self.work_that_cannot_move(*node), used, *node, it.options.at_once)
        };
        let mut queued: Vec<_> = reboots.iter().filter(is_next).map(with_cost).collect();
        queued.sort_unstable();
        for (.., node, at_once) in queued {
            if taken < at_once {
                taken += 1;
                self.set_reboot_stage(now, node, Some(RebootStage::Draining), out);
            }
        }
    }

    /// Repeats the order for a node that registers with the boot that it was to end.
    pub(crate) fn repeat_reboot(&mut self, node: NodeId) {
        let boot = self.nodes.get(&node).map(|live| RebootStage::Rebooting(live.incarnation.boot_id));
        if boot.is_some() && self.reboot_stage(node) == boot {
            self.reboot_timers.unsent.insert(node, self.seq);
        }
    }

    pub(super) fn send_durable_reboots(&mut self, out: &mut Vec<ClusterAction>) {
        let (durable_seq, control, nodes) = (self.durable_seq, &self.durable.control, &self.nodes);
        self.reboot_timers.unsent.retain(|node, seq| {
            let boot = nodes.get(node).map(|live| RebootStage::Rebooting(live.incarnation.boot_id));
            if *seq <= durable_seq && boot.is_some() && control.reboot_stage(*node) == boot {
                out.push(ClusterAction::Reboot { node: *node });
            }
            *seq > durable_seq
        });
    }

    pub(super) fn reboot_text(&self, node: NodeId) -> Option<String> {
        let NodeReboot { stage, options } = self.durable.control.reboots.get(&node)?;
        let failed =
            || self.durable.control.reboots.iter().find(|(_, it)| matches!(it.stage, RebootStage::Failed(_)));
        let text = match stage {
            RebootStage::Queued if options.mode == RebootMode::WhenIdle => {
                "reboots when it is idle".to_owned()
            }
            RebootStage::Queued => match failed() {
                Some((other, _)) => format!(
                    "reboots in its turn, which the failed reboot of {} may hold up",
                    self.node_name(*other)
                ),
                None => "reboots in its turn".to_owned(),
            },
            RebootStage::Draining => "reboots when its jobs have left".to_owned(),
            RebootStage::Rebooting(_) => "is rebooting".to_owned(),
            RebootStage::Failed(_) => "its reboot has failed".to_owned(),
        };
        Some(if options.reason.is_empty() { text } else { format!("{text}: {}", options.reason) })
    }
}
