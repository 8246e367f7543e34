//! Takes an allocation's cores out of a node's pool, and gives them back.

use super::{begin, end};
use crate::cluster::planning::rules::eligibility;
use dc_job::node_pool::NodeCorePool;
use dc_model::{JobId, NodeId};
use dcsched_fit::ResourceAmount;
use dcsched_state::{Allocation, AllocationKey, Tables};

/// Gives an allocation a pool of what it holds on a node, unless it has one.
pub(crate) fn carve(tables: &mut Tables, key: AllocationKey, node: NodeId) {
    let Some(pool) = take_from_node(tables, key, node) else { return };
    tables.jobs.mark_changed(key.job);
    eligibility::track_taken_resources(tables, node, &ResourceAmount::from_carved_pool(&pool));
    tables.update_free_node(node);
    let Some(allocation) = tables.allocations.get_mut(key) else { return };
    if key.is_own() {
        // The script's memory is a limit, and is not counted a second time.
        allocation.script_pools.insert(node, pool.with_memory(tables.nodes[node].cores.memory_bytes()));
    }
    allocation.pools.insert(node, pool);
    // A task's occupancy begins with its launch, when the task is known.
    if key.is_own() {
        begin::occupy_for_allocation(tables, key.job, node);
    }
}

fn take_from_node(tables: &mut Tables, key: AllocationKey, node: NodeId) -> Option<NodeCorePool> {
    let allocation = tables.allocation_by_key(key)?;
    if allocation.pools().contains_key(&node) {
        return None;
    }
    let held = allocation.holding(node)?;
    let whole = &tables.nodes.live(node)?.cores;
    let mut cores = whole.cores_with_cpus(held.cpus);
    let mem_bytes = match allocation.entry {
        // An earlier release held the cores' share, and let the script use what it had asked for.
        Some(entry) if !entry.shares.contains_key(&node) => {
            let asked = match tables.jobs.get(key.job) {
                Some(script) => script.resource_request.scheduling.mem_bytes,
                None => 0,
            };
            whole.memory_share(cores.len() as u32).max(asked)
        }
        _ => held.share.mem_bytes,
    };
    cores.retain(|core| whole.are_free(&[*core]));
    if cores.is_empty() {
        return None;
    }
    let devices = held.devices.to_vec();
    let live_node = &mut tables.nodes[node];
    live_node.cores.device_pool.assign_with_cores(&cores, devices);
    live_node.jobs.insert(key.job);
    Some(live_node.cores.carve_with_memory(&cores, mem_bytes))
}

/// Returns the cores of a job's own allocation to a node, if it has any there.
pub(crate) fn release_node(tables: &mut Tables, id: JobId, node: NodeId) {
    let Some(allocation) = tables.allocations.get_mut(AllocationKey::own(id)) else { return };
    allocation.script_pools.remove(&node);
    let Some(pool) = allocation.pools.remove(&node) else { return };
    end::give_back_to_node(tables, id, node, pool.carved_cores(), pool.memory_bytes());
    let live_node = &mut tables.nodes[node];
    live_node.jobs.remove(&id);
    tables.jobs.mark_changed(id);
    tables.update_free_node(node);
}

/// Returns a pool that a task's allocation no longer has to its node.
pub(crate) fn give_back_task_pool(tables: &mut Tables, array: JobId, node: NodeId, pool: &NodeCorePool) {
    end::give_back_to_node(tables, array, node, pool.carved_cores(), pool.memory_bytes());
    if tables.allocation_cores_on(array, node) == 0 {
        tables.remove_job_from_node(array, node);
    }
    tables.update_free_node(node);
}

/// Gives allocations back their cores on a node that has just registered with all cores free, before any job can
/// take them.
pub(crate) fn restore_node(tables: &mut Tables, node: NodeId) {
    let mut keys: Vec<_> = tables.durable.allocations_on(node).map(AllocationKey::own).collect();
    keys.extend(tables.allocations.task_keys());
    for key in keys {
        carve(tables, key, node);
    }
    tables.pass.request_pass();
}

/// Drops allocations' cores on a node that is lost or whose cores have changed. Jobs have already lost their shares
/// there.
pub(crate) fn drop_node(tables: &mut Tables, node: NodeId) {
    let is_there = |(_, allocation): &(AllocationKey, &Allocation)| allocation.pools.contains_key(&node);
    let keys = tables.allocations.iter().filter(is_there).map(|(key, _)| key);
    let (own_keys, task_keys): (Vec<_>, Vec<_>) = keys.partition(|key| key.is_own());
    for key in own_keys {
        release_node(tables, key.job, node);
    }
    let Some(live_node) = tables.nodes.live_mut(node) else { return };
    for key in task_keys {
        if let Some(allocation) = tables.allocations.get_mut(key)
            && let Some(pool) = allocation.pools.remove(&node)
        {
            live_node.cores.merge_carved_pool(&pool);
            live_node.jobs.remove(&key.job);
            tables.jobs.mark_changed(key.job);
            tables.allocations.set_incomplete(key, true);
        }
    }
    tables.update_free_node(node);
}
