//! Operators' orders for queues, nodes and running jobs. docs/design/control-states.md has the tables.

mod down;
pub(super) mod held_tasks;
mod queues;
pub(super) mod reboot;
pub(super) mod state;
mod suspend;

use crate::cluster::priority::policy::SECOND_NS;
use crate::cluster::{Cluster, ClusterAction, JobId, NodeId};
use dc_model::Tick;
use dc_model::cluster::control::{ControlRecord, PowerState, QueueState, RebootOptions, RebootStage};
use dc_model::cluster::{ClusterRecord, NodeState};

/// Interval at which nodes that are down, reboot or have a provider are examined, in ns.
const NODE_CHECK_INTERVAL_NS: u64 = SECOND_NS;

#[derive(Clone, Debug)]
pub enum ControlEvent {
    /// `queue` is an index in the policy.
    SetQueueState {
        queue: usize,
        state: QueueState,
    },
    /// Drain nodes, and stop the jobs that are there.
    SetNodesDown {
        nodes: Vec<NodeId>,
        reason: String,
    },
    Reboot {
        nodes: Vec<NodeId>,
        options: RebootOptions,
    },
    /// Ignored for a node that is already going down.
    CancelReboot {
        nodes: Vec<NodeId>,
    },
    RebootFailed {
        node: NodeId,
        reason: String,
    },
    /// Ignored if [`Cluster::check_suspension`] refuses it.
    Suspend {
        job: JobId,
        is_suspended: bool,
    },
    /// Ignored if [`Cluster::check_power_order`] refuses it.
    SetPower {
        nodes: Vec<NodeId>,
        is_on: bool,
    },
}

impl Cluster {
    pub(crate) fn on_control(&mut self, now: Tick, event: ControlEvent, out: &mut Vec<ClusterAction>) {
        match event {
            ControlEvent::SetQueueState { queue, state } => self.set_queue_state(queue, state, out),
            ControlEvent::SetNodesDown { nodes, reason } => {
                nodes.into_iter().for_each(|node| self.set_node_down(now, node, reason.clone(), out))
            }
            ControlEvent::Reboot { nodes, options } => self.order_reboots(&nodes, &options, out),
            ControlEvent::CancelReboot { nodes } => self.cancel_reboots(now, &nodes, out),
            ControlEvent::RebootFailed { node, reason } => self.fail_reboot(now, node, &reason, out),
            ControlEvent::Suspend { job, is_suspended } => self.on_suspend(now, job, is_suspended, out),
            ControlEvent::SetPower { nodes, is_on } => {
                nodes.into_iter().for_each(|node| self.on_power_order(now, node, is_on, out))
            }
        }
        self.next_node_check = now;
    }

    pub(crate) fn record_control(&mut self, record: ControlRecord, out: &mut Vec<ClusterAction>) {
        self.commit_record(ClusterRecord::Control { record }, out);
    }

    pub(crate) fn node_check_due(&self) -> Option<Tick> {
        let control = &self.durable.control;
        let has_work = !control.reboots.is_empty()
            || self.power.has_providers()
            || control.down.iter().any(|node| self.nodes.get(node).is_some_and(|it| !it.jobs.is_empty()));
        (has_work && self.has_disk_space && self.has_started).then_some(self.next_node_check)
    }

    /// Moves the nodes on that are down, reboot or have a provider.
    pub(crate) fn check_controlled_nodes(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        if now >= self.next_node_check && self.node_check_due().is_some() {
            self.next_node_check = now.saturating_add(NODE_CHECK_INTERVAL_NS);
            self.stop_jobs_on_down_nodes(now, out);
            self.advance_reboots(now, out);
            self.advance_power_saving(now, out);
        }
        self.drop_down_nodes_of_scripts(out);
        self.send_durable_reboots(out);
        self.run_durable_provider_commands(out);
    }

    /// Takes the connection's end for the end of a node that was ordered to go down. Nothing runs there, so no lease has
    /// to be waited for.
    pub(crate) fn lose_node_if_going_down(&mut self, now: Tick, node: NodeId, out: &mut Vec<ClusterAction>) {
        let control = &self.durable.control;
        let is_going_down = control.power_of(node) == PowerState::Stopping
            || matches!(control.reboot_stage(node), Some(RebootStage::Rebooting(_)));
        if is_going_down && !self.unreported_nodes.contains(&node) && self.is_node_empty(node) {
            self.leases.revoke_lease(node);
            self.on_lease_ended(now, node, out);
        }
    }

    /// Whether no job has cores on a node, an epilog to run, or ends that the journal lacks.
    pub(crate) fn is_node_empty(&self, node: NodeId) -> bool {
        if self.acks.are_held_on(node) {
            return false;
        }
        self.nodes.get(&node).is_none_or(|it| self.is_node_idle(node) && it.outstanding_ends.is_empty())
    }

    /// Whether a node that takes no work is expected to do so again without an operator.
    pub(crate) fn will_node_return(&self, node: NodeId) -> bool {
        let control = &self.durable.control;
        let is_away = control.power_of(node) != PowerState::On
            || matches!(control.reboot_stage(node), Some(RebootStage::Draining | RebootStage::Rebooting(_)));
        is_away && self.durable.nodes.get(&node).is_some_and(|it| it.drain_reason.is_none())
    }

    /// A node's state in lists, where it differs from [`Cluster::node_state`].
    #[must_use]
    pub fn shown_node_state(&self, node: NodeId) -> Option<NodeState> {
        let control = &self.durable.control;
        if matches!(control.reboot_stage(node), Some(RebootStage::Rebooting(_))) {
            return Some(NodeState::Rebooting);
        }
        match control.power_of(node) {
            _ if control.down.contains(&node) => Some(NodeState::Down),
            PowerState::On => None,
            _ if !self.will_node_return(node) => Some(NodeState::Drained),
            PowerState::Stopping => Some(NodeState::OnDemand),
            _ if self.is_node_ready(node) => None,
            PowerState::Off => Some(NodeState::OnDemand),
            PowerState::Starting => Some(NodeState::Requested),
        }
    }

    /// What a reboot or power saving does to a node.
    #[must_use]
    pub fn node_control_text(&self, node: NodeId) -> Option<String> {
        self.reboot_text(node).or_else(|| self.power_text(node))
    }
}

#[cfg(test)]
mod tests;
