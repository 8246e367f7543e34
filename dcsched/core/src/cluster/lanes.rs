//! Arrays whose tasks have several nodes. The nodes of such an array's allocation are divided into lanes, each of which
//! runs one task at a time and the jobs that this task submits. docs/design/cluster-states.md has the rules.

use super::several::edit;
use super::step::subtask_of;
use super::{Action, Cluster, JobId, NodeId};
use crate::job::Job;
use dc_model::cluster::{Change, ClusterRecord, PolicyChange, Ticket, Wants};
use dc_model::stored::Stored;
use dc_model::{Tick, hostlist, layouts};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Numbers an array's nodes from 0. With L lanes, position p is in lane p mod L, and the scripts run on the first L
/// positions. A replacement takes the position of a lost node, so that the other tasks keep their nodes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct NodePositions {
    by_node: BTreeMap<NodeId, u32>,
}

layouts! { Stored; struct NodePositions { by_node } }

impl NodePositions {
    pub fn is_empty(&self) -> bool {
        self.by_node.is_empty()
    }

    /// Gives the lowest free positions to those of these nodes that have none, in the order of their names.
    pub fn add<'a>(&mut self, nodes: impl Iterator<Item = (NodeId, &'a str)>) {
        let mut new: Vec<_> = nodes.filter(|(node, _)| !self.by_node.contains_key(node)).collect();
        new.sort_by_key(|(_, name)| hostlist::order(name));
        let taken: BTreeSet<u32> = self.by_node.values().copied().collect();
        let free = (0..).filter(|position| !taken.contains(position));
        self.by_node.extend(new.into_iter().map(|(node, _)| node).zip(free));
    }

    pub fn remove(&mut self, node: NodeId) {
        self.by_node.remove(&node);
    }

    fn of(&self, node: NodeId) -> Option<u32> {
        self.by_node.get(&node).copied()
    }
}

/// Makes an array request the nodes of this many array lanes. Other jobs are not changed.
pub(super) fn set_lanes(wants: &mut Wants, lanes: u32) {
    let before = wants.policy().array_lanes;
    if let Some(holds) = wants.holds.as_mut().filter(|_| before > 0 && lanes > 0 && lanes != before) {
        let nodes = &mut Arc::make_mut(holds).nodes.nodes_min;
        *nodes = (*nodes / before).saturating_mul(lanes);
        edit(wants, |it| it.array_lanes = lanes);
    }
}

impl Cluster {
    fn awake_job(&self, id: JobId) -> Option<&Job> {
        self.jobs.get(&id)?.job.as_deref()
    }

    /// How many runs of its script an allocation holds nodes for: 1, or an array's number of lanes.
    pub(super) fn lanes(&self, id: JobId) -> u32 {
        let options = self.awake_job(id).map(|job| &job.spec().options);
        let ranks = options.filter(|it| it.array.is_some()).map_or(1, |it| it.ranks);
        self.durable.jobs.get(&id).map_or(1, |kept| kept.wants.policy().lanes_or(ranks))
    }

    fn positions(&self, id: JobId) -> Option<&NodePositions> {
        let positions = &self.durable.allocations.get(&id)?.positions;
        (!positions.is_empty() && self.is_array(id)).then_some(positions)
    }

    pub(super) fn has_lanes(&self, id: JobId) -> bool {
        self.positions(id).is_some()
    }

    /// Whether two nodes of an allocation are in the same lane. Only an array has more than one.
    pub(super) fn share_lane(&self, id: JobId, a: NodeId, b: NodeId) -> bool {
        self.positions(id).is_none_or(|positions| {
            let lanes = self.lanes(id);
            positions.of(a).zip(positions.of(b)).is_some_and(|(a, b)| a % lanes == b % lanes)
        })
    }

    /// Whether a node of an allocation belongs to the array task with this index. True for all nodes if `task` is
    /// `None`.
    #[must_use]
    pub fn task_has_node(&self, id: JobId, task: Option<u32>, node: NodeId) -> bool {
        let first = task.and_then(|_| {
            let job = self.awake_job(id)?;
            Some(job.durable().entries.get(subtask_of(job, task)?.index())?.node)
        });
        // A task that has never been launched has node 0.
        first.filter(|first| *first != 0).is_none_or(|first| self.share_lane(id, first, node))
    }

    /// Whether a job in an allocation may run on one of its nodes: an array on the first node of each lane, a task's job
    /// in that task's lane.
    pub(super) fn lanes_allow(&self, id: JobId, node: NodeId) -> bool {
        match self.allocation_of(id) {
            Some(array) if array != id => self.task_has_node(array, self.array_task_of(id), node),
            _ => self.positions(id).is_none_or(|it| it.of(node).is_some_and(|at| at < self.lanes(id))),
        }
    }

