//! Why a job waits, as one of Slurm's reason codes. Unlike [`Cluster::pending_reason_text`] this is cheap enough for
//! every job of a long queue.

use crate::cluster::{Cluster, JobId};
use dc_model::cluster::query::detail::NEVER_SATISFIED_REASON;
use dc_model::cluster::{Hold, ResourceRequest, SchedulingInfo};

impl Cluster {
    /// Slurm's reason code for why a job, or the next task of an array, does not start.
    #[must_use]
    pub fn slurm_reason_code(&self, id: JobId) -> &'static str {
        let (Some(live), Some(entry)) = (self.jobs.get(&id), self.durable.jobs.get(&id)) else {
            return "None";
        };
        let waits = &entry.resource_request.waits;
        if live.is_held_back {
            return match waits.held {
                Hold::ByUser => "JobHeldUser",
                Hold::ByOperator => "JobHeldAdmin",
                Hold::No if self.policy_hold_reason(id).is_some() => "PartitionConfig",
                Hold::No if waits.stays && self.unsatisfiable_dependency(id).is_some() => {
                    NEVER_SATISFIED_REASON
                }
                Hold::No if !waits.after.is_empty() => "Dependency",
                Hold::No if waits.begin_ns.is_some_and(|ns| ns > self.queue_index.now) => "BeginTime",
                Hold::No if waits.is_singleton => "Dependency",
                Hold::No => "None",
            };
        }
        if self.aftercorr_wait_text(id).is_some() {
            return "Dependency";
        }
        if let Some(pending_reason) = self.blocking_rule(id) {
            return pending_reason.code;
        }
        if let Some((code, _)) = self.lowered_maximum_reason(id) {
            return code;
        }
        if self.power.is_awaited_by(id) {
            return "Resources";
        }
        if self.job_ahead_of(id).is_some() {
            let lacks_node = self.names_unavailable_node(&entry.resource_request);
            return if lacks_node { "ReqNodeNotAvail" } else { "Priority" };
        }
        let request = entry.resource_request.node_request();
        let usable = self.durable.nodes.keys().filter(|node| {
            (self.is_node_usable_for(id, **node) || self.will_node_return(**node))
                && request.allows_node(self.node_name(**node))
                && self.is_node_in_job_queue(id, **node)
                && self.meets_constraint(id, **node)
                && self.blocking_maintenance(id, **node).is_none()
        });
        let needed = self.nodes_needed(id) as usize;
        let has_nodes = match self.shape_demand(id) {
            Some(demand) => self.fits_on_idle(&demand, usable.copied()),
            None => usable.take(needed).count() == needed,
        };
        if has_nodes { "Resources" } else { "ReqNodeNotAvail" }
    }

    /// Whether a node that a job requires is down or drained, or all nodes that it is restricted to.
    fn names_unavailable_node(&self, request: &ResourceRequest) -> bool {
        let is_out = |name: &String| {
            !self
                .node_by_name(name)
                .is_some_and(|it| self.is_node_in_service(it) || self.will_node_return(it))
        };
        let only = &request.node_request().only;
        request.shape.iter().flat_map(|shape| &shape.required_nodes).any(|node| is_out(&node.name))
            || !only.is_empty() && only.iter().all(is_out)
    }

    /// The priority of a job that has not ended.
    #[must_use]
    pub fn job_priority(&self, id: JobId) -> u64 {
        self.priority_factors(id).map_or(0, |terms| terms.sum())
    }

    /// The accounts that a user may name, the default first.
    #[must_use]
    pub fn accounts_of_user(&self, uid: u32) -> Vec<String> {
        let policy = &self.queue_index.policy;
        policy.accessible_accounts(uid).map(|at| policy.accounts[at].name.clone()).collect()
    }

    #[must_use]
    pub fn default_queue(&self, uid: u32) -> Option<String> {
        self.queue_for_user(uid, &SchedulingInfo::default()).ok().map(|queue| queue.name.clone())
    }

    /// The nodes on which a job has cores, with the number of cores on each.
    #[must_use]
    pub fn nodes_in_use(&self, id: JobId) -> Vec<(crate::cluster::NodeId, u32)> {
        let mut nodes: Vec<_> = self.allocation_cores(id).collect();
        if let Some(live) = self.jobs.get(&id).filter(|_| nodes.is_empty()) {
            let all: std::collections::BTreeSet<_> =
                live.node_shares.iter().map(|(_, node_share)| node_share.node).collect();
            nodes.extend(all.into_iter().map(|node| (node, live.node_shares.cores_on(node))));
        }
        nodes
    }
}
