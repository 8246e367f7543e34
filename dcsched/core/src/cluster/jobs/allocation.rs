//! Allocations that users ask for: cores, memory and devices on several nodes, held until they are released
//! or their time limit ends, whether anything runs there or not. An allocation gets all its nodes at once, or
//! nothing. Jobs that are submitted into it take their cores from it, one after another or at the same time;
//! every other job takes them from the cluster. docs/design/cluster-states.md has the table.

use crate::cluster::Admission;
use crate::cluster::Allocations;
use crate::cluster::Jobs;
use crate::cluster::Tables;
use crate::cluster::jobs::step;
use crate::cluster::jobs::task_allocations;
use crate::cluster::occupancy::begin;
use crate::cluster::occupancy::end;
use crate::cluster::request::Request;
use crate::cluster::scheduling::backfill;
use crate::cluster::scheduling::eligibility;
use crate::cluster::state::resource_amount::ResourceAmount;
use crate::cluster::{AllocationSubmission, ClientRequestId, Cluster, ClusterAction, JobId, NodeId};
use dc_job::node_pool::NodeCorePool;
use dc_model::cluster::{AllocationRequest, ClusterRecord, NodeHolding, ResourceRequest};
use dc_model::{CpuSet, GresDevice, StopReason, Tick, exit};
use std::collections::{BTreeMap, BTreeSet};

/// Stop reason for the jobs of a released allocation: as by SIGTERM.
pub(crate) const STOPPED_BY_SIGTERM: StopReason = StopReason::Signal(15);

/// Live state of an allocation.
#[derive(Clone, Default, Debug)]
pub(crate) struct LiveAllocation {
    /// The allocation's core pool on each node. Lost nodes have no entry.
    pub pools: BTreeMap<NodeId, NodeCorePool>,
    /// A second pool of the same cores for the allocation's script, so that the script's cores stay free for its steps.
    script_pools: BTreeMap<NodeId, NodeCorePool>,
    /// Unfinished jobs in the allocation.
    pub jobs: BTreeSet<JobId>,
}

/// The live state of all that runs inside scripts.
#[derive(Default, Debug)]
pub(crate) struct AllocationTable {
    pub live: BTreeMap<JobId, LiveAllocation>,
    pub tasks: super::task_allocations::TaskAllocations,
    pub steps: super::step::StepTracker,
    /// Gather jobs, keyed by the job whose results they collect.
    pub gathers: BTreeMap<JobId, super::gather::GatherJob>,
    pub early_gathers: super::early_gather::EarlyGathers,
}

impl Jobs<'_> {
    /// The allocation that a job runs in. A script's allocation has the script's job number.
    pub(crate) fn allocation_of(self, id: JobId) -> Option<JobId> {
        let request = &self.durable.jobs.get(&id)?.resource_request;
        if request.own_allocation.is_some() { Some(id) } else { request.allocation }
    }

    /// Whether a job runs in a script's allocation.
    pub(crate) fn is_step(self, id: JobId) -> bool {
        self.allocation_of(id).is_some_and(|outer| outer != id && self.durable.jobs.contains_key(&outer))
    }

    /// Whether `id` is an allocation that waits for nodes.
    pub(crate) fn is_waiting_for_nodes(self, id: JobId) -> bool {
        self.durable.allocations.get(&id).is_some_and(|allocation| allocation.missing_node_count() > 0)
    }

    /// The memory that a script needs on each node, or another job for one subtask.
    pub(crate) fn requested_memory_bytes(self, id: JobId) -> u64 {
        let decoded =
            self.jobs.live.get(&id).filter(|live| live.job.is_some() && !self.is_waiting_for_nodes(id));
        let submitted =
            || self.durable.jobs.get(&id).map_or(0, |entry| entry.resource_request.scheduling.mem_bytes);
        decoded.map_or_else(submitted, |live| live.mem_bytes_max)
    }
}

