//! The allocation that a job has or runs in, and the placeholder of an interactive job.
//! The command of salloc, or of an srun outside of a job, runs on another host, so its job's script only waits.
//! docs/design/cluster-states.md has the table.

use crate::tables::Tables;
use dc_job::job::JobPhase;
use dc_model::cluster::JobKind;
use dc_model::{JobId, NodeId, SubtaskId};

impl Tables {
    /// Whether no client is connected to an interactive job. The job then gets no nodes and preempts nobody.
    pub fn is_client_absent(&self, id: JobId) -> bool {
        let Some(view) = self.job(id) else { return false };
        view.kind() == JobKind::Interactive && view.subscriber_count() == 0
    }

    /// Whether an interactive job's client was connected and is gone. After a restart of the scheduler it may just be
    /// late.
    pub fn has_lost_client(&self, id: JobId) -> bool {
        self.is_client_absent(id) && matches!(self.jobs.live(id), Some(live) if live.had_subscriber)
    }

    /// Whether an interactive job with `--no-kill` still holds a node that can run its placeholder script.
    pub fn can_move_placeholder(&self, id: JobId) -> bool {
        if !self.has_movable_placeholder(id) {
            return false;
        }
        let Some(held) = self.allocation_cpus(id) else { return false };
        held.keys().any(|node| self.is_node_in_service(*node) && !self.has_node_refused(*node, id))
    }

    /// Whether the placeholder script of an interactive job with `--no-kill` was lost, and is not launched again yet.
    pub fn has_lost_placeholder(&self, id: JobId) -> bool {
        if !self.has_movable_placeholder(id) {
            return false;
        }
        let Some(view) = self.job(id) else { return false };
        let Some(interruption) = view.interruption(SubtaskId(0)) else { return false };
        interruption.attempt.is_some() && !self.is_being_stopped(id)
    }

    /// Whether an interactive job's lost placeholder script is about to be launched on another of the job's nodes. The
    /// job's steps run on.
    pub fn is_moving_placeholder(&self, id: JobId) -> bool {
        self.has_lost_placeholder(id) && self.can_move_placeholder(id)
    }

    /// Whether an interactive job has started, and its placeholder script is about to be launched again. That happens
    /// when a restart of the scheduler has lost the launch, as during a prolog.
    pub fn awaits_placeholder(&self, id: JobId) -> bool {
        let Some(view) = self.job(id) else { return false };
        let has_started =
            matches!(self.durable.allocations.get(&id), Some(held) if held.started_at.is_some());
        view.kind() == JobKind::Interactive
            && view.phase() == JobPhase::Running
            && has_started
            && !self.is_waiting_for_nodes(id)
            && self.placement_of(id, None).is_none()
    }

    /// Whether an interactive job's latest launch only moved its placeholder script to another node, and so is not the
    /// job's start.
    pub fn has_moved_placeholder(&self, id: JobId) -> bool {
        self.has_movable_placeholder(id) && matches!(self.job(id), Some(view) if view.rerun_count() > 0)
    }

    fn has_movable_placeholder(&self, id: JobId) -> bool {
        let Some(entry) = self.jobs.get(id) else { return false };
        entry.resource_request.no_kill && entry.kind == JobKind::Interactive
    }

    /// The allocation that a job runs in. A script's allocation has the script's job number.
    pub fn allocation_of(&self, id: JobId) -> Option<JobId> {
        let request = &self.jobs.get(id)?.resource_request;
        if request.own_allocation.is_some() { Some(id) } else { request.allocation }
    }

    /// The other job in which a job runs: the script or array of a step or a nested job, or the job of a gather.
    pub fn outer_job(&self, id: JobId) -> Option<JobId> {
        self.allocation_of(id).filter(|outer| *outer != id && self.jobs.contains(*outer))
    }

    /// Whether `id` is an allocation that waits for nodes.
    pub fn is_waiting_for_nodes(&self, id: JobId) -> bool {
        matches!(self.durable.allocations.get(&id), Some(allocation) if allocation.missing_node_count() > 0)
    }

    /// The memory that a script needs on each node, or another job for its next subtask.
    pub fn requested_memory_bytes(&self, id: JobId) -> u64 {
        if let Some(live) = self.jobs.live(id)
            && live.job.is_some()
            && !self.is_waiting_for_nodes(id)
        {
            return match live.demand_with_less_memory() {
                Some(demand) => demand.piece_mem_bytes,
                None => live.mem_bytes_max,
            };
        }
        match self.jobs.get(id) {
            Some(entry) => entry.resource_request.scheduling.mem_bytes,
            None => 0,
        }
    }

    /// Whether a job takes its cores from an allocation. False for a script whose own allocation still waits for nodes.
    pub fn is_inside_allocation(&self, id: JobId) -> bool {
        let Some(allocation) = self.allocation_of(id) else { return false };
        allocation != id || !self.is_waiting_for_nodes(id) || self.is_moving_placeholder(id)
    }

    /// Whether `id` is a running allocation that has lost nodes.
    pub fn needs_replacement_node(&self, id: JobId) -> bool {
        let Some(allocation) = self.durable.allocations.get(&id) else { return false };
        allocation.started_at.is_some() && allocation.missing_node_count() > 0
    }

    pub fn set_allocation_deadline(&mut self, id: JobId) {
        if let Some(allocation) = self.durable.allocations.get(&id)
            && !allocation.is_freed
            && let Some(due) = allocation.time_limit_deadline()
        {
            self.jobs.add_deadline(due, id);
        }
    }

    /// Removes a job from a node on which it has no cores left.
    pub fn remove_job_from_node(&mut self, id: JobId, node: NodeId) {
        let holds = self.allocation_cores_on(id, node) > 0;
        let Some(live_node) = self.nodes.live_mut(node) else { return };
        live_node.stop_signals.remove(&id);
        if !holds {
            live_node.jobs.remove(&id);
        }
    }

    pub fn has_task_allocations(&self, id: JobId) -> bool {
        matches!(self.jobs.get(id), Some(entry) if entry.resource_request.has_task_allocations())
    }

    /// The index of the task that has submitted a job which is no step.
    pub fn array_task_of(&self, id: JobId) -> Option<u32> {
        self.jobs.get(id)?.resource_request.array_task
    }
}
