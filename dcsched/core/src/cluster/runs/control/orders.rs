//! Operators' orders for queues, nodes and running jobs. docs/design/control-states.md has the tables.

use super::down;
use crate::cluster::Cluster;
use crate::cluster::planning::effects::Effects;
use crate::cluster::planning::priority::stopped_queues::update_stopped_queues;
use dc_model::cluster::control::{ControlRecord, QueueState, QueueStateOverride, RebootOptions};
use dc_model::job::Array;
use dc_model::{JobId, NodeId, Tick};
use dcsched_fit::SECOND_NS;
use dcsched_state::{ClusterAction, Tables};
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
    /// Ignored if [`crate::cluster::check_suspension`] refuses it.
    Suspend {
        job: JobId,
        is_suspended: bool,
    },
    /// Ignored if [`crate::cluster::check_task_suspension`] refuses it.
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

fn set_queue_state(tables: &mut Tables, queue: usize, state: QueueState, out: &mut Vec<ClusterAction>) {
    let Some(policy) = tables.queue_index.policy().queues.get(queue) else { return };
    let set = if state == policy.state {
        None
    } else {
        Some(QueueStateOverride { state, configured: policy.state })
    };
    tables.record_control(ControlRecord::QueueState { queue: policy.name.clone(), set }, out);
    update_stopped_queues(tables, out);
}

impl Cluster {
    pub(crate) fn on_control(&mut self, now: Tick, event: ControlEvent, out: &mut Vec<ClusterAction>) {
        match event {
            ControlEvent::SetQueueState { queue, state } => {
                set_queue_state(&mut self.tables, queue, state, out)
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
        self.reboot_timers.send_durable_reboots(&mut Effects::new(&mut self.tables, out));
        self.power.run_durable_provider_commands(&mut Effects::new(&mut self.tables, out));
    }
}