impl<'a> Allocations<'a> {
    /// The core pools, by node, from which a job in an allocation takes its cores.
    pub(crate) fn allocation_pools(
        self,
        id: JobId,
        allocation: JobId,
    ) -> Option<&'a BTreeMap<NodeId, NodeCorePool>> {
        if let Some(own) = self.step_pools_key(id) {
            return self.tables.allocations.steps.pools.get(&own);
        }
        if let Some(task) = self.tables.allocations.tasks.of_inner_job(id) {
            return Some(&task.pools);
        }
        let Some(live) = self.tables.allocations.live.get(&allocation) else {
            return self.tables.allocations.gathers.get(&allocation).map(|gather| &gather.pools);
        };
        Some(if id == allocation { &live.script_pools } else { &live.pools })
    }

    /// Cores and memory in bytes that an allocation holds on each of its nodes, or on those of an array's task; empty
    /// while one of its nodes is away.
    pub(crate) fn allocation_node_sizes(self, allocation: JobId, task: Option<u32>) -> Vec<(u32, u64)> {
        if let Some(task) = self.task_allocation(allocation, task) {
            let pools = task.pools.values().filter(|_| task.pools.len() == task.holdings.len());
            return pools.map(|cores| (cores.carved_core_count(), cores.memory_bytes())).collect();
        }
        let held = self
            .tables
            .durable
            .allocations
            .get(&allocation)
            .map_or(0, |held| held.cpus_by_node.len() + held.missing_node_count());
        let live = self.tables.allocations.live.get(&allocation).filter(|live| live.pools.len() == held);
        let pools = live.into_iter().flat_map(|live| &live.pools);
        let pools = pools.filter(|(node, _)| self.task_has_node(allocation, task, **node));
        pools.map(|(_, cores)| (cores.carved_core_count(), cores.memory_bytes())).collect()
    }

    /// The pool on a node that a job takes cores from: its allocation's, or the node's own.
    pub(crate) fn core_pool_for_job(self, id: JobId, node: NodeId) -> Option<&'a NodeCorePool> {
        match self.tables.jobs().allocation_of(id) {
            Some(allocation) => self.allocation_pools(id, allocation)?.get(&node),
            None => self.tables.nodes.live.get(&node).map(|node| &node.cores),
        }
    }

    /// Whether a job takes its cores from an allocation. False for a script whose own allocation still waits for nodes.
    pub(crate) fn is_inside_allocation(self, id: JobId) -> bool {
        self.tables.jobs().allocation_of(id).is_some_and(|allocation| {
            allocation != id || !self.tables.jobs().is_waiting_for_nodes(id) || self.is_moving_placeholder(id)
        })
    }

    /// Whether `id` is a running allocation that has lost nodes.
    pub(crate) fn needs_replacement_node(self, id: JobId) -> bool {
        self.tables
            .durable
            .allocations
            .get(&id)
            .is_some_and(|it| it.started_at.is_some() && it.missing_node_count() > 0)
    }

    fn is_past_time_limit(self, now: Tick, id: JobId) -> bool {
        self.tables
            .durable
            .allocations
            .get(&id)
            .and_then(|held| held.time_limit_deadline())
            .is_some_and(|due| due <= now)
    }
}

impl Admission<'_> {
    /// Checks that the allocation exists, belongs to this user and is not being freed. A script that awaits its rerun
    /// accepts no job either: a late job of its last run would run beside the next.
    pub(crate) fn check_allocation_accepts_jobs(self, id: JobId, uid: u32) -> Result<(), String> {
        // After a crash of the scheduler, a rerun may have started without a record of its launch.
        let is_between_runs = || {
            self.tables.jobs().awaits_rerun(id)
                && self.tables.jobs().get(id).and_then(|view| view.job()).is_none_or(|job| job.is_idle())
        };
        match self.tables.durable.allocations.get(&id) {
            Some(allocation) if allocation.uid != uid => Err(format!(
                "allocation {id} is another user's: unset DC_ALLOCATION to submit a job of its own"
            )),
            Some(allocation)
                if !allocation.is_freed
                    && !self.tables.jobs().is_being_requeued(id)
                    && !is_between_runs() =>
            {
                Ok(())
            }
            None if self
                .tables
                .jobs()
                .get(id)
                .is_some_and(|it| it.uid() == uid && it.resource_request().has_task_allocations()) =>
            {
                Ok(())
            }
            _ => Err(format!(
                "there is no allocation {id} any more: its script has ended; unset DC_ALLOCATION to submit a job of its own"
            )),
        }
    }
}

