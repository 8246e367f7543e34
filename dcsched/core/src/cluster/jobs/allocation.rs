//! Allocations that users ask for: cores, memory and devices on several nodes, held until they are released
//! or their time limit ends, whether anything runs there or not. An allocation gets all its nodes at once, or
//! nothing. Jobs that are submitted into it take their cores from it, one after another or at the same time;
//! every other job takes them from the cluster. docs/design/cluster-states.md has the table.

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

impl Cluster {
    /// The core pools, by node, from which a job in an allocation takes its cores.
    pub(crate) fn allocation_pools(
        &self,
        id: JobId,
        allocation: JobId,
    ) -> Option<&BTreeMap<NodeId, NodeCorePool>> {
        if let Some(own) = self.step_pools_key(id) {
            return self.steps.pools.get(&own);
        }
        if let Some(task) = self.task_allocations.of_inner_job(id) {
            return Some(&task.pools);
        }
        let Some(live) = self.allocations.get(&allocation) else {
            return self.gathers.get(&allocation).map(|gather| &gather.pools);
        };
        Some(if id == allocation { &live.script_pools } else { &live.pools })
    }

    /// Cores and memory in bytes that an allocation holds on each of its nodes, or on those of an array's task; empty
    /// while one of its nodes is away.
    pub(crate) fn allocation_node_sizes(&self, allocation: JobId, task: Option<u32>) -> Vec<(u32, u64)> {
        if let Some(task) = self.task_allocation(allocation, task) {
            let pools = task.pools.values().filter(|_| task.pools.len() == task.holdings.len());
            return pools.map(|cores| (cores.carved_core_count(), cores.memory_bytes())).collect();
        }
        let held = self
            .durable
            .allocations
            .get(&allocation)
            .map_or(0, |held| held.cpus_by_node.len() + held.missing_node_count());
        let live = self.allocations.get(&allocation).filter(|live| live.pools.len() == held);
        let pools = live.into_iter().flat_map(|live| &live.pools);
        let pools = pools.filter(|(node, _)| self.task_has_node(allocation, task, **node));
        pools.map(|(_, cores)| (cores.carved_core_count(), cores.memory_bytes())).collect()
    }

    /// The pool on a node that a job takes cores from: its allocation's, or the node's own.
    pub(crate) fn core_pool_for_job(&self, id: JobId, node: NodeId) -> Option<&NodeCorePool> {
        match self.allocation_of(id) {
            Some(allocation) => self.allocation_pools(id, allocation)?.get(&node),
            None => self.nodes.get(&node).map(|node| &node.cores),
        }
    }

    pub(crate) fn core_pool_for_job_mut(&mut self, id: JobId, node: NodeId) -> Option<&mut NodeCorePool> {
        if let Some(own) = self.step_pools_key(id) {
            return self.steps.pools.get_mut(&own)?.get_mut(&node);
        }
        if self.task_allocations.of_inner_job(id).is_some() {
            return self.task_allocations.of_inner_job_mut(id)?.pools.get_mut(&node);
        }
        match self.allocation_of(id) {
            // The core of a task's script is one of the task's allocation.
            None if self.has_task_allocations(id) => None,
            Some(allocation) => {
                let Some(live) = self.allocations.get_mut(&allocation) else {
                    return self.gathers.get_mut(&allocation)?.pools.get_mut(&node);
                };
                if id == allocation { &mut live.script_pools } else { &mut live.pools }.get_mut(&node)
            }
            None => self.nodes.get_mut(&node).map(|node| &mut node.cores),
        }
    }

    /// The allocation that a job runs in. A script's allocation has the script's job number.
    pub(crate) fn allocation_of(&self, id: JobId) -> Option<JobId> {
        let request = &self.durable.jobs.get(&id)?.resource_request;
        if request.own_allocation.is_some() { Some(id) } else { request.allocation }
    }

    /// Whether a job runs in a script's allocation.
    pub(crate) fn is_step(&self, id: JobId) -> bool {
        self.allocation_of(id).is_some_and(|outer| outer != id && self.durable.jobs.contains_key(&outer))
    }

    /// Whether a job takes its cores from an allocation. False for a script whose own allocation still waits for nodes.
    pub(crate) fn is_inside_allocation(&self, id: JobId) -> bool {
        self.allocation_of(id).is_some_and(|allocation| {
            allocation != id || !self.is_waiting_for_nodes(id) || self.is_moving_placeholder(id)
        })
    }

