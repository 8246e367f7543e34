//! Features of nodes, and the nodes that a job's constraint and reservation allow.

use super::gate::Gate;
use super::policy::Policy;
use super::{Cluster, JobId, NodeId};
use dc_model::cluster::{Constraint, PolicyWants};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Features {
    by_node: BTreeMap<String, Arc<[String]>>,
    /// Features of the nodes that are not in `by_node`.
    usual: Vec<String>,
    all: BTreeSet<String>,
}

/// A set of nodes in which a pass has found no free core.
#[derive(Debug)]
pub(super) struct Crowded {
    queue: usize,
    reservation: Option<usize>,
    constraint: Constraint,
}

impl Features {
    #[must_use]
    pub fn new(usual: Vec<String>, by_node: BTreeMap<String, Arc<[String]>>) -> Self {
        let all: BTreeSet<&String> = by_node.values().flat_map(|it| it.iter()).chain(&usual).collect();
        Self { all: all.into_iter().cloned().collect(), by_node, usual }
    }

    #[must_use]
    pub fn of(&self, node: &str) -> &[String] {
        self.by_node.get(node).map_or(&self.usual, |features| features)
    }

    /// A feature in a constraint that no node has.
    pub(super) fn unknown<'a>(&self, constraint: &'a Constraint) -> Option<&'a str> {
        constraint.features().find(|name| !self.all.contains(*name))
    }
}

impl Policy {
    /// Whether a job's reservation, and this choice of its constraint, allow a node.
    pub(super) fn allows(&self, wants: &PolicyWants, choice: usize, node: &str) -> bool {
        self.reservation_of(wants).is_none_or(|at| self.reserved[at].nodes.has(&node.to_owned()))
            && wants.constraint.is_met(choice, self.features.of(node))
    }

    /// Whether a job's reservation and constraint allow the nodes that providers add.
    pub(super) fn allows_new_nodes(&self, wants: &PolicyWants) -> bool {
        wants.reservation.is_empty() && wants.constraint.is_met_somehow(&self.features.usual)
    }
}

impl Cluster {
    /// Whether a node that has not joined would suit a job, so that the job can wait for it.
    pub(super) fn may_join(&self, wants: &PolicyWants, choice: usize, queue: usize) -> bool {
        let policy = &self.order.policy;
        let suits = |name: &String| {
            !self.durable.by_name.contains_key(name)
                && policy.queues[queue].nodes.has(name)
                && policy.allows(wants, choice, name)
        };
        let reserved = policy.reservation_of(wants).map(|at| &policy.reserved[at].nodes);
        policy.features.by_node.keys().chain(reserved.into_iter().flat_map(|it| it.listed())).any(suits)
            || self.extent(queue).nodes == 0 && wants.constraint.is_met(choice, &policy.features.usual)
    }

    fn constraint(&self, id: JobId) -> Option<&Constraint> {
        // A job that names a feature is held at a site without any.
        self.order.policy.features.all.first()?;
        let constraint = &self.durable.jobs.get(&id)?.wants.policy.as_ref()?.constraint;
        // A script stays on the nodes that it holds.
        let is_placed = self.allocations.contains_key(&id) && !self.lacks_nodes(id);
        (!constraint.is_empty() && !is_placed).then_some(constraint)
    }

    fn features_of(&self, node: NodeId) -> &[String] {
        self.order.policy.features.of(self.name_of(node))
    }

    /// The terms of a job's `[a|b]` constraint that match all nodes it has. Empty if its nodes need not match one term.
    pub(super) fn choices(&self, id: JobId) -> Vec<usize> {
        let Some(constraint) = self.constraint(id).filter(|it| it.choices() > 1 && !self.runs_by_task(id))
        else {
            return Vec::new();
        };
        let nodes: BTreeSet<NodeId> = match self.holds(id) {
            Some(holds) => holds.keys().copied().collect(),
            None => {
                self.jobs.get(&id).iter().flat_map(|live| live.parts.iter()).map(|it| it.1.node).collect()
            }
        };
        let agrees =
            |choice: &usize| nodes.iter().all(|node| constraint.is_met(*choice, self.features_of(*node)));
        (0..constraint.choices()).filter(agrees).collect()
    }

    /// Skips the search for nodes if constraints and reservations leave the job being scheduled no free core. A backlog
    /// for a few nodes would otherwise examine all idle ones, for each of its jobs in each pass.
    pub(super) fn close_gate_without_room(&mut self, wants: Option<&PolicyWants>) {
        let Some(gate) = self.order.gate else { return };
        let none = Constraint::NONE;
        let constraint = wants.map_or(&none, |wants| &wants.constraint);
        let is_same = |it: &Crowded| {
            (it.queue, it.reservation) == (gate.queue, gate.reservation) && it.constraint == *constraint
        };
        if !self.order.crowded.iter().any(is_same) {
            let is_open = |node: NodeId| {
                self.line_has(&self.order.lines[gate.rank.line], node)
                    && constraint.is_met_somehow(self.features_of(node))
                    && (gate.reservation.is_some() || !self.is_reserved_now(node))
            };
            if self.rooms.iter().any(|room| is_open(room.2)) {
                return;
            }
            self.order.crowded.push(Crowded {
                queue: gate.queue,
                reservation: gate.reservation,
                constraint: constraint.clone(),
            });
        }
        self.order.gate = Some(Gate { is_open: false, ..gate });
    }

    pub(super) fn meets_constraint(&self, id: JobId, node: NodeId) -> bool {
        self.constraint(id).is_none_or(|constraint| match self.order.choice {
            Some((job, choice)) if job == id => constraint.is_met(choice, self.features_of(node)),
            _ => constraint.is_met_somehow(self.features_of(node)),
        })
    }
}