impl Tables {
    pub(crate) fn core_pool_for_job_mut(&mut self, id: JobId, node: NodeId) -> Option<&mut NodeCorePool> {
        if let Some(own) = self.allocations().step_pools_key(id) {
            return self.allocations.steps.pools.get_mut(&own)?.get_mut(&node);
        }
        if self.allocations.tasks.of_inner_job(id).is_some() {
            return self.allocations.tasks.of_inner_job_mut(id)?.pools.get_mut(&node);
        }
        match self.jobs().allocation_of(id) {
            // The core of a task's script is one of the task's allocation.
            None if self.jobs().has_task_allocations(id) => None,
            Some(allocation) => {
                let Some(live) = self.allocations.live.get_mut(&allocation) else {
                    return self.allocations.gathers.get_mut(&allocation)?.pools.get_mut(&node);
                };
                if id == allocation { &mut live.script_pools } else { &mut live.pools }.get_mut(&node)
            }
            None => self.nodes.live.get_mut(&node).map(|node| &mut node.cores),
        }
    }

    pub(crate) fn set_allocation_deadline(&mut self, id: JobId) {
        let Some(allocation) = self.durable.allocations.get(&id).filter(|it| !it.is_freed) else { return };
        if let Some(due) = allocation.time_limit_deadline() {
            self.jobs.deadlines.insert((due, id));
        }
    }

    /// Removes a job from a node on which it has no cores left.
    pub(crate) fn remove_job_from_node(&mut self, id: JobId, node: NodeId) {
        let holds = self.allocations().allocation_cores_on(id, node) > 0;
        let Some(node) = self.nodes.live.get_mut(&node) else { return };
        node.stop_signals.remove(&id);
        if !holds {
            node.jobs.remove(&id);
        }
    }
}

/// Creates an allocation, or answers with the existing allocation that has the same idempotency key.
pub(crate) fn on_allocate(
    tables: &mut Tables,
    request: ClientRequestId,
    asked: AllocationSubmission,
    out: &mut Vec<ClusterAction>,
) -> Option<JobId> {
    let AllocationSubmission { key, uid, request: resource_request } = asked;
    let mut known = tables.durable.allocations.iter();
    if let Some((id, _)) = known.find(|(_, allocation)| (allocation.uid, allocation.key) == (uid, key)) {
        return Some(*id);
    }
    let refused = |text: String| ClusterAction::Refused { request, status: exit::DC_ERROR, text };
    if !tables.journal.has_disk_space() {
        out.push(refused("the scheduler's disk is full: try again later".to_owned()));
        return None;
    }
    // It may wait for nodes to join, but one of those that are known must be large enough.
    let mut one_node = AllocationRequest::clone(&resource_request);
    one_node.nodes.nodes_min = 1;
    let as_job = ResourceRequest { own_allocation: Some(one_node.into()), ..ResourceRequest::default() };
    if let Some(Err(text)) = tables
        .admission()
        .submitted_demand(&as_job, 0)
        .map(|it| tables.admission().shape_on_idle_nodes(&as_job, &it, 0))
    {
        out.push(refused(text));
        return None;
    }
    let allocation = tables.durable.last_job + 1;
    tables.commit_record(ClusterRecord::Allocation { allocation, key, uid, resource_request }, out);

    tables.allocations.live.insert(allocation, LiveAllocation::default());
    tables.jobs.pending.insert(allocation);
    tables.pass.is_due = true;
    tables.journal.request_sync(out);
    Some(allocation)
}

/// Gives an allocation all its nodes if they are free at once, else reserves nodes for it. Returns whether it got
/// them.
pub(crate) fn place_allocation(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    scan_budget: &mut u32,
    out: &mut Vec<ClusterAction>,
) -> bool {
    let Some(allocation) = tables.durable.allocations.get(&id) else { return true };
    let (count, has_started) = (allocation.missing_node_count(), allocation.started_at.is_some());
    if count == 0 || tables.durable.jobs.get(&id).is_some_and(|script| script.end.is_some()) {
        dequeue_allocation(tables, id);
        return true;
    }
    if tables.jobs().has_lost_client(id) {
        return false;
    }
    let node_count = has_started.then(|| allocation.node_count() as u32);
    let Some(demand) = tables.placement().shape_demand(id) else { return false };
    let shape = tables
        .placement()
        .shape_on_free_nodes(id, &demand, scan_budget)
        .filter(|_| !tables.jobs().is_client_absent(id));
    let Some(shape) = shape else {
        backfill::reserve_shape_for_backfill(tables, id, demand);
        return false;
    };
    let had = tables.jobs().allocation_cpus(id).map_or(0, |held| held.len() as u32);
    for NodeHolding { node, cpus, devices, mut share } in
        tables.placement().pick_holdings(id, &demand, &shape)
    {
        share.node_count = node_count.unwrap_or(had + share.node_count);
        tables.commit_record(
            ClusterRecord::AllocationHolds { allocation: id, node, cpus, devices, share: Some(share) },
            out,
        );
        carve_allocation_cores(tables, id, node);
    }
    dequeue_allocation(tables, id);
    tables.journal.request_sync(out);
    if has_started {
        // The allocation has only replaced a failed node, which its jobs may be waiting for.
        tables.pass.is_due = true;
        return true;
    }
    tables.commit_record(ClusterRecord::AllocationBegan { allocation: id, at: now }, out);
    tables.set_allocation_deadline(id);
    out.push(ClusterAction::AllocationGranted { allocation: id });
    true
}

