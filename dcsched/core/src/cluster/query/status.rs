//! Scheduling status for users: a job's priority, the rule that blocks it, and the reservations of a node.

use super::reason_code::has_enough_nodes;
use super::wording::count;
use crate::cluster::priority::amounts::HeldResource;
use crate::cluster::priority::fair_share::HOUR_MS;
use crate::cluster::priority::limit_table::AppliedLimit;
use crate::cluster::priority::pending_queues::Subqueue;
use crate::cluster::priority::policy::SECOND_NS;
use crate::cluster::scheduling::eligibility::JobEligibility;
use crate::cluster::{JobId, NodeId, Tables};
use dc_model::cluster::SchedulingInfo;
use dc_model::{Tick, TimeSpec};

/// The most nodes of a backfill reservation that a pending reason lists by name.
const LISTED_NODES_MAX: usize = 8;

/// A duration for display, rounded up to whole seconds.
pub(crate) fn display_duration(ns: u64) -> TimeSpec {
    TimeSpec { ms: ns.div_ceil(SECOND_NS) * 1000 }
}

/// A rule of dc.toml that keeps a job from getting cores.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PendingReason {
    /// The closest of Slurm's reason codes.
    pub code: &'static str,
    pub text: String,
}

impl Tables {
    pub(super) fn time_until(&self, at: Tick) -> TimeSpec {
        display_duration(at.saturating_sub(self.queue_index.now()))
    }

    /// Returns the rule of dc.toml that keeps a job from getting cores. For a job that names several queues it is the
    /// rule of the first, and only if all of them block the job.
    #[must_use]
    pub fn blocking_rule(&self, id: JobId) -> Option<PendingReason> {
        let index = &self.queue_index;
        let subqueue = index.subqueue_of(id)?;
        if !subqueue.pending.contains(&id) {
            return None;
        }
        let blocks = |at: &usize| self.blocking_rule_in(id, index.subqueue(*at)).is_some();
        if let Some(first) = self.blocking_rule_in(id, subqueue)
            && index.other_subqueues(id).iter().all(blocks)
        {
            return Some(first);
        }
        Some(PendingReason { code: "Licenses", text: self.license_wait_text(id)? })
    }

    /// Describes the [`SiteRules::blocking_rule`] of a job, or else the maintenance or reservation that keeps the job
    /// from free nodes.
    pub(crate) fn blocking_rule_text(&self, id: JobId) -> Option<String> {
        let index = &self.queue_index;
        if !index.subqueue_of(id)?.pending.contains(&id) {
            return None;
        }
        if let Some(rule) = self.blocking_rule(id) {
            let of_others = self.use_by_others_text(id).unwrap_or_default();
            return Some(rule.text + &of_others + &self.kept_for_reserved_job_text(id).unwrap_or_default());
        }
        if index.calendar().maintenance.is_empty() {
            return None;
        }
        let request = self.jobs.get(id)?.resource_request.node_request();
        let is_eligible = self.node_eligibility(id, request);
        let mut nodes: Vec<NodeId> = self.nodes.free().iter().map(|free| free.node).collect();
        if !has_enough_nodes(self, id, request) {
            // The end of other jobs would not help, so a window on busy nodes is a cause too.
            nodes.extend(self.nodes.all_live().keys());
        }
        let mut eligible = nodes.into_iter().filter(|node| is_eligible(*node));
        let (node, window) = eligible.find_map(|node| Some((node, self.blocking_maintenance(id, node)?)))?;
        let remedy = format!("it may start with a shorter limit: dcctl update {id} time=TIME");
        let priority_key = self.priority_key(id)?;
        let eligibility = JobEligibility::new(self, priority_key, self.core_holding_duration(id));
        if matches!(index.calendar().incomplete_from, Some(horizon) if window.during.end < horizon)
            && self.is_always_closed(&eligibility, node)
        {
            return Some(format!("does not fit between the times of {}; {remedy}", window.title()));
        }
        let what = format!("{}, which is over in {}", window.title(), self.time_until(window.during.end));
        if window.during.start <= index.now() {
            return Some(format!("waits for {what}"));
        }
        Some(format!("might not end before {what}; {remedy}"))
    }

