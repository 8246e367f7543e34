//! Features of nodes, and the nodes that a job's constraint, `--tmp` and reservation allow.

use crate::cluster::priority::policy::SchedulingPolicy;
use crate::cluster::{JobId, NodeId, Tables};
use dc_model::cluster::{Constraint, PolicyRequest, ResourceRequest};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct NodeFeatures {
    by_node: BTreeMap<String, Arc<[String]>>,
    /// Features of the nodes that are not in `by_node`.
    default_features: Vec<String>,
    all: BTreeSet<String>,
}

/// A queue, reservation, constraint and `--tmp` whose nodes had no free core in the current scheduling pass.
#[derive(Debug)]
pub(crate) struct ExhaustedNodeSet {
    queue: usize,
    reservation: Option<usize>,
    constraint: Constraint,
    tmp_bytes: u64,
}

impl NodeFeatures {
    #[must_use]
    pub fn new(default_features: Vec<String>, by_node: BTreeMap<String, Arc<[String]>>) -> Self {
        let all: BTreeSet<&String> =
            by_node.values().flat_map(|features| features.iter()).chain(&default_features).collect();
        Self { all: all.into_iter().cloned().collect(), by_node, default_features }
    }

    #[must_use]
    pub fn for_node(&self, node: &str) -> &[String] {
        match self.by_node.get(node) {
            Some(features) => features,
            None => &self.default_features,
        }
    }

    /// Returns a feature that a constraint names and no node has.
    pub(crate) fn unknown_feature<'a>(&self, constraint: &'a Constraint) -> Option<&'a str> {
        constraint.features().find(|name| !self.all.contains(*name))
    }
}

impl SchedulingPolicy {
    /// Whether a node is within a job's reservation and matches alternative number `choice` of its constraint.
    pub(crate) fn matches_node(&self, request: &PolicyRequest, choice: usize, node: &str) -> bool {
        if let Some(at) = self.reservation_of(request)
            && !self.operator_reservations[at].nodes.contains(&node.to_owned())
        {
            return false;
        }
        request.constraint.is_met(choice, self.features.for_node(node))
    }

    /// Like [`Self::matches_node`], but the node must also have the scratch of the job's `--tmp`.
    pub(crate) fn allows_node(&self, request: &ResourceRequest, choice: usize, node: &str) -> bool {
        self.matches_node(request.policy(), choice, node)
            && self.tmp_disks.is_enough_on(node, request.tmp_bytes)
    }

    /// Whether a job's reservation, `--tmp` and constraint allow the nodes that providers add.
    pub(crate) fn allows_new_nodes(&self, request: &ResourceRequest) -> bool {
        let asked = request.policy();
        asked.reservation.is_empty()
            && self.tmp_disks.is_enough_by_default(request.tmp_bytes)
            && asked.constraint.is_met_by_any_alternative(&self.features.default_features)
    }
}

impl Tables {
    /// Whether a node that has not joined would suit a job, so that the job can wait for it.
    pub(crate) fn may_suitable_node_join(
        &self,
        request: &ResourceRequest,
        choice: usize,
        queue: usize,
    ) -> bool {
        let policy = self.queue_index.policy();
        let suits = |name: &String| {
            !self.durable.node_by_name.contains_key(name)
                && policy.queues[queue].nodes.contains(name)
                && policy.allows_node(request, choice, name)
        };
        if policy.features.by_node.keys().any(suits) {
            return true;
        }
        if request.tmp_bytes > 0 && policy.tmp_disks.listed_nodes().any(suits) {
            return true;
        }
        if let Some(at) = policy.reservation_of(request.policy())
            && policy.operator_reservations[at].nodes.listed().any(suits)
        {
            return true;
        }
        self.queue_size(queue).node_count == 0
            && policy.tmp_disks.is_enough_by_default(request.tmp_bytes)
            && request.policy().constraint.is_met(choice, &policy.features.default_features)
    }

    fn active_constraint(&self, id: JobId) -> Option<&Constraint> {
        // A job that names a feature is held at a site without any.
        if self.queue_index.policy().features.all.is_empty() {
            return None;
        }
        let constraint = &self.jobs.get(id)?.resource_request.policy.as_ref()?.constraint;
        if constraint.is_empty() || self.stays_on_its_nodes(id) { None } else { Some(constraint) }
    }

