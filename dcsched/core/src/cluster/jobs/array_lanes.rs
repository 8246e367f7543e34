//! Arrays whose tasks have several nodes, as clients of protocol 6 submit them. The nodes of such an array's allocation are divided into lanes, each of which
//! runs one task at a time and the jobs that this task submits. docs/design/cluster-states.md has the rules.

use super::step::script_subtask;
use crate::cluster::Admission;
use crate::cluster::Allocations;
use crate::cluster::Jobs;
use crate::cluster::Tables;
use crate::cluster::admission::multi_queue::edit_policy_request;
use crate::cluster::allocations::AllocationView;
use crate::cluster::{ClusterAction, JobId, JobKind, NodeId, RunId};
use dc_job::job::Job;
use dc_model::cluster::{Change, ClusterRecord, PolicyChange, ResourceRequest, SchedulingInfo};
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
    if let Some(holds) =
        request.own_allocation.as_mut().filter(|_| before > 0 && lanes > 0 && lanes != before)
    {
        let nodes = &mut Arc::make_mut(holds).nodes.nodes_min;
        *nodes = (*nodes / before).saturating_mul(lanes);
        edit_policy_request(request, |it| it.array_lanes = lanes);
    }
}

impl<'a> Jobs<'a> {
    pub(crate) fn decoded_job(self, id: JobId) -> Option<&'a Job> {
        self.jobs.live.get(&id)?.job.as_deref()
    }

    pub(crate) fn array_task_of(self, id: JobId) -> Option<u32> {
        self.durable.jobs.get(&id)?.resource_request.array_task
    }
}

impl<'a> Allocations<'a> {
    /// How many runs of its script an allocation holds nodes for: 1, or an array's number of lanes.
    pub(crate) fn array_lane_count(self, id: JobId) -> u32 {
        let options = self.tables.jobs().decoded_job(id).map(|job| &job.spec().options);
        let ranks = options.filter(|it| it.array.is_some()).map_or(1, |it| it.ranks);
        self.tables
            .durable
            .jobs
            .get(&id)
            .map_or(1, |entry| entry.resource_request.policy().array_lanes_or(ranks))
    }