    /// Whether `id` is an allocation that waits for nodes.
    pub(crate) fn is_waiting_for_nodes(&self, id: JobId) -> bool {
        self.durable.allocations.get(&id).is_some_and(|allocation| allocation.missing_node_count() > 0)
    }

    /// Whether `id` is a running allocation that has lost nodes.
    pub(crate) fn needs_replacement_node(&self, id: JobId) -> bool {
        self.durable
            .allocations
            .get(&id)
            .is_some_and(|it| it.started_at.is_some() && it.missing_node_count() > 0)
    }

    /// Creates an allocation, or answers with the existing allocation that has the same idempotency key.
    pub(crate) fn on_allocate(
        &mut self,
        request: ClientRequestId,
        asked: AllocationSubmission,
        out: &mut Vec<ClusterAction>,
    ) {
        let AllocationSubmission { key, uid, request: resource_request } = asked;
        let mut known = self.durable.allocations.iter();
        if let Some((id, _)) = known.find(|(_, allocation)| (allocation.uid, allocation.key) == (uid, key)) {
            self.unsynced_allocations.push((self.seq, request, *id));
            return;
        }
        let refused = |text: String| ClusterAction::Refused { request, status: exit::DC_ERROR, text };
        if !self.has_disk_space {
            return out.push(refused("the scheduler's disk is full: try again later".to_owned()));
        }
        // It may wait for nodes to join, but one of those that are known must be large enough.
        let mut one_node = AllocationRequest::clone(&resource_request);
        one_node.nodes.nodes_min = 1;
        let as_job = ResourceRequest { own_allocation: Some(one_node.into()), ..ResourceRequest::default() };
        if let Some(Err(text)) =
            self.submitted_demand(&as_job, 0).map(|it| self.shape_on_idle_nodes(&as_job, &it, 0))
        {
            return out.push(refused(text));
        }
        let allocation = self.durable.last_job + 1;
        self.commit_record(ClusterRecord::Allocation { allocation, key, uid, resource_request }, out);
        self.unsynced_allocations.push((self.seq, request, allocation));
        self.allocations.insert(allocation, LiveAllocation::default());
        self.pending_jobs.insert(allocation);
        self.needs_pass = true;
        self.request_sync(out);
    }

    /// Answers allocation requests whose records are on disk.
    pub(crate) fn answer_durable_allocations(&mut self, out: &mut Vec<ClusterAction>) {
        let durable_seq = self.durable_seq;
        self.unsynced_allocations.retain(|(seq, request, allocation)| {
            let waits = *seq > durable_seq;
            if !waits {
                out.push(ClusterAction::Allocated { request: *request, allocation: *allocation });
            }
            waits
        });
    }

    /// Gives an allocation all its nodes if they are free at once, else reserves nodes for it. Returns whether it got
    /// them.
    pub(crate) fn place_allocation(
        &mut self,
        now: Tick,
        id: JobId,
        scan_budget: &mut u32,
        out: &mut Vec<ClusterAction>,
    ) -> bool {
        let Some(allocation) = self.durable.allocations.get(&id) else { return true };
        let (count, has_started) = (allocation.missing_node_count(), allocation.started_at.is_some());
        if count == 0 || self.durable.jobs.get(&id).is_some_and(|script| script.end.is_some()) {
            self.dequeue_allocation(id);
            return true;
        }
        if self.has_lost_client(id) {
            return false;
        }
        let node_count = has_started.then(|| allocation.node_count() as u32);
        let Some(demand) = self.shape_demand(id) else { return false };
        let shape = self.shape_on_free_nodes(id, &demand, scan_budget).filter(|_| !self.is_client_absent(id));
        let Some(shape) = shape else {
            self.reserve_shape_for_backfill(id, demand);
            return false;
        };
        let had = self.allocation_cpus(id).map_or(0, |held| held.len() as u32);
        for NodeHolding { node, cpus, devices, mut share } in self.pick_holdings(id, &demand, &shape) {
            share.node_count = node_count.unwrap_or(had + share.node_count);
            self.commit_record(
                ClusterRecord::AllocationHolds { allocation: id, node, cpus, devices, share: Some(share) },
                out,
            );
            self.carve_allocation_cores(id, node);
        }
        self.dequeue_allocation(id);
        self.request_sync(out);
        if has_started {
            // The allocation has only replaced a failed node, which its jobs may be waiting for.
            self.needs_pass = true;
            return true;
        }
        self.commit_record(ClusterRecord::AllocationBegan { allocation: id, at: now }, out);
        self.set_allocation_deadline(id);
        out.push(ClusterAction::AllocationGranted { allocation: id });
        true
    }