/// Takes an allocation out of the pending jobs, unless its script still needs cores.
fn dequeue_allocation(tables: &mut Tables, id: JobId) {
    if tables.jobs.live.get(&id).is_none_or(|live| !live.needs_cores) {
        tables.jobs.pending.remove(&id);
    }
}

/// Takes the cores that an allocation holds out of the node's pool.
fn carve_allocation_cores(tables: &mut Tables, id: JobId, node_id: NodeId) {
    let Some(held) = tables.durable.allocations.get(&id) else { return };
    let Some(cpus) = held.cpus_by_node.get(&node_id).cloned() else { return };
    if tables.allocations.live.get(&id).is_none_or(|live| live.pools.contains_key(&node_id)) {
        return;
    }
    let devices = held.devices.get(&node_id).cloned().unwrap_or_default();
    let mem_bytes = held.shares.get(&node_id).map(|share| share.mem_bytes).or_else(|| {
        // An earlier release held the cores' share, and let the script use what it had asked for.
        let pool = &tables.nodes.live.get(&node_id)?.cores;
        let asked =
            tables.durable.jobs.get(&id).map_or(0, |entry| entry.resource_request.scheduling.mem_bytes);
        Some(pool.memory_share(pool.cores_with_cpus(&cpus).len() as u32).max(asked))
    });
    let Some(carved) = carve_from_node(tables, id, node_id, (&cpus, devices, mem_bytes.unwrap_or(0))) else {
        return;
    };
    let (Some(live), Some(node)) = (tables.allocations.live.get_mut(&id), tables.nodes.live.get(&node_id))
    else {
        return;
    };
    if tables.durable.jobs.contains_key(&id) {
        // The script's memory is a limit, and is not counted a second time.
        live.script_pools.insert(node_id, carved.with_memory(node.cores.memory_bytes()));
    }
    live.pools.insert(node_id, carved);
    begin::occupy_for_allocation(tables, id, node_id);
}

/// Returns an allocation's cores to a node, if it has any there.
fn release_allocation_node(tables: &mut Tables, id: JobId, node: NodeId) {
    let Some(live) = tables.allocations.live.get_mut(&id) else { return };
    live.script_pools.remove(&node);
    let Some(pool) = live.pools.remove(&node) else { return };
    end::give_back_to_node(tables, id, node, pool.carved_cores(), pool.memory_bytes());
    tables.nodes.live.entry(node).and_modify(|there| _ = there.jobs.remove(&id));
    tables.jobs.pending.mark_changed(id);
    tables.update_free_node(node);
}

/// Takes CPUs, devices and memory out of a node's pool, and returns them as a pool of their own.
pub(crate) fn carve_from_node(
    tables: &mut Tables,
    id: JobId,
    node_id: NodeId,
    (cpus, devices, mem_bytes): (&CpuSet, Vec<GresDevice>, u64),
) -> Option<NodeCorePool> {
    let node = tables.nodes.live.get_mut(&node_id)?;
    let mut cores = node.cores.cores_with_cpus(cpus);
    cores.retain(|core| node.cores.are_free(&[*core]));
    if cores.is_empty() {
        return None;
    }
    node.cores.device_pool.assign_with_cores(&cores, devices);
    let carved = node.cores.carve_with_memory(&cores, mem_bytes);
    node.jobs.insert(id);
    tables.jobs.pending.mark_changed(id);
    eligibility::track_taken_resources(tables, node_id, &ResourceAmount::from_carved_pool(&carved));
    tables.update_free_node(node_id);
    Some(carved)
}

