//! The journalled state that operators and power saving have set, and what it means for a node.

use crate::tables::Tables;
use dc_job::job::HeldTasks;
use dc_model::cluster::control::{
    ControlRecord, NodeReboot, PowerState, QueueStateOverride, RebootMode, RebootStage,
};
use dc_model::cluster::{Hold, NodeState};
use dc_model::stored::StoredFormat;
use dc_model::{JobId, NodeId, Tick, layouts};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ControlState {
    pub queues: BTreeMap<String, QueueStateOverride>,
    pub down: BTreeSet<NodeId>,
    pub reboots: BTreeMap<NodeId, NodeReboot>,
    /// The nodes of providers that are not on.
    pub power: BTreeMap<NodeId, PowerState>,
    /// Since when a job is suspended; `None` once it continues, which a node may have missed.
    pub suspended: BTreeMap<JobId, Option<Tick>>,
    pub held_tasks: BTreeMap<JobId, HeldTasks>,
    /// Jobs whose records have the size that they were submitted with, and not their present one.
    pub resized: BTreeSet<JobId>,
}

layouts! { StoredFormat; struct ControlState { queues, down, reboots, power, suspended, held_tasks, resized } }

fn set_entry<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}

impl ControlState {
    pub fn apply(&mut self, record: &ControlRecord) {
        match record {
            ControlRecord::QueueState { queue, set } => set_entry(&mut self.queues, queue.clone(), *set),
            ControlRecord::NodeDown { node } => {
                self.down.insert(*node);
            }
            ControlRecord::Reboot { node, reboot } => set_entry(&mut self.reboots, *node, reboot.clone()),
            ControlRecord::Power { node, state: PowerState::On } => {
                self.power.remove(node);
            }
            ControlRecord::Power { node, state } => {
                self.power.insert(*node, *state);
            }
            ControlRecord::Suspended { job, since } => {
                self.suspended.insert(*job, *since);
            }
            // `TaskStates` and `TaskNumbers` have these.
            ControlRecord::TasksChanged { .. }
            | ControlRecord::TaskNumbersSkipped { .. }
            | ControlRecord::DelayBegan { .. } => {}
            ControlRecord::TasksHeld { job, subtasks, held } => {
                let tasks = Arc::make_mut(self.held_tasks.entry(*job).or_default());
                let hold = if *held == Hold::No { None } else { Some(*held) };
                for subtask in subtasks {
                    set_entry(tasks, *subtask, hold);
                }
            }
        }
    }

    pub fn on_node_resumed(&mut self, node: NodeId) {
        self.down.remove(&node);
        if matches!(self.reboot_stage(node), Some(RebootStage::Failed(_))) {
            self.reboots.remove(&node);
        }
    }

    pub fn on_node_forgotten(&mut self, node: NodeId) {
        self.down.remove(&node);
        self.reboots.remove(&node);
        self.power.remove(&node);
    }

    pub fn on_job_ended(&mut self, job: JobId) {
        self.suspended.remove(&job);
    }

    /// Holds outlast their array, which may be requeued.
    pub fn on_job_forgotten(&mut self, job: JobId) {
        self.held_tasks.remove(&job);
        self.resized.remove(&job);
    }

    pub fn reboot_stage(&self, node: NodeId) -> Option<RebootStage> {
        Some(self.reboots.get(&node)?.stage)
    }

    pub fn is_rebooting(&self, node: NodeId) -> bool {
        matches!(self.reboot_stage(node), Some(RebootStage::Rebooting(_)))
    }

    /// Whether a node has a reboot that waits no longer for its turn.
    pub fn has_reboot_begun(&self, node: NodeId) -> bool {
        !matches!(self.reboot_stage(node), None | Some(RebootStage::Queued))
    }

    pub fn power_of(&self, node: NodeId) -> PowerState {
        self.power.get(&node).copied().unwrap_or_default()
    }

    /// Whether a reboot or a stop keeps new work off a node.
    pub fn closes_node(&self, node: NodeId) -> bool {
        self.has_reboot_begun(node) || self.power_of(node) == PowerState::Stopping
    }

    /// Since when a job, or the script that it runs in, is suspended.
    pub fn suspended_since(&self, job: JobId, allocation: Option<JobId>) -> Option<Tick> {
        if let Some(Some(since)) = self.suspended.get(&job) {
            return Some(*since);
        }
        *self.suspended.get(&allocation?)?
    }
}

impl Tables {
    /// Whether the end of its connection is the end of a node, since it was ordered to go down. Nothing runs there, so no
    /// lease has to be waited for.
    pub fn is_node_going_down(&self, node: NodeId) -> bool {
        let control = &self.durable.control;
        let is_ordered = control.power_of(node) == PowerState::Stopping || control.is_rebooting(node);
        is_ordered && !self.nodes.is_unreported(node) && self.is_node_empty(node)
    }

    /// Whether no job has cores on a node, an epilog to run, or ends that the journal lacks.
    pub fn is_node_empty(&self, node: NodeId) -> bool {
        if self.nodes.held_reports().has_node(node) {
            return false;
        }
        match self.nodes.live(node) {
            Some(live) => self.is_node_idle(node) && live.outstanding_ends.is_empty(),
            None => true,
        }
    }

    /// Whether a node that takes no work is expected to do so again without an operator.
    pub fn will_node_return(&self, node: NodeId) -> bool {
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

    /// A node's state in lists, where it differs from [`Tables::node_state`].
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

    /// The jobs and allocations with cores on these nodes, without the jobs inside them.
    pub fn jobs_on<'a>(&self, nodes: impl Iterator<Item = &'a NodeId>) -> BTreeSet<JobId> {
        let mut jobs = BTreeSet::new();
        for node in nodes {
            let Some(live) = self.nodes.live(*node) else { continue };
            for &id in &live.jobs {
                if self.allocation_of(id).unwrap_or(id) == id {
                    jobs.insert(id);
                }
            }
        }
        jobs
    }

    #[must_use]
    pub fn reboot_stage(&self, node: NodeId) -> Option<RebootStage> {
        self.durable.control.reboot_stage(node)
    }

    #[must_use]
    pub fn is_reboot_pending(&self, node: NodeId) -> bool {
        matches!(self.reboot_stage(node), Some(RebootStage::Queued | RebootStage::Draining))
    }

    pub fn is_emptied_for_reboot(&self, node: NodeId) -> bool {
        let Some(reboot) = self.durable.control.reboots.get(&node) else { return false };
        reboot.stage == RebootStage::Draining && reboot.options.mode == RebootMode::Move
    }

    /// Whether a maintenance of dc.toml is in progress on a node.
    #[must_use]
    pub fn is_in_maintenance(&self, node: NodeId, now: Tick) -> bool {
        self.queue_index.calendar().maintenance.iter().any(|window| {
            window.reservation.is_none()
                && window.during.contains(&now)
                && window.nodes.contains(&self.node_name(node).to_owned())
        })
    }
}
