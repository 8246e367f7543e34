//! The order as people see it: a job's priority and the rule that holds it back, and the lists of queues and
//! shares.

use super::policy::SECOND_NS;
use super::priority::Terms;
use super::share::HOUR_MS;
use super::{Cluster, JobId, NodeId};
use dc_model::cluster::{QueueRow, ShareRow};
use dc_model::{Tick, TimeSpec};

/// The most nodes of a reservation that are named.
const NAMES_MAX: usize = 8;

/// A duration, in whole seconds.
pub(super) fn shown(ns: u64) -> TimeSpec {
    TimeSpec { ms: ns.div_ceil(SECOND_NS) * 1000 }
}

impl Cluster {
    fn until(&self, at: Tick) -> TimeSpec {
        shown(at.saturating_sub(self.order.now))
    }

    /// The rule of dc.toml that keeps a job from getting cores.
    pub(super) fn rule_met(&self, id: JobId) -> Option<String> {
        let (order, line) = (&self.order, self.order.line_of(id).filter(|line| line.hungry.contains(&id))?);
        let opens = order.calendar.opens(line.queue, order.now);
        if opens > order.now {
            return Some(format!(
                "queue {} opens in {}",
                order.policy.queues[line.queue].name,
                self.until(opens)
            ));
        }
        order.budget_met(line).or_else(|| order.core_limit_met(line, self.least_cores(id))).or_else(|| {
            order.calendar.maintenance.first()?;
            let wants = &self.durable.jobs.get(&id)?.wants;
            let wants = wants.holds.as_ref().map_or(&wants.nodes, |holds| &holds.nodes);
            let mut free =
                self.rooms.iter().map(|room| room.2).filter(|node| self.is_asked_for(id, wants, *node));
            let it = free.find_map(|node| self.maintenance_before(id, node))?;
            let why = if it.during.start > order.now { "might not end before" } else { "waits for" };
            Some(format!("{why} maintenance {}, which is over in {}", it.name, self.until(it.during.end)))
        })
    }

    /// A job's reservation, as an addition to its reason.
    pub(super) fn reservation_text(&self, id: JobId) -> Option<String> {
        let it = self.order.reservations.iter().find(|it| it.by == id)?;
        let nodes = match it.nodes.len() {
            ..=NAMES_MAX => it.nodes.keys().map(|node| self.name_of(*node)).collect::<Vec<_>>().join(" "),
            count => format!("{count} nodes"),
        };
        let is_known = (self.order.now + 1..Tick::MAX).contains(&it.start);
        let start = if is_known { format!(", expected in {}", self.until(it.start)) } else { String::new() };
        Some(format!("; {nodes} kept for it{start}"))
    }

    /// Lines about a job's queue, priority and predicted time.
    pub(super) fn explain_order(&self, id: JobId) -> Option<String> {
        let kept = self.durable.jobs.get(&id).filter(|kept| kept.wants.allocation.is_none())?;
        let terms @ Terms { age, size, share, queue, boost } = self.terms(id)?;
        let (policy, ticket) = (&self.order.policy, &kept.wants.ticket);
        let line = self.order.line_of(id)?;
        let payer = &self.order.payers[line.payer];
        let tenths = payer.consumed(self.order.now, policy.half_life_ns).recent_ms * 10 / HOUR_MS;
        let length = self.best_length(id, line);
        let time = match length.expected() {
            Some(ns) if length.limit == Some(ns) => format!("{}, its time limit", shown(ns)),
            Some(ns) => format!("{}, as predicted", shown(ns)),
            None => "an unknown time".to_owned(),
        };
        let account =
            if ticket.account.is_empty() { String::new() } else { format!(" in account {}", ticket.account) };
        let by_operator =
            if boost > 0 { format!(", of which {boost} by an operator") } else { String::new() };
        let mut text = format!("priority {}{by_operator}\n", terms.sum());
        for (name, value, why) in [
            ("age", age, shown(self.age_ns(id, line)).to_string()),
            (
                "size",
                size,
                format!("{} core{} for {time}", ticket.cores, if ticket.cores == 1 { "" } else { "s" }),
            ),
            ("fair share", share, format!("{}.{} recent core-hours{account}", tenths / 10, tenths % 10)),
            ("queue", queue, ticket.queue.clone()),
        ] {
            text += format!("  {name:<10} {value:>5}  {why}").trim_end();
            text.push('\n');
        }
        if self.rank(id)?.is_overdue() && line.hungry.contains(&id) {
            text += "it is overdue, and goes before all priorities\n";
        }
        text.extend(self.time_warning(&kept.wants).map(|warning| warning + "\n"));
        Some(text)
    }

    /// A node's maintenances in words, the earliest first.
    pub fn maintenance_of(&self, node: NodeId) -> impl Iterator<Item = String> {
        let (name, all) = (self.name_of(node).to_owned(), &self.order.calendar.maintenance);
        let mut planned: Vec<_> =
            all.iter().filter(|it| it.during.end > self.order.now && it.nodes.has(&name)).collect();
        planned.sort_by_key(|it| it.during.start);
        planned.into_iter().map(|it| match it.during.start > self.order.now {
            true => format!("maintenance {} begins in {}", it.name, self.until(it.during.start)),
            false => format!("maintenance {} is over in {}", it.name, self.until(it.during.end)),
        })
    }

    /// Lines about a node's reservations.
    pub(super) fn explain_reserved(&self, node: NodeId) -> String {
        let planned = self.maintenance_of(node).map(|text| text + "\n");
        let kept = self.order.reservations.iter().filter(|it| it.nodes.contains_key(&node));
        planned.chain(kept.map(|it| format!("it is kept for job {}\n", it.by))).collect()
    }

    #[must_use]
    pub fn queue_rows(&self) -> Vec<QueueRow> {
        let order = &self.order;
        let row = |(at, queue): (usize, &super::Queue)| QueueRow {
            name: queue.name.clone(),
            nodes: self.nodes_of(at).map(|node| self.name_of(node).to_owned()).collect(),
            priority: queue.priority,
            opens_ms: self.until(order.calendar.opens(at, order.now)).ms,
            time_default_ms: queue.time_default_ns.map(|ns| shown(ns).ms),
            time_max_ms: queue.time_max_ns.map(|ns| shown(ns).ms),
            jobs: order.load_of_queue(at).jobs,
            cores: order.load_of_queue(at).cores,
        };
        order.policy.queues.iter().enumerate().map(row).collect()
    }

    /// Each account, followed by its users that have had a job.
    #[must_use]
    pub fn share_rows(&self) -> Vec<ShareRow> {
        let (order, mut rows) = (&self.order, Vec::new());
        for (at, account) in order.policy.accounts.iter().enumerate() {
            let parent = order.policy.accounts[account.parent].name.clone();
            let row = ShareRow { account: account.name.clone(), parent, ..ShareRow::default() };
            if at > 0 {
                let (recent_ms, total_ms) = order.used.get(at).copied().unwrap_or_default();
                rows.push(ShareRow {
                    shares: account.shares,
                    budget: account.budget,
                    recent_ms,
                    total_ms,
                    ..row.clone()
                });
            }
            for payer in order.payer_index.range((at, 0)..=(at, u32::MAX)).map(|(_, it)| &order.payers[*it]) {
                let used = payer.consumed(order.now, order.policy.half_life_ns);
                let (user, recent_ms, total_ms) =
                    (Some((payer.uid, payer.fair as u32)), used.recent_ms, used.total_ms);
                rows.push(ShareRow { user, shares: 1, recent_ms, total_ms, ..row.clone() });
            }
        }
        rows
    }
}
