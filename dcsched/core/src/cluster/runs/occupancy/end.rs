//! When occupancies end, and what is kept from other jobs until then.

use super::begin;
use crate::cluster::Cluster;
use dc_job::cost::mul_div;
use dc_model::cluster::RunId;
use dc_model::cluster::occupancy::{JobWaitStatus, OccupancyOrder, OccupancyRecord};
use dc_model::{JobId, NodeId, Outcome, SubtaskId, exit};
use dcsched_state::{ClusterAction, LiveOccupancy, OccupancyKey, Tables};

fn wait_status(outcome: Outcome) -> u16 {
    const SIGKILL: u16 = 9;
    match outcome {
        Outcome::Exited(status) => u16::from(status) << 8,
        Outcome::Signalled(signal) => signal.into(),
        Outcome::OutOfMemory => SIGKILL,
        Outcome::NotLaunched { .. } => u16::from(exit::DC_ERROR) << 8,
    }
}

/// Returns the cores and memory of a node share to the pool that they came from.
pub(crate) fn give_back_share(tables: &mut Tables, id: JobId, node: NodeId, cores: &[u32], mem_bytes: u64) {
    if tables.allocation_of(id).is_none() && !tables.has_task_allocations(id) {
        give_back_to_node(tables, id, node, cores, mem_bytes);
    } else if let Some(pool) = tables.core_pool_for_job_mut(id, node) {
        pool.release(cores, mem_bytes);
    }
}

/// Frees what a job had of a node's own pool. What belongs to an occupancy is kept until that is over.
pub(crate) fn give_back_to_node(tables: &mut Tables, id: JobId, node: NodeId, cores: &[u32], mem_bytes: u64) {
    // The node may have been forgotten.
    let Some(live_node) = tables.nodes.live_mut(node) else { return };
    if !tables.occupancies.is_tracked(node) {
        live_node.cores.release(cores, mem_bytes);
        return;
    }
    let mut rest = cores.to_vec();
    let mut rest_bytes = mem_bytes;
    for key in tables.occupancies.holding_cores_of_job(id, node) {
        let Some(live) = tables.occupancies.get_mut(key) else { continue };
        let count = rest.len() as u64;
        let own: Vec<u32> = rest.extract_if(.., |core| live.held.contains(core)).collect();
        let bytes = if own.is_empty() { 0 } else { mul_div(rest_bytes, own.len() as u64, count) };
        rest_bytes -= bytes;
        live.kept.cores.extend(own);
        live.kept.mem_bytes += bytes;
        for core in cores {
            live.held.remove(core);
        }
        if live.held.is_empty() && !live.has_left {
            tables.occupancies.mark_left(key);
        }
    }
    live_node.cores.release(&rest, rest_bytes);
}

/// Notes the end of an attempt for the epilogs. A job's status is that of its last subtask that has failed for good.
pub(crate) fn record_status_for_epilogs(
    tables: &mut Tables,
    id: JobId,
    subtask: SubtaskId,
    outcome: Outcome,
) {
    if tables.occupancies.is_empty() {
        return;
    }
    let occupant = tables.occupant_of(id, subtask);
    let new = wait_status(outcome);
    let keys: Vec<_> = tables.occupancies.current(occupant).map(|(key, _)| key).collect();
    for key in keys {
        let Some(live) = tables.occupancies.get_mut(key) else { continue };
        let status = live.status.get_or_insert_default();
        if occupant.job != id {
            status.of_steps = status.of_steps.max(new);
        } else if new != 0 || live.failed_subtask == Some(subtask) {
            status.own = new;
            live.failed_subtask = Some(subtask);
        }
    }
}

/// Whether an occupant has left a node whose epilog is due. An epilog that waits for a job of the present run does not
/// count, since that job may need the new node in order to end.
fn awaits_earlier_epilog(tables: &Tables, occupant: RunId) -> bool {
    for node in tables.occupancies.nodes_with_due_epilog(occupant) {
        let of_task = jobs_of_task_on(tables, occupant, node);
        if of_task.iter().all(|id| tables.is_being_stopped(*id)) {
            return true;
        }
    }
    false
}

/// Whether a script or task has run before, while a node has yet to report its epilogs to a restarted scheduler.
fn may_have_unreported_epilog(tables: &Tables, live: &LiveOccupancy) -> bool {
    if tables.nodes.have_all_reported() || !live.needs_prolog {
        return false;
    }
    let subtask = live.attempt.map_or(SubtaskId(0), |(subtask, _)| subtask);
    matches!(tables.job(live.occupant().job), Some(view) if view.interruption(subtask).is_some())
}

fn send_occupancy_begin(tables: &mut Tables, key: OccupancyKey, out: &mut Vec<ClusterAction>) {
    let Some(live) = tables.occupancies.get(key) else { return };
    let is_of_script = tables.is_script(live.occupant().job);
    if is_of_script
        && !live.is_known_to_node
        && (awaits_earlier_epilog(tables, live.occupant()) || may_have_unreported_epilog(tables, live))
    {
        // A task's next run waits for all epilogs of its last, which may remove a shared directory.
        tables.occupancies.unsent_begins.insert(key);
        return;
    }
    let record = OccupancyRecord {
        occupancy: live.description.clone(),
        needs_prolog: live.needs_prolog,
        variables: Vec::new(),
        end: None,
    };
    if let Some(live) = tables.occupancies.get_mut(key) {
        live.is_known_to_node = true;
    }
    let (node, _) = key;
    out.push(ClusterAction::Occupancy { node, order: OccupancyOrder::Begin(Box::new(record)) });
}

