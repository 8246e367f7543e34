//! The start that can be promised to a job with a backfill reservation. Later jobs cannot delay it, but each pending job
//! before it takes the first cores that it can get, which may be the reserved ones.

use crate::cluster::planning::demand::node_fit::node_eligibility;
use crate::cluster::planning::demand::predict::{core_holding_duration, time_left_ns};
use crate::cluster::planning::priority::multifactor::{PriorityWalk, priority_key};
use crate::cluster::planning::rules::blocking::blocking_rule;
use crate::cluster::planning::rules::core_caps::closed_until;
use crate::cluster::planning::rules::eligibility::unlimited_eligibility;
use dc_model::cluster::JobKind;
use dc_model::{NodeId, Tick};
use dcsched_policy::PriorityKey;
use dcsched_state::{BackfillReservation, Tables};
use std::collections::BTreeSet;

/// Behind more jobs than this no start is promised.
const JOBS_AHEAD_MAX: usize = 1000;
/// How many of the jobs after it are compared with a job.
const LATER_JOBS_MAX: usize = 10_000;

/// The pending jobs before this one, the first first; `None` if there are too many. A job with a higher priority
/// counts even if it is examined later, since it only waits for a job before it in its subqueue.
pub(crate) fn jobs_ahead(tables: &Tables, own: PriorityKey) -> Option<Vec<PriorityKey>> {
    let mut walk = PriorityWalk::new(tables);
    let mut ahead = Vec::new();
    let mut later_count = 0;
    while let Some(key) = walk.next(tables).filter(|_| later_count < LATER_JOBS_MAX) {
        walk.continue_subqueue(tables, key);
        let is_later = later_count > 0 || key.id == own.id;
        later_count += usize::from(is_later);
        if !is_later || key < own && key.id != own.id && key.subqueue != own.subqueue {
            ahead.push(key);
        }
        if ahead.len() > JOBS_AHEAD_MAX {
            return None;
        }
    }
    Some(ahead)
}

/// How long a job may keep cores once it has started; `None` if it takes new ones for each of its parts.
fn longest_hold_ns(tables: &Tables, key: PriorityKey) -> Option<u64> {
    if tables.can_yield_cores(key.id) || tables.job_kind(key.id) == Some(JobKind::Array) {
        return None;
    }
    time_left_ns(tables, key.id)?.checked_add(tables.config.grace_max_ns)
}

/// The time by which running jobs and those before a job have left it its nodes.
fn latest_release(tables: &Tables, key: PriorityKey, reservation: &BackfillReservation) -> Option<Tick> {
    let mut ahead = jobs_ahead(tables, key)?;
    // A job that gets a part of its cores stays in its subqueue without its age, and others pass all of that.
    let starts_in_parts = |id| !tables.is_script(id) && !tables.is_decoded_gang(id);
    if ahead.iter().any(|other| other.subqueue == key.subqueue && starts_in_parts(other.id)) {
        return None;
    }
    // A job that a rule keeps back overtakes the others when the rule lets go.
    ahead.retain(|other| {
        tables.pass.backfill_of(other.id).is_some() || blocking_rule(tables, other.id).is_none()
    });
    // A job matters if it may take these nodes, or those of a job that matters and would come here instead.
    let mut contested: BTreeSet<NodeId> = reservation.nodes.keys().copied().collect();
    let mut matters = Vec::new();
    while let Some(other) = ahead.pop() {
        let is_eligible = node_eligibility(tables, other.id, tables.node_request_of(other.id)?);
        if contested.iter().any(|node| is_eligible(*node)) {
            contested.extend(tables.pass.backfill_of(other.id).into_iter().flat_map(|own| own.nodes.keys()));
            matters.push(other);
        }
    }
    let grace_ns = tables.config.grace_max_ns;
    let mut all_ended = 0;
    for other in matters.into_iter().rev() {
        let start = if tables.queue_index.jobs_with_cores().contains(&other.id) {
            tables.queue_index.now()
        } else {
            // Later jobs may delay one without a reservation at will, and it reserves these nodes in its turn.
            tables.pass.backfill_of(other.id)?.start.checked_add(grace_ns)?.max(all_ended)
        };
        all_ended = start.checked_add(longest_hold_ns(tables, other)?)?.max(all_ended);
    }
    Some(reservation.start.checked_add(grace_ns)?.max(all_ended))
}

/// `Tick::MAX` if nothing can be promised.
pub(crate) fn latest_start(tables: &Tables, reservation: &BackfillReservation) -> Tick {
    let calendar = tables.queue_index.calendar();
    let key = priority_key(tables, reservation.job);
    let Some(key) = key.filter(|_| reservation.start > tables.queue_index.now()) else {
        return Tick::MAX;
    };
    let Some(release) = latest_release(tables, key, reservation) else { return Tick::MAX };
    // A start that slips may miss the queue's hours, or run into a maintenance.
    let mut eligibility = unlimited_eligibility(tables, key, core_holding_duration(tables, key.id));
    eligibility.reservation = reservation.operator_reservation();
    let closed_until =
        |at| reservation.nodes.keys().filter_map(|node| closed_until(tables, &eligibility, *node, at)).max();
    let mut latest = calendar.queue_opens_at(eligibility.queue, release);
    while let Some(until) = closed_until(latest) {
        latest = calendar.queue_opens_at(eligibility.queue, until);
    }
    let mut horizon = calendar.incomplete_from.unwrap_or(Tick::MAX);
    if let Some(at) = eligibility.reservation {
        horizon = horizon.min(calendar.reservation_window(at, tables.queue_index.now()).end);
    }
    if latest < horizon { latest } else { Tick::MAX }
}
