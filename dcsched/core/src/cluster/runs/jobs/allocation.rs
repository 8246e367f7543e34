//! The life of a script's allocation, which gets all its nodes at once or nothing, and is held until the script or its
//! time limit ends.

use super::step;
use crate::cluster::Cluster;
use crate::cluster::planning::demand::shape::shape_demand;
use crate::cluster::planning::placement::backfill;
use crate::cluster::planning::placement::shape::{pick_holdings, shape_on_free_nodes};
use crate::cluster::runs::downtime::outage::TIME_LIMIT_DEFERRAL_NS;
use crate::cluster::runs::occupancy::node_cores;
use dc_model::cluster::{ClusterRecord, NodeHolding, RunId, Target};
use dc_model::{JobId, NodeId, StopReason, Tick};
use dcsched_state::{AllocationKey, ClusterAction, Tables};

/// Stop reason for the jobs of a released allocation: as by SIGTERM.
pub(crate) const STOPPED_BY_SIGTERM: StopReason = StopReason::Signal(15);

fn is_past_time_limit(tables: &Tables, now: Tick, id: JobId) -> bool {
    let Some(allocation) = tables.durable.allocations.get(&id) else { return false };
    matches!(allocation.time_limit_deadline(), Some(due) if due <= now)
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
    let has_started = allocation.started_at.is_some();
    let node_count = allocation.node_count() as u32;
    let held_count = allocation.cpus_by_node.len() as u32;
    if allocation.missing_node_count() == 0
        || matches!(tables.jobs.get(id), Some(script) if script.end.is_some())
    {
        dequeue_allocation(tables, id);
        return true;
    }
    if tables.has_lost_client(id) {
        return false;
    }
    let Some(demand) = shape_demand(tables, id) else { return false };
    let shape = match shape_on_free_nodes(tables, id, &demand, scan_budget) {
        Some(shape) if !tables.is_client_absent(id) => shape,
        _ => {
            backfill::reserve_shape_for_backfill(tables, id, demand);
            return false;
        }
    };
    let holdings = pick_holdings(tables, id, &demand, &shape);
    for NodeHolding { node, cpus, devices, mut share } in holdings {
        share.node_count = if has_started { node_count } else { held_count + share.node_count };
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
        tables.pass.request_pass();
        return true;
    }
    tables.commit_record(ClusterRecord::AllocationBegan { allocation: id, at: now }, out);
    tables.set_allocation_deadline(id);
    out.push(ClusterAction::AllocationGranted { allocation: id });
    true
}

