//! The journalled state that operators and power saving have set.

use crate::cluster::{JobId, NodeId};
use dc_job::job::HeldTasks;
use dc_model::cluster::Hold;
use dc_model::cluster::control::{ControlRecord, NodeReboot, PowerState, QueueStateOverride, RebootStage};
use dc_model::stored::StoredFormat;
use dc_model::{Tick, layouts};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct ControlState {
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
