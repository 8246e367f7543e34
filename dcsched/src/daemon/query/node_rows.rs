//! Builds the rows of node listings from the core's views and what the nodes have said about themselves.

use crate::daemon::clock;
use crate::daemon::net::listeners::SchedulerListeners;
use crate::daemon::nodes::NodeLinks;
use crate::daemon::providers::NodeProviders;
use crate::daemon::settings::DaemonSettings;
use crate::daemon::text::truncate_text;
use dc_model::cluster::{NodeRow, NodeState, PolicyRequest, SchedulingInfo};
use dcsched_core::cluster::Refusal;
use dcsched_core::cluster::{Cluster, JobId, NodeId, NodeView};
use dcsched_core::cluster::{eligible_node_filter, maintenance_texts};

/// What the rows of nodes are built from.
pub struct NodeListing<'a> {
    pub core: &'a Cluster,
    pub settings: &'a DaemonSettings,
    pub links: &'a NodeLinks,
    pub listeners: &'a SchedulerListeners,
    pub providers: &'a NodeProviders,
}

impl NodeListing<'_> {
    pub fn rows(&self) -> Vec<NodeRow> {
        self.core.tables().all_nodes().map(|view| self.row(&view)).collect()
    }

    pub fn rows_of(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<NodeRow> {
        nodes
            .into_iter()
            .filter_map(|node| self.core.tables().node(node))
            .map(|view| self.row(&view))
            .collect()
    }

    /// The rows of all nodes, and of those that providers could supply.
    pub fn rows_with_future_nodes(&self) -> Vec<NodeRow> {
        let mut rows = self.rows();
        rows.extend(self.providers.future_node_rows(self.core));
        rows
    }

    /// The rows of the nodes on which such a job of this user may run. An error says why the job would be refused.
    pub fn eligible_rows(
        &self,
        uid: u32,
        scheduling: &SchedulingInfo,
        policy: &PolicyRequest,
    ) -> Result<Vec<NodeRow>, Refusal> {
        let is_allowed = eligible_node_filter(self.core.tables(), uid, scheduling, policy)?;
        let mut rows = self.rows_with_future_nodes();
        rows.retain(|row| is_allowed(&row.name));
        Ok(rows)
    }

    /// The nodes of an allocation or of its array `task`, each with the number of cores that it holds there.
    pub fn rows_of_allocation(&self, allocation: JobId, task: Option<u32>) -> Result<Vec<NodeRow>, String> {
        let row =
            |node: NodeId, cores: u32| Some(NodeRow { cores, ..self.row(&self.core.tables().node(node)?) });
        let mut rows = Vec::new();
        match self.core.tables().job(allocation).map(|view| view.resource_request()) {
            // srun names no task.
            Some(request) if request.has_task_allocations() && task.is_none() => {
                rows = self.rows();
                rows.retain(|row| row.state != NodeState::Lost);
            }
            Some(request) if request.has_task_allocations() => {
                if let Some(placement) = self.core.tables().placement_of(allocation, task)
                    && placement.node != 0
                {
                    for held in self.core.tables().nodes_of_script(allocation, task, NodeId(placement.node)) {
                        rows.extend(row(held.node, held.cores));
                    }
                }
            }
            // The steps of an array's tasks may be on any node.
            Some(request) if request.own_allocation.is_none() => rows = self.rows(),
            _ => {
                for (node, cores) in self.core.tables().allocation_cores(allocation) {
                    if self.core.tables().task_has_node(allocation, task, node) {
                        rows.extend(row(node, cores));
                    }
                }
                if rows.is_empty() && self.core.tables().allocation_cpus(allocation).is_none() {
                    return Err(format!(
                        "there is no allocation {allocation} any more: its script has ended; unset DC_ALLOCATION to submit a job of its own"
                    ));
                }
            }
        }
        Ok(rows)
    }

    fn row(&self, view: &NodeView<'_>) -> NodeRow {
        let facts = self.links.facts(view.id).cloned().unwrap_or_default();
        let (cores, cores_used) = view.total_and_used_cores();
        let (heartbeats, last_heard) = view.heartbeats();
        let (resources, resources_used) = view.resources();
        let policy = &self.settings.site_policy.policy;
        let remark = self
            .core
            .status()
            .node_control_text(view.id)
            .or_else(|| maintenance_texts(self.core.tables(), view.id).next())
            .or_else(|| self.providers.describe_node_origin(view.name()));
        NodeRow {
            memory_used_bytes: view.memory_used_bytes(),
            threads_per_core: match view.size() {
                Some(size) if policy.counts_threads => size.threads_per_core,
                _ => 0,
            },
            weight: policy.node_weights.of(view.name()),
            shown_state: self.core.tables().shown_node_state(view.id),
            is_reboot_pending: self.core.tables().is_reboot_pending(view.id),
            memory_free_bytes: if view.is_connected() { facts.memory_free_bytes } else { 0 },
            number: view.id.0,
            name: view.name().to_owned(),
            state: view.state,
            reason: truncate_text(view.closed_reason().or(remark.as_deref()).unwrap_or_default()),
            fingerprint: self.listeners.node_fingerprint(view.name(), &facts.fingerprint).unwrap_or_default(),
            address: facts.address,
            cores,
            cores_used,
            memory_bytes: view.memory_bytes(),
            ranks: if view.is_connected() { facts.ranks } else { 0 },
            done: view.subtasks_done(),
            heartbeats,
            silent_ms: match last_heard {
                Some(heard) => clock::now().saturating_sub(heard) / 1_000_000,
                None => 0,
            },
            load_centi: facts.load_centi,
            speed_permille: view.speed_permille(),
            enforced: facts.enforced,
            resources,
            resources_used,
        }
    }
}
