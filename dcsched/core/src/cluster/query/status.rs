//! Scheduling status for users: a job's priority, its start, and the reservations of a node.

use crate::cluster::planning::admission::time_limit::time_limit_warning;
use crate::cluster::planning::placement::forecast::promised_start;
use crate::cluster::planning::priority::multifactor::{
    age_ns, best_case_duration, priority_factors, priority_key,
};
use crate::cluster::planning::rules::blocking::time_until;
use dc_model::cluster::SchedulingInfo;
use dc_model::{JobId, NodeId, Tick};
use dcsched_fit::count;
use dcsched_policy::{Subqueue, display_duration};
use dcsched_state::Tables;

/// The most nodes of a backfill reservation that a pending reason lists by name.
const LISTED_NODES_MAX: usize = 8;
const HOUR_MS: u64 = 3_600_000;

/// The start that is promised to a job with a backfill reservation; `Tick::MAX` if it is unknown.
#[must_use]
pub fn latest_allowed_start(tables: &Tables, id: JobId) -> Option<Tick> {
    promised_start(tables, id)
}

/// The line of `dcctl explain` with the start that is promised to a job.
pub(crate) fn latest_start_text(tables: &Tables, id: JobId) -> Option<String> {
    let start = latest_allowed_start(tables, id)?;
    if start == Tick::MAX {
        return Some(
            "latest start: unknown; only time limits of the jobs before it could promise one\n".to_owned(),
        );
    }
    let until = time_until(tables, start);
    Some(format!(
        "latest start: in {until}, unless a job overtakes it, a node goes away, or an operator extends or suspends a job\n"
    ))
}

/// Describes a job's backfill reservation, as a suffix for its pending reason.
pub(crate) fn backfill_reservation_text(tables: &Tables, id: JobId) -> Option<String> {
    let reservation = tables.pass.backfill_of(id)?;
    let node_count = reservation.nodes.len();
    let nodes = if node_count <= LISTED_NODES_MAX {
        let names: Vec<_> = reservation.nodes.keys().map(|node| tables.node_name(*node)).collect();
        names.join(", ")
    } else {
        format!("{node_count} nodes")
    };
    let verb = if node_count == 1 { "is" } else { "are" };
    let mut text = format!("; {nodes} {verb} kept for it");
    if (tables.queue_index.now() + 1..Tick::MAX).contains(&reservation.start) {
        text += &format!(", expected in {}", time_until(tables, reservation.start));
    }
    Some(text)
}

/// Describes a job's queue, priority and predicted time, in several lines.
pub(crate) fn explain_priority(tables: &Tables, id: JobId) -> Option<String> {
    let request = &tables.jobs[id].resource_request;
    if request.allocation.is_some() {
        return None;
    }
    let factors = priority_factors(tables, id)?;
    let subqueue = tables.queue_index.subqueue_of(id)?;
    let asked = request.policy();
    let mut text = format!("priority {}", factors.sum());
    if factors.boost > 0 {
        text += &format!(", of which {} by an operator", factors.boost);
    }
    if factors.nice != 0 {
        text += &format!(", with a nice value of {}", factors.nice);
    }
    let tier = tables.queue_index.policy().queues[subqueue.queue].tier;
    if tier > 0 {
        text += &format!(", in tier {tier}");
    }
    text.push('\n');
    let mut rows = vec![
        ("age", factors.age, display_duration(age_ns(tables, id, subqueue)).to_string()),
        ("size", factors.size, size_text(tables, id, subqueue, &request.scheduling)),
        ("fair share", factors.fair_share, recent_usage_text(tables, subqueue, &request.scheduling)),
        ("queue", factors.queue, tables.queue_label(id)),
    ];
    if subqueue.class.qos.is_some() || !asked.qos.is_empty() {
        rows.push(("QOS", factors.qos, asked.qos_name().to_owned()));
    }
    for (name, value, why) in rows {
        text += format!("  {name:<10} {value:>5}  {why}").trim_end();
        text.push('\n');
    }
    for (name, value) in [
        ("constraint", asked.constraint.to_string()),
        ("reservation", asked.reservation.clone()),
        ("licenses", asked.licenses.to_string()),
    ] {
        if !value.is_empty() {
            text += &format!("{name} {value}\n");
        }
    }
    if priority_key(tables, id)?.is_overdue() && subqueue.pending.contains(&id) {
        text += "it has waited too long, and goes before jobs of any priority\n";
    }
    if let Some(warning) = time_limit_warning(tables, request) {
        text += &format!("{warning}\n");
    }
    Some(text)
}

fn size_text(tables: &Tables, id: JobId, subqueue: &Subqueue, scheduling: &SchedulingInfo) -> String {
    let length = best_case_duration(tables, id, subqueue);
    let time = match (length.limit_ns, length.expected_ns()) {
        (Some(ns), _) => format!("{}, its time limit", display_duration(ns)),
        (None, Some(ns)) => format!("{}, as predicted", display_duration(ns)),
        (None, None) => "an unknown time".to_owned(),
    };
    format!("{} for {time}", count(scheduling.cores, "core"))
}

fn recent_usage_text(tables: &Tables, subqueue: &Subqueue, scheduling: &SchedulingInfo) -> String {
    let index = &tables.queue_index;
    let usage = index.association(subqueue.association).usage_at(index.now(), index.policy().half_life_ns);
    let hours = |ms: u64| format!("{}.{}", ms / HOUR_MS, ms * 10 / HOUR_MS % 10);
    let mut text = format!("{} recent core-hours", hours(usage.recent_ms));
    if !scheduling.account.is_empty() {
        text += &format!(" in account {}", scheduling.account);
    }
    // The usage of an account decides before that of its users.
    let mut below_ms = usage.recent_ms;
    for at in index.policy().account_ancestry(subqueue.rules.membership.account) {
        let (recent_ms, _) = index.fair_share().account_usage_ms(at);
        let of_others_ms = recent_ms.saturating_sub(below_ms);
        if of_others_ms >= HOUR_MS / 10 || of_others_ms > below_ms.max(1000) {
            text += &format!(
                "; others in {} have used {}",
                index.policy().accounts[at].name,
                hours(of_others_ms)
            );
        }
        below_ms = recent_ms;
    }
    text
}

/// A node's maintenances and operators' reservations in words, the earliest first.
pub fn maintenance_texts(tables: &Tables, node: NodeId) -> impl Iterator<Item = String> {
    let now = tables.queue_index.now();
    let name = tables.node_name(node).to_owned();
    let all = tables.queue_index.calendar().maintenance.iter();
    let mut planned: Vec<_> =
        all.filter(|window| window.during.end > now && window.nodes.contains(&name)).collect();
    planned.sort_by_key(|window| window.during.start);
    // Of a reservation that repeats, only the next time is shown.
    let mut seen = std::collections::BTreeSet::new();
    planned.retain(|window| seen.insert(window.title()));
    planned.into_iter().map(move |window| {
        if window.during.start > now {
            format!("{} begins in {}", window.title(), time_until(tables, window.during.start))
        } else {
            format!("{} is over in {}", window.title(), time_until(tables, window.during.end))
        }
    })
}

/// Describes a node's maintenances and reservations, in several lines.
pub(crate) fn explain_node_reservations(tables: &Tables, node: NodeId) -> String {
    let mut text: String = maintenance_texts(tables, node).map(|line| line + "\n").collect();
    for reservation in tables.pass.backfill_reservations() {
        if reservation.nodes.contains_key(&node) {
            text += &format!("it is kept for job {}\n", reservation.job);
        }
    }
    text
}