    fn blocking_rule_in(&self, id: JobId, subqueue: &Subqueue) -> Option<PendingReason> {
        let index = &self.queue_index;
        if let Some(reason) = self.stopped_queue_reason(subqueue.queue) {
            return Some(reason);
        }
        if let Some(at) = subqueue.class.reservation {
            let name = &index.policy().operator_reservations[at].name;
            let window = index.calendar().reservation_window(at, index.now());
            if index.now() < window.start {
                let text = format!("reservation {name} begins in {}", self.time_until(window.start));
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
            let text = format!("queue {name} opens in {}", self.time_until(opens_at));
            return Some(PendingReason { code: "PartitionDown", text });
        }
        if let Some(reason) = index.exhausted_budget(subqueue, || self.needs_gpus(id)) {
            return Some(reason);
        }
        if let Some(limit) = self.exceeded_time_limit(id, subqueue) {
            let text =
                format!("{}; dcctl update {id} time=TIME lowers its own", index.policy().limit_text(limit));
            return Some(PendingReason { code: limit.slurm_reason_code(), text });
        }
        if let Some((limit, resource)) = self.blocking_limit(id, subqueue) {
            return Some(index.limit_reason(limit, resource));
        }
        self.short_budget_reason(id, subqueue)
    }

    /// The limit that leaves a job less than it needs to start.
    fn blocking_limit<'a>(
        &self,
        id: JobId,
        subqueue: &'a Subqueue,
    ) -> Option<(&'a AppliedLimit, HeldResource)> {
        subqueue.held_limits().next()?;
        let index = &self.queue_index;
        let own = self.held_by_itself(id);
        let least = self.min_amounts_to_start(id);
        let is_short = |(limit, resource): &(&AppliedLimit, HeldResource)| {
            least.get(*resource) > index.room_under(limit, *resource, &own)
        };
        if let Some(short) = subqueue.held_limits().find(is_short) {
            return Some(short);
        }
        // Only the choice of nodes shows whether they are new ones, and which types of GPUs they have.
        let exceeded = self.pass.limit_wait_of(id)?;
        let of_resource = subqueue.held_limits().filter(|(_, resource)| *resource == exceeded);
        of_resource
            .min_by_key(|(limit, resource)| limit.max.saturating_sub(index.used_of(limit, *resource, &own)))
    }

