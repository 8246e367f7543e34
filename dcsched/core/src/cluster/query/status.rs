//! Scheduling status for users: a job's priority and the rule that blocks it, and the lists of queues and fair shares.

use crate::cluster::SiteRules;
use crate::cluster::priority::fair_share::HOUR_MS;
use crate::cluster::priority::limits::LimitScope;
use crate::cluster::priority::policy::SECOND_NS;
use crate::cluster::priority::queue_index::Subqueue;
use crate::cluster::{JobId, NodeId};
use dc_model::cluster::query::pending::PriorityFactors;
use dc_model::cluster::{BudgetRow, QosRow, QueueRow, QueueRulesRow, ShareRow, SiteStatus};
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

impl SiteRules<'_> {
    fn time_until(self, at: Tick) -> TimeSpec {
        display_duration(at.saturating_sub(self.tables.queue_index.now))
    }

    /// Returns the rule of dc.toml that keeps a job from getting cores. For a job that names several queues it is the
    /// rule of the first, and only if all of them block the job.
    #[must_use]
    pub fn blocking_rule(self, id: JobId) -> Option<PendingReason> {
        let mut per_subqueue =
            self.tables.queue_index.subqueues_of(id).map(|subqueue| self.blocking_rule_in(id, subqueue));
        self.tables.queue_index.subqueue_of(id).filter(|subqueue| subqueue.pending.contains(&id))?;
        let first = per_subqueue.next()?.filter(|_| per_subqueue.all(|it| it.is_some()));
        first.or_else(|| Some(PendingReason { code: "Licenses", text: self.license_wait_text(id)? }))
    }

    /// Describes the [`SiteRules::blocking_rule`] of a job, or else the maintenance or reservation that keeps the job
    /// from free nodes.
    pub(crate) fn blocking_rule_text(self, id: JobId) -> Option<String> {
        self.tables.queue_index.subqueue_of(id).filter(|subqueue| subqueue.pending.contains(&id))?;
        self.blocking_rule(id).map(|pending_reason| pending_reason.text).or_else(|| {
            self.tables.queue_index.calendar.maintenance.first()?;
            let request = &self.tables.durable.jobs.get(&id)?.resource_request;
            let request = request.node_request();
            let mut free = self
                .tables
                .nodes
                .free
                .iter()
                .map(|room| room.node)
                .filter(|node| self.tables.placement().is_node_eligible(id, request, *node));
            let it = free.find_map(|node| self.blocking_maintenance(id, node))?;
            let (why, remedy) = match it.during.start > self.tables.queue_index.now {
                true => (
                    "might not end before",
                    format!("; it may start with a shorter limit: dcctl update {id} time=TIME"),
                ),
                false => ("waits for", String::new()),
            };
            Some(format!("{why} {}, which is over in {}{remedy}", it.title(), self.time_until(it.during.end)))
        })
    }

    fn blocking_rule_in(self, id: JobId, subqueue: &Subqueue) -> Option<PendingReason> {
        if let reason @ Some(_) = self.tables.queues().stopped_queue_reason(subqueue.queue) {
            return reason;
        }
        let order = &self.tables.queue_index;
        let window = subqueue
            .class
            .reservation
            .map(|at| (&order.policy.operator_reservations[at].name, order.calendar.reservation_window(at)));
        let opens = order.calendar.queue_opens_at(subqueue.queue, order.now);
        let (code, text) = match window {
            Some((name, window)) if order.now < window.start => {
                ("Reservation", format!("reservation {name} begins in {}", self.time_until(window.start)))
            }
            Some((name, window)) if order.now >= window.end => (
                "ReservationDeleted",
                format!("reservation {name} is over; dcctl update {id} reservation= frees it"),
            ),
            _ if opens > order.now => (
                "PartitionDown",
                format!(
                    "queue {} opens in {}",
                    order.policy.queues[subqueue.queue].name,
                    self.time_until(opens)
                ),
            ),
            _ => match order.exhausted_budget(subqueue, || self.tables.queues().needs_gpus(id)) {
                Some(reason) => return Some(reason),
                None => {
                    return order.blocking_limit_reason(&subqueue.limit_counters, |kind| {
                        self.tables.queues().min_amount_to_start(id, kind)
                    });
                }
            },
        };
        Some(PendingReason { code, text })
    }

    /// Describes a job's backfill reservation, as a suffix for its pending reason.
    pub(crate) fn backfill_reservation_text(self, id: JobId) -> Option<String> {
        let it = self.tables.pass.backfill_reservations.iter().find(|it| it.job == id)?;
        let nodes = match it.nodes.len() {
            ..=LISTED_NODES_MAX => it
                .nodes
                .keys()
                .map(|node| self.tables.nodes().node_name(*node))
                .collect::<Vec<_>>()
                .join(", "),
            count => format!("{count} nodes"),
        };
        let is_known = (self.tables.queue_index.now + 1..Tick::MAX).contains(&it.start);
        let start =
            if is_known { format!(", expected in {}", self.time_until(it.start)) } else { String::new() };
        Some(format!("; {nodes} {} kept for it{start}", if it.nodes.len() == 1 { "is" } else { "are" }))
    }

    /// Describes a job's queue, priority and predicted time, in several lines.
    pub(crate) fn explain_priority(self, id: JobId) -> Option<String> {
        let entry =
            self.tables.durable.jobs.get(&id).filter(|entry| entry.resource_request.allocation.is_none())?;
        let terms @ PriorityFactors { age, size, fair_share, queue, qos, boost } =
            self.tables.queues().priority_factors(id)?;
        let (policy, scheduling, asked) = (
            &self.tables.queue_index.policy,
            &entry.resource_request.scheduling,
            entry.resource_request.policy(),
        );
        let subqueue = self.tables.queue_index.subqueue_of(id)?;
        let association = &self.tables.queue_index.associations[subqueue.association];
        let tenths =
            association.usage_at(self.tables.queue_index.now, policy.half_life_ns).recent_ms * 10 / HOUR_MS;
        let length = self.tables.queues().best_case_duration(id, subqueue);
        let time = match length.expected_ns() {
            Some(ns) if length.limit_ns == Some(ns) => format!("{}, its time limit", display_duration(ns)),
            Some(ns) => format!("{}, as predicted", display_duration(ns)),
            None => "an unknown time".to_owned(),
        };
        let account = if scheduling.account.is_empty() {
            String::new()
        } else {
            format!(" in account {}", scheduling.account)
        };
        let by_operator =
            if boost > 0 { format!(", of which {boost} by an operator") } else { String::new() };
        let mut text = format!("priority {}{by_operator}\n", terms.sum());
        for (name, value, why) in [
            ("age", age, display_duration(self.tables.queues().age_ns(id, subqueue)).to_string()),
            (
                "size",
                size,
                format!(
                    "{} core{} for {time}",
                    scheduling.cores,
                    if scheduling.cores == 1 { "" } else { "s" }
                ),
            ),
            ("fair share", fair_share, format!("{}.{} recent core-hours{account}", tenths / 10, tenths % 10)),
            ("queue", queue, self.tables.jobs().queue_label(id)),
        ]
        .into_iter()
        .chain(
            (subqueue.class.qos.is_some() || !asked.qos.is_empty())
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
        if self.tables.queues().priority_key(id)?.is_overdue() && subqueue.pending.contains(&id) {
            text += "it has waited too long, and goes before jobs of any priority\n";
        }
        text.extend(
            self.tables.admission().time_limit_warning(&entry.resource_request).map(|warning| warning + "\n"),
        );
        Some(text)
    }

    /// A node's maintenances and operators' reservations in words, the earliest first.
    pub fn maintenance_texts(self, node: NodeId) -> impl Iterator<Item = String> {
        let (name, all) =
            (self.tables.nodes().node_name(node).to_owned(), &self.tables.queue_index.calendar.maintenance);
        let mut planned: Vec<_> = all
            .iter()
            .filter(|it| it.during.end > self.tables.queue_index.now && it.nodes.contains(&name))
            .collect();
        planned.sort_by_key(|it| it.during.start);
        planned.into_iter().map(move |it| match it.during.start > self.tables.queue_index.now {
            true => format!("{} begins in {}", it.title(), self.time_until(it.during.start)),
            false => format!("{} is over in {}", it.title(), self.time_until(it.during.end)),
        })
    }

    /// Describes a node's maintenances and reservations, in several lines.
    pub(crate) fn explain_node_reservations(self, node: NodeId) -> String {
        let planned = self.maintenance_texts(node).map(|text| text + "\n");
        let entry = self.tables.pass.backfill_reservations.iter().filter(|it| it.nodes.contains_key(&node));
        planned.chain(entry.map(|it| format!("it is kept for job {}\n", it.job))).collect()
    }

    #[must_use]
    pub fn queue_rows(self) -> Vec<QueueRow> {
        let order = &self.tables.queue_index;
        let row = |(at, queue): (usize, &crate::cluster::QueuePolicy)| QueueRow {
            name: queue.name.clone(),
            nodes: self
                .tables
                .queues()
                .nodes_in_queue(at)
                .map(|node| self.tables.nodes().node_name(node).to_owned())
                .collect(),
            priority: queue.priority,
            opens_ms: self.time_until(order.calendar.queue_opens_at(at, order.now)).ms,
            time_default_ms: queue.time_default_ns.map(|ns| display_duration(ns).ms),
            time_max_ms: queue.time_max_ns.map(|ns| display_duration(ns).ms),
            jobs: order.load_of_queue(at).jobs,
            cores: order.load_of_queue(at).cores,
        };
        order.policy.queues.iter().enumerate().map(row).collect()
    }

    /// Returns the rows of the fair-share list: each account, followed by its users that have had a job.
    #[must_use]
    pub fn fair_share_rows(self) -> Vec<ShareRow> {
        let (order, mut rows) = (&self.tables.queue_index, Vec::new());
        for (at, account) in order.policy.accounts.iter().enumerate() {
            let parent = order.policy.accounts[account.parent].name.clone();
            let row = ShareRow { account: account.name.clone(), parent, ..ShareRow::default() };
            if at > 0 {
                let (recent_ms, total_ms) = order.account_usage_ms.get(at).copied().unwrap_or_default();
                rows.push(ShareRow {
                    shares: account.shares,
                    budget: account.budget,
                    recent_ms,
                    total_ms,
                    ..row.clone()
                });
            }
            for association in order
                .association_by_key
                .range((at, 0)..=(at, u32::MAX))
                .map(|(_, it)| &order.associations[*it])
            {
                let used = association.usage_at(order.now, order.policy.half_life_ns);
                let (user, recent_ms, total_ms) = (
                    Some((association.uid, association.fair_share_permille as u32)),
                    used.recent_ms,
                    used.total_ms,
                );
                rows.push(ShareRow { user, shares: 1, recent_ms, total_ms, ..row.clone() });
            }
        }
        rows
    }

    /// The number of unfinished jobs that name an operator's reservation, given by its index in the policy.
    #[must_use]
    pub fn reservation_job_count(self, reservation: usize) -> u64 {
        self.tables.queue_index.load_of_scope(LimitScope::Reservation(reservation)).jobs
    }

    /// The site's features, QOS, licenses and GPU usage. Reservations are left empty: the core knows no dates and no
    /// user names.
    #[must_use]
    pub fn site_info(self) -> SiteStatus {
        let (order, policy) = (&self.tables.queue_index, &self.tables.queue_index.policy);
        let features = self
            .tables
            .durable
            .node_by_name
            .keys()
            .map(|name| (name.clone(), policy.features.for_node(name).to_vec()));
        let (mut share_gpu_ms, mut share_budgets) = (Vec::new(), Vec::new());
        for (at, account) in policy.accounts.iter().enumerate() {
            let below = order
                .associations
                .iter()
                .filter(|it| policy.account_ancestry(it.account).any(|above| above == at));
            share_gpu_ms.extend(
                (at > 0)
                    .then(|| below.map(|it| it.total_usage(order.now).gpu_ms).fold(0, u64::saturating_add)),
            );
            let (period, used) =
                (account.budget_period, order.budget_usage.get(at).copied().unwrap_or_default());
            share_budgets.extend((at > 0).then_some(BudgetRow {
                gpu_budget: account.gpu_budget,
                period,
                used,
            }));
            for (_, own) in order.association_by_key.range((at, 0)..=(at, u32::MAX)) {
                let association = &order.associations[*own];
                share_gpu_ms.push(association.total_usage(order.now).gpu_ms);
                let used = order.usage_in_period(&self.tables.durable.history, association, period);
                share_budgets.push(BudgetRow { gpu_budget: None, period, used });
            }
        }
        let rules = policy.queues.iter().enumerate().map(|(at, queue)| {
            let crate::cluster::ShapeRules {
                memory_default,
                memory_max,
                cores_per_gpu,
                has_whole_nodes,
                nodes_max,
            } = queue.shape_rules;
            QueueRulesRow {
                memory_default,
                memory_max,
                cores_per_gpu,
                charge_weights: queue.charge_weights,
                state: self.tables.queues().queue_state(at),
                has_whole_nodes,
                nodes_max,
                access: Default::default(),
            }
        });
        SiteStatus {
            features: features.filter(|(_, features)| !features.is_empty()).collect(),
            qos: (0..policy.qos.len()).map(|at| self.qos_row(at)).collect(),
            licenses: self.license_rows(),
            reservations: Vec::new(),
            queue_gpus: (0..policy.queues.len()).map(|at| order.load_of_queue(at).gpus).collect(),
            share_gpu_ms,
            queue_rules: rules.collect(),
            share_budgets,
        }
    }

    fn qos_row(self, at: usize) -> QosRow {
        let (qos, load) = (
            &self.tables.queue_index.policy.qos[at],
            self.tables.queue_index.load_of_scope(LimitScope::Qos(at)),
        );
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
            time_max_ms: qos.time_max_ns.map(|ns| display_duration(ns).ms),
            limits: limits.into_iter().filter_map(|(key, max)| Some((key.to_owned(), max?))).collect(),
            jobs: load.jobs,
            cores: load.cores,
            gpus: load.gpus,
        }
    }
}