    /// The memory that a script needs on each node, or another job for one subtask.
    pub(crate) fn requested_memory_bytes(&self, id: JobId) -> u64 {
        let decoded = self.jobs.get(&id).filter(|live| live.job.is_some() && !self.is_waiting_for_nodes(id));
        let submitted =
            || self.durable.jobs.get(&id).map_or(0, |entry| entry.resource_request.scheduling.mem_bytes);
        decoded.map_or_else(submitted, |live| live.mem_bytes_max)
    }

    /// Takes an allocation out of the pending jobs, unless its script still needs cores.
    fn dequeue_allocation(&mut self, id: JobId) {
        if self.jobs.get(&id).is_none_or(|live| !live.needs_cores) {
            self.pending_jobs.remove(&id);
        }
    }

    /// Takes the cores that an allocation holds out of the node's pool.
    fn carve_allocation_cores(&mut self, id: JobId, node_id: NodeId) {
        let Some(held) = self.durable.allocations.get(&id) else { return };
        let Some(cpus) = held.cpus_by_node.get(&node_id).cloned() else { return };
        if self.allocations.get(&id).is_none_or(|live| live.pools.contains_key(&node_id)) {
            return;
        }
        let devices = held.devices.get(&node_id).cloned().unwrap_or_default();
        let mem_bytes = held.shares.get(&node_id).map(|share| share.mem_bytes).or_else(|| {
            // An earlier release held the cores' share, and let the script use what it had asked for.
            let pool = &self.nodes.get(&node_id)?.cores;
            let asked =
                self.durable.jobs.get(&id).map_or(0, |entry| entry.resource_request.scheduling.mem_bytes);
            Some(pool.memory_share(pool.cores_with_cpus(&cpus).len() as u32).max(asked))
        });
        let Some(carved) = self.carve_from_node(id, node_id, (&cpus, devices, mem_bytes.unwrap_or(0))) else {
            return;
        };
        let (Some(live), Some(node)) = (self.allocations.get_mut(&id), self.nodes.get(&node_id)) else {
            return;
        };
        if self.durable.jobs.contains_key(&id) {
            // The script's memory is a limit, and is not counted a second time.
            live.script_pools.insert(node_id, carved.with_memory(node.cores.memory_bytes()));
        }
        live.pools.insert(node_id, carved);
        self.occupy_for_allocation(id, node_id);
    }

    /// Returns an allocation's cores to a node, if it has any there.
    fn release_allocation_node(&mut self, id: JobId, node: NodeId) {
        let Some(live) = self.allocations.get_mut(&id) else { return };
        live.script_pools.remove(&node);
        let Some(pool) = live.pools.remove(&node) else { return };
        self.give_back_to_node(id, node, pool.carved_cores(), pool.memory_bytes());
        self.nodes.entry(node).and_modify(|there| _ = there.jobs.remove(&id));
        self.pending_jobs.mark_changed(id);
        self.update_free_node(node);
    }

    /// Takes CPUs, devices and memory out of a node's pool, and returns them as a pool of their own.
    pub(crate) fn carve_from_node(
        &mut self,
        id: JobId,
        node_id: NodeId,
        (cpus, devices, mem_bytes): (&CpuSet, Vec<GresDevice>, u64),
    ) -> Option<NodeCorePool> {
        let node = self.nodes.get_mut(&node_id)?;
        let mut cores = node.cores.cores_with_cpus(cpus);
        cores.retain(|core| node.cores.are_free(&[*core]));
        if cores.is_empty() {
            return None;
        }
        node.cores.device_pool.assign_with_cores(&cores, devices);
        let carved = node.cores.carve_with_memory(&cores, mem_bytes);
        node.jobs.insert(id);
        self.pending_jobs.mark_changed(id);
        self.track_taken_resources(node_id, &ResourceAmount::from_carved_pool(&carved));
        self.update_free_node(node_id);
        Some(carved)
    }