    fn short_budget_reason(&self, id: JobId, subqueue: &Subqueue) -> Option<PendingReason> {
        let index = &self.queue_index;
        index.budgets_of(subqueue).next()?;
        let limit_ns = self.duration_in_subqueue(id, subqueue)?.limit_ns?;
        let least = self.min_amounts_to_start(id);
        let exceeded = self.pass.limit_wait_of(id);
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
    fn kept_for_reserved_job_text(&self, id: JobId) -> Option<String> {
        let index = &self.queue_index;
        let resource = self.pass.limit_wait_of(id)?;
        let own = index.subqueue_of(id)?;
        let shares_rule = |other: &Subqueue| {
            let is_counted = |group| index.limits().is_among(group, &other.rules.counters);
            own.held_limits().filter_map(|(limit, _)| limit.group).any(is_counted)
                || index.budgets_of(own).any(|budget| index.budgets_of(other).any(|shared| shared == budget))
        };
        let reserved = self.pass.backfill_reservations().iter().find(|reserved| {
            reserved.will_hold.get(resource) > 0
                && matches!(index.subqueue_of(reserved.job), Some(other) if shares_rule(other))
        })?;
        Some(format!("; a part is kept for job {}", reserved.job))
    }

    /// How much other users hold under the limit that a job waits at, as a suffix for its pending reason.
    fn use_by_others_text(&self, id: JobId) -> Option<String> {
        let index = &self.queue_index;
        let own = index.subqueue_of(id)?;
        let (limit, resource) = self.blocking_limit(id, own)?;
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

    /// The start that is promised to a job with a backfill reservation; `Tick::MAX` if it is unknown.
    #[must_use]
    pub fn latest_allowed_start(&self, id: JobId) -> Option<Tick> {
        self.promised_start(id)
    }

    /// The line of `dcctl explain` with the start that is promised to a job.
    pub(super) fn latest_start_text(&self, id: JobId) -> Option<String> {
        let start = self.latest_allowed_start(id)?;
        if start == Tick::MAX {
            return Some(
                "latest start: unknown; only time limits of the jobs before it could promise one\n"
                    .to_owned(),
            );
        }
        let until = self.time_until(start);
        Some(format!(
            "latest start: in {until}, unless a job overtakes it, a node goes away, or an operator extends or suspends a job\n"
        ))
    }

    /// Describes a job's backfill reservation, as a suffix for its pending reason.
    pub(super) fn backfill_reservation_text(&self, id: JobId) -> Option<String> {
        let reservation = self.pass.backfill_of(id)?;
        let node_count = reservation.nodes.len();
        let nodes = if node_count <= LISTED_NODES_MAX {
            let names: Vec<_> = reservation.nodes.keys().map(|node| self.node_name(*node)).collect();
            names.join(", ")
        } else {
            format!("{node_count} nodes")
        };
        let verb = if node_count == 1 { "is" } else { "are" };
        let mut text = format!("; {nodes} {verb} kept for it");
        if (self.queue_index.now() + 1..Tick::MAX).contains(&reservation.start) {
            text += &format!(", expected in {}", self.time_until(reservation.start));
        }
        Some(text)
    }

    /// Describes a job's queue, priority and predicted time, in several lines.
    pub(super) fn explain_priority(&self, id: JobId) -> Option<String> {
        let request = &self.jobs.get(id)?.resource_request;
        if request.allocation.is_some() {
            return None;
        }
        let factors = self.priority_factors(id)?;
        let subqueue = self.queue_index.subqueue_of(id)?;
        let asked = request.policy();
        let mut text = format!("priority {}", factors.sum());
        if factors.boost > 0 {
            text += &format!(", of which {} by an operator", factors.boost);
        }
        if factors.nice != 0 {
            text += &format!(", with a nice value of {}", factors.nice);
        }
        let tier = self.queue_index.policy().queues[subqueue.queue].tier;
        if tier > 0 {
            text += &format!(", in tier {tier}");
        }
        text.push('\n');
        let mut rows = vec![
            ("age", factors.age, display_duration(self.age_ns(id, subqueue)).to_string()),
            ("size", factors.size, self.size_text(id, subqueue, &request.scheduling)),
            ("fair share", factors.fair_share, self.recent_usage_text(subqueue, &request.scheduling)),
            ("queue", factors.queue, self.queue_label(id)),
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
        if self.priority_key(id)?.is_overdue() && subqueue.pending.contains(&id) {
            text += "it has waited too long, and goes before jobs of any priority\n";
        }
        if let Some(warning) = self.time_limit_warning(request) {
            text += &format!("{warning}\n");
        }
        Some(text)
    }

    fn size_text(&self, id: JobId, subqueue: &Subqueue, scheduling: &SchedulingInfo) -> String {
        let length = self.best_case_duration(id, subqueue);
        let time = match (length.limit_ns, length.expected_ns()) {
            (Some(ns), _) => format!("{}, its time limit", display_duration(ns)),
            (None, Some(ns)) => format!("{}, as predicted", display_duration(ns)),
            (None, None) => "an unknown time".to_owned(),
        };
        format!("{} for {time}", count(scheduling.cores, "core"))
    }

    fn recent_usage_text(&self, subqueue: &Subqueue, scheduling: &SchedulingInfo) -> String {
        let index = &self.queue_index;
        let usage =
            index.association(subqueue.association).usage_at(index.now(), index.policy().half_life_ns);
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
    pub fn maintenance_texts(&self, node: NodeId) -> impl Iterator<Item = String> {
        let now = self.queue_index.now();
        let name = self.node_name(node).to_owned();
        let all = self.queue_index.calendar().maintenance.iter();
        let mut planned: Vec<_> =
            all.filter(|window| window.during.end > now && window.nodes.contains(&name)).collect();
        planned.sort_by_key(|window| window.during.start);
        // Of a reservation that repeats, only the next time is shown.
        let mut seen = std::collections::BTreeSet::new();
        planned.retain(|window| seen.insert(window.title()));
        planned.into_iter().map(move |window| {
            if window.during.start > now {
                format!("{} begins in {}", window.title(), self.time_until(window.during.start))
            } else {
                format!("{} is over in {}", window.title(), self.time_until(window.during.end))
            }
        })
    }

    /// Describes a node's maintenances and reservations, in several lines.
    pub(super) fn explain_node_reservations(&self, node: NodeId) -> String {
        let mut text: String = self.maintenance_texts(node).map(|line| line + "\n").collect();
        for reservation in self.pass.backfill_reservations() {
            if reservation.nodes.contains_key(&node) {
                text += &format!("it is kept for job {}\n", reservation.job);
            }
        }
        text
    }
}
