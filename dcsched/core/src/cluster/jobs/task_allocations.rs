//! Arrays whose tasks each get an allocation of their own, of any shape. The array's state machine sees one core of each
//! allocation as a node share, launches a task there, and releases the share when the task ends. The allocation lasts
//! until the task's steps and other jobs have ended too. docs/design/cluster-states.md has the table.

use super::allocation::STOPPED_BY_SIGTERM;
use super::step::script_subtask;
use crate::cluster::Allocations;
use crate::cluster::Jobs;
use crate::cluster::Tables;
use crate::cluster::jobs::allocation;
use crate::cluster::occupancy::end;
use crate::cluster::request::Request;
use crate::cluster::scheduling::backfill;
use crate::cluster::scheduling::placement::PlacementResult;
use crate::cluster::state::node_shares::NodeShare;
use crate::cluster::{Cluster, ClusterAction, JobId, NodeId};
use dc_job::core_pool::RankPlacement;
use dc_job::job::JobEvent;
use dc_job::node_pool::NodeCorePool;
use dc_job::slots::NodeShareSpec;
use dc_model::cluster::node::HeldAttempt;
use dc_model::cluster::{ClusterRecord, NodeHolding};
use dc_model::syntax::hostlist;
use dc_model::{JobUuid, SubtaskId, Tick};
use std::collections::{BTreeMap, BTreeSet};

const SIGKILL: u8 = 9;

/// An array, and a number that no other allocation of a task has had.
type TaskAllocationKey = (JobId, u32);

#[derive(Default, Debug)]
pub(crate) struct TaskAllocation {
    /// The task's script runs on the first.
    pub holdings: Vec<NodeHolding>,
    /// The pools of the task's steps and other jobs. Nodes that are away have none.
    pub pools: BTreeMap<NodeId, NodeCorePool>,
    /// `None` until a task is launched, and once that task runs again elsewhere.
    pub subtask: Option<SubtaskId>,
    /// The array's node share for the script; `None` after a restart, until the task is adopted.
    pub script_share: Option<u32>,
    /// The unfinished jobs that the task has submitted.
    pub jobs: BTreeSet<JobId>,
    /// Once the task has ended: the journal's sequence number at that time. Accounting looks up a task's nodes when its
    /// end is written, so the allocation lasts until that is durable.
    end_seq: Option<u64>,
}

impl TaskAllocation {
    /// Whether the task has ended, and the allocation only waits for the journal or for the task's jobs.
    pub fn is_ending(&self) -> bool {
        self.end_seq.is_some()
    }
}

#[derive(Default, Debug)]
pub(crate) struct TaskAllocations {
    all: BTreeMap<TaskAllocationKey, TaskAllocation>,
    by_subtask: BTreeMap<(JobId, SubtaskId), TaskAllocationKey>,
    by_inner_job: BTreeMap<JobId, TaskAllocationKey>,
    /// Arrays with allocations that wait for the journal.
    pub awaiting_sync: BTreeSet<JobId>,
    last_number: u32,
}

impl TaskAllocations {
    /// The allocations that the journal has. They get their cores on a node when it registers.
    pub fn recover(journalled: &BTreeMap<(JobId, SubtaskId), Vec<NodeHolding>>) -> Self {
        let mut recovered = Self::default();
        for (&(array, subtask), holdings) in journalled {
            let key = recovered.add(array, holdings.clone());
            recovered.bind(key, subtask);
        }
        recovered
    }

    fn add(&mut self, array: JobId, holdings: Vec<NodeHolding>) -> TaskAllocationKey {
        self.last_number = self.last_number.wrapping_add(1);
        self.all.insert((array, self.last_number), TaskAllocation { holdings, ..TaskAllocation::default() });
        (array, self.last_number)
    }

    /// Makes an allocation that of a task. Returns the task that had it before, if that is another.
    fn bind(&mut self, key: TaskAllocationKey, subtask: SubtaskId) -> Option<SubtaskId> {
        if let Some(old) = self.by_subtask.insert((key.0, subtask), key) {
            self.all.entry(old).and_modify(|old| old.subtask = None);
        }
        let before = self.all.get_mut(&key)?.subtask.replace(subtask)?;
        self.by_subtask.remove(&(key.0, before));
        Some(before)
    }