    /// A script stays on the nodes that it holds, whatever a reload says of them.
    fn stays_on_its_nodes(&self, id: JobId) -> bool {
        self.allocations.has_own(id) && !self.is_waiting_for_nodes(id)
    }

    fn has_scratch(&self, node: NodeId, wanted_bytes: u64) -> bool {
        let disks = &self.queue_index.policy().tmp_disks;
        wanted_bytes == 0 || disks.is_enough_on(self.node_name(node), wanted_bytes)
    }

    fn meets_tmp(&self, id: JobId, node: NodeId) -> bool {
        if !self.queue_index.policy().tmp_disks.is_scheduled() {
            return true;
        }
        let Some(entry) = self.jobs.get(id) else { return true };
        self.has_scratch(node, entry.resource_request.tmp_bytes) || self.stays_on_its_nodes(id)
    }

    fn features_of(&self, node: NodeId) -> &[String] {
        self.queue_index.policy().features.for_node(self.node_name(node))
    }

    /// The terms of a job's `[a|b]` constraint that match all nodes it has. Empty if its nodes need not match one term.
    pub(crate) fn constraint_choices(&self, id: JobId) -> Vec<usize> {
        let Some(constraint) = self.active_constraint(id) else { return Vec::new() };
        if constraint.alternative_count() <= 1 || self.is_scheduled_per_task(id) {
            return Vec::new();
        }
        let mut nodes: BTreeSet<NodeId> = BTreeSet::new();
        if let Some(cpus_by_node) = self.allocation_cpus(id) {
            nodes.extend(cpus_by_node.keys());
        } else {
            nodes.extend(self.jobs[id].live.node_shares.iter().map(|(_, share)| share.node));
        }
        let agrees =
            |choice: &usize| nodes.iter().all(|node| constraint.is_met(*choice, self.features_of(*node)));
        (0..constraint.alternative_count()).filter(agrees).collect()
    }

    /// Whether a node has the features and the scratch that a job asks for.
    pub(crate) fn meets_constraint(&self, id: JobId, node: NodeId) -> bool {
        if !self.meets_tmp(id, node) {
            return false;
        }
        let Some(constraint) = self.active_constraint(id) else { return true };
        match self.pass.constraint_choice() {
            Some((job, choice)) if job == id => constraint.is_met(choice, self.features_of(node)),
            _ => constraint.is_met_by_any_alternative(self.features_of(node)),
        }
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

/// Skips the search for nodes if constraints and reservations leave the job being scheduled no free core. A backlog
/// for a few nodes would otherwise examine all idle ones, for each of its jobs in each pass.
pub(super) fn block_if_no_free_core(tables: &mut Tables, request: Option<&PolicyRequest>, tmp_bytes: u64) {
    let Some(&eligibility) = tables.pass.eligibility() else { return };
    let none = Constraint::NONE;
    let constraint = match request {
        Some(request) => &request.constraint,
        None => &none,
    };
    let is_same = |set: &ExhaustedNodeSet| {
        set.queue == eligibility.queue
            && set.reservation == eligibility.reservation
            && set.constraint == *constraint
            && set.tmp_bytes == tmp_bytes
    };
    if !tables.pass.exhausted_node_sets().iter().any(is_same) {
        let subqueue = tables.queue_index.subqueue(eligibility.priority_key.subqueue);
        let is_open = |node: NodeId| {
            tables.subqueue_has_node(subqueue, node)
                && constraint.is_met_by_any_alternative(tables.features_of(node))
                && tables.has_scratch(node, tmp_bytes)
                && (eligibility.reservation.is_some() || !tables.is_reserved_now(node))
        };
        if tables.nodes.free().iter().any(|room| is_open(room.node)) {
            return;
        }
        tables.pass.add_exhausted_node_set(ExhaustedNodeSet {
            queue: eligibility.queue,
            reservation: eligibility.reservation,
            constraint: constraint.clone(),
            tmp_bytes,
        });
    }
    tables.pass.forbid_start();
}
