//! Mistakes in a site's policy that only its nodes, or several of its rules together, can show.

use crate::cluster::planning::demand::queue_nodes::is_node_selected;
use crate::cluster::planning::rules::core_caps::{ReservedCores, most_reserved_at_once};
use dc_model::cluster::{LimitResource, Limits, MemoryRequest};
use dcsched_fit::{HeldAmounts, HeldResource};
use dcsched_state::Tables;
use std::collections::BTreeSet;

#[must_use]
pub fn policy_warnings(tables: &Tables) -> Vec<String> {
    let mut warnings = unknown_gpu_types(tables);
    warnings.extend(overbooked_node(tables));
    warnings.extend(qos_that_queues_overrule(tables));
    warnings.extend(memory_limit_without_default(tables));
    warnings
}

fn qos_that_queues_overrule(tables: &Tables) -> Option<String> {
    let policy = tables.queue_index.policy();
    let queue = &policy.queues.iter().find(|queue| !queue.preempts.is_empty())?.name;
    let qos = &policy.qos.iter().find(|qos| !qos.preempts.is_empty())?.name;
    Some(format!(
        "queue {queue} and QOS {qos} both preempt, so a QOS preempts no job whose queue goes before its own job's"
    ))
}

fn memory_limit_without_default(tables: &Tables) -> Option<String> {
    let policy = tables.queue_index.policy();
    policy
        .all_limits()
        .flat_map(Limits::iter)
        .find(|(_, resource, _)| **resource == LimitResource::Memory)?;
    policy.queues.iter().find(|queue| queue.shape_rules.memory_default == MemoryRequest::Default)?;
    Some(
        "a job that names no memory can use more than a limit on memory: give each queue a memory_default"
            .to_owned(),
    )
}

/// A limit on a misspelt type holds nothing back.
fn unknown_gpu_types(tables: &Tables) -> Vec<String> {
    let gpu_types = &tables.queue_index.policy().limited_gpu_types;
    let mut offered = HeldAmounts::NONE;
    for size in tables.all_nodes().filter_map(|node| node.size()) {
        offered.add(&HeldAmounts::of_devices(&size.devices, gpu_types));
    }
    let mut warnings = Vec::new();
    for (at, name) in gpu_types.iter().enumerate() {
        if offered.gpus > 0 && offered.get(HeldResource::GpusOfType(at)) == 0 {
            warnings.push(format!("a limit names {name}, which no node has"));
        }
    }
    warnings
}

/// Reservations keep their cores from each other too, so jobs of their full size would wait on an idle node.
fn overbooked_node(tables: &Tables) -> Option<String> {
    let index = &tables.queue_index;
    let reservations = &index.policy().operator_reservations;
    let mut checked = BTreeSet::new();
    for node in tables.nodes.all_live().keys() {
        let Some(size) = tables.node_size(*node) else { continue };
        let has_part = |at: &usize| {
            reservations[*at].cores.is_some() && is_node_selected(tables, &reservations[*at].nodes, *node)
        };
        let on_node: Vec<usize> = (0..reservations.len()).filter(has_part).collect();
        if on_node.len() < 2 || !checked.insert((on_node.clone(), size.cores)) {
            continue;
        }
        let mut times = Vec::new();
        for window in index.calendar().maintenance.iter().filter(|window| window.during.end > index.now()) {
            if let Some(at) = window.reservation.filter(|at| on_node.contains(at))
                && let Some(cores) = reservations[at].cores
            {
                times.push(ReservedCores { cores, from: window.during.start, until: window.during.end });
            }
        }
        let reserved = most_reserved_at_once(times.iter().copied());
        if reserved > size.cores {
            let name = tables.node_name(*node);
            return Some(format!(
                "reservations overlap with {reserved} cores of {name}, which has {}: their jobs get fewer than reserved",
                size.cores
            ));
        }
    }
    None
}
