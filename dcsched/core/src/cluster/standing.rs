//! Scheduling status for users: a job's priority and the rule that blocks it, and the lists of queues and fair shares.

use super::limits::Scope;
use super::order::Line;
use super::policy::SECOND_NS;
use super::priority::Terms;
use super::share::HOUR_MS;
use super::{Cluster, JobId, NodeId};
use dc_model::cluster::{QosRow, QueueRow, ShareRow, Site};
use dc_model::{Tick, TimeSpec};

/// The most nodes of a reservation that are listed by name.
const NAMES_MAX: usize = 8;

/// A duration for display, rounded up to whole seconds.
pub(super) fn shown(ns: u64) -> TimeSpec {
    TimeSpec { ms: ns.div_ceil(SECOND_NS) * 1000 }
}

/// A rule of dc.toml that keeps a job from getting cores.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Barrier {
    /// The closest of Slurm's reason codes.
    pub code: &'static str,
    pub text: String,
}

impl Cluster {
    fn until(&self, at: Tick) -> TimeSpec {
        shown(at.saturating_sub(self.order.now))
    }

    /// The rule of dc.toml that keeps a job from getting cores. For a multi-queue job that of its first queue, if all
    /// its queues have one.
    #[must_use]
    pub fn barrier(&self, id: JobId) -> Option<Barrier> {
        let mut of_lines = self.order.lines_of(id).map(|line| self.barrier_in(id, line));
        self.order.line_of(id).filter(|line| line.hungry.contains(&id))?;
        let first = of_lines.next()?.filter(|_| of_lines.all(|it| it.is_some()));
        first.or_else(|| Some(Barrier { code: "Licenses", text: self.license_met(id)? }))
    }

    /// [`Cluster::blocking_rule`] in words, or a maintenance or reservation that keeps a job from free nodes.
    pub(super) fn rule_met(&self, id: JobId) -> Option<String> {
        self.order.line_of(id).filter(|line| line.hungry.contains(&id))?;
        self.barrier(id).map(|barrier| barrier.text).or_else(|| {
            self.order.calendar.maintenance.first()?;
            let wants = &self.durable.jobs.get(&id)?.wants;
            let wants = wants.holds.as_ref().map_or(&wants.nodes, |holds| &holds.nodes);
            let mut free =
                self.rooms.iter().map(|room| room.2).filter(|node| self.is_asked_for(id, wants, *node));
            let it = free.find_map(|node| self.maintenance_before(id, node))?;
            let why = if it.during.start > self.order.now { "might not end before" } else { "waits for" };
            Some(format!("{why} {}, which is over in {}", it.title(), self.until(it.during.end)))
        })
    }

    fn barrier_in(&self, id: JobId, line: &Line) -> Option<Barrier> {
        let order = &self.order;
        let window =
            line.class.reservation.map(|at| (&order.policy.reserved[at].name, order.calendar.window(at)));
        let opens = order.calendar.opens(line.queue, order.now);
        let (code, text) = match window {
            Some((name, window)) if order.now < window.start => {
                ("Reservation", format!("reservation {name} begins in {}", self.until(window.start)))
            }
            Some((name, window)) if order.now >= window.end => (
                "ReservationDeleted",
                format!("reservation {name} is over; dcctl update {id} reservation= frees it"),
            ),
            _ if opens > order.now => (
                "PartitionDown",
                format!("queue {} opens in {}", order.policy.queues[line.queue].name, self.until(opens)),
            ),
            _ => match order.budget_met(line) {
                Some(text) => ("AssocGrpCPUMinutesLimit", text),
                None => return order.limit_met(&line.tallies, |kind| self.least(id, kind)),
            },
        };
        Some(Barrier { code, text })
    }

    /// A job's backfill reservation, as a suffix for its pending reason.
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