    pub fn entries_of(&self, array: JobId) -> impl Iterator<Item = (u32, &TaskAllocation)> {
        self.all.range((array, 0)..=(array, u32::MAX)).map(|(key, task)| (key.1, task))
    }

    pub fn of_array(&self, array: JobId) -> impl Iterator<Item = &TaskAllocation> {
        self.entries_of(array).map(|(_, task)| task)
    }

    pub fn of_subtask(&self, array: JobId, subtask: SubtaskId) -> Option<&TaskAllocation> {
        self.all.get(self.by_subtask.get(&(array, subtask))?)
    }

    pub fn has_any_of(&self, array: JobId) -> bool {
        !self.all.is_empty() && self.of_array(array).next().is_some()
    }

    pub fn arrays(&self) -> BTreeSet<JobId> {
        self.all.keys().map(|key| key.0).collect()
    }

    pub fn of_inner_job(&self, id: JobId) -> Option<&TaskAllocation> {
        self.all.get(self.by_inner_job.get(&id)?)
    }

    pub fn of_inner_job_mut(&mut self, id: JobId) -> Option<&mut TaskAllocation> {
        self.all.get_mut(self.by_inner_job.get(&id)?)
    }

    /// Removes the pools on a node, and returns each with its array.
    pub fn take_pools_on(&mut self, node: NodeId) -> Vec<(JobId, NodeCorePool)> {
        self.all.iter_mut().filter_map(|(key, task)| Some((key.0, task.pools.remove(&node)?))).collect()
    }
}

impl Jobs<'_> {
    pub(crate) fn has_task_allocations(self, id: JobId) -> bool {
        self.durable.jobs.get(&id).is_some_and(|entry| entry.resource_request.has_task_allocations())
    }
}

impl<'a> Allocations<'a> {
    fn task_allocation_key(self, array: JobId, index: Option<u32>) -> Option<TaskAllocationKey> {
        self.tables.allocations.tasks.by_subtask.first_key_value()?;
        let subtask = script_subtask(self.tables.jobs().get(array)?.job()?, index)?;
        self.tables.allocations.tasks.by_subtask.get(&(array, subtask)).copied()
    }

    /// The allocation of the array's task with this index.
    pub(crate) fn task_allocation(self, array: JobId, index: Option<u32>) -> Option<&'a TaskAllocation> {
        self.tables.allocations.tasks.all.get(&self.task_allocation_key(array, index)?)
    }
}

fn carve_task_cores(tables: &mut Tables, key: TaskAllocationKey, node: NodeId) {
    let task = tables.allocations.tasks.all.get(&key).filter(|task| !task.pools.contains_key(&node));
    let Some(held) = task.and_then(|task| task.holdings.iter().find(|it| it.node == node)).cloned() else {
        return;
    };
    if let Some(pool) =
        allocation::carve_from_node(tables, key.0, node, (&held.cpus, held.devices, held.share.mem_bytes))
    {
        tables.allocations.tasks.all.entry(key).and_modify(|task| _ = task.pools.insert(node, pool));
    }
}

/// Gives tasks back their cores on a node that has just registered.
pub(crate) fn restore_task_cores(tables: &mut Tables, node: NodeId) {
    for key in tables.allocations.tasks.all.keys().copied().collect::<Vec<_>>() {
        carve_task_cores(tables, key, node);
    }
}

/// Adds the node share for a task's script to its array. Returns the share's number and the events for the array.
fn add_script_share(tables: &mut Tables, now: Tick, key: TaskAllocationKey) -> Option<(u32, Vec<JobEvent>)> {
    let task = tables.allocations.tasks.all.get_mut(&key)?;
    let node = task.holdings.first()?.node;
    let pool = task.pools.get(&node)?;
    let core = pool.carved_cores().get(..1)?;
    let (topology, live) = (pool.sub_topology(core)?, tables.jobs.live.get_mut(&key.0)?);
    let node_share = live.node_shares.add(NodeShare::new(node, core, 0, 0));
    task.script_share = Some(node_share);
    live.first_cores_at.get_or_insert(now);
    live.peak_cores = live.peak_cores.max(live.node_shares.cores());
    let spec = NodeShareSpec { node_share, node, ..NodeShareSpec::whole_machine(&topology, None) };
    let window =
        live.grant_window.set_slots(live.node_shares.cores()).map(|grants| JobEvent::GrantWindow { grants });
    Some((node_share, [JobEvent::NodeShareJoined(Box::new(spec))].into_iter().chain(window).collect()))
}