fn send_occupancy_end(tables: &mut Tables, key: OccupancyKey, out: &mut Vec<ClusterAction>) {
    let (node, number) = key;
    let Some(live) = tables.occupancies.get(key) else { return };
    let RunId { job: id, task } = live.occupant();
    let uuid = live.description.uuid;
    // Steps of a task's ended run may still be being killed there.
    if !jobs_of_task_on(tables, live.occupant(), node).is_empty() {
        tables.occupancies.unsent_ends.insert(key);
        return;
    }
    let mut own = 0;
    if task.is_none()
        && let Some(view) = tables.job(id)
        && let Some(status) = view.status()
    {
        own = u16::from(status) << 8;
    }
    let status = live.status.unwrap_or(JobWaitStatus { own, of_steps: 0 });
    // An epilog may kill all processes of the user. The starter of another job may still have output to deliver.
    if tables.is_script(id)
        && tables.occupancies.current_of_job(id, node).is_empty()
        && begin::forget_idle_starter(tables, id, node)
    {
        out.push(ClusterAction::CloseStarter { node, job: uuid, remove: false });
    }
    out.push(ClusterAction::Occupancy { node, order: OccupancyOrder::End { number, status } });
}

/// The steps and dcruns of a task that have a starter on a node; none if the occupant is no task.
fn jobs_of_task_on(tables: &Tables, occupant: RunId, node: NodeId) -> Vec<JobId> {
    let mut found = Vec::new();
    if occupant.task.is_some()
        && let Some(live) = tables.nodes.live(node)
    {
        for &id in &live.starter_jobs {
            let Some(view) = tables.job(id) else { continue };
            let request = view.resource_request();
            if request.allocation == Some(occupant.job) && request.parent_task() == occupant.task {
                found.push(id);
            }
        }
    }
    found
}

/// Takes those resources of a listed occupancy that no job has.
pub(crate) fn keep_free_part(tables: &mut Tables, key: OccupancyKey) {
    let (node, _) = key;
    let Some(live) = tables.occupancies.get_mut(key) else { return };
    let live_node = &mut tables.nodes[node];
    let pool = &mut live_node.cores;
    let listed = &live.description;
    let mut cores = pool.cores_with_cpus(&listed.cpus);
    let count = cores.len().max(1) as u64;
    cores.retain(|core| pool.are_free(&[*core]));
    let mem_bytes = (listed.mem_bytes.div_ceil(count) * cores.len() as u64).min(pool.memory_free_bytes());
    let devices =
        listed.devices.iter().filter(|device| pool.device_pool.free.contains(device)).cloned().collect();
    pool.device_pool.assign_with_cores(&cores, devices);
    pool.take(&cores, mem_bytes);
    live.kept.cores.extend(cores);
    live.kept.mem_bytes += mem_bytes;
}

/// Takes the free resources of a node that belong to an occupancy whose epilog is yet to end.
fn keep_for_due_epilogs(tables: &mut Tables, node: NodeId) {
    let mut due = Vec::new();
    for (key, live) in tables.occupancies.on_node(node) {
        if live.has_left && live.is_known_to_node {
            due.push(key);
        }
    }
    for key in due {
        keep_free_part(tables, key);
    }
}

impl Cluster {
    /// Sends the orders for occupancies that have begun, grown or ended. Older ones go first, since a node delays a
    /// prolog only for the epilogs that it knows to be due.
    pub(crate) fn send_occupancy_orders(&mut self, out: &mut Vec<ClusterAction>) {
        let begins = std::mem::take(&mut self.tables.occupancies.unsent_begins);
        let ends = std::mem::take(&mut self.tables.occupancies.unsent_ends);
        for &key in begins.union(&ends) {
            if ends.contains(&key)
                && let Some(live) = self.tables.occupancies.get(key)
                && !live.is_known_to_node
            {
                self.forget_occupancy(key, out);
                continue;
            }
            if begins.contains(&key) {
                send_occupancy_begin(&mut self.tables, key, out);
            }
            if ends.contains(&key) {
                send_occupancy_end(&mut self.tables, key, out);
            }
        }
    }

    /// The node keeps a failure until its drain is durable, and would report it to a restarted scheduler.
    pub(crate) fn on_epilog_ended(&mut self, key: OccupancyKey, out: &mut Vec<ClusterAction>) {
        let Some(live) = self.tables.occupancies.get(key) else { return };
        if live.has_failed && !self.tables.journal.is_all_durable() {
            self.tables.occupancies.awaiting_drain.push(self.tables.journal.seq(), key);
            self.tables.journal.request_sync(out);
            return;
        }
        self.forget_occupancy(key, out);
    }

    pub(crate) fn forget_drained_occupancies(&mut self, out: &mut Vec<ClusterAction>) {
        while let Some(key) = self.tables.occupancies.awaiting_drain.pop_durable(&self.tables.journal) {
            self.forget_occupancy(key, out);
        }
    }

    fn forget_occupancy(&mut self, key: OccupancyKey, out: &mut Vec<ClusterAction>) {
        let (node, number) = key;
        let Some(live) = self.tables.occupancies.remove(key) else { return };
        if let Some(live_node) = self.tables.nodes.live_mut(node) {
            live_node.cores.release(&live.kept.cores, live.kept.mem_bytes);
        }
        if !live.is_known_to_node && self.tables.occupancies.is_tracked(node) {
            // This occupancy had no hooks, so it has not outlasted an earlier one of the same cores.
            keep_for_due_epilogs(&mut self.tables, node);
        }
        self.tables.update_free_node(node);
        self.tables.pass.request_pass();
        out.push(ClusterAction::Occupancy { node, order: OccupancyOrder::Forget { number } });
        self.dependencies.on_occupancy_over(&self.tables, live.occupant().job);
    }
}