/// Gives allocations back their cores on a node that has just registered with all cores free, before any job can
/// take them.
pub(crate) fn restore_allocation_cores(tables: &mut Tables, node: NodeId) {
    let holders = tables.durable.allocations.iter().filter(|(_, held)| held.cpus_by_node.contains_key(&node));
    for id in holders.map(|(id, _)| *id).collect::<Vec<_>>() {
        carve_allocation_cores(tables, id, node);
    }
    task_allocations::restore_task_cores(tables, node);
    tables.pass.is_due = true;
}

/// Drops allocations' cores on a node that is lost or whose cores have changed. Jobs have already lost their shares
/// there.
pub(crate) fn drop_allocation_cores(tables: &mut Tables, node_id: NodeId) {
    let holders = tables.allocations.live.iter().filter(|(_, live)| live.pools.contains_key(&node_id));
    for id in holders.map(|(id, _)| *id).collect::<Vec<_>>() {
        release_allocation_node(tables, id, node_id);
    }
    let Some(node) = tables.nodes.live.get_mut(&node_id) else { return };
    for (array, pool) in tables.allocations.tasks.take_pools_on(node_id) {
        node.cores.merge_carved_pool(&pool);
        node.jobs.remove(&array);
        tables.jobs.pending.mark_changed(array);
    }
    tables.update_free_node(node_id);
}

/// Makes a script's allocation wait for another node in place of a failed one, unless one of its jobs still runs
/// there.
pub(crate) fn request_replacement_node(
    tables: &mut Tables,
    id: JobId,
    node: NodeId,
    out: &mut Vec<ClusterAction>,
) {
    let is_held = tables.jobs().allocation_cpus(id).is_some_and(|holds| holds.contains_key(&node));
    let is_there =
        |job: &JobId| tables.jobs.live.get(job).is_some_and(|live| live.node_shares.cores_on(node) > 0);
    if !is_held || tables.allocations.live.get(&id).is_none_or(|live| live.jobs.iter().any(is_there)) {
        return;
    }
    release_allocation_node(tables, id, node);
    tables.commit_record(ClusterRecord::AllocationDrops { allocation: id, node }, out);
    tables.jobs.pending.insert(id);
    tables.queue_index.incomplete_allocations.insert(id);
    tables.update_free_node(node);
    tables.pass.is_due = true;
}

/// Restores allocations from the journal after a scheduler restart. They get their cores on a node when it
/// registers.
pub(crate) fn recover_allocations(tables: &mut Tables) {
    for id in tables.durable.allocations.keys().copied().collect::<Vec<_>>() {
        tables.allocations.live.insert(id, LiveAllocation::default());
        tables.set_allocation_deadline(id);
        if tables.jobs().is_waiting_for_nodes(id) {
            tables.jobs.pending.insert(id);
        }
        if tables.allocations().needs_replacement_node(id) {
            tables.queue_index.incomplete_allocations.insert(id);
        }
    }
    tables.pass.is_due = true;
}

/// Ends an allocation at its time limit. The limit may have been extended since this deadline was set.
pub(crate) fn on_allocation_deadline(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    is_uncertain: bool,
    out: &mut Vec<ClusterAction>,
) -> Vec<Request> {
    let mut requests = Vec::new();
    if !tables.allocations().is_past_time_limit(now, id)
        || tables.jobs().is_being_requeued(id)
        || tables.jobs().continues_after_gap(id)
    {
        return requests;
    }
    if is_uncertain || tables.jobs().get(id).is_some_and(|it| it.job().is_none_or(|job| job.is_idle())) {
        tables.jobs.deadlines.insert((now + crate::cluster::nodes::outage::TIME_LIMIT_DEFERRAL_NS, id));
    } else {
        requests.extend(free_allocation(tables, id, StopReason::TimeLimit, out));
    }
    requests
}

/// Ends an allocation that is released or over its time limit: its jobs are stopped for this reason, and
/// its cores become free when the last of them has ended.
pub(crate) fn free_allocation(
    tables: &mut Tables,
    id: JobId,
    reason: StopReason,
    out: &mut Vec<ClusterAction>,
) -> Vec<Request> {
    let mut requests = Vec::new();
    if tables.durable.allocations.get(&id).is_none_or(|allocation| allocation.is_freed) {
        return requests;
    }
    tables.commit_record(ClusterRecord::AllocationFreed { allocation: id }, out);
    tables.jobs.pending.remove(&id);
    requests.extend(stop_allocation(tables, id, reason));
    requests
}