    /// Describes a job's queue, priority and predicted time, in several lines.
    pub(super) fn explain_order(&self, id: JobId) -> Option<String> {
        let kept = self.durable.jobs.get(&id).filter(|kept| kept.wants.allocation.is_none())?;
        let terms @ Terms { age, size, share, queue, qos, boost } = self.terms(id)?;
        let (policy, ticket, asked) = (&self.order.policy, &kept.wants.ticket, kept.wants.policy());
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
            ("queue", queue, self.queue_label(id)),
        ]
        .into_iter()
        .chain(
            (line.class.qos.is_some() || !asked.qos.is_empty())
                .then(|| ("QOS", qos, asked.qos_name().to_owned())),
        ) {
            text += format!("  {name:<10} {value:>5}  {why}").trim_end();
            text.push('\n');
        }
        for (name, value) in [
            ("constraint", asked.constraint.to_string()),
            ("reservation", asked.reservation.clone()),
            ("licenses", asked.licenses.to_string()),
        ] {
            text.extend((!value.is_empty()).then(|| format!("{name} {value}\n")));
        }
        if self.rank(id)?.is_overdue() && line.hungry.contains(&id) {
            text += "it is overdue, and goes before all priorities\n";
        }
        text.extend(self.time_warning(&kept.wants).map(|warning| warning + "\n"));
        Some(text)
    }

    /// A node's maintenances and operators' reservations in words, the earliest first.
    pub fn maintenance_of(&self, node: NodeId) -> impl Iterator<Item = String> {
        let (name, all) = (self.name_of(node).to_owned(), &self.order.calendar.maintenance);
        let mut planned: Vec<_> =
            all.iter().filter(|it| it.during.end > self.order.now && it.nodes.has(&name)).collect();
        planned.sort_by_key(|it| it.during.start);
        planned.into_iter().map(|it| match it.during.start > self.order.now {
            true => format!("{} begins in {}", it.title(), self.until(it.during.start)),
            false => format!("{} is over in {}", it.title(), self.until(it.during.end)),
        })
    }

    /// Describes a node's maintenances and reservations, in several lines.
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

    /// Jobs that name a reservation and have not ended, by its index in the policy.
    #[must_use]
    pub fn jobs_of_reservation(&self, reservation: usize) -> u64 {
        self.order.load_of(Scope::Reservation(reservation)).jobs
    }

    /// The site's features, QOS, licenses and GPU usage. Reservations are left empty: the core knows no dates and no
    /// user names.
    #[must_use]
    pub fn site(&self) -> Site {
        let (order, policy) = (&self.order, &self.order.policy);
        let features =
            self.durable.by_name.keys().map(|name| (name.clone(), policy.features.of(name).to_vec()));
        let mut share_gpu_ms = Vec::new();
        for at in 0..policy.accounts.len() {
            let below = order.payers.iter().filter(|it| policy.lineage(it.account).any(|above| above == at));
            share_gpu_ms
                .extend((at > 0).then(|| below.map(|it| it.gpu_ms(order.now)).fold(0, u64::saturating_add)));
            let own = order.payer_index.range((at, 0)..=(at, u32::MAX));
            share_gpu_ms.extend(own.map(|(_, it)| order.payers[*it].gpu_ms(order.now)));
        }
        Site {
            features: features.filter(|(_, features)| !features.is_empty()).collect(),
            qos: (0..policy.qos.len()).map(|at| self.qos_row(at)).collect(),
            licenses: self.license_rows(),
            reservations: Vec::new(),
            queue_gpus: (0..policy.queues.len()).map(|at| order.load_of_queue(at).gpus).collect(),
            share_gpu_ms,
        }
    }

    fn qos_row(&self, at: usize) -> QosRow {
        let (qos, load) = (&self.order.policy.qos[at], self.order.load_of(Scope::Qos(at)));
        let limits = [
            ("jobs_per_user", qos.per_user.jobs),
            ("running_per_user", qos.per_user.runs),
            ("cores_per_user", qos.per_user.cores),
            ("gpus_per_user", qos.per_user.gpus),
            ("cores", qos.limits.cores),
            ("gpus", qos.limits.gpus),
        ];
        QosRow {
            name: qos.name.clone(),
            priority: qos.priority,
            time_max_ms: qos.time_max_ns.map(|ns| shown(ns).ms),
            limits: limits.into_iter().filter_map(|(key, max)| Some((key.to_owned(), max?))).collect(),
            jobs: load.jobs,
            cores: load.cores,
            gpus: load.gpus,
        }
    }
}
