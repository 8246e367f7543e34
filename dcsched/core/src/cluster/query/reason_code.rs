//! Why a job waits, as one of Slurm's reason codes. Unlike [`Status::pending_reason_text`] this is cheap enough for
//! every job of a long queue.

use crate::cluster::admission::aftercorr;
use crate::cluster::{JobId, NodeId, Status, Tables};
use dc_model::cluster::query::detail::NEVER_SATISFIED_REASON;
use dc_model::cluster::{Hold, NodeRequest, ResourceRequest, SchedulingInfo};
use std::collections::BTreeSet;

impl Tables {
    /// The nodes on which a job has cores, with the number of cores on each.
    #[must_use]
    pub fn nodes_in_use(&self, id: JobId) -> Vec<(NodeId, u32)> {
        let mut nodes: Vec<_> = self.allocation_cores(id).collect();
        if nodes.is_empty()
            && let Some(live) = self.jobs.live(id)
        {
            let all: BTreeSet<_> = live.node_shares.iter().map(|(_, node_share)| node_share.node).collect();
            nodes.extend(all.into_iter().map(|node| (node, live.node_shares.cores_on(node))));
        }
        nodes
    }

    /// The priority of a job that has not ended.
    #[must_use]
    pub fn job_priority(&self, id: JobId) -> u64 {
        match self.priority_factors(id) {
            Some(factors) => factors.sum(),
            None => 0,
        }
    }

    /// The accounts that a user may name, the default first.
    #[must_use]
    pub fn accounts_of_user(&self, uid: u32) -> Vec<String> {
        let policy = self.queue_index.policy();
        policy.accounts.of_user(uid).into_iter().map(|at| policy.accounts[at].name.clone()).collect()
    }

    #[must_use]
    pub fn pass_counts(&self) -> crate::cluster::PassCounts {
        self.pass.counts()
    }

    #[must_use]
    pub fn default_queue(&self, uid: u32) -> Option<String> {
        let queue = self.queue_for_user(uid, &SchedulingInfo::default()).ok()?;
        Some(queue.name.clone())
    }
}

impl Status<'_> {
    /// Slurm's reason code for why a job, or the next task of an array, does not start.
    #[must_use]
    pub fn slurm_reason_code(self, id: JobId) -> &'static str {
        let Some(live) = self.tables.jobs.live(id) else { return "None" };
        let Some(entry) = self.tables.jobs.get(id) else { return "None" };
        let waits = &entry.resource_request.waits;
        if live.is_held_back {
            return match waits.held {
                Hold::ByUser => "JobHeldUser",
                Hold::ByOperator => "JobHeldAdmin",
                Hold::No if self.tables.policy_hold_reason(id).is_some() => "PartitionConfig",
                Hold::No
                    if waits.stays
                        && self.dependencies.unsatisfiable_dependency(self.tables, id).is_some() =>
                {
                    NEVER_SATISFIED_REASON
                }
                Hold::No if !waits.after.is_empty() => "Dependency",
                Hold::No if waits.begin_ns.unwrap_or(0) > self.tables.queue_index.now() => "BeginTime",
                Hold::No if waits.is_singleton => "Dependency",
                Hold::No => "None",
            };
        }
        if aftercorr::aftercorr_wait_text(self.tables, id).is_some() {
            let is_never_satisfied = aftercorr::is_never_satisfied(&self.tables, id);
            return if is_never_satisfied { NEVER_SATISFIED_REASON } else { "Dependency" };
        }
        if let Some(pending_reason) = self.tables.blocking_rule(id) {
            return pending_reason.code;
        }
        if let Some((code, _)) = self.tables.lowered_maximum_reason(id) {
            return code;
        }
        if self.power.is_awaited_by(id) {
            return "Resources";
        }
        if self.tables.job_ahead_of(id).is_some() {
            let has_windows = !self.tables.queue_index.calendar().maintenance.is_empty();
            let lacks_node = names_unavailable_node(self.tables, &entry.resource_request)
                || has_windows && self.tables.window_on_whole_queue(id).is_some();
            return if lacks_node { "ReqNodeNotAvail" } else { "Priority" };
        }
        let has_nodes = has_enough_nodes(self.tables, id, entry.resource_request.node_request());
        if has_nodes { "Resources" } else { "ReqNodeNotAvail" }
    }
}

/// Whether a node that a job requires is down or drained, or all nodes that it is restricted to.
fn names_unavailable_node(tables: &Tables, request: &ResourceRequest) -> bool {
    let is_out = |name: &String| match tables.node_by_name(name) {
        Some(node) => !tables.is_node_in_service(node) && !tables.will_node_return(node),
        None => true,
    };
    let only = &request.node_request().only;
    request.shape.iter().flat_map(|shape| &shape.required_nodes).any(|node| is_out(&node.name))
        || !only.is_empty() && only.iter().all(is_out)
}

/// Whether the nodes that a job may use, and that are up or will return, would be enough for it if they were idle.
pub(super) fn has_enough_nodes(tables: &Tables, id: JobId, request: &NodeRequest) -> bool {
    let usable = tables.durable.nodes.keys().copied().filter(|&node| {
        (tables.is_node_usable_for(id, node) || tables.will_node_return(node))
            && request.allows_node(tables.node_name(node))
            && !tables.has_node_refused(node, id)
            && tables.is_node_in_job_queue(id, node)
            && tables.meets_constraint(id, node)
            && tables.blocking_maintenance(id, node).is_none()
    });
    if let Some(demand) = tables.shape_demand(id) {
        return tables.fits_on_idle(&demand, usable);
    }
    let needed = tables.nodes_needed(id) as usize;
    usable.take(needed).count() == needed
}
