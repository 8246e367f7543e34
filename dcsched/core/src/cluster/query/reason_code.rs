//! Why a job waits, as one of Slurm's reason codes. Unlike [`Status::pending_reason_text`] this is cheap enough for
//! every job of a long queue.

use crate::cluster::planning::admission::admit::{policy_hold_reason, queue_for_user};
use crate::cluster::planning::admission::aftercorr;
use crate::cluster::planning::admission::shape::lowered_maximum_reason;
use crate::cluster::planning::priority::multifactor::{job_ahead_of, priority_factors};
use crate::cluster::planning::rules::blocking::{blocking_rule, has_enough_nodes};
use crate::cluster::planning::rules::site_rules::window_on_whole_queue;
use crate::cluster::query::Status;
use dc_model::JobId;
use dc_model::cluster::query::detail::NEVER_SATISFIED_REASON;
use dc_model::cluster::{Hold, ResourceRequest, SchedulingInfo};
use dcsched_state::{PassCounts, Tables};

/// The priority of a job that has not ended.
#[must_use]
pub fn job_priority(tables: &Tables, id: JobId) -> u64 {
    match priority_factors(tables, id) {
        Some(factors) => factors.sum(),
        None => 0,
    }
}

/// The accounts that a user may name, the default first.
#[must_use]
pub fn accounts_of_user(tables: &Tables, uid: u32) -> Vec<String> {
    let policy = tables.queue_index.policy();
    policy.accounts.of_user(uid).into_iter().map(|at| policy.accounts[at].name.clone()).collect()
}

#[must_use]
pub fn pass_counts(tables: &Tables) -> PassCounts {
    tables.pass.counts()
}

#[must_use]
pub fn default_queue(tables: &Tables, uid: u32) -> Option<String> {
    let queue = queue_for_user(tables, uid, &SchedulingInfo::default()).ok()?;
    Some(queue.name.clone())
}

impl Status<'_> {
    /// Slurm's reason code for why a job, or the next task of an array, does not start.
    #[must_use]
    pub fn slurm_reason_code(self, id: JobId) -> &'static str {
        let Some(live) = self.tables.jobs.live(id) else { return "None" };
        let entry = &self.tables.jobs[id];
        let waits = &entry.resource_request.waits;
        if live.is_held_back {
            return match waits.held {
                Hold::ByUser => "JobHeldUser",
                Hold::ByOperator => "JobHeldAdmin",
                Hold::No if policy_hold_reason(self.tables, id).is_some() => "PartitionConfig",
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
            let is_never_satisfied = aftercorr::is_never_satisfied(self.tables, id);
            return if is_never_satisfied { NEVER_SATISFIED_REASON } else { "Dependency" };
        }
        if let Some(pending_reason) = blocking_rule(self.tables, id) {
            return pending_reason.code;
        }
        if let Some((code, _)) = lowered_maximum_reason(self.tables, id) {
            return code;
        }
        if self.power.is_awaited_by(id) {
            return "Resources";
        }
        if job_ahead_of(self.tables, id).is_some() {
            let has_windows = !self.tables.queue_index.calendar().maintenance.is_empty();
            let lacks_node = names_unavailable_node(self.tables, &entry.resource_request)
                || has_windows && window_on_whole_queue(self.tables, id).is_some();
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
