//! Operators' orders for queues, nodes and running jobs. docs/design/control-states.md has the tables.

pub(super) mod down;
pub(super) mod held_tasks;
pub(super) mod queues;
pub(super) mod reboot;
pub(super) mod state;
pub(super) mod suspend;
pub(super) mod task_state;
pub(super) mod tasks;

use crate::cluster::priority::policy::SECOND_NS;
use crate::cluster::{Cluster, ClusterAction, JobId, NodeId, Status, Tables};
use dc_model::Tick;
use dc_model::cluster::control::{ControlRecord, PowerState, QueueState, RebootOptions, RebootStage};
use dc_model::cluster::{ClusterRecord, NodeState};
use dc_model::job::Array;
use std::collections::BTreeSet;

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
    /// Ignored if [`crate::cluster::Admission::check_suspension`] refuses it.
    Suspend {
        job: JobId,
        is_suspended: bool,
    },
    /// Ignored if [`crate::cluster::Admission::check_task_suspension`] refuses it.
    SuspendTasks {
        job: JobId,
        tasks: Array,
        is_suspended: bool,
    },
    /// Ignored if `PowerSaving::check_power_order` refuses it.
    SetPower {
        nodes: Vec<NodeId>,
        is_on: bool,
    },
}

impl Tables {
    /// Whether the end of its connection is the end of a node, since it was ordered to go down. Nothing runs there, so no
    /// lease has to be waited for.
    pub(crate) fn is_node_going_down(&self, node: NodeId) -> bool {
        let control = &self.durable.control;
        let is_ordered = control.power_of(node) == PowerState::Stopping || control.is_rebooting(node);
        is_ordered && !self.nodes.is_unreported(node) && self.is_node_empty(node)
    }

    /// Whether no job has cores on a node, an epilog to run, or ends that the journal lacks.
    pub(crate) fn is_node_empty(&self, node: NodeId) -> bool {
        if self.nodes.held_reports().has_node(node) {
            return false;
        }
        match self.nodes.live(node) {
            Some(live) => self.is_node_idle(node) && live.outstanding_ends.is_empty(),
            None => true,
        }
    }

    /// Whether a node that takes no work is expected to do so again without an operator.
    pub(crate) fn will_node_return(&self, node: NodeId) -> bool {
        let control = &self.durable.control;
        let is_away = control.power_of(node) != PowerState::On
            || matches!(control.reboot_stage(node), Some(RebootStage::Draining | RebootStage::Rebooting(_)));
        if !is_away {
            return false;
        }
        match self.durable.nodes.get(&node) {
            Some(record) => record.drain_reason.is_none(),
            None => false,
        }
    }

    /// A node's state in lists, where it differs from [`Nodes::node_state`].
    #[must_use]
    pub fn shown_node_state(&self, node: NodeId) -> Option<NodeState> {
        let control = &self.durable.control;
        if control.is_rebooting(node) {
            return Some(NodeState::Rebooting);
        }
        if control.down.contains(&node) {
            return Some(NodeState::Down);
        }
        match control.power_of(node) {
            PowerState::On => None,
            _ if !self.will_node_return(node) => Some(NodeState::Drained),
            PowerState::Stopping => Some(NodeState::OnDemand),
            _ if self.is_node_ready(node) => None,
            PowerState::Off => Some(NodeState::OnDemand),
            PowerState::Starting => Some(NodeState::Requested),
        }
    }
}

impl Status<'_> {
    /// What a reboot or power saving does to a node.
    #[must_use]
    pub fn node_control_text(self, node: NodeId) -> Option<String> {
        reboot::reboot_text(self.tables, node).or_else(|| self.power.power_text(self.tables, node))
    }
}

impl Tables {
    pub(crate) fn record_control(&mut self, record: ControlRecord, out: &mut Vec<ClusterAction>) {
        self.commit_record(ClusterRecord::Control { record }, out);
    }
}

impl Cluster {
    pub(crate) fn on_control(&mut self, now: Tick, event: ControlEvent, out: &mut Vec<ClusterAction>) {
        match event {
            ControlEvent::SetQueueState { queue, state } => {
                queues::set_queue_state(&mut self.tables, queue, state, out)
            }
            ControlEvent::SetNodesDown { nodes, reason } => {
                for node in nodes {
                    self.set_node_down(now, node, reason.clone(), out);
                }
            }
            ControlEvent::Reboot { nodes, options } => {
                self.order_reboots(now, &nodes, &options, out);
            }
            ControlEvent::CancelReboot { nodes } => {
                for node in nodes {
                    self.cancel_reboot(now, node, out);
                }
            }
            ControlEvent::RebootFailed { node, reason } => {
                self.fail_reboot(now, node, &reason, out);
            }
            ControlEvent::Suspend { job, is_suspended } => {
                self.on_suspend(now, job, is_suspended, out);
            }
            ControlEvent::SuspendTasks { job, tasks, is_suspended } => {
                self.on_suspend_tasks(now, job, &tasks, is_suspended, out);
            }
            ControlEvent::SetPower { nodes, is_on } => {
                for node in nodes {
                    self.on_power_order(now, node, is_on, out);
                }
            }
        }
        self.next_node_check = now;
    }

    pub(crate) fn node_check_due(&self) -> Option<Tick> {
        let has_work = !self.tables.durable.control.reboots.is_empty()
            || self.power.has_providers()
            || down::has_jobs_on_down_nodes(&self.tables);
        if has_work && self.tables.journal.has_disk_space() && self.has_started {
            Some(self.next_node_check)
        } else {
            None
        }
    }

    /// Moves the nodes on that are down, reboot or have a provider.
    pub(crate) fn check_controlled_nodes(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        if now >= self.next_node_check && self.node_check_due().is_some() {
            self.next_node_check = now.saturating_add(NODE_CHECK_INTERVAL_NS);
            for id in self.tables.jobs_on(self.tables.durable.control.down.iter()) {
                self.stop_job_on_down_nodes(now, id, out);
            }
            for node in self.tables.durable.control.reboots.keys().copied().collect::<Vec<_>>() {
                self.advance_reboot(now, node, out);
            }

            self.drain_next_nodes(now, out);
            if self.power.has_providers() {
                let planned = self.power.plan_nodes_for_waiting_jobs(&self.tables, now);
                let wanted: BTreeSet<NodeId> = planned.values().flatten().copied().collect();
                for node in self.power.nodes_with_providers(&self.tables) {
                    self.advance_node_power(now, node, wanted.contains(&node), out);
                }
                self.power.set_awaited_nodes(&self.tables, planned);
            }
        }
        down::drop_down_nodes_of_scripts(&mut self.tables, out);
        self.reboot_timers.send_durable_reboots(&mut self.tables.effects(out));
        self.power.run_durable_provider_commands(&mut self.tables.effects(out));
    }
}

#[cfg(test)]
mod tests;
