//! The rule or limit that keeps a waiting job from starting.

use super::eligibility::unlimited_eligibility;
use super::licenses::license_wait_text;
use super::site_rules::{blocking_maintenance, exceeded_time_limit, is_always_closed};
use crate::cluster::planning::demand::features::meets_constraint;
use crate::cluster::planning::demand::held_resources::{held_by_itself, min_amounts_to_start, needs_gpus};
use crate::cluster::planning::demand::node_fit::{node_eligibility, nodes_needed};
use crate::cluster::planning::demand::predict::{core_holding_duration, duration_in_subqueue};
use crate::cluster::planning::demand::queue_nodes::is_node_in_job_queue;
use crate::cluster::planning::demand::shape::{fits_on_idle, shape_demand};
use crate::cluster::planning::priority::multifactor::priority_key;
use crate::cluster::planning::priority::stopped_queues::stopped_queue_reason;
use dc_model::cluster::NodeRequest;
use dc_model::{JobId, NodeId, Tick, TimeSpec};
use dcsched_fit::HeldResource;
use dcsched_policy::{AppliedLimit, PendingReason, Subqueue, display_duration};
use dcsched_state::Tables;

pub(crate) fn time_until(tables: &Tables, at: Tick) -> TimeSpec {
    display_duration(at.saturating_sub(tables.queue_index.now()))
}

/// Returns the rule of dc.toml that keeps a job from getting cores. For a job that names several queues it is the
/// rule of the first, and only if all of them block the job.
#[must_use]
pub(crate) fn blocking_rule(tables: &Tables, id: JobId) -> Option<PendingReason> {
    let index = &tables.queue_index;
    let subqueue = index.subqueue_of(id)?;
    if !subqueue.pending.contains(&id) {
        return None;
    }
    let blocks = |at: &usize| blocking_rule_in(tables, id, index.subqueue(*at)).is_some();
    if let Some(first) = blocking_rule_in(tables, id, subqueue)
        && index.other_subqueues(id).iter().all(blocks)
    {
        return Some(first);
    }
    Some(PendingReason { code: "Licenses", text: license_wait_text(tables, id)? })
}

/// Describes the [`blocking_rule`] of a job, or else the maintenance or reservation that keeps the job
/// from free nodes.
pub(crate) fn blocking_rule_text(tables: &Tables, id: JobId) -> Option<String> {
    let index = &tables.queue_index;
    if !index.subqueue_of(id)?.pending.contains(&id) {
        return None;
    }
    if let Some(rule) = blocking_rule(tables, id) {
        let of_others = use_by_others_text(tables, id).unwrap_or_default();
        return Some(rule.text + &of_others + &kept_for_reserved_job_text(tables, id).unwrap_or_default());
    }
    if index.calendar().maintenance.is_empty() {
        return None;
    }
    let request = tables.jobs.get(id)?.resource_request.node_request();
    let is_eligible = node_eligibility(tables, id, request);
    let mut nodes: Vec<NodeId> = tables.nodes.free().iter().map(|free| free.node).collect();
    if !has_enough_nodes(tables, id, request) {
        // The end of other jobs would not help, so a window on busy nodes is a cause too.
        nodes.extend(tables.nodes.all_live().keys());
    }
    let mut eligible = nodes.into_iter().filter(|node| is_eligible(*node));
    let (node, window) = eligible.find_map(|node| Some((node, blocking_maintenance(tables, id, node)?)))?;
    let remedy = format!("it may start with a shorter limit: dcctl update {id} time=TIME");
    let priority_key = priority_key(tables, id)?;
    let eligibility = unlimited_eligibility(tables, priority_key, core_holding_duration(tables, id));
    if matches!(index.calendar().incomplete_from, Some(horizon) if window.during.end < horizon)
        && is_always_closed(tables, &eligibility, node)
    {
        return Some(format!("does not fit between the times of {}; {remedy}", window.title()));
    }
    let what = format!("{}, which is over in {}", window.title(), time_until(tables, window.during.end));
    if window.during.start <= index.now() {
        return Some(format!("waits for {what}"));
    }
    Some(format!("might not end before {what}; {remedy}"))
}

fn blocking_rule_in(tables: &Tables, id: JobId, subqueue: &Subqueue) -> Option<PendingReason> {
    let index = &tables.queue_index;
    if let Some(reason) = stopped_queue_reason(tables, subqueue.queue) {
        return Some(reason);
    }
    if let Some(at) = subqueue.class.reservation {
        let name = &index.policy().operator_reservations[at].name;
        let window = index.calendar().reservation_window(at, index.now());
        if index.now() < window.start {
            let text = format!("reservation {name} begins in {}", time_until(tables, window.start));
            return Some(PendingReason { code: "Reservation", text });
        }
        if index.now() >= window.end {
            let text = format!("reservation {name} is over; dcctl update {id} reservation= frees it");
            return Some(PendingReason { code: "ReservationDeleted", text });
        }
    }
    let opens_at = index.calendar().queue_opens_at(subqueue.queue, index.now());
    if opens_at > index.now() {
        let name = &index.policy().queues[subqueue.queue].name;
        let text = format!("queue {name} opens in {}", time_until(tables, opens_at));
        return Some(PendingReason { code: "PartitionDown", text });
    }
    if let Some(reason) = index.exhausted_budget(subqueue, || needs_gpus(tables, id)) {
        return Some(reason);
    }
    if let Some(limit) = exceeded_time_limit(tables, id, subqueue) {
        let text =
            format!("{}; dcctl update {id} time=TIME lowers its own", index.policy().limit_text(limit));
        return Some(PendingReason { code: limit.slurm_reason_code(), text });
    }
    if let Some((limit, resource)) = blocking_limit(tables, id, subqueue) {
        return Some(index.limit_reason(limit, resource));
    }
    short_budget_reason(tables, id, subqueue)
}

