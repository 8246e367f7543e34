//! Arrays whose tasks each get an allocation of their own, of any shape. The array's state machine sees one core of each
//! allocation as a node share, launches a task there, and releases the share when the task ends. The allocation lasts
//! until the task's steps and other jobs have ended too. docs/design/cluster-states.md has the table.

use super::allocation::STOPPED_BY_SIGTERM;
use super::apply;
use crate::cluster::Cluster;
use crate::cluster::planning::demand::shape::shape_demand;
use crate::cluster::planning::moves::gaps;
use crate::cluster::planning::placement::backfill;
use crate::cluster::planning::placement::shape::{pick_holdings, shape_on_free_nodes};
use crate::cluster::planning::placement::subtasks::PlacementResult;
use crate::cluster::planning::preemption::preemptor;
use crate::cluster::runs::occupancy::node_cores;
use dc_job::core_pool::RankPlacement;
use dc_job::job::{JobEvent, SubtaskPhase};
use dc_job::slots::NodeShareSpec;
use dc_model::cluster::node::HeldAttempt;
use dc_model::cluster::{ClusterRecord, Target};
use dc_model::syntax::hostlist;
use dc_model::{GiveUp, JobId, JobUuid, NodeId, SubtaskId, Tick};
use dcsched_state::{AllocationKey, AllocationView, ClusterAction, NodeShare, Tables};
use std::collections::BTreeSet;

const SIGKILL: u8 = 9;

/// Restores the allocations that the journal has. They get their cores on a node when it registers.
pub(crate) fn recover_task_allocations(tables: &mut Tables) {
    for (&(array, subtask), holdings) in &tables.durable.task_holdings {
        let key = tables.allocations.add_task(array, holdings.clone());
        tables.allocations.bind(key, subtask);
        tables.allocations.set_incomplete(key, holdings.len() > 1);
        if let Some(run) = tables.durable.tasks.run(array, subtask)
            && let Some(task) = tables.allocations.task_mut(key)
        {
            task.has_replaced_node = run.has_lost_node;
        }
    }
}

pub(crate) fn arrays_with_allocations(tables: &Tables) -> BTreeSet<JobId> {
    tables.allocations.task_keys().map(|key| key.job).collect()
}

/// Adds the node share for a task's script to its array. Returns the share's number and the events for the array.
fn add_script_share(tables: &mut Tables, now: Tick, key: AllocationKey) -> Option<(u32, Vec<JobEvent>)> {
    let allocation = tables.allocations.get_mut(key)?;
    let task = allocation.task.as_mut()?;
    let node = task.holdings.first()?.node;
    let pool = allocation.pools.get(&node)?;
    let core = pool.carved_cores().get(..1)?;
    let topology = pool.sub_topology(core)?;
    let live = &mut tables.jobs[key.job].live;
    let node_share = live.node_shares.add(NodeShare::new(node, core, 0, 0));
    task.script_share = Some(node_share);
    live.first_cores_at.get_or_insert(now);
    live.peak_cores = live.peak_cores.max(live.node_shares.cores());
    let spec = NodeShareSpec { node_share, node: node.0, ..NodeShareSpec::whole_machine(&topology, None) };
    let mut events = vec![JobEvent::NodeShareJoined(Box::new(spec))];
    if let Some(grants) = live.grant_window.set_slots(live.node_shares.cores()) {
        events.push(JobEvent::GrantWindow { grants });
    }
    Some((node_share, events))
}

