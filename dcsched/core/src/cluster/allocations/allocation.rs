//! The life of a script's allocation, which gets all its nodes at once or nothing, and is held until the script or its
//! time limit ends. A journal of an earlier release may also have allocations without a script.

use super::node_cores;
use super::table::AllocationKey;
use crate::cluster::jobs::step;
use crate::cluster::request::Request;
use crate::cluster::scheduling::backfill;
use crate::cluster::{Admission, Allocations, Jobs, Tables};
use crate::cluster::{Cluster, ClusterAction, JobId, NodeId, RunId};
use dc_model::cluster::{ClusterRecord, NodeHolding};
use dc_model::{StopReason, Tick};

/// Stop reason for the jobs of a released allocation: as by SIGTERM.
pub(crate) const STOPPED_BY_SIGTERM: StopReason = StopReason::Signal(15);

impl Jobs<'_> {
    /// The allocation that a job runs in. A script's allocation has the script's job number.
    pub(crate) fn allocation_of(self, id: JobId) -> Option<JobId> {
        let request = &self.durable.jobs.get(&id)?.resource_request;
        if request.own_allocation.is_some() { Some(id) } else { request.allocation }
    }

    /// The other job in which a job runs: the script or array of a step or a nested job, or the job of a gather.
    pub(crate) fn outer_job(self, id: JobId) -> Option<JobId> {
        self.allocation_of(id).filter(|outer| *outer != id && self.durable.jobs.contains_key(outer))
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

impl Allocations<'_> {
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
    pub(crate) fn set_allocation_deadline(&mut self, id: JobId) {
        let Some(allocation) = self.durable.allocations.get(&id).filter(|it| !it.is_freed) else { return };
        if let Some(due) = allocation.time_limit_deadline() {
            self.jobs.deadlines.insert((due, id));
        }
    }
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
        node_cores::carve(tables, AllocationKey::own(id), node);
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

/// Makes a script's allocation wait for another node in place of a failed one, unless one of its jobs still runs
/// there.
pub(crate) fn request_replacement_node(
    tables: &mut Tables,
    id: JobId,
    node: NodeId,
    out: &mut Vec<ClusterAction>,
) {
    let Some(allocation) = tables.allocations().own(id) else { return };
    let is_in_use = allocation.jobs().iter().any(|job| tables.jobs().cores_on(*job, node) > 0);
    if allocation.holding(node).is_none() || is_in_use {
        return;
    }
    node_cores::release_node(tables, id, node);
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
        tables.allocations.add_own(id);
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

fn stop_allocation(tables: &Tables, id: JobId, reason: StopReason) -> Vec<Request> {
    let mut requests = Vec::new();
    for job in tables.allocations().jobs_in(id) {
        let why = match reason {
            StopReason::TimeLimit if job == id => "stopped at its time limit (-t)".to_owned(),
            _ => format!("its allocation {id} has ended"),
        };
        requests.push(Request::StopJob { job, reason, why });
    }
    requests.push(Request::EndAllocationIfEmpty(id));
    requests
}

/// Adds a job to its allocation, which lasts until all its jobs have ended.
pub(crate) fn enter_allocation(tables: &mut Tables, job: JobId) {
    step::register_step(tables, job);
    let Some(entry) = tables.jobs().require_entry(job) else { return };
    let request = &entry.resource_request;
    if let Some(outer) = request.allocation
        && let Some(task) = tables.allocations().of_task(RunId::new(outer, request.parent_task()))
    {
        tables.allocations.enter(task.key, job);
    }
    if let Some(id) = tables.jobs().allocation_of(job) {
        tables.allocations.enter(AllocationKey::own(id), job);
    }
}

pub(crate) fn maybe_end_allocation(tables: &mut Tables, id: JobId, out: &mut Vec<ClusterAction>) {
    let is_freed = tables.durable.allocations.get(&id).is_some_and(|allocation| allocation.is_freed);
    if !is_freed || tables.allocations().jobs_in(id).next().is_some() {
        return;
    }
    release_allocation_cores(tables, id);
    tables.allocations.remove(AllocationKey::own(id));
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
    let Some(live) = tables.allocations.get_mut(AllocationKey::own(id)) else { return };
    live.script_pools.clear();
    tables.jobs.pending.mark_changed(id);
    for node in live.pools.keys().copied().collect::<Vec<_>>() {
        node_cores::release_node(tables, id, node);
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
            let requests = stop_allocation(&self.tables, id, reason);
            self.perform(now, requests, out);
        }
    }

    /// Removes an ended job from its allocation. The end of a script also frees the script's allocation.
    pub(crate) fn leave_allocation(&mut self, now: Tick, job: JobId, out: &mut Vec<ClusterAction>) {
        let requests = step::clean_up_steps(&mut self.tables, job);
        self.perform(now, requests, out);
        match self.tables.allocations.key_of_parent_task(job) {
            Some(task) => {
                self.tables.allocations.leave(task, job);
                self.release_task_allocations(now, task.job, out);
            }
            None => self.release_task_allocations(now, job, out),
        }
        let Some(id) = self.tables.jobs().allocation_of(job) else { return };
        self.tables.allocations.leave(AllocationKey::own(id), job);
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