/// The limit that leaves a job less than it needs to start.
fn blocking_limit<'a>(
    tables: &Tables,
    id: JobId,
    subqueue: &'a Subqueue,
) -> Option<(&'a AppliedLimit, HeldResource)> {
    subqueue.held_limits().next()?;
    let index = &tables.queue_index;
    let own = held_by_itself(tables, id);
    let least = min_amounts_to_start(tables, id);
    let is_short = |(limit, resource): &(&AppliedLimit, HeldResource)| {
        least.get(*resource) > index.room_under(limit, *resource, &own)
    };
    if let Some(short) = subqueue.held_limits().find(is_short) {
        return Some(short);
    }
    // Only the choice of nodes shows whether they are new ones, and which types of GPUs they have.
    let exceeded = tables.pass.limit_wait_of(id)?;
    let of_resource = subqueue.held_limits().filter(|(_, resource)| *resource == exceeded);
    of_resource
        .min_by_key(|(limit, resource)| limit.max.saturating_sub(index.used_of(limit, *resource, &own)))
}

fn short_budget_reason(tables: &Tables, id: JobId, subqueue: &Subqueue) -> Option<PendingReason> {
    let index = &tables.queue_index;
    index.budgets_of(subqueue).next()?;
    let limit_ns = duration_in_subqueue(tables, id, subqueue)?.limit_ns?;
    let least = min_amounts_to_start(tables, id);
    let exceeded = tables.pass.limit_wait_of(id);
    for budget in index.budgets_of(subqueue) {
        let room = index.room_in_budget(subqueue, budget, limit_ns);
        if least.first_above(&room).is_some()
            || matches!(exceeded, Some(resource) if room.get(resource) < u64::MAX)
        {
            return Some(index.short_budget_reason(budget));
        }
    }
    None
}

/// Names a job whose backfill reservation keeps a part of a limit or budget, as a suffix for a pending reason.
fn kept_for_reserved_job_text(tables: &Tables, id: JobId) -> Option<String> {
    let index = &tables.queue_index;
    let resource = tables.pass.limit_wait_of(id)?;
    let own = index.subqueue_of(id)?;
    let shares_rule = |other: &Subqueue| {
        let is_counted = |group| index.limits().is_among(group, &other.rules.counters);
        own.held_limits().filter_map(|(limit, _)| limit.group).any(is_counted)
            || index.budgets_of(own).any(|budget| index.budgets_of(other).any(|shared| shared == budget))
    };
    let reserved = tables.pass.backfill_reservations().iter().find(|reserved| {
        reserved.will_hold.get(resource) > 0
            && matches!(index.subqueue_of(reserved.job), Some(other) if shares_rule(other))
    })?;
    Some(format!("; a part is kept for job {}", reserved.job))
}

/// How much other users hold under the limit that a job waits at, as a suffix for its pending reason.
fn use_by_others_text(tables: &Tables, id: JobId) -> Option<String> {
    let index = &tables.queue_index;
    let own = index.subqueue_of(id)?;
    let (limit, resource) = blocking_limit(tables, id, own)?;
    let group = limit.group.filter(|_| resource != HeldResource::Nodes)?;
    let mut of_others = 0;
    for running in index.jobs_with_cores() {
        let Some(other) = index.subqueue_of(*running) else { continue };
        if other.rules.membership.uid != own.rules.membership.uid
            && index.limits().is_among(group, &other.rules.counters)
        {
            of_others += index.held_load(*running).amounts.get(resource);
        }
    }
    if of_others == 0 {
        return None;
    }
    Some(format!("; other users have {}", limit.amount_text(of_others)))
}

/// Whether the nodes that a job may use, and that are up or will return, would be enough for it if they were idle.
pub(crate) fn has_enough_nodes(tables: &Tables, id: JobId, request: &NodeRequest) -> bool {
    let usable = tables.durable.nodes.keys().copied().filter(|&node| {
        (tables.is_node_usable_for(id, node) || tables.will_node_return(node))
            && request.allows_node(tables.node_name(node))
            && !tables.has_node_refused(node, id)
            && is_node_in_job_queue(tables, id, node)
            && meets_constraint(tables, id, node)
            && blocking_maintenance(tables, id, node).is_none()
    });
    if let Some(demand) = shape_demand(tables, id) {
        return fits_on_idle(tables, &demand, usable);
    }
    let needed = nodes_needed(tables, id) as usize;
    usable.take(needed).count() == needed
}