/// Journals the allocation in which a task is launched, and widens the placement of its script to what the
/// allocation has on that node.
pub(crate) fn on_task_launch(
    tables: &mut Tables,
    array: JobId,
    subtask: SubtaskId,
    placement: &mut RankPlacement,
    out: &mut Vec<ClusterAction>,
) {
    let is_its = |allocation: &AllocationView<'_>| allocation.script_share() == Some(placement.node_share);
    let Some(allocation) = tables.allocation_for_job(array).find(is_its) else { return };
    let holdings = allocation.task_holdings().to_vec();
    let Some(of_script) = holdings.first() else { return };
    if placement.cpus.is_empty() {
        placement.allowed_cpus = of_script.cpus.clone();
    } else {
        placement.cpus = of_script.cpus.clone();
    }
    placement.devices = of_script.devices.clone();
    placement.numa = None;
    placement.threads = match allocation.pools().get(&NodeId(placement.node)) {
        Some(pool) => pool.carved_core_count(),
        None => 1,
    };
    let key = allocation.key;
    if let Some(subtask) = tables.allocations.bind(key, subtask) {
        tables.commit_record(ClusterRecord::TaskHolds { job: array, subtask, holdings: Vec::new() }, out);
    }
    tables.commit_record(ClusterRecord::TaskHolds { job: array, subtask, holdings }, out);
    if let Some(end) = tables.allocations.task_mut(key).and_then(|task| task.gap_end) {
        gaps::on_task_launched_in_gap(tables, array, subtask, end, out);
    }
    tables.journal.request_sync(out);
}

/// Gives up the allocations of an array that include a lost node and have no task yet, so that no task starts with too
/// few nodes. Returns the events for the array.
pub(crate) fn give_up_unused_allocations(tables: &mut Tables, array: JobId, lost: NodeId) -> Vec<JobEvent> {
    let mut shares = Vec::new();
    for (_, allocation) in tables.allocations.of_job(array) {
        if let Some(task) = &allocation.task
            && task.subtask.is_none()
            && allocation.pools.contains_key(&lost)
        {
            shares.extend(task.script_share);
        }
    }
    let mut events = Vec::new();
    for node_share in shares {
        apply::release_cores(tables, array, node_share, &[0]);
        events.push(JobEvent::NodeShareLost { node_share, why: GiveUp::NodeLost });
    }
    events
}

/// Whether the script of a task runs in its allocation, or may still be reported after a restart.
fn has_script(tables: &Tables, allocation: AllocationView<'_>) -> bool {
    let Some(live) = tables.jobs.live(allocation.key.job) else { return false };
    if live.ended_at.is_some() {
        return false;
    }
    if let Some(share) = allocation.script_share() {
        return live.node_shares.node_of(share).is_some();
    }
    if let Some(job) = &live.job
        && let Some(Target { subtask: Some(subtask), .. }) = allocation.target()
        && let Some(entry) = job.durable().subtasks.get(subtask.index())
    {
        // A task is launched only once that is in the journal. An allocation with a mere grant is that of an earlier
        // run, and another job may have its cores.
        return entry.phase == SubtaskPhase::Computing && job.is_unreported(subtask, entry.attempt);
    }
    false
}

fn end_task_allocation(tables: &mut Tables, key: AllocationKey, out: &mut Vec<ClusterAction>) {
    let array = key.job;
    let Some(allocation) = tables.allocations.remove(key) else { return };
    if let Some(task) = &allocation.task
        && let Some(subtask) = task.subtask
    {
        tables.commit_record(ClusterRecord::TaskHolds { job: array, subtask, holdings: Vec::new() }, out);
    }
    for (node, pool) in allocation.pools {
        node_cores::give_back_task_pool(tables, array, node, &pool);
    }
    tables.jobs.mark_changed(array);
    tables.pass.request_pass();
}

impl Cluster {
    /// Takes up a task that has run since before the scheduler's restart. Without its allocation it is killed.
    pub(crate) fn adopt_task(
        &mut self,
        now: Tick,
        array: JobId,
        (node, uuid): (NodeId, JobUuid),
        &HeldAttempt { subtask, attempt, rank, .. }: &HeldAttempt,
        out: &mut Vec<ClusterAction>,
    ) {
        let mut joined = None;
        if let Some(allocation) = self.tables.allocation_for_subtask(array, subtask)
            && let Some(of_script) = allocation.task_holdings().first()
            && of_script.node == node
        {
            let key = allocation.key;
            joined = add_script_share(&mut self.tables, now, key);
        }
        let Some((node_share, mut events)) = joined else {
            out.push(ClusterAction::Stop { node, job: uuid, subtask, attempt, signal: SIGKILL });
            return;
        };
        events.push(JobEvent::NodeWithdrawn { node: node.0, is_withdrawn: true });
        events.push(JobEvent::Adopted { subtask, attempt, rank, node_share, cores: vec![0] });
        self.record_job_start(now, array, out);
        self.step_job_with_events(now, array, events, out);
        preemptor::record_successful_start(&mut self.tables, now, array);
    }

