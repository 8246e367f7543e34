//! Arrays whose tasks have several nodes, as release 0.3.0 has stored them. The nodes of such an array's allocation
//! are divided into lanes, each of which runs one task at a time and the jobs that this task submits.
//! docs/design/cluster-states.md has the rules.

use super::step::script_subtask;
use crate::cluster::admission::multi_queue::edit_policy_request;
use crate::cluster::allocations::AllocationView;
use crate::cluster::{Admission, Allocations, ClusterAction, JobId, JobKind, Jobs, NodeId, RunId, Tables};
use dc_model::cluster::{
    AllocationRequest, Change, ClusterRecord, PolicyChange, ResourceRequest, SchedulingInfo,
};
use dc_model::layouts;
use dc_model::stored::StoredFormat;
use dc_model::syntax::hostlist;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The position of each node in the allocation of an array with multi-node tasks, from 0. With L lanes, position p is
/// in lane p mod L, and the scripts run on the first L positions. A replacement takes the position of a lost node, so
/// that the other tasks keep their nodes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct ArrayLanePositions {
    by_node: BTreeMap<NodeId, u32>,
}

layouts! { StoredFormat; struct ArrayLanePositions { by_node } }

impl ArrayLanePositions {
    pub fn is_empty(&self) -> bool {
        self.by_node.is_empty()
    }

    /// Gives the lowest free positions to those of these nodes that have none, in the order of their names.
    pub fn assign_missing_positions<'a>(&mut self, nodes: impl Iterator<Item = (NodeId, &'a str)>) {
        let mut new: Vec<_> = nodes.filter(|(node, _)| !self.by_node.contains_key(node)).collect();
        new.sort_by_key(|(_, name)| hostlist::natural_sort_key(name));
        let taken: BTreeSet<u32> = self.by_node.values().copied().collect();
        let free = (0..).filter(|position| !taken.contains(position));
        self.by_node.extend(new.into_iter().map(|(node, _)| node).zip(free));
    }

    pub fn remove(&mut self, node: NodeId) {
        self.by_node.remove(&node);
    }

    fn position_of(&self, node: NodeId) -> Option<u32> {
        self.by_node.get(&node).copied()
    }
}

/// Makes an array request the nodes of this many array lanes. Other jobs are not changed.
pub(crate) fn set_array_lanes(request: &mut ResourceRequest, lanes: u32) {
    let before = request.policy().array_lanes;
    if before == 0 || lanes == 0 || lanes == before {
        return;
    }
    let Some(allocation) = &mut request.own_allocation else { return };
    let nodes = &mut Arc::make_mut(allocation).nodes.nodes_min;
    *nodes = (*nodes / before).saturating_mul(lanes);
    edit_policy_request(request, |policy| policy.array_lanes = lanes);
}

impl Jobs<'_> {
    pub(super) fn array_task_of(self, id: JobId) -> Option<u32> {
        self.durable.jobs.get(&id)?.resource_request.array_task
    }
}

impl<'a> Allocations<'a> {
    /// How many runs of its script an allocation holds nodes for: 1, or an array's number of lanes.
    pub(crate) fn array_lane_count(self, id: JobId) -> u32 {
        let Some(entry) = self.tables.durable.jobs.get(&id) else { return 1 };
        let ranks = match self.tables.jobs().decoded_job(id) {
            Some(job) if job.spec().options.array.is_some() => job.spec().options.ranks,
            _ => 1,
        };
        entry.resource_request.policy().array_lanes_or(ranks)
    }

