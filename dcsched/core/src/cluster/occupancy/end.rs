//! When occupancies end, and what is kept from other jobs until then.

use super::table::OccupancyKey;
use crate::cluster::Tables;
use crate::cluster::occupancy::begin;
use crate::cluster::request::Request;
use crate::cluster::{ClusterAction, JobId, NodeId, RunId};
use dc_job::cost::mul_div;
use dc_model::cluster::occupancy::{JobWaitStatus, OccupancyOrder, OccupancyRecord};
use dc_model::{Outcome, SubtaskId, exit};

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
    if tables.jobs().allocation_of(id).is_none() && !tables.jobs().has_task_allocations(id) {
        give_back_to_node(tables, id, node, cores, mem_bytes);
    } else if let Some(pool) = tables.core_pool_for_job_mut(id, node) {
        pool.release(cores, mem_bytes);
    }
}

/// Frees what a job had of a node's own pool. What belongs to an occupancy is kept until that is over.
pub(crate) fn give_back_to_node(tables: &mut Tables, id: JobId, node: NodeId, cores: &[u32], mem_bytes: u64) {
    let Some(pool) = tables.nodes.live.get_mut(&node).map(|it| &mut it.cores) else { return };
    if !tables.occupancies.is_tracked(node) {
        return pool.release(cores, mem_bytes);
    }
    let (mut rest, mut rest_bytes) = (cores.to_vec(), mem_bytes);
    for key in tables.occupancies.current_of_job(id, node) {
        let Some(live) = tables.occupancies.get_mut(key) else { continue };
        let count = rest.len() as u64;
        let own: Vec<u32> = rest.extract_if(.., |core| live.held.contains(core)).collect();
        let bytes = if own.is_empty() { 0 } else { mul_div(rest_bytes, own.len() as u64, count) };
        rest_bytes -= bytes;
        live.kept.0.extend(own);
        live.kept.1 += bytes;
        cores.iter().for_each(|core| _ = live.held.remove(core));
        if live.held.is_empty() {
            tables.occupancies.mark_left(key);
        }
    }
    pool.release(&rest, rest_bytes);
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
    let (occupant, new) = (tables.allocations().occupant_of(id, subtask), wait_status(outcome));
    for key in tables.occupancies.current(occupant).map(|it| it.0).collect::<Vec<_>>() {
        let Some(live) = tables.occupancies.get_mut(key) else { continue };
        let status = live.status.get_or_insert_default();
        if occupant.job != id {
            status.of_steps = status.of_steps.max(new);
        } else if new != 0 || live.failed_subtask == Some(subtask) {
            (status.own, live.failed_subtask) = (new, Some(subtask));
        }
    }
}

/// Sends the orders for occupancies that have begun, grown or ended. Older ones go first, since a node delays a
/// prolog only for the epilogs that it knows to be due.
pub(crate) fn send_occupancy_orders(tables: &mut Tables, out: &mut Vec<ClusterAction>) -> Vec<Request> {
    let mut requests = Vec::new();
    let begins = std::mem::take(&mut tables.occupancies.unsent_begins);
    let ends = std::mem::take(&mut tables.occupancies.unsent_ends);
    for &key in begins.union(&ends) {
        if ends.contains(&key) && tables.occupancies.get(key).is_some_and(|it| !it.is_known_to_node) {
            requests.extend(forget_occupancy(tables, key, out));
            continue;
        }
        if begins.contains(&key) {
            send_occupancy_begin(tables, key, out);
        }
        if ends.contains(&key) {
            send_occupancy_end(tables, key, out);
        }
    }
    requests
}

