//! Steps: jobs in a running script whose tasks start together, on nodes that the step names in order. A step takes cores
//! from the script's allocation. One that overlaps has a copy of that pool, and the steps of an array's task without an
//! allocation share a copy of the task's cores. docs/design/cluster-states.md has the rules.

use super::allocation::STOPPED_BY_SIGTERM;
use super::step_cores::take_step_cores;
use super::step_failure;
use crate::cluster::Cluster;
use crate::cluster::planning::admission::step::NODE_CONFIG_UNAVAILABLE;
use crate::cluster::planning::placement::subtasks::PlacementResult;
use dc_job::job::JobEvent;
use dc_job::job::launch_order::distinct_nodes;
use dc_model::cluster::RunId;
use dc_model::{JobId, NodeId, Record, StopReason, Tick, task_layout};
use dcsched_fit::StepDemand;
use dcsched_state::{ClusterAction, PoolCopy, Tables};
use std::collections::BTreeSet;

/// Stop reason for the steps of an ended array task: as by SIGKILL. The task's cores go to other jobs at its end, so
/// its steps get no grace period.
const STOPPED_BY_SIGKILL: StopReason = StopReason::Signal(9);

/// Creates a step's own core pools on the nodes that have registered.
pub(crate) fn create_step_pools(tables: &mut Tables, id: JobId) {
    let Some(copy) = tables.pool_copy_of_step(id) else { return };
    let Some((run, request, step)) = tables.step_request_of(id) else { return };
    if let Some(pools) = tables.allocations.copy(copy)
        && pools.len() >= request.nodes.only.len()
    {
        return;
    }
    let idle: Vec<_> = tables.idle_script_pools(run.job, request, step).collect();
    tables.allocations.extend_copy(copy, idle);
}

/// Whether a node that a step names is up, is still its script's, and has not refused the step.
fn is_node_left_for_step(tables: &Tables, step: JobId, run: RunId, node: NodeId) -> bool {
    matches!(tables.durable.nodes.get(&node), Some(record) if record.is_up)
        && tables.script_holds_node(run.job, node)
        && tables.task_has_node(run.job, run.task, node)
        && !tables.has_node_refused(node, step)
}

/// Takes the node shares for a step's tasks on one node again, after a restart of the scheduler. `nodes`: the node
/// of each task.
pub(crate) fn recover_step_cores(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    node: NodeId,
    nodes: &[u32],
) -> Vec<JobEvent> {
    create_step_pools(tables, id);
    let Some((_, request, step)) = tables.step_request_of(id) else { return Vec::new() };
    let Some(job) = tables.decoded_job(id) else { return Vec::new() };
    let demand = StepDemand::with_runs(job.spec(), request, step, task_layout::runs_on_nodes(nodes));
    let Some(own) = distinct_nodes(nodes).iter().position(|other| *other == node.0) else {
        return Vec::new();
    };
    let Some(pool) = tables.core_pool_for_job(id, node) else { return Vec::new() };
    let Some(cores) = demand.cores_taken_from(own, pool) else { return Vec::new() };
    take_step_cores(tables, now, id, &demand, |at| if at == own { Some((node, cores)) } else { None })
}

pub(crate) fn register_step(tables: &mut Tables, id: JobId) {
    if let Some((script, ..)) = tables.step_request_of(id) {
        tables.steps.unfinished.insert((script, id));
        reserve_step_number(tables, id);
    }
}

/// Keeps a step's number from being used again while its script runs.
pub(crate) fn reserve_step_number(tables: &mut Tables, id: JobId) {
    let Some((script, _, step)) = tables.step_request_of(id) else { return };
    let next = step.number.saturating_add(1);
    if matches!(tables.jobs.get(script.job), Some(entry) if entry.end.is_none()) {
        let count = tables.steps.counts.entry(script).or_default();
        *count = next.max(*count);
    }
}

/// As in Slurm, each run of a script or task numbers its steps from 0. The steps of an interactive job outlast its
/// placeholder.
pub(crate) fn restart_step_numbers(tables: &mut Tables, id: JobId, subtask: dc_model::SubtaskId) {
    if tables.steps.counts.is_empty() || !matches!(tables.decoded_kind(id), Some(kind) if kind.is_batch()) {
        return;
    }
    let run = RunId::new(id, tables.decoded_array(id).and_then(|array| array.index(subtask)));
    if tables.steps.steps_of_run(run).next().is_none() {
        tables.steps.counts.remove(&run);
    }
}