fn stop_allocation(tables: &mut Tables, id: JobId, reason: StopReason) -> Vec<Request> {
    let mut requests = Vec::new();
    let jobs = tables.allocations.live.get(&id).map_or_else(BTreeSet::new, |live| live.jobs.clone());
    for job in jobs {
        let why = match reason {
            StopReason::TimeLimit if job == id => "stopped at its time limit (-t)".to_owned(),
            _ => format!("its allocation {id} has ended"),
        };
        requests.push(Request::StopJob { job: job, reason: reason, why: why });
    }
    requests.push(Request::EndAllocationIfEmpty(id));
    requests
}

/// Adds a job to its allocation, which lasts until all its jobs have ended.
pub(crate) fn enter_allocation(tables: &mut Tables, job: JobId) {
    step::register_step(tables, job);
    task_allocations::enter_task_allocation(tables, job);
    let allocation = tables.jobs().allocation_of(job);
    if let Some(live) = allocation.and_then(|id| tables.allocations.live.get_mut(&id)) {
        live.jobs.insert(job);
    }
}

pub(crate) fn maybe_end_allocation(tables: &mut Tables, id: JobId, out: &mut Vec<ClusterAction>) {
    let is_freed = tables.durable.allocations.get(&id).is_some_and(|allocation| allocation.is_freed);
    if !is_freed || tables.allocations.live.get(&id).is_some_and(|live| !live.jobs.is_empty()) {
        return;
    }
    release_allocation_cores(tables, id);
    tables.allocations.live.remove(&id);
    tables.commit_record(ClusterRecord::AllocationEnded { allocation: id }, out);
    out.push(ClusterAction::AllocationEnded { allocation: id });
}

/// Returns an allocation's cores to their nodes, and removes its deadline.
pub(crate) fn release_allocation_cores(tables: &mut Tables, id: JobId) {
    if let Some(due) = tables
        .durable
        .allocations
        .get(&id)
        .and_then(crate::cluster::state::durable::AllocationEntry::time_limit_deadline)
    {
        tables.jobs.deadlines.remove(&(due, id));
    }
    let Some(live) = tables.allocations.live.get_mut(&id) else { return };
    live.script_pools.clear();
    tables.jobs.pending.mark_changed(id);
    for node in live.pools.keys().copied().collect::<Vec<_>>() {
        release_allocation_node(tables, id, node);
    }
    tables.pass.is_due = true;
}

impl Cluster {
    /// After a scheduler restart, continues to free the allocations that were being freed, and frees those whose job
    /// has ended.
    pub(crate) fn resume_freeing_allocations(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        let has_ended =
            |id: &JobId| self.tables.jobs.live.get(id).is_some_and(|live| live.ended_at.is_some());
        for id in self.tables.durable.allocations.keys().copied().filter(has_ended).collect::<Vec<_>>() {
            let requests = free_allocation(&mut self.tables, id, STOPPED_BY_SIGTERM, out);
            self.perform(now, requests, out);
        }
        let freed = self.tables.durable.allocations.iter().filter(|(_, allocation)| allocation.is_freed);
        for id in freed.map(|(id, _)| *id).collect::<Vec<_>>() {
            let reason = if self.tables.allocations().is_past_time_limit(now, id) {
                StopReason::TimeLimit
            } else {
                STOPPED_BY_SIGTERM
            };
            let requests = stop_allocation(&mut self.tables, id, reason);
            self.perform(now, requests, out);
        }
    }

    /// Removes an ended job from its allocation. The end of a script also frees the script's allocation.
    pub(crate) fn leave_allocation(&mut self, now: Tick, job: JobId, out: &mut Vec<ClusterAction>) {
        let requests = step::clean_up_steps(&mut self.tables, job);
        self.perform(now, requests, out);
        let array = task_allocations::leave_task_allocation(&mut self.tables, job);
        self.release_task_allocations(now, array, out);
        let Some(id) = self.tables.jobs().allocation_of(job) else { return };
        if let Some(live) = self.tables.allocations.live.get_mut(&id) {
            live.jobs.remove(&job);
        }
        self.dependencies.recheck_held_job(&self.tables, id);
        if id == job {
            let requests = free_allocation(&mut self.tables, id, STOPPED_BY_SIGTERM, out);
            self.perform(now, requests, out);
        }
        maybe_end_allocation(&mut self.tables, id, out);
    }
}

#[cfg(test)]
#[path = "allocation_tests.rs"]
mod tests;
