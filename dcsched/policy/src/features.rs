//! The features of nodes that constraints name.

use crate::policy::SchedulingPolicy;
use dc_model::cluster::{Constraint, PolicyRequest, ResourceRequest};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct NodeFeatures {
    pub by_node: BTreeMap<String, Arc<[String]>>,
    /// Features of the nodes that are not in `by_node`.
    pub default_features: Vec<String>,
    pub all: BTreeSet<String>,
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
    pub fn unknown_feature<'a>(&self, constraint: &'a Constraint) -> Option<&'a str> {
        constraint.features().find(|name| !self.all.contains(*name))
    }
}

impl SchedulingPolicy {
    /// Whether a node is within a job's reservation and matches alternative number `choice` of its constraint.
    pub fn matches_node(&self, request: &PolicyRequest, choice: usize, node: &str) -> bool {
        if let Some(at) = self.reservation_of(request)
            && !self.operator_reservations[at].nodes.contains(&node.to_owned())
        {
            return false;
        }
        request.constraint.is_met(choice, self.features.for_node(node))
    }

    /// Like [`Self::matches_node`], but the node must also have the scratch of the job's `--tmp`.
    pub fn allows_node(&self, request: &ResourceRequest, choice: usize, node: &str) -> bool {
        self.matches_node(request.policy(), choice, node)
            && self.tmp_disks.is_enough_on(node, request.tmp_bytes)
    }

    /// Whether a job's reservation, `--tmp` and constraint allow the nodes that providers add.
    pub fn allows_new_nodes(&self, request: &ResourceRequest) -> bool {
        let asked = request.policy();
        asked.reservation.is_empty()
            && self.tmp_disks.is_enough_by_default(request.tmp_bytes)
            && asked.constraint.is_met_by_any_alternative(&self.features.default_features)
    }
}