/// Journals the allocation in which a task is launched, and widens the placement of its script to what the
/// allocation has on that node.
pub(crate) fn on_task_launch(
    tables: &mut Tables,
    (array, subtask): (JobId, SubtaskId),
    placement: &mut RankPlacement,
    out: &mut Vec<ClusterAction>,
) {
    let is_its = |(_, task): &(u32, &TaskAllocation)| task.script_share == Some(placement.node_share);
    let Some((number, task)) = tables.allocations.tasks.entries_of(array).find(is_its) else { return };
    let holdings = task.holdings.clone();
    let cpus = if placement.cpus.is_empty() { &mut placement.allowed_cpus } else { &mut placement.cpus };
    (*cpus, placement.devices, placement.numa) =
        (holdings[0].cpus.clone(), holdings[0].devices.clone(), None);
    placement.threads = task.pools.get(&placement.node).map_or(1, NodeCorePool::carved_core_count);
    if let Some(subtask) = tables.allocations.tasks.bind((array, number), subtask) {
        tables.commit_record(ClusterRecord::TaskHolds { job: array, subtask, holdings: Vec::new() }, out);
    }
    tables.commit_record(ClusterRecord::TaskHolds { job: array, subtask, holdings }, out);
    tables.journal.request_sync(out);
}

/// Takes up a task that has run since before the scheduler's restart. Without its allocation it is killed.
pub(crate) fn adopt_task(
    tables: &mut Tables,
    now: Tick,
    array: JobId,
    (node, uuid): (NodeId, JobUuid),
    &HeldAttempt { subtask, attempt, rank, .. }: &HeldAttempt,
    out: &mut Vec<ClusterAction>,
) -> Vec<Request> {
    let mut requests = Vec::new();
    let key = tables.allocations.tasks.by_subtask.get(&(array, subtask)).copied();
    let key = key.filter(|key| tables.allocations.tasks.all[key].holdings[0].node == node);
    let Some((node_share, mut events)) = key.and_then(|key| add_script_share(tables, now, key)) else {
        out.push(ClusterAction::Stop { node, job: uuid, subtask, attempt, signal: SIGKILL });
        return requests;
    };
    events.push(JobEvent::NodeWithdrawn { node, is_withdrawn: true });
    events.push(JobEvent::Adopted { subtask, attempt, rank, node_share, cores: vec![0] });
    requests.push(Request::RecordJobStart(array));
    requests.push(Request::step(array, events));
    requests.push(Request::RecordSuccessfulStart(array));
    requests
}

/// Adds a step, or another job of a task, to the task's allocation.
pub(crate) fn enter_task_allocation(tables: &mut Tables, id: JobId) {
    let Some(request) = tables.durable.jobs.get(&id).map(|entry| &entry.resource_request) else { return };
    if let Some(key) = request
        .allocation
        .and_then(|array| tables.allocations().task_allocation_key(array, request.parent_task()))
    {
        tables.allocations.tasks.by_inner_job.insert(id, key);
        tables.allocations.tasks.all.entry(key).and_modify(|task| _ = task.jobs.insert(id));
    }
}

/// Removes an ended job from its task's allocation. Returns the job whose tasks' allocations may end with it.
pub(crate) fn leave_task_allocation(tables: &mut Tables, id: JobId) -> JobId {
    tables.allocations.tasks.of_inner_job_mut(id).map(|task| task.jobs.remove(&id));
    tables.allocations.tasks.by_inner_job.remove(&id).map_or(id, |key| key.0)
}