    /// Gives allocations back their cores on a node that has just registered with all cores free, before any job can
    /// take them.
    pub(crate) fn restore_allocation_cores(&mut self, node: NodeId) {
        let holders =
            self.durable.allocations.iter().filter(|(_, held)| held.cpus_by_node.contains_key(&node));
        for id in holders.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.carve_allocation_cores(id, node);
        }
        self.restore_task_cores(node);
        self.needs_pass = true;
    }

    /// Drops allocations' cores on a node that is lost or whose cores have changed. Jobs have already lost their shares
    /// there.
    pub(crate) fn drop_allocation_cores(&mut self, node_id: NodeId) {
        let holders = self.allocations.iter().filter(|(_, live)| live.pools.contains_key(&node_id));
        for id in holders.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.release_allocation_node(id, node_id);
        }
        let Some(node) = self.nodes.get_mut(&node_id) else { return };
        for (array, pool) in self.task_allocations.take_pools_on(node_id) {
            node.cores.merge_carved_pool(&pool);
            node.jobs.remove(&array);
            self.pending_jobs.mark_changed(array);
        }
        self.update_free_node(node_id);
    }

    /// Makes a script's allocation wait for another node in place of a failed one, unless one of its jobs still runs
    /// there.
    pub(crate) fn request_replacement_node(&mut self, id: JobId, node: NodeId, out: &mut Vec<ClusterAction>) {
        let is_held = self.allocation_cpus(id).is_some_and(|holds| holds.contains_key(&node));
        let is_there =
            |job: &JobId| self.jobs.get(job).is_some_and(|live| live.node_shares.cores_on(node) > 0);
        if !is_held || self.allocations.get(&id).is_none_or(|live| live.jobs.iter().any(is_there)) {
            return;
        }
        self.release_allocation_node(id, node);
        self.commit_record(ClusterRecord::AllocationDrops { allocation: id, node }, out);
        self.pending_jobs.insert(id);
        self.queue_index.incomplete_allocations.insert(id);
        self.update_free_node(node);
        self.needs_pass = true;
    }

    /// Restores allocations from the journal after a scheduler restart. They get their cores on a node when it
    /// registers.
    pub(crate) fn recover_allocations(&mut self) {
        for id in self.durable.allocations.keys().copied().collect::<Vec<_>>() {
            self.allocations.insert(id, LiveAllocation::default());
            self.set_allocation_deadline(id);
            if self.is_waiting_for_nodes(id) {
                self.pending_jobs.insert(id);
            }
            if self.needs_replacement_node(id) {
                self.queue_index.incomplete_allocations.insert(id);
            }
        }
        self.needs_pass = true;
    }

    /// Ends an allocation at its time limit. The limit may have been extended since this deadline was set.
    pub(crate) fn on_allocation_deadline(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        if !self.is_past_time_limit(now, id) || self.is_being_requeued(id) || self.continues_after_gap(id) {
            return;
        }
        if self.is_run_time_uncertain(now, id)
            || self.job(id).is_some_and(|it| it.job().is_none_or(|job| job.is_idle()))
        {
            self.job_deadlines.insert((now + crate::cluster::nodes::outage::TIME_LIMIT_DEFERRAL_NS, id));
        } else {
            self.free_allocation(now, id, StopReason::TimeLimit, out);
        }
    }

    fn is_past_time_limit(&self, now: Tick, id: JobId) -> bool {
        self.durable
            .allocations
            .get(&id)
            .and_then(|held| held.time_limit_deadline())
            .is_some_and(|due| due <= now)
    }

    pub(crate) fn set_allocation_deadline(&mut self, id: JobId) {
        let Some(allocation) = self.durable.allocations.get(&id).filter(|it| !it.is_freed) else { return };
        if let Some(due) = allocation.time_limit_deadline() {
            self.job_deadlines.insert((due, id));
        }
    }

    /// Ends an allocation that is released or over its time limit: its jobs are stopped for this reason, and
    /// its cores become free when the last of them has ended.
    pub(crate) fn free_allocation(
        &mut self,
        now: Tick,
        id: JobId,
        reason: StopReason,
        out: &mut Vec<ClusterAction>,
    ) {
        if self.durable.allocations.get(&id).is_none_or(|allocation| allocation.is_freed) {
            return;
        }
        self.commit_record(ClusterRecord::AllocationFreed { allocation: id }, out);
        self.pending_jobs.remove(&id);
        self.stop_allocation(now, id, reason, out);
    }

    /// After a scheduler restart, continues to free the allocations that were being freed, and frees those whose job
    /// has ended.
    pub(crate) fn resume_freeing_allocations(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        let has_ended = |id: &JobId| self.jobs.get(id).is_some_and(|live| live.ended_at.is_some());
        for id in self.durable.allocations.keys().copied().filter(has_ended).collect::<Vec<_>>() {
            self.free_allocation(now, id, STOPPED_BY_SIGTERM, out);
        }
        let freed = self.durable.allocations.iter().filter(|(_, allocation)| allocation.is_freed);
        for id in freed.map(|(id, _)| *id).collect::<Vec<_>>() {
            let reason =
                if self.is_past_time_limit(now, id) { StopReason::TimeLimit } else { STOPPED_BY_SIGTERM };
            self.stop_allocation(now, id, reason, out);
        }
    }

    fn stop_allocation(&mut self, now: Tick, id: JobId, reason: StopReason, out: &mut Vec<ClusterAction>) {
        let jobs = self.allocations.get(&id).map_or_else(BTreeSet::new, |live| live.jobs.clone());
        for job in jobs {
            let why = match reason {
                StopReason::TimeLimit if job == id => "stopped at its time limit (-t)".to_owned(),
                _ => format!("its allocation {id} has ended"),
            };
            self.stop_job(now, job, reason, why, out);
        }
        self.maybe_end_allocation(id, out);
    }

    /// Adds a job to its allocation, which lasts until all its jobs have ended.
    pub(crate) fn enter_allocation(&mut self, job: JobId) {
        self.register_step(job);
        self.enter_task_allocation(job);
        let allocation = self.allocation_of(job);
        if let Some(live) = allocation.and_then(|id| self.allocations.get_mut(&id)) {
            live.jobs.insert(job);
        }
    }

    /// Removes an ended job from its allocation. The end of a script also frees the script's allocation.
    pub(crate) fn leave_allocation(&mut self, now: Tick, job: JobId, out: &mut Vec<ClusterAction>) {
        self.clean_up_steps(now, job, out);
        self.leave_task_allocation(now, job, out);
        let Some(id) = self.allocation_of(job) else { return };
        if let Some(live) = self.allocations.get_mut(&id) {
            live.jobs.remove(&job);
        }
        self.recheck_held_job(id);
        if id == job {
            self.free_allocation(now, id, STOPPED_BY_SIGTERM, out);
        }
        self.maybe_end_allocation(id, out);
    }

    fn maybe_end_allocation(&mut self, id: JobId, out: &mut Vec<ClusterAction>) {
        let is_freed = self.durable.allocations.get(&id).is_some_and(|allocation| allocation.is_freed);
        if !is_freed || self.allocations.get(&id).is_some_and(|live| !live.jobs.is_empty()) {
            return;
        }
        self.release_allocation_cores(id);
        self.allocations.remove(&id);
        self.commit_record(ClusterRecord::AllocationEnded { allocation: id }, out);
        out.push(ClusterAction::AllocationEnded { allocation: id });
    }

    /// Returns an allocation's cores to their nodes, and removes its deadline.
    pub(crate) fn release_allocation_cores(&mut self, id: JobId) {
        if let Some(due) = self
            .durable
            .allocations
            .get(&id)
            .and_then(crate::cluster::state::durable::AllocationEntry::time_limit_deadline)
        {
            self.job_deadlines.remove(&(due, id));
        }
        let Some(live) = self.allocations.get_mut(&id) else { return };
        live.script_pools.clear();
        self.pending_jobs.mark_changed(id);
        for node in live.pools.keys().copied().collect::<Vec<_>>() {
            self.release_allocation_node(id, node);
        }
        self.needs_pass = true;
    }

    /// Removes a job from a node on which it has no cores left.
    pub(crate) fn remove_job_from_node(&mut self, id: JobId, node: NodeId) {
        let holds = self.allocation_cores_on(id, node) > 0;
        let Some(node) = self.nodes.get_mut(&node) else { return };
        node.stop_signals.remove(&id);
        if !holds {
            node.jobs.remove(&id);
        }
    }

    /// Checks that the allocation exists, belongs to this user and is not being freed. A script that awaits its rerun
    /// accepts no job either: a late job of its last run would run beside the next.
    pub(crate) fn check_allocation_accepts_jobs(&self, id: JobId, uid: u32) -> Result<(), String> {
        // After a crash of the scheduler, a rerun may have started without a record of its launch.
        let is_between_runs = || {
            self.awaits_rerun(id) && self.job(id).and_then(|view| view.job()).is_none_or(|job| job.is_idle())
        };
        match self.durable.allocations.get(&id) {
            Some(allocation) if allocation.uid != uid => Err(format!(
                "allocation {id} is another user's: unset DC_ALLOCATION to submit a job of its own"
            )),
            Some(allocation) if !allocation.is_freed && !self.is_being_requeued(id) && !is_between_runs() => {
                Ok(())
            }
            None if self
                .job(id)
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

#[cfg(test)]
#[path = "allocation_tests.rs"]
mod tests;