/// Takes an allocation out of the pending jobs, unless its script still needs cores.
fn dequeue_allocation(tables: &mut Tables, id: JobId) {
    let needs_cores = matches!(tables.jobs.live(id), Some(live) if live.needs_cores);
    if !needs_cores {
        tables.jobs.clear_pending(id);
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
    let Some(allocation) = tables.own_allocation(id) else { return };
    let is_in_use = allocation.jobs().iter().any(|job| tables.cores_on(*job, node) > 0);
    if allocation.holding(node).is_none() || is_in_use {
        return;
    }
    node_cores::release_node(tables, id, node);
    tables.commit_record(ClusterRecord::AllocationDrops { allocation: id, node }, out);
    tables.jobs.mark_pending(id);
    tables.queue_index.mark_allocation_incomplete(id);
    tables.update_free_node(node);
    tables.pass.request_pass();
}

/// Restores allocations from the journal after a scheduler restart. They get their cores on a node when it
/// registers.
pub(crate) fn recover_allocations(tables: &mut Tables) {
    let ids: Vec<JobId> = tables.durable.allocations.keys().copied().collect();
    for id in ids {
        tables.allocations.add_own(id);
        tables.set_allocation_deadline(id);
        if tables.is_waiting_for_nodes(id) {
            tables.jobs.mark_pending(id);
        }
        if tables.needs_replacement_node(id) {
            tables.queue_index.mark_allocation_incomplete(id);
        }
    }
    tables.pass.request_pass();
}

/// Adds a job to its allocation, which lasts until all its jobs have ended.
pub(crate) fn enter_allocation(tables: &mut Tables, job: JobId) {
    step::register_step(tables, job);
    let entry = &tables.jobs[job];
    let request = &entry.resource_request;
    if let Some(outer) = request.allocation
        && let Some(task) = tables.allocation_for_task(RunId::new(outer, request.parent_task()))
    {
        tables.allocations.enter(task.key, job);
    }
    if let Some(id) = tables.allocation_of(job) {
        tables.allocations.enter(AllocationKey::own(id), job);
    }
}

fn maybe_end_allocation(tables: &mut Tables, id: JobId, out: &mut Vec<ClusterAction>) {
    let Some(allocation) = tables.durable.allocations.get(&id) else { return };
    if !allocation.is_freed || tables.jobs_in(id).next().is_some() {
        return;
    }
    release_allocation_cores(tables, id);
    tables.allocations.remove(AllocationKey::own(id));
    tables.commit_record(ClusterRecord::AllocationEnded { allocation: id }, out);
    out.push(ClusterAction::AllocationEnded { allocation: id });
}

/// Returns an allocation's cores to their nodes, and removes its deadline.
pub(crate) fn release_allocation_cores(tables: &mut Tables, id: JobId) {
    if let Some(allocation) = tables.durable.allocations.get(&id)
        && let Some(due) = allocation.time_limit_deadline()
    {
        tables.jobs.remove_deadline(due, id);
    }
    let Some(live) = tables.allocations.get_mut(AllocationKey::own(id)) else { return };
    live.script_pools.clear();
    tables.jobs.mark_changed(id);
    let nodes: Vec<NodeId> = live.pools.keys().copied().collect();
    for node in nodes {
        node_cores::release_node(tables, id, node);
    }
    tables.pass.request_pass();
}

impl Cluster {
    /// Ends an allocation at its time limit. The limit may have been extended since this deadline was set.
    pub(crate) fn on_allocation_deadline(
        &mut self,
        now: Tick,
        id: JobId,
        is_uncertain: bool,
        out: &mut Vec<ClusterAction>,
    ) {
        if !is_past_time_limit(&self.tables, now, id)
            || self.tables.is_being_requeued(id)
            || self.tables.continues_after_gap(Target::whole(id))
        {
            return;
        }
        let has_idle_script = self.tables.job(id).is_some() && !self.tables.has_active_attempts(id);
        if is_uncertain || has_idle_script {
            self.tables.jobs.add_deadline(now + TIME_LIMIT_DEFERRAL_NS, id);
            return;
        }
        self.free_allocation(now, id, StopReason::TimeLimit, out);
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
        let Some(allocation) = self.tables.durable.allocations.get(&id) else { return };
        if allocation.is_freed {
            return;
        }
        self.tables.commit_record(ClusterRecord::AllocationFreed { allocation: id }, out);
        self.tables.jobs.clear_pending(id);
        self.stop_allocation(now, id, reason, out);
    }

    fn stop_allocation(&mut self, now: Tick, id: JobId, reason: StopReason, out: &mut Vec<ClusterAction>) {
        let spares_steps = self.tables.stops_its_own_steps(id);
        let jobs = Vec::from_iter(self.tables.jobs_in(id).filter(|job| *job == id || !spares_steps));
        for job in jobs {
            let why = match reason {
                StopReason::TimeLimit if job == id => "stopped at its time limit (-t)".to_owned(),
                _ => format!("its allocation {id} has ended"),
            };
            self.stop_job(now, job, reason, why, out);
        }
        maybe_end_allocation(&mut self.tables, id, out);
    }

    /// After a scheduler restart, continues to free the allocations that were being freed, and frees those whose job
    /// has ended.
    pub(crate) fn resume_freeing_allocations(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        let has_ended =
            |id: &JobId| matches!(self.tables.jobs.live(*id), Some(live) if live.ended_at.is_some());
        let of_ended_jobs: Vec<JobId> =
            self.tables.durable.allocations.keys().copied().filter(has_ended).collect();
        for id in of_ended_jobs {
            self.free_allocation(now, id, STOPPED_BY_SIGTERM, out);
        }
        let freed = self.tables.durable.allocations.iter().filter(|(_, allocation)| allocation.is_freed);
        let freed: Vec<JobId> = freed.map(|(id, _)| *id).collect();
        for id in freed {
            if self.tables.is_being_requeued(id) && self.tables.is_unfinished(id) {
                // The script was requeued at its time limit, and the requeue stops it.
                continue;
            }
            let reason = if is_past_time_limit(&self.tables, now, id) {
                StopReason::TimeLimit
            } else {
                STOPPED_BY_SIGTERM
            };
            self.stop_allocation(now, id, reason, out);
        }
    }

    /// Stops the jobs that a script has left running in its allocation.
    pub(crate) fn stop_remaining_steps(
        &mut self,
        now: Tick,
        id: JobId,
        why: &str,
        out: &mut Vec<ClusterAction>,
    ) {
        let inside: Vec<JobId> = self.tables.inner_jobs(id).collect();
        for job in inside {
            if !self.tables.is_being_stopped(job) {
                self.stop_job(now, job, STOPPED_BY_SIGTERM, why.to_owned(), out);
            }
        }
    }

    /// Removes an ended job from its allocation. The end of a script also frees the script's allocation.
    pub(crate) fn leave_allocation(&mut self, now: Tick, job: JobId, out: &mut Vec<ClusterAction>) {
        self.clean_up_steps(now, job, out);
        match self.tables.allocations.key_of_parent_task(job) {
            Some(task) => {
                self.tables.allocations.leave(task, job);
                self.release_task_allocations(now, task.job, out);
            }
            None => self.release_task_allocations(now, job, out),
        }
        let Some(id) = self.tables.allocation_of(job) else { return };
        self.tables.allocations.leave(AllocationKey::own(id), job);
        self.dependencies.recheck_held_job(&self.tables, id);
        if id == job {
            self.free_allocation(now, id, STOPPED_BY_SIGTERM, out);
            self.stop_remaining_steps(now, id, &format!("its allocation {id} has ended"), out);
        }
        maybe_end_allocation(&mut self.tables, id, out);
    }
}
