//! The nodes of a queue or reservation, and their size in all.

use dc_model::{JobId, NodeId};
use dcsched_fit::or_unlimited;
use dcsched_policy::{AllowList, QueueSize, Subqueue};
use dcsched_state::{JobEligibility, Tables};
use std::collections::BTreeMap;

pub(crate) fn is_node_selected(tables: &Tables, nodes: &AllowList<String>, node: NodeId) -> bool {
    if *nodes == AllowList::All {
        return true;
    }
    let Some(node_record) = tables.durable.nodes.get(&node) else { return false };
    nodes.contains(&node_record.name)
}

pub(crate) fn queue_has_node(tables: &Tables, queue: usize, node: NodeId) -> bool {
    is_node_selected(tables, &tables.queue_index.policy().queues[queue].nodes, node)
}

/// Whether a node is in the queue and the reservation of a subqueue.
pub(crate) fn subqueue_has_node(tables: &Tables, subqueue: &Subqueue, node: NodeId) -> bool {
    queue_has_node(tables, subqueue.queue, node)
        && reservation_has_node(tables, subqueue.class.reservation, node)
}

fn reservation_has_node(tables: &Tables, reservation: Option<usize>, node: NodeId) -> bool {
    let Some(at) = reservation else { return true };
    is_node_selected(tables, &tables.queue_index.policy().operator_reservations[at].nodes, node)
}

/// Whether a job's queue and reservation allow a node. An allocation keeps its nodes when they leave the queue.
pub(crate) fn is_node_in_job_queue(tables: &Tables, id: JobId, node: NodeId) -> bool {
    let index = &tables.queue_index;
    let is_allowed = match tables.pass.eligibility() {
        Some(JobEligibility { priority_key, queue, reservation, .. }) if priority_key.id == id => {
            queue_has_node(tables, *queue, node) && reservation_has_node(tables, *reservation, node)
        }
        _ => {
            let mut subqueues = index.subqueues_of(id).peekable();
            subqueues.peek().is_none() || subqueues.any(|subqueue| subqueue_has_node(tables, subqueue, node))
        }
    };
    is_allowed || tables.is_inside_allocation(id)
}

pub(crate) fn queue_size(tables: &Tables, queue: usize) -> &QueueSize {
    let index = &tables.queue_index;
    let compute_all =
        || (0..index.policy().queues.len()).map(|queue| compute_queue_size(tables, queue)).collect();
    &index.site.queue_sizes(compute_all)[queue]
}

fn compute_queue_size(tables: &Tables, queue: usize) -> QueueSize {
    let mut node_sizes = Vec::new();
    let mut counts = BTreeMap::new();
    let cores_max = or_unlimited(tables.queue_index.policy().queues[queue].shape_rules.cores_per_node_max);
    for size in nodes_in_queue(tables, queue).filter_map(|id| tables.node_size(id)) {
        node_sizes.push((size.cores.min(cores_max), size.mem_bytes));
        *counts.entry(size).or_insert(0) += 1;
    }
    QueueSize {
        node_count: nodes_in_queue(tables, queue).count(),
        cores: node_sizes.iter().map(|(cores, _)| u64::from(*cores)).sum(),
        smallest_node_cores: node_sizes.iter().map(|(cores, _)| *cores).min().unwrap_or(1),
        distinct_sizes: counts.into_iter().map(|(size, count)| (size.clone(), count)).collect(),
        node_sizes,
    }
}

pub(crate) fn nodes_in_queue(tables: &Tables, queue: usize) -> impl Iterator<Item = NodeId> {
    tables.durable.nodes.keys().copied().filter(move |node| queue_has_node(tables, queue, *node))
}
