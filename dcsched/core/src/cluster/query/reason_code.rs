//! Why a job waits, as one of Slurm's reason codes. Unlike [`Status::pending_reason_text`] this is cheap enough for
//! every job of a long queue.

use crate::cluster::Allocations;
use crate::cluster::JobId;
use crate::cluster::Queues;
use crate::cluster::Status;
use crate::cluster::Tables;
use crate::cluster::admission::aftercorr;
use dc_model::cluster::query::detail::NEVER_SATISFIED_REASON;
use dc_model::cluster::{Hold, ResourceRequest, SchedulingInfo};

impl Allocations<'_> {
    /// The nodes on which a job has cores, with the number of cores on each.
    #[must_use]
    pub fn nodes_in_use(self, id: JobId) -> Vec<(crate::cluster::NodeId, u32)> {
        let mut nodes: Vec<_> = self.allocation_cores(id).collect();
        if let Some(live) = self.tables.jobs.live.get(&id).filter(|_| nodes.is_empty()) {
            let all: std::collections::BTreeSet<_> =
                live.node_shares.iter().map(|(_, node_share)| node_share.node).collect();
            nodes.extend(all.into_iter().map(|node| (node, live.node_shares.cores_on(node))));
        }
        nodes
    }
}

impl Queues<'_> {
    /// The priority of a job that has not ended.
    #[must_use]
    pub fn job_priority(self, id: JobId) -> u64 {
        self.priority_factors(id).map_or(0, |terms| terms.sum())
    }

    /// The accounts that a user may name, the default first.
    #[must_use]
    pub fn accounts_of_user(self, uid: u32) -> Vec<String> {
        let policy = &self.tables.queue_index.policy;
        policy.accessible_accounts(uid).map(|at| policy.accounts[at].name.clone()).collect()
    }

    #[must_use]
    pub fn default_queue(self, uid: u32) -> Option<String> {
        self.tables
            .admission()
            .queue_for_user(uid, &SchedulingInfo::default())
            .ok()
            .map(|queue| queue.name.clone())
    }
}

impl Status<'_> {
    /// Slurm's reason code for why a job, or the next task of an array, does not start.
    #[must_use]
    pub fn slurm_reason_code(self, id: JobId) -> &'static str {
        let (Some(live), Some(entry)) = (self.tables.jobs.live.get(&id), self.tables.durable.jobs.get(&id))
        else {
            return "None";
        };
        let waits = &entry.resource_request.waits;
        if live.is_held_back {
            return match waits.held {
                Hold::ByUser => "JobHeldUser",
                Hold::ByOperator => "JobHeldAdmin",
                Hold::No if self.tables.admission().policy_hold_reason(id).is_some() => "PartitionConfig",
                Hold::No
                    if waits.stays
                        && self.dependencies.unsatisfiable_dependency(self.tables, id).is_some() =>
                {
                    NEVER_SATISFIED_REASON
                }
                Hold::No if !waits.after.is_empty() => "Dependency",
                Hold::No if waits.begin_ns.is_some_and(|ns| ns > self.tables.queue_index.now) => "BeginTime",
                Hold::No if waits.is_singleton => "Dependency",
                Hold::No => "None",
            };
        }
        if aftercorr::aftercorr_wait_text(self.tables, id).is_some() {
            return "Dependency";
        }
        if let Some(pending_reason) = self.tables.rules().blocking_rule(id) {
            return pending_reason.code;
        }
        if let Some((code, _)) = self.tables.admission().lowered_maximum_reason(id) {
            return code;
        }
        if self.power.is_awaited_by(id) {
            return "Resources";
        }
        if self.tables.queues().job_ahead_of(id).is_some() {
            let lacks_node = names_unavailable_node(self.tables, &entry.resource_request);
            return if lacks_node { "ReqNodeNotAvail" } else { "Priority" };
        }
        let request = entry.resource_request.node_request();
        let usable = self.tables.durable.nodes.keys().filter(|node| {
            (self.tables.nodes().is_node_usable_for(id, **node)
                || self.tables.nodes().will_node_return(**node))
                && request.allows_node(self.tables.nodes().node_name(**node))
                && self.tables.rules().is_node_in_job_queue(id, **node)
                && self.tables.rules().meets_constraint(id, **node)
                && self.tables.rules().blocking_maintenance(id, **node).is_none()
        });
        let needed = self.tables.placement().nodes_needed(id) as usize;
        let has_nodes = match self.tables.placement().shape_demand(id) {
            Some(demand) => self.tables.placement().fits_on_idle(&demand, usable.copied()),
            None => usable.take(needed).count() == needed,
        };
        if has_nodes { "Resources" } else { "ReqNodeNotAvail" }
    }
}

/// Whether a node that a job requires is down or drained, or all nodes that it is restricted to.
fn names_unavailable_node(tables: &Tables, request: &ResourceRequest) -> bool {
    let is_out = |name: &String| {
        !tables
            .nodes()
            .node_by_name(name)
            .is_some_and(|it| tables.nodes().is_node_in_service(it) || tables.nodes().will_node_return(it))
    };
    let only = &request.node_request().only;
    request.shape.iter().flat_map(|shape| &shape.required_nodes).any(|node| is_out(&node.name))
        || !only.is_empty() && only.iter().all(is_out)
}