fn end_task_allocation(
    tables: &mut Tables,
    key @ (array, _): TaskAllocationKey,
    out: &mut Vec<ClusterAction>,
) {
    let Some(task) = tables.allocations.tasks.all.remove(&key) else { return };
    if let Some(subtask) = task.subtask {
        tables.allocations.tasks.by_subtask.remove(&(array, subtask));
        tables.commit_record(ClusterRecord::TaskHolds { job: array, subtask, holdings: Vec::new() }, out);
    }
    for (node, pool) in task.pools {
        end::give_back_to_node(tables, array, node, pool.carved_cores(), pool.memory_bytes());
        if tables.allocations().allocation_cores_on(array, node) == 0 {
            tables.remove_job_from_node(array, node);
        }
        tables.update_free_node(node);
    }
    tables.jobs.pending.mark_changed(array);
    tables.pass.is_due = true;
}

impl Cluster {
    /// Gives an allocation to as many of an array's waiting tasks as fit, and reserves nodes for the next.
    pub(crate) fn place_array_tasks(
        &mut self,
        now: Tick,
        id: JobId,
        scan_budget: &mut u32,
        out: &mut Vec<ClusterAction>,
    ) -> PlacementResult {
        let Some(demand) = self.tables.placement().shape_demand(id) else { return PlacementResult::NoFit };
        let waiting = self.tables.jobs.live.get(&id).map_or(0, |live| live.core_demand().cores);
        for placed in 0..waiting.min(self.tables.pass.eligibility.map_or(u64::MAX, |it| it.runs_left)) {
            let Some(shape) = self.tables.placement().shape_on_free_nodes(id, &demand, scan_budget) else {
                backfill::reserve_shape_for_backfill(&mut self.tables, id, demand);
                return if placed > 0 { PlacementResult::Placed } else { PlacementResult::NeedsReservation };
            };
            let mut holdings = self.tables.placement().pick_holdings(id, &demand, &shape);
            holdings.sort_by_key(|it| hostlist::natural_sort_key(self.tables.nodes().node_name(it.node)));
            let key = self.tables.allocations.tasks.add(id, holdings);
            shape.iter().for_each(|it| carve_task_cores(&mut self.tables, key, it.node));
            let joined = add_script_share(&mut self.tables, now, key);
            self.step_job_with_events(now, id, joined.into_iter().flat_map(|(_, events)| events), out);
        }
        PlacementResult::Placed
    }

    /// Ends the allocations of an array's tasks in which nothing runs any more.
    pub(crate) fn release_task_allocations(&mut self, now: Tick, array: JobId, out: &mut Vec<ClusterAction>) {
        if !self.tables.allocations.tasks.has_any_of(array) {
            return;
        }
        let live = self.tables.jobs.live.get(&array).filter(|live| live.ended_at.is_none());
        let has_script = |task: &TaskAllocation| {
            let is_unreported = || {
                let (job, subtask) = (live?.job.as_ref()?, task.subtask?);
                Some(job.is_unreported(subtask, job.durable().subtasks.get(subtask.index())?.attempt))
            };
            match task.script_share {
                Some(share) => live.is_some_and(|live| live.node_shares.node_of(share).is_some()),
                None => is_unreported() == Some(true),
            }
        };
        let over = self.tables.allocations.tasks.entries_of(array).filter(|(_, task)| !has_script(task));
        let over: Vec<_> = over.map(|(number, task)| (number, task.jobs.clone())).collect();
        for (number, jobs) in over {
            let Some(task) = self.tables.allocations.tasks.all.get_mut(&(array, number)) else { continue };
            if task.subtask.is_some()
                && !self.tables.journal.is_durable(*task.end_seq.get_or_insert(self.tables.journal.seq()))
            {
                self.tables.allocations.tasks.awaiting_sync.insert(array);
                self.tables.journal.request_sync(out);
            } else if jobs.is_empty() {
                end_task_allocation(&mut self.tables, (array, number), out);
            }
            // Most were stopped with the record of their task's end.
            for job in jobs {
                if !self.tables.jobs().is_being_stopped(job) {
                    self.stop_job(
                        now,
                        job,
                        STOPPED_BY_SIGTERM,
                        format!("its task of array {array} has ended"),
                        out,
                    );
                }
            }
        }
    }
}