fn send_occupancy_begin(tables: &mut Tables, key: OccupancyKey, out: &mut Vec<ClusterAction>) {
    let Some(live) = tables.occupancies.get(key) else { return };
    let is_of_script = tables.jobs().is_script(live.occupant().job);
    if is_of_script && !live.is_known_to_node && tables.occupancies.has_due_epilog(live.occupant()) {
        // A task's next run waits for all epilogs of its last, which may remove a shared directory.
        tables.occupancies.unsent_begins.insert(key);
        return;
    }
    let (occupancy, needs_prolog) = (live.description.clone(), live.needs_prolog);
    tables.occupancies.get_mut(key).into_iter().for_each(|it| it.is_known_to_node = true);
    let record = OccupancyRecord { occupancy, needs_prolog, variables: Vec::new(), end: None };
    out.push(ClusterAction::Occupancy { node: key.0, order: OccupancyOrder::Begin(Box::new(record)) });
}

fn send_occupancy_end(tables: &mut Tables, key @ (node, number): OccupancyKey, out: &mut Vec<ClusterAction>) {
    let Some(live) = tables.occupancies.get(key) else { return };
    let RunId { job: id, task } = live.occupant();
    let uuid = live.description.uuid;
    if task.is_some() && has_jobs_of_task_on(tables, id, task, node) {
        tables.occupancies.unsent_ends.insert(key);
        return;
    }
    let of_job = tables.jobs().get(id).filter(|_| task.is_none()).and_then(|view| view.status());
    let own = of_job.map_or(0, |status| u16::from(status) << 8);
    let status = live.status.unwrap_or(JobWaitStatus { own, of_steps: 0 });
    // An epilog may kill all processes of the user. The starter of another job may still have output to deliver.
    if tables.jobs().is_script(id)
        && tables.occupancies.current_of_job(id, node).is_empty()
        && begin::forget_idle_starter(tables, id, node)
    {
        out.push(ClusterAction::CloseStarter { node, job: uuid, remove: false });
    }
    out.push(ClusterAction::Occupancy { node, order: OccupancyOrder::End { number, status } });
}

/// Whether steps of a task's ended run are still being killed on a node.
fn has_jobs_of_task_on(tables: &Tables, array: JobId, task: Option<u32>, node: NodeId) -> bool {
    let is_of_task = |id: &JobId| {
        let request = tables.jobs().get(*id).map(|view| view.resource_request());
        request.is_some_and(|it| it.allocation == Some(array) && it.parent_task() == task)
    };
    tables.nodes.live.get(&node).is_some_and(|it| it.starter_jobs.iter().any(is_of_task))
}

/// The node keeps a failure until its drain is durable, and would report it to a restarted scheduler.
pub(super) fn on_epilog_ended(
    tables: &mut Tables,
    key: OccupancyKey,
    out: &mut Vec<ClusterAction>,
) -> Vec<Request> {
    let mut requests = Vec::new();
    if tables.occupancies.get(key).is_some_and(|it| it.has_failed) && !tables.journal.is_all_durable() {
        tables.occupancies.awaiting_drain.push(tables.journal.seq(), key);
        tables.journal.request_sync(out);
    } else {
        requests.extend(forget_occupancy(tables, key, out));
    }
    requests
}

pub(super) fn forget_drained_occupancies(tables: &mut Tables, out: &mut Vec<ClusterAction>) -> Vec<Request> {
    let mut requests = Vec::new();
    while let Some(key) = tables.occupancies.awaiting_drain.pop_durable(&tables.journal) {
        requests.extend(forget_occupancy(tables, key, out));
    }
    requests
}

fn forget_occupancy(
    tables: &mut Tables,
    key @ (node, number): OccupancyKey,
    out: &mut Vec<ClusterAction>,
) -> Vec<Request> {
    let mut requests = Vec::new();
    let Some(live) = tables.occupancies.remove(key) else { return requests };
    tables.nodes.live.entry(node).and_modify(|it| it.cores.release(&live.kept.0, live.kept.1));
    requests.push(Request::RecheckHeldJob(live.occupant().job));
    tables.update_free_node(node);
    tables.pass.is_due = true;
    out.push(ClusterAction::Occupancy { node, order: OccupancyOrder::Forget { number } });
    requests
}
