//! Gives a running task of an array another node in place of one that it has lost, as a script gets one. The task keeps
//! the lost node until then, and has it again if it comes back first.

use crate::cluster::planning::placement::shape::{pick_holdings, shape_on_free_nodes};
use crate::cluster::runs::occupancy::{begin, node_cores};
use dc_model::cluster::control::TaskChange;
use dc_model::cluster::{ClusterRecord, NodeHolding};
use dc_model::{JobId, NodeId, SubtaskId};
use dcsched_fit::{ShapeDemand, count_gpus};
use dcsched_state::{AllocationKey, ClusterAction, Tables, change_tasks};
use std::collections::BTreeSet;

/// Makes a running task wait for another node in place of this one, unless one of its jobs still runs there.
pub(crate) fn give_up_node(tables: &mut Tables, array: JobId, subtask: SubtaskId, node: NodeId) {
    let Some(task) = tables.allocation_for_subtask(array, subtask) else { return };
    if task.jobs().iter().any(|job| tables.cores_on(*job, node) > 0) {
        return;
    }
    let key = task.key;
    let Some(allocation) = tables.allocations.get_mut(key) else { return };
    let Some(pool) = allocation.pools.remove(&node) else { return };
    node_cores::give_back_task_pool(tables, array, node, &pool);
    tables.allocations.set_incomplete(key, true);
    tables.jobs.mark_changed(array);
    tables.pass.request_pass();
}

/// The arrays with tasks that lack a node.
pub(crate) fn arrays_with_lost_nodes(tables: &mut Tables) -> BTreeSet<JobId> {
    let mut arrays = BTreeSet::new();
    for key in tables.allocations.incomplete_tasks() {
        match tables.allocation_by_key(key) {
            Some(task) if !task.is_ending() && task.pools().len() < task.node_count() => {
                arrays.insert(key.job);
            }
            _ => tables.allocations.set_incomplete(key, false),
        }
    }
    arrays
}

/// Replaces the lost nodes of the tasks of the array that is being scheduled, as far as free nodes allow.
pub(crate) fn replace_lost_nodes(tables: &mut Tables, array: JobId, out: &mut Vec<ClusterAction>) {
    for key in tables.allocations.incomplete_tasks() {
        while key.job == array && replace_one_node(tables, key, out).is_some() {}
    }
}

/// What a task needs of one node in place of this one.
fn demand_in_place_of(tables: &Tables, array: JobId, lost: &NodeHolding) -> Option<ShapeDemand> {
    let mut request = tables.whole_shape_request(array)?;
    request.nodes_min = 1;
    request.nodes_max = 1;
    request.tasks = request.tasks.min(lost.share.tasks);
    request.gpus = request.gpus.map_counts(|all| all.min(count_gpus(&lost.devices) as u32));
    request.required_nodes.clear();
    Some(ShapeDemand::new(request, tables.shape_rules_of(array)))
}

fn replace_one_node(tables: &mut Tables, key: AllocationKey, out: &mut Vec<ClusterAction>) -> Option<()> {
    let array = key.job;
    let allocation = tables.allocation_by_key(key)?;
    let subtask = allocation.target()?.subtask?;
    // A task that has lost its first node runs again.
    let script = tables.decoded_job(array)?.running(subtask)?.clone();
    let mut holdings = allocation.task_holdings().to_vec();
    let is_lost = |held: &NodeHolding| {
        let is_up = matches!(tables.durable.nodes.get(&held.node), Some(node) if node.is_up);
        let is_given_up = tables.is_node_ready(held.node) && !allocation.pools().contains_key(&held.node);
        !is_up || is_given_up
    };
    let position = holdings.iter().position(is_lost).filter(|position| *position > 0)?;
    let demand = demand_in_place_of(tables, array, &holdings[position])?;

    // A node that was set down may have been resumed.
    let lost = holdings[position].node;
    tables.pass.exclude_nodes(holdings.iter().map(|held| held.node).filter(|node| *node != lost));
    let mut scan_budget = u32::MAX;
    let shape = shape_on_free_nodes(tables, array, &demand, &mut scan_budget);
    tables.pass.clear_excluded_nodes();
    let mut replacement = pick_holdings(tables, array, &demand, &shape?).pop()?;
    replacement.share.node_count = holdings.len() as u32;
    let node = replacement.node;
    holdings[position] = replacement;

    let task = tables.allocations.task_mut(key)?;
    task.holdings.clone_from(&holdings);
    task.has_replaced_node = true;
    change_tasks(tables, array, vec![subtask], TaskChange::NodeReplaced, out);
    tables.commit_record(ClusterRecord::TaskHolds { job: array, subtask, holdings }, out);
    tables.journal.request_sync(out);
    node_cores::carve(tables, key, node);
    begin::occupy_for_launch(tables, array, (subtask, script.attempt), &script.placement);
    Some(())
}