    /// Gives an allocation to as many of an array's waiting tasks as fit, and reserves nodes for the next.
    pub(crate) fn place_array_tasks(
        &mut self,
        now: Tick,
        id: JobId,
        scan_budget: &mut u32,
        out: &mut Vec<ClusterAction>,
    ) -> PlacementResult {
        let Some(demand) = shape_demand(&self.tables, id) else { return PlacementResult::NoFit };
        let live = &self.tables.jobs[id].live;
        let waiting = live.core_demand().cores;
        let takes_gaps =
            matches!(self.tables.job(id), Some(view) if view.resource_request().time_min_ns.is_some());
        let allowed = match self.tables.pass.eligibility() {
            Some(eligibility) => waiting.min(eligibility.left.runs),
            None => waiting,
        };
        for placed in 0..allowed {
            let Some(shape) = shape_on_free_nodes(&self.tables, id, &demand, scan_budget) else {
                backfill::reserve_shape_for_backfill(&mut self.tables, id, demand);
                // The other tasks may fit into a gap.
                if placed > 0 && takes_gaps {
                    self.tables.pass.request_pass();
                }
                return if placed > 0 { PlacementResult::Placed } else { PlacementResult::NeedsReservation };
            };
            let mut holdings = pick_holdings(&self.tables, id, &demand, &shape);
            holdings.sort_by_key(|held| hostlist::natural_sort_key(self.tables.node_name(held.node)));
            let key = self.tables.allocations.add_task(id, holdings);
            if let Some(task) = self.tables.allocations.task_mut(key) {
                task.gap_end = self.tables.pass.gap_end();
            }
            for part in &shape {
                node_cores::carve(&mut self.tables, key, part.node);
            }
            let events = match add_script_share(&mut self.tables, now, key) {
                Some((_, events)) => events,
                None => Vec::new(),
            };
            self.step_job_with_events(now, id, events, out);
        }
        PlacementResult::Placed
    }

    /// Ends the allocations of an array's tasks in which nothing runs any more.
    pub(crate) fn release_task_allocations(&mut self, now: Tick, array: JobId, out: &mut Vec<ClusterAction>) {
        // An array is recovered before its steps, so its allocations look empty until the scheduler has started.
        if !self.has_started || !self.tables.allocations.has_any_of_tasks(array) {
            return;
        }
        let mut over = Vec::new();
        for allocation in self.tables.allocation_for_job(array) {
            if !has_script(&self.tables, allocation) {
                over.push((allocation.key, allocation.jobs().clone()));
            }
        }
        for (key, jobs) in over {
            // The stop of an earlier task's job may have ended this allocation.
            let Some(task) = self.tables.allocations.task_mut(key) else { continue };
            let mut awaits_sync = false;
            if task.subtask.is_some() {
                let end_seq = *task.end_seq.get_or_insert(self.tables.journal.seq());
                awaits_sync = !self.tables.journal.is_durable(end_seq);
            }
            if awaits_sync {
                self.tables.allocations.await_sync(array);
                self.tables.journal.request_sync(out);
            } else if jobs.is_empty() {
                end_task_allocation(&mut self.tables, key, out);
            }
            // Most were stopped with the record of their task's end.
            for job in jobs {
                if !self.tables.is_being_stopped(job) {
                    let why = format!("its task of array {array} has ended");
                    self.stop_job(now, job, STOPPED_BY_SIGTERM, why, out);
                }
            }
        }
    }
}