impl Cluster {
    /// Gives a step all its cores, or none.
    pub(crate) fn place_step(
        &mut self,
        now: Tick,
        id: JobId,
        out: &mut Vec<ClusterAction>,
    ) -> PlacementResult {
        let Some((run, request, step)) = self.tables.step_request_of(id) else {
            return PlacementResult::NoFit;
        };
        let Some(job) = self.tables.decoded_job(id) else { return PlacementResult::NoFit };
        let demand = StepDemand::as_requested(job.spec(), request, step);
        let is_left = |node: &NodeId| is_node_left_for_step(&self.tables, id, run, *node);
        let left: BTreeSet<NodeId> = self.tables.step_nodes(request).filter(is_left).collect();
        let usable_pool = |node: NodeId| {
            if !left.contains(&node) || !self.tables.is_node_usable_for(id, node) {
                return None;
            }
            Some((node, self.tables.core_pool_for_job(id, node)?))
        };
        let pools = || self.tables.step_nodes(request).filter_map(usable_pool);
        let mut chosen = demand.choose_nodes(pools());
        let mut shifted = None;
        if chosen.is_none() {
            shifted = StepDemand::shifted(job.spec(), request, step, pools().map(|(_, pool)| pool));
            if let Some(shifted) = &shifted {
                chosen = shifted.choose_nodes(pools());
            }
        }
        if let Some(chosen) = chosen {
            let demand = shifted.unwrap_or(demand);
            let events = take_step_cores(&mut self.tables, now, id, &demand, |at| chosen.get(at).copied());
            self.step_job_with_events(now, id, events, out);
            return PlacementResult::Placed;
        }
        let is_name_left =
            |name: &String| matches!(self.tables.node_by_name(name), Some(node) if left.contains(&node));
        let has_all_nodes = request.nodes.only.iter().all(is_name_left);
        let had_lost_node =
            matches!(self.tables.durable.allocations.get(&run.job), Some(held) if held.has_lost_node);
        // Admission has checked the fit, unless the script had lost a node.
        let is_checked = has_all_nodes && !had_lost_node;
        let may_fit = || {
            let idle = self.tables.idle_script_pools(run.job, request, step);
            let idle: Vec<_> = idle.filter(|(node, _)| left.contains(node)).collect();
            // After a restart a node's size is unknown until it has registered.
            idle.len() < left.len() || demand.fits(&idle)
        };
        if left.len() >= demand.nodes.len() && (is_checked || may_fit()) {
            return PlacementResult::NeedsReservation;
        }
        let mut lost = None;
        if !has_all_nodes {
            // A forgotten node has no number, so 0 stands for it.
            lost = Some(
                self.tables.step_nodes(request).find(|node| !left.contains(node)).unwrap_or(NodeId::NONE),
            );
        }
        self.fail_waiting_step(now, id, lost, out);
        PlacementResult::Placed
    }

    /// Fails a waiting step that can never start: because its script has lost node `lost`, or, without one, because the
    /// step is too large.
    fn fail_waiting_step(
        &mut self,
        now: Tick,
        id: JobId,
        lost: Option<NodeId>,
        out: &mut Vec<ClusterAction>,
    ) {
        if let Some(lost) = lost
            && let Some(script) = self.tables.allocation_of(id)
            && step_failure::interrupt_script(&mut self.tables, id, lost, out)
        {
            // The signal has to reach the script before its srun fails.
            self.stop_interrupted_runs(now, script, out);
        }
        let why = if lost.is_some() { "a node of its script has failed" } else { NODE_CONFIG_UNAVAILABLE };
        self.stop_job(now, id, StopReason::Error, why.to_owned(), out);
    }

    /// Cleans up after an ended job: a step, or a script whose steps end with it.
    pub(crate) fn clean_up_steps(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        if let Some((script, ..)) = self.tables.step_request_of(id) {
            self.tables.steps.unfinished.remove(&(script, id));
            self.tables.allocations.remove_copy(PoolCopy::OverlappingStep(id));
            if self.tables.steps.steps_of_run(script).next().is_none() {
                self.tables.allocations.remove_copy(PoolCopy::Steps(script));
                self.allow_lost_task_rerun(now, script.job, out);
            }
        } else if let Some(view) = self.tables.job(id)
            && let Some(script) = view.resource_request().allocation
        {
            self.allow_lost_task_rerun(now, script, out);
        }
        let counted: Vec<RunId> =
            self.tables.steps.counts.range(RunId::all_of(id)).map(|(script, _)| *script).collect();
        for script in counted {
            self.end_steps(now, script, STOPPED_BY_SIGKILL, out);
        }
    }

    /// Kills the steps and other jobs of an array task if this journal record ends the task's attempt.
    pub(crate) fn stop_steps_of_task(
        &mut self,
        now: Tick,
        id: JobId,
        record: &Record,
        out: &mut Vec<ClusterAction>,
    ) {
        let (Record::Done { subtask, .. }
        | Record::AttemptFailed { subtask, .. }
        | Record::GivenUp { subtask, .. }) = record
        else {
            return;
        };
        if self.tables.steps.counts.is_empty() && !self.tables.allocations.has_any(id) {
            return;
        }
        let Some(array) = self.tables.decoded_array(id) else { return };
        let run = RunId::new(id, array.index(*subtask));
        // No task is launched beside the steps of a lost run, and an allocation keeps their cores.
        let has_time = matches!(record, Record::GivenUp { .. }) && self.tables.allocations.has_any(id);
        let reason = if has_time { STOPPED_BY_SIGTERM } else { STOPPED_BY_SIGKILL };
        self.end_steps(now, run, reason, out);
    }

    fn end_steps(&mut self, now: Tick, run: RunId, reason: StopReason, out: &mut Vec<ClusterAction>) {
        self.tables.steps.counts.remove(&run);
        // An allocation stops its jobs itself.
        let Some(index) = run.task else { return };
        let why = || format!("its task of array {} has ended", run.job);
        let steps = Vec::from_iter(self.tables.steps.steps_of_run(run));
        let others = Vec::from_iter(self.tables.jobs_of_task(run.job, index));
        for job in steps {
            self.stop_job(now, job, reason, why(), out);
        }
        for job in others {
            self.stop_job(now, job, STOPPED_BY_SIGKILL, why(), out);
        }
    }
}