    fn lane_positions(self, id: JobId) -> Option<&'a ArrayLanePositions> {
        let positions = &self.tables.durable.allocations.get(&id)?.positions;
        (!positions.is_empty() && self.tables.jobs().decoded_kind(id) == Some(JobKind::Array))
            .then_some(positions)
    }

    pub(crate) fn has_array_lanes(self, id: JobId) -> bool {
        self.lane_positions(id).is_some()
    }

    /// Whether two nodes of an allocation are in the same lane. Only an array has more than one.
    pub(crate) fn are_in_same_lane(self, id: JobId, a: NodeId, b: NodeId) -> bool {
        self.lane_positions(id).is_none_or(|positions| {
            let lanes = self.array_lane_count(id);
            positions
                .position_of(a)
                .zip(positions.position_of(b))
                .is_some_and(|(a, b)| a % lanes == b % lanes)
        })
    }

    /// Whether a node is in the lane of the array task with this index. True for all nodes if `task` is `None`.
    pub(crate) fn is_in_lane_of_task(self, id: JobId, task: Option<u32>, node: NodeId) -> bool {
        let first = task.and_then(|_| {
            let job = self.tables.jobs().decoded_job(id)?;
            Some(job.durable().subtasks.get(script_subtask(job, task)?.index())?.node)
        });
        // A task that has never been launched has node 0.
        first.filter(|first| *first != 0).is_none_or(|first| self.are_in_same_lane(id, first, node))
    }

    /// Whether a job in an allocation may run on one of its nodes: an array on the first node of each lane, a task's job
    /// in that task's lane.
    pub(crate) fn is_allowed_by_lanes(self, id: JobId, node: NodeId) -> bool {
        match self.tables.jobs().allocation_of(id) {
            Some(array) if array != id => {
                self.task_has_node(array, self.tables.jobs().array_task_of(id), node)
            }
            _ => self
                .lane_positions(id)
                .is_none_or(|it| it.position_of(node).is_some_and(|at| at < self.array_lane_count(id))),
        }
    }

    /// The jobs that a task has submitted and that have not ended, without its srun steps.
    pub(crate) fn jobs_of_task(self, array: JobId, index: u32) -> impl Iterator<Item = JobId> + 'a {
        let inside = self.of_run(RunId::new(array, Some(index))).into_iter().flat_map(AllocationView::jobs);
        inside.copied().filter(move |id| self.tables.jobs().array_task_of(*id) == Some(index))
    }

    /// How many lanes an array could use, given the nodes in service and its pending tasks: from 1 to its limit. `None`
    /// if the job is no array of several lanes, or node sizes are unknown since a restart.
    fn possible_lane_count(self, id: JobId, scan_budget: &mut u32) -> Option<u32> {
        let (request, job) =
            (&self.tables.durable.jobs.get(&id)?.resource_request, self.tables.jobs().decoded_job(id)?);
        let (holds, asked) = (
            request.own_allocation.as_ref().filter(|_| self.tables.nodes.unreported.is_empty())?,
            request.policy(),
        );
        let each = holds.nodes.nodes_min.checked_div(asked.array_lanes)?.max(1) as usize;
        let most = job.waiting_count().min(job.spec().options.ranks as usize);
        let suits = |node: NodeId| {
            self.tables.nodes.live.get(&node).map(|live| &live.cores).is_some_and(|cores| {
                cores.core_count() >= holds.cores
                    && cores.memory_bytes() >= request.scheduling.mem_bytes
                    && (holds.resources.is_empty()
                        || holds.resources.times_fitting_in(&cores.device_pool.all) > 0)
            }) && self.tables.nodes().is_node_in_service(node)
                && !self.tables.nodes().is_in_maintenance(node, self.tables.queue_index.now)
                && !self.tables.nodes().has_node_refused(node, id)
                && holds.nodes.allows_node(self.tables.nodes().node_name(node))
        };
        let mut nodes = 0;
        for subqueue in self.tables.queue_index.subqueues_of(id) {
            let may_grow =
                holds.nodes.only.is_empty() && self.tables.queue_index.policy.allows_new_nodes(asked);
            if may_grow && !self.tables.rules().on_demand_node_sizes(subqueue.queue).is_empty() {
                nodes = most * each;
            }
            for choice in 0..asked.constraint.alternative_count() {
                let all = self
                    .tables
                    .queues()
                    .nodes_in_queue(subqueue.queue)
                    .inspect(|_| *scan_budget = scan_budget.saturating_sub(1));
                let allowed = all.filter(|node| {
                    self.tables.queue_index.policy.allows_node(
                        asked,
                        choice,
                        self.tables.nodes().node_name(*node),
                    )
                });
                nodes = nodes.max(allowed.filter(|node| suits(*node)).take(most * each).count());
            }
        }
        Some((nodes / each).max(1) as u32)
    }

    /// Whether a job is an array with lanes that waits for all its nodes.
    pub(crate) fn waits_for_all_lanes(self, id: JobId) -> bool {
        let (Some(entry), Some(held)) =
            (self.tables.durable.jobs.get(&id), self.tables.durable.allocations.get(&id))
        else {
            return false;
        };
        entry.resource_request.policy().array_lanes > 0
            && held.started_at.is_none()
            && held.cpus_by_node.is_empty()
    }

    /// Whether an array runs in fewer lanes than it would get if it waited for nodes again.
    pub(crate) fn could_add_lanes(self, id: JobId) -> bool {
        let lanes = self.array_lane_count(id);
        self.tables.jobs().decoded_job(id).is_some_and(|job| lanes < job.spec().options.ranks)
            && self.possible_lane_count(id, &mut 0).is_some_and(|possible| possible > lanes)
    }
}

impl Admission<'_> {
    /// Refuses a job submitted by an array task that is not running, because nothing would end that job.
    pub(crate) fn check_parent_task(self, request: &ResourceRequest) -> Result<(), String> {
        match request.allocation.zip(request.array_task) {
            Some((array, index)) if self.tables.jobs().placement_of(array, Some(index)).is_none() => {
                Err(format!("task {array}_{index} does not run: submit the job from a running task"))
            }
            None if request
                .allocation
                .is_some_and(|array| self.tables.jobs().has_task_allocations(array)) =>
            {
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
    let request = &tables.durable.jobs[&id].resource_request;
    let before = request.policy().array_lanes;
    let Some(lanes) =
        tables.allocations().possible_lane_count(id, scan_budget).filter(|lanes| *lanes != before)
    else {
        return;
    };
    let cores = (request.scheduling.cores / before).saturating_mul(lanes);
    let change = Change {
        ticket: Some(SchedulingInfo { cores, cores_min: cores, ..request.scheduling.clone() }),
        policy: Some(Box::new(PolicyChange { array_lanes: Some(lanes), ..PolicyChange::default() })),
        ..Change::default()
    };
    tables.commit_record(ClusterRecord::Changed { job: id, change: Box::new(change) }, out);
    // The job's backfill reservation is for the old number of nodes.
    tables.pass.previous_backfill.retain(|reservation| reservation.job != id);
    tables.jobs.pending.mark_changed(id);
}

#[cfg(test)]
#[path = "array_lanes_tests.rs"]
mod tests;