    pub(super) fn array_task_of(&self, id: JobId) -> Option<u32> {
        self.durable.jobs.get(&id)?.wants.array_task
    }

    /// The jobs that a task has submitted and that have not ended, without its srun steps.
    pub(super) fn jobs_of_task(&self, array: JobId, index: u32) -> impl Iterator<Item = JobId> + '_ {
        let inside = self.allocations.get(&array).into_iter().flat_map(|live| &live.jobs);
        inside.copied().filter(move |id| self.array_task_of(*id) == Some(index))
    }

    /// Refuses the job of a task that does not run: nothing would end it.
    pub(super) fn check_parent_task(&self, wants: &Wants) -> Result<(), String> {
        match wants.allocation.zip(wants.array_task) {
            Some((array, index)) if self.placement_of(array, Some(index)).is_none() => {
                Err(format!("task {array}_{index} does not run: submit the job from a running task"))
            }
            _ => Ok(()),
        }
    }

    /// How many lanes an array has nodes in service and pending tasks for, from 1 to its limit. `None` if the job is no
    /// array of several lanes, or node sizes are unknown since a restart.
    fn possible_lanes(&self, id: JobId, looks: &mut u32) -> Option<u32> {
        let (wants, job) = (&self.durable.jobs.get(&id)?.wants, self.awake_job(id)?);
        let (holds, asked) = (wants.holds.as_ref().filter(|_| self.expected.is_empty())?, wants.policy());
        let each = holds.nodes.nodes_min.checked_div(asked.array_lanes)?.max(1) as usize;
        let most = job.waiting_count().min(job.spec().options.ranks as usize);
        let suits = |node: NodeId| {
            self.nodes.get(&node).map(|live| &live.cores).is_some_and(|cores| {
                cores.all() >= holds.cores
                    && cores.memory_bytes() >= wants.ticket.mem_bytes
                    && (holds.resources.is_empty() || holds.resources.times_in(&cores.stock.all) > 0)
            }) && self.is_in_service(node)
                && !self.is_in_maintenance(node, self.order.now)
                && !self.cannot_run(node, id)
                && holds.nodes.allows(self.name_of(node))
        };
        let mut nodes = 0;
        for line in self.order.lines_of(id) {
            let may_grow = holds.nodes.only.is_empty() && self.order.policy.allows_new_nodes(asked);
            if may_grow && !self.sizes_on_demand(line.queue).is_empty() {
                nodes = most * each;
            }
            for choice in 0..asked.constraint.choices() {
                let all = self.nodes_of(line.queue).inspect(|_| *looks = looks.saturating_sub(1));
                let allowed = all.filter(|node| self.order.policy.allows(asked, choice, self.name_of(*node)));
                nodes = nodes.max(allowed.filter(|node| suits(*node)).take(most * each).count());
            }
        }
        Some((nodes / each).max(1) as u32)
    }

    /// Makes an array that waits for all its nodes request as many lanes as are possible.
    pub(super) fn fit_lanes(&mut self, now: Tick, id: JobId, looks: &mut u32, out: &mut Vec<Action>) {
        let before = self.durable.jobs.get(&id).map_or(0, |kept| kept.wants.policy().array_lanes);
        let waits = |held: &super::durable::Allocation| held.began.is_none() && held.holds.is_empty();
        if before == 0 || !self.durable.allocations.get(&id).is_some_and(waits) {
            return;
        }
        self.wake(now, id, out);
        let Some(lanes) = self.possible_lanes(id, looks).filter(|lanes| *lanes != before) else { return };
        let ticket = &self.durable.jobs[&id].wants.ticket;
        let cores = (ticket.cores / before).saturating_mul(lanes);
        let change = Change {
            ticket: Some(Ticket { cores, cores_min: cores, ..ticket.clone() }),
            policy: Some(Box::new(PolicyChange { array_lanes: Some(lanes), ..PolicyChange::default() })),
            ..Change::default()
        };
        self.commit(ClusterRecord::Changed { job: id, change: Box::new(change) }, out);
        // The job's backfill reservation is for the old number of nodes.
        self.order.reserved_before.retain(|it| it.by != id);
        self.hungry.touch(id);
    }

    /// Whether an array runs in fewer lanes than it would get if it waited for nodes again.
    pub(super) fn could_add_lanes(&self, id: JobId) -> bool {
        let lanes = self.lanes(id);
        self.awake_job(id).is_some_and(|job| lanes < job.spec().options.ranks)
            && self.possible_lanes(id, &mut 0).is_some_and(|possible| possible > lanes)
    }
}

#[cfg(test)]
#[path = "lanes_tests.rs"]
mod tests;