    fn lane_positions(self, id: JobId) -> Option<&'a ArrayLanePositions> {
        let positions = &self.tables.durable.allocations.get(&id)?.positions;
        if positions.is_empty() || self.tables.jobs().decoded_kind(id) != Some(JobKind::Array) {
            return None;
        }
        Some(positions)
    }

    pub(crate) fn has_array_lanes(self, id: JobId) -> bool {
        self.lane_positions(id).is_some()
    }

    /// Whether two nodes of an allocation are in the same lane. Only an array has more than one.
    pub(crate) fn are_in_same_lane(self, id: JobId, a: NodeId, b: NodeId) -> bool {
        let Some(positions) = self.lane_positions(id) else { return true };
        let lanes = self.array_lane_count(id);
        match (positions.position_of(a), positions.position_of(b)) {
            (Some(of_a), Some(of_b)) => of_a % lanes == of_b % lanes,
            _ => false,
        }
    }

    /// Whether a node is in the lane of the array task with this index. True for all nodes if `task` is `None`.
    pub(crate) fn is_in_lane_of_task(self, id: JobId, task: Option<u32>, node: NodeId) -> bool {
        // A task that has never been launched has node 0.
        if task.is_some()
            && let Some(job) = self.tables.jobs().decoded_job(id)
            && let Some(subtask) = script_subtask(job, task)
            && let Some(state) = job.durable().subtasks.get(subtask.index())
            && state.node != 0
        {
            return self.are_in_same_lane(id, NodeId(state.node), node);
        }
        true
    }

    /// Whether a job in an allocation may run on one of its nodes: an array on the first node of each lane, a task's job
    /// in that task's lane.
    pub(crate) fn is_allowed_by_lanes(self, id: JobId, node: NodeId) -> bool {
        let jobs = self.tables.jobs();
        if let Some(array) = jobs.allocation_of(id)
            && array != id
        {
            return self.task_has_node(array, jobs.array_task_of(id), node);
        }
        let Some(positions) = self.lane_positions(id) else { return true };
        let Some(position) = positions.position_of(node) else { return false };
        position < self.array_lane_count(id)
    }

    /// The jobs that a task has submitted and that have not ended, without its srun steps.
    pub(super) fn jobs_of_task(self, array: JobId, index: u32) -> impl Iterator<Item = JobId> + 'a {
        let inside = self.of_run(RunId::new(array, Some(index))).into_iter().flat_map(AllocationView::jobs);
        inside.copied().filter(move |id| self.tables.jobs().array_task_of(*id) == Some(index))
    }

    /// How many lanes an array could use, given the nodes in service and its pending tasks: from 1 to its limit. `None`
    /// if the job is no array of several lanes, or node sizes are unknown since a restart.
    fn possible_lane_count(self, id: JobId, scan_budget: &mut u32) -> Option<u32> {
        let tables = self.tables;
        let request = &tables.durable.jobs.get(&id)?.resource_request;
        let job = tables.jobs().decoded_job(id)?;
        let allocation = request.own_allocation.as_deref()?;
        if !tables.nodes.have_all_reported() {
            return None;
        }
        let asked = request.policy();
        let policy = tables.queue_index.policy();
        let nodes_per_lane = allocation.nodes.nodes_min.checked_div(asked.array_lanes)?.max(1) as usize;
        let lanes_max = job.waiting_count().min(job.spec().options.ranks as usize);
        let wanted_nodes = lanes_max * nodes_per_lane;
        let mut possible_nodes = 0;
        for subqueue in tables.queue_index.subqueues_of(id) {
            let may_grow = allocation.nodes.only.is_empty() && policy.allows_new_nodes(request);
            if may_grow && !tables.rules().on_demand_node_sizes(subqueue.queue).is_empty() {
                possible_nodes = wanted_nodes;
            }
            for choice in 0..asked.constraint.alternative_count() {
                let mut candidates = tables.queues().nodes_in_queue(subqueue.queue);
                let mut found = 0;
                while found < wanted_nodes
                    && let Some(node) = candidates.next()
                {
                    *scan_budget = scan_budget.saturating_sub(1);
                    if policy.allows_node(request, choice, tables.nodes().node_name(node))
                        && suits_lane(tables, id, allocation, request.scheduling.mem_bytes, node)
                    {
                        found += 1;
                    }
                }
                possible_nodes = possible_nodes.max(found);
            }
        }
        Some((possible_nodes / nodes_per_lane).max(1) as u32)
    }

    /// Whether a job is an array with lanes that waits for all its nodes.
    pub(crate) fn waits_for_all_lanes(self, id: JobId) -> bool {
        let Some(entry) = self.tables.durable.jobs.get(&id) else { return false };
        let Some(held) = self.tables.durable.allocations.get(&id) else { return false };
        entry.resource_request.policy().array_lanes > 0
            && held.started_at.is_none()
            && held.cpus_by_node.is_empty()
    }

    /// Whether an array runs in fewer lanes than it would get if it waited for nodes again.
    pub(super) fn could_add_lanes(self, id: JobId) -> bool {
        let Some(job) = self.tables.jobs().decoded_job(id) else { return false };
        let lanes = self.array_lane_count(id);
        if lanes >= job.spec().options.ranks {
            return false;
        }
        matches!(self.possible_lane_count(id, &mut 0), Some(possible) if possible > lanes)
    }
}

/// Whether a node is large enough for a lane of an array, and open to that array.
fn suits_lane(
    tables: &Tables,
    array: JobId,
    asked: &AllocationRequest,
    mem_bytes: u64,
    node: NodeId,
) -> bool {
    let nodes = tables.nodes();
    let Some(live_node) = tables.nodes.live(node) else { return false };
    let pool = &live_node.cores;
    pool.core_count() >= asked.cores
        && pool.memory_bytes() >= mem_bytes
        && (asked.resources.is_empty() || asked.resources.times_fitting_in(&pool.device_pool.all) > 0)
        && nodes.is_node_in_service(node)
        && !nodes.is_in_maintenance(node, tables.queue_index.now())
        && !nodes.has_node_refused(node, array)
        && asked.nodes.allows_node(nodes.node_name(node))
}

impl Admission<'_> {
    /// Refuses a job submitted by an array task that is not running, because nothing would end that job.
    pub(crate) fn check_parent_task(self, request: &ResourceRequest) -> Result<(), String> {
        let jobs = self.tables.jobs();
        let Some(array) = request.allocation else { return Ok(()) };
        match request.array_task {
            Some(index) if jobs.placement_of(array, Some(index)).is_none() => {
                Err(format!("task {array}_{index} does not run: submit the job from a running task"))
            }
            None if jobs.has_task_allocations(array) => {
                Err("only a running task of an array can submit a job into it".to_owned())
            }
            _ => Ok(()),
        }
    }
}

/// Makes a decoded array that waits for all its nodes request as many lanes as are possible.
pub(crate) fn adjust_array_lanes(
    tables: &mut Tables,
    id: JobId,
    scan_budget: &mut u32,
    out: &mut Vec<ClusterAction>,
) {
    let Some(entry) = tables.jobs().require_entry(id) else { return };
    let request = &entry.resource_request;
    let before = request.policy().array_lanes;
    let Some(lanes) = tables.allocations().possible_lane_count(id, scan_budget) else { return };
    if lanes == before {
        return;
    }
    let cores = (request.scheduling.cores / before).saturating_mul(lanes);
    let change = Change {
        ticket: Some(SchedulingInfo { cores, cores_min: cores, ..request.scheduling.clone() }),
        policy: Some(Box::new(PolicyChange { array_lanes: Some(lanes), ..PolicyChange::default() })),
        ..Change::default()
    };
    tables.commit_record(ClusterRecord::Changed { job: id, change: Box::new(change) }, out);
    // The job's backfill reservation is for the old number of nodes.
    tables.pass.drop_previous_backfill(id);
    tables.jobs.mark_changed(id);
}

#[cfg(test)]
#[path = "array_lanes_tests.rs"]
mod tests;
