//! Takes the cores and devices of a step on each of its nodes.

use crate::cluster::planning::placement::subtasks::take_node_share;
use dc_job::job::JobEvent;
use dc_job::node_pool::NodeCorePool;
use dc_model::{JobId, NodeId, Tick};
use dcsched_fit::StepDemand;
use dcsched_state::Tables;
use std::collections::BTreeSet;

/// Takes a step's cores on each of its nodes, and returns the events that tell the job. `chosen` returns the node
/// and the number of cores for an index among the nodes of `demand`.
pub(crate) fn take_step_cores(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    demand: &StepDemand,
    chosen: impl Fn(usize) -> Option<(NodeId, u32)>,
) -> Vec<JobEvent> {
    let Some((.., step)) = tables.step_request_of(id) else { return Vec::new() };
    let turn = if step.overlaps { step.number } else { 0 };
    let shares_devices = step.resources.is_some();
    let mut events = Vec::new();
    let mut served = BTreeSet::new();
    // Ranks get their slots in the order of the node shares, so each run of tasks is one node share.
    for &(at, tasks) in &demand.runs {
        let Some((node, node_cores)) = chosen(at as usize) else { continue };
        let Some(on_node) = demand.nodes.get(at as usize) else { continue };
        let count = (u64::from(node_cores) * u64::from(tasks) / u64::from(on_node.tasks)).max(1) as u32;
        let Some(pool) = tables.core_pool_for_job_mut(id, node) else { continue };
        if pool.free_count() < count {
            continue;
        }
        // Shared devices come with the first run of tasks on a node.
        let has_devices = shares_devices && !served.insert(at);
        let (cores, devices) = if !has_devices && !on_node.devices.is_empty() {
            pool.pick_with_devices(count, &on_node.devices, if shares_devices { 1 } else { tasks })
        } else if turn > 0 {
            (pick_cores_round_robin(pool, count, turn), Vec::new())
        } else {
            (pool.pick_free_cores(count), Vec::new())
        };
        pool.device_pool.assign_with_cores(&cores, devices);
        let Some((_, joined)) = take_node_share(tables, now, id, node, &cores, 0) else {
            continue;
        };
        for mut event in joined {
            if let JobEvent::NodeShareJoined(node_share) = &mut event {
                node_share.ranks_max = Some(tasks);
            }
            events.push(event);
        }
    }
    events
}

/// Picks cores for an overlapping step. Successive steps start at different cores.
fn pick_cores_round_robin(pool: &NodeCorePool, count: u32, turn: u32) -> Vec<u32> {
    let mut free = pool.pick_free_cores(pool.free_count());
    let first = turn as usize * count as usize % free.len();
    free.rotate_left(first);
    free.truncate(count as usize);
    free.sort_unstable();
    free
}
