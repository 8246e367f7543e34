//! The nodes that a job's constraint and `--tmp` allow.

use super::held_resources::is_scheduled_per_task;
use dc_model::cluster::{Constraint, ResourceRequest};
use dc_model::{JobId, NodeId};
use dcsched_state::Tables;
use std::collections::BTreeSet;

fn active_constraint(tables: &Tables, id: JobId) -> Option<&Constraint> {
    // A job that names a feature is held at a site without any.
    if tables.queue_index.policy().features.all.is_empty() {
        return None;
    }
    let constraint = &tables.jobs.get(id)?.resource_request.policy.as_ref()?.constraint;
    if constraint.is_empty() || stays_on_its_nodes(tables, id) { None } else { Some(constraint) }
}

/// A script stays on the nodes that it holds, whatever a reload says of them.
fn stays_on_its_nodes(tables: &Tables, id: JobId) -> bool {
    tables.allocations.has_own(id) && !tables.is_waiting_for_nodes(id)
}

pub(crate) fn has_scratch(tables: &Tables, node: NodeId, wanted_bytes: u64) -> bool {
    let disks = &tables.queue_index.policy().tmp_disks;
    wanted_bytes == 0 || disks.is_enough_on(tables.node_name(node), wanted_bytes)
}

fn meets_tmp(tables: &Tables, id: JobId, node: NodeId) -> bool {
    if !tables.queue_index.policy().tmp_disks.is_scheduled() {
        return true;
    }
    let Some(entry) = tables.jobs.get(id) else { return true };
    has_scratch(tables, node, entry.resource_request.tmp_bytes) || stays_on_its_nodes(tables, id)
}

pub(crate) fn features_of(tables: &Tables, node: NodeId) -> &[String] {
    tables.queue_index.policy().features.for_node(tables.node_name(node))
}

/// The terms of a job's `[a|b]` constraint that match all nodes it has. Empty if its nodes need not match one term.
pub(crate) fn constraint_choices(tables: &Tables, id: JobId) -> Vec<usize> {
    let Some(constraint) = active_constraint(tables, id) else { return Vec::new() };
    if constraint.alternative_count() <= 1 || is_scheduled_per_task(tables, id) {
        return Vec::new();
    }
    let mut nodes: BTreeSet<NodeId> = BTreeSet::new();
    if let Some(cpus_by_node) = tables.allocation_cpus(id) {
        nodes.extend(cpus_by_node.keys());
    } else {
        nodes.extend(tables.jobs[id].live.node_shares.iter().map(|(_, share)| share.node));
    }
    let agrees =
        |choice: &usize| nodes.iter().all(|node| constraint.is_met(*choice, features_of(tables, *node)));
    (0..constraint.alternative_count()).filter(agrees).collect()
}

/// Whether a node has the features and the scratch that a job asks for.
pub(crate) fn meets_constraint(tables: &Tables, id: JobId, node: NodeId) -> bool {
    if !meets_tmp(tables, id, node) {
        return false;
    }
    let Some(constraint) = active_constraint(tables, id) else { return true };
    match tables.pass.constraint_choice() {
        Some((job, choice)) if job == id => constraint.is_met(choice, features_of(tables, node)),
        _ => constraint.is_met_by_any_alternative(features_of(tables, node)),
    }
}

/// Names the options that narrow a job's nodes, as a phrase for its refusal.
pub(crate) fn narrowing_options_text(request: &ResourceRequest) -> Option<&'static str> {
    let has_constraint = !request.policy().constraint.is_empty();
    let has_reservation = !request.policy().reservation.is_empty();
    match (has_constraint, request.tmp_bytes > 0, has_reservation) {
        (false, false, false) => None,
        (false, false, true) => Some(" within its reservation"),
        (false, true, false) => Some(" within its --tmp"),
        (false, true, true) => Some(" within its --tmp and reservation"),
        (true, false, false) => Some(" within its --constraint"),
        (true, false, true) => Some(" within its --constraint and reservation"),
        (true, true, false) => Some(" within its --constraint and --tmp"),
        (true, true, true) => Some(" within its --constraint, --tmp and reservation"),
    }
}
