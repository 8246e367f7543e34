//! Attempts that have outlived the scheduler's restart get their cores and memory again.

use super::reconcile::SIGKILL;
use crate::cluster::request::Request;
use crate::cluster::scheduling::placement;
use crate::cluster::{ClusterAction, JobId, NodeId, Tables};
use dc_job::job::JobEvent;
use dc_model::cluster::node::HeldAttempt;
use dc_model::{JobUuid, Tick};

/// Gives cores again to attempts that have run on a node since before the scheduler's restart.
pub(super) fn adopt_attempts(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    node: NodeId,
    uuid: JobUuid,
    mut held: Vec<HeldAttempt>,
    out: &mut Vec<ClusterAction>,
) -> Vec<Request> {
    let mut requests = Vec::new();
    if held.is_empty() {
        return requests;
    }
    // Bound attempts have fixed cores; the others take what is left.
    held.sort_by_key(|held| held.cpus.is_empty());
    let mut all: Vec<u32> = Vec::new();
    let mut adopted: Vec<(HeldAttempt, Vec<u32>)> = Vec::new();
    let mut memory_bytes: u64 = 0;
    for held in held {
        let HeldAttempt { subtask, attempt, .. } = held;
        let Some((cores, mem_bytes)) = resources_of_attempt(tables, id, node, &held, &all) else {
            out.push(ClusterAction::Stop { node, job: uuid, subtask, attempt, signal: SIGKILL });
            continue;
        };
        let new: Vec<u32> = cores.iter().copied().filter(|core| !all.contains(core)).collect();
        all.extend(new);
        memory_bytes = memory_bytes.saturating_add(mem_bytes);
        adopted.push((held, cores));
    }
    all.sort_unstable();
    if !adopted.is_empty() {
        requests.push(Request::RecordJobStart(id));
    }
    if (tables.jobs().job_with_gres(id).is_some() || tables.jobs().step_shares_devices(id))
        && let Some(pool) = tables.core_pool_for_job_mut(id, node)
    {
        let devices = adopted.iter().flat_map(|(held, _)| held.devices.clone()).collect();
        pool.device_pool.assign_with_cores(&all, devices);
    }
    let events = |node_share: u32| {
        let mut events = vec![JobEvent::NodeWithdrawn { node: node.0, is_withdrawn: true }];
        for (held, cores) in &adopted {
            let HeldAttempt { subtask, attempt, rank, .. } = *held;
            let indices = cores.iter().filter_map(|core| all.binary_search(core).ok());
            let cores = indices.map(|index| index as u32).collect();
            events.push(JobEvent::Adopted { subtask, attempt, rank, node_share, cores });
        }
        events
    };
    requests.extend(placement::add_node_share(tables, now, id, node, &all, memory_bytes, events));
    requests.push(Request::RecordSuccessfulStart(id));
    requests
}

/// The cores and the memory in bytes of a running attempt; `None` if its cores are not free. Other attempts of its job
/// have the cores in `taken`.
fn resources_of_attempt(
    tables: &Tables,
    id: JobId,
    node: NodeId,
    held: &HeldAttempt,
    taken: &[u32],
) -> Option<(Vec<u32>, u64)> {
    let live = tables.jobs.live(id)?;
    let pool = tables.allocations().core_pool_for_job(id, node)?;
    let mut wanted = 1;
    let mut mem_bytes = 0;
    if let Some(job) = &live.job
        && let Some(need) = job.spec().needs.get(held.subtask.index())
    {
        wanted = need.cores.max(1) as usize;
        mem_bytes = need.mem_bytes;
    }
    let mut cores;
    if held.cpus.is_empty() {
        cores = pool.pick_free_cores(pool.free_count());
        cores.retain(|core| !taken.contains(core));
        cores.truncate(wanted);
    } else {
        cores = pool.cores_with_cpus(&held.cpus);
        // A script with a shape is bound to all its cores on the node, and its job needs only one.
        if tables.allocations.has_own(id) {
            cores.truncate(wanted);
        }
    }
    if cores.is_empty() || !pool.are_free(&cores) {
        return None;
    }
    Some((cores, mem_bytes))
}
