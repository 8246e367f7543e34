//! Converts the tables of dc-queues(7) into the core's policy: user names into uids, and local times into scheduler
//! ticks.

use dc_config::policy::{PolicySettings, WeeklyHours, group_name};
use dc_config::{NODES_MAX, SiteConfig, SocketUsers};
use dc_model::Tick;
use dc_model::cluster::BudgetPeriod;
use dc_model::syntax::hostlist;
use dcsched_core::cluster::{
    AccountPolicy, AllowList, BudgetPeriodStart, ClusterEvent, JobLimits, MaintenanceWindow, NodeFeatures,
    NodeWeights, OperatorReservation, QosPolicy, QueuePolicy, SchedulingPolicy, ShapeRules, SiteCalendar,
    SiteLicense, SiteSwitch,
};
use jiff::civil::{Date, DateTime};
use jiff::{ToSpan, Zoned};
use nix::unistd::User;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::zip;
use std::ops::Range;

const NS_PER_MS: u64 = 1_000_000;
/// Limit on the bytes of one user's jobs if dc.toml says "auto".
const DEFAULT_USER_BYTES_MAX: u64 = 1 << 30;
/// Number of days for which the queues' opening hours and the budgets' periods are computed.
const CALENDAR_DAYS_AHEAD: i64 = 31;

#[derive(Clone, PartialEq, Debug)]
pub struct SitePolicy {
    pub policy: SchedulingPolicy,
    pub connections_per_user_max: Option<u64>,
    /// Configured user names that this host does not know. They are ignored: a deleted user must not stop the
    /// scheduler.
    pub unknown_users: BTreeSet<String>,
    hours: Vec<Option<Vec<WeeklyHours>>>,
    maintenance: Vec<(Range<DateTime>, MaintenanceWindow)>,
}

fn to_allow_list<T: Ord>(items: Option<impl IntoIterator<Item = T>>) -> AllowList<T> {
    match items {
        Some(items) => AllowList::Only(items.into_iter().collect()),
        None => AllowList::All,
    }
}

fn node_allow_list(list: Option<&str>) -> AllowList<String> {
    to_allow_list(list.map(|list| hostlist::parse(list, NODES_MAX).unwrap_or_default()))
}

/// The users of a list, without the members of its groups.
fn user_ids(names: &[String], unknown: &mut BTreeSet<String>) -> BTreeSet<u32> {
    let uid = |name: &String| {
        let uid = name.parse().ok().or_else(|| Some(User::from_name(name).ok()??.uid.as_raw()));
        if uid.is_none() {
            unknown.insert(name.clone());
        }
        uid
    };
    names.iter().filter(|name| group_name(name).is_none()).filter_map(uid).collect()
}

fn user_allow_list(names: Option<&[String]>, unknown: &mut BTreeSet<String>) -> AllowList<u32> {
    to_allow_list(names.map(|names| user_ids(names, unknown)))
}

/// The first day of the period that has this day.
fn first_day_of(period: BudgetPeriod, day: Date) -> Date {
    match period {
        BudgetPeriod::Day => day,
        BudgetPeriod::Week => day.saturating_sub(day.weekday().to_monday_zero_offset().days()),
        BudgetPeriod::Month => day.first_of_month(),
        BudgetPeriod::Quarter => day.first_of_month().saturating_sub(((day.month() - 1) % 3).months()),
        BudgetPeriod::Year => day.first_of_year(),
    }
}

impl SitePolicy {
    #[must_use]
    pub fn from_config(config: &SiteConfig) -> Self {
        let order = &config.policy;
        let scheduler = &config.scheduler;
        let mut unknown = BTreeSet::new();
        let limits = |jobs, cores, gpus| JobLimits { jobs, cores, gpus, ..JobLimits::default() };
        let queues = order.queues.iter().map(|it| QueuePolicy {
            name: it.name.clone(),
            state: it.state,
            nodes: node_allow_list(it.nodes.as_deref()),
            users: user_allow_list(it.users.as_deref(), &mut unknown),
            accounts: to_allow_list(it.accounts.clone()),
            priority: it.priority,
            time_default_ns: it.time_default.or(it.time_max).map(|ms| ms * NS_PER_MS),
            time_max_ns: it.time_max.map(|ms| ms * NS_PER_MS),
            shape_rules: ShapeRules {
                memory_default: it.memory_default.unwrap_or_default(),
                memory_max: it.memory_max.unwrap_or_default(),
                cores_per_gpu: it.cores_per_gpu.unwrap_or(0) as u32,
                has_whole_nodes: it.allocates_whole_nodes,
                nodes_max: it.nodes_max.unwrap_or(0) as u32,
            },
            charge_weights: it.charge_weights,
            per_user: JobLimits {
                runs: it.running_per_user,
                ..limits(it.jobs_per_user, it.cores_per_user, it.gpus_per_user)
            },
            per_account: limits(it.jobs_per_account, it.cores_per_account, it.gpus_per_account),
            preempts: it
                .preempts
                .iter()
                .filter_map(|name| order.queues.iter().position(|it| it.name == *name))
                .collect(),
            preempt_grace_ns: it.preempt_grace * NS_PER_MS,
            preempt_after_ns: it.preempt_after.unwrap_or(0) * NS_PER_MS,
            sends_signal_at_preemption: it.preempt_signal,
        });
        let mut queues: Vec<_> = queues.collect();
        if queues.is_empty() {
            queues.push(QueuePolicy::default());
        }
        let accounts = order.accounts.iter().map(|it| AccountPolicy {
            name: it.name.clone(),
            parent: match it.parent {
                Some(index) => index + 1,
                None => 0,
            },
            users: user_allow_list(it.users.as_deref(), &mut unknown),
            default_for: user_ids(&it.default_for, &mut unknown),
            shares: it.shares,
            budget: it.budget,
            gpu_budget: it.gpu_budget,
            budget_period: it.budget_period,
            limits: limits(it.jobs, it.cores, it.gpus),
            per_user: JobLimits {
                runs: it.running_per_user,
                ..limits(it.jobs_per_user, it.cores_per_user, it.gpus_per_user)
            },
            time_max_ns: it.time_max.map(|ms| ms * NS_PER_MS),
        });
        let accounts = [AccountPolicy::default()].into_iter().chain(accounts).collect();
        let qos = order.qos.iter().map(|it| QosPolicy {
            name: it.name.clone(),
            users: user_allow_list(it.users.as_deref(), &mut unknown),
            accounts: to_allow_list(it.accounts.clone()),
            queues: to_allow_list(it.queues.clone()),
            priority: it.priority,
            time_max_ns: it.time_max.map(|ms| ms * NS_PER_MS),
            per_user: JobLimits {
                runs: it.running_per_user,
                ..limits(it.jobs_per_user, it.cores_per_user, it.gpus_per_user)
            },
            limits: limits(None, it.cores, it.gpus),
        });
        let qos = qos.collect();
        let reserved = order.reservations.iter().map(|it| OperatorReservation {
            name: it.name.clone(),
            nodes: node_allow_list(Some(&it.nodes)),
            users: user_allow_list(it.users.as_deref(), &mut unknown),
            accounts: to_allow_list(it.accounts.clone()),
        });
        let (usual, own) = config.node_features();
        let (usual_weight, weights) = config.node_weights();
        let auto = |value: u64| if scheduler.users == SocketUsers::Own { None } else { Some(value) };
        let policy = SchedulingPolicy {
            queues,
            accounts,
            qos,
            licenses: order
                .licenses
                .iter()
                .map(|it| SiteLicense { name: it.name.clone(), count: it.count })
                .collect(),
            operator_reservations: reserved.collect(),
            features: NodeFeatures::new(
                usual.to_vec(),
                own.map(|(node, it)| (node.to_string(), it.into())).collect(),
            ),
            node_weights: NodeWeights {
                by_node: weights.map(|(node, weight)| (node.to_string(), weight as u32)).collect(),
                of_others: usual_weight as u32,
            },
            switches: order
                .switches
                .iter()
                .map(|it| SiteSwitch { nodes: it.nodes.clone(), parent: it.parent })
                .collect(),
            switch_wait_max_s: (order.priority.switch_wait_max / 1000) as u32,
            counts_threads: scheduler.counts_threads,
            cores_per_gpu: order.priority.gpu_cores,
            user_limits: JobLimits {
                jobs: order.limits.jobs.or(auto(scheduler.jobs_max.div_ceil(2))),
                subtasks: order.limits.subtasks.or(auto(scheduler.subtasks_max.div_ceil(2))),
                bytes: order.limits.bytes.or(auto(DEFAULT_USER_BYTES_MAX)),
                cores: order.limits.cores,
                gpus: order.limits.gpus,
                runs: None,
            },
            age_weight: order.priority.age,
            size_weight: order.priority.size,
            share_weight: order.priority.fair_share,
            age_max_ns: order.priority.age_max * NS_PER_MS,
            overdue_ns: order.priority.overdue * NS_PER_MS,
            half_life_ns: order.priority.half_life * NS_PER_MS,
            backfill_depth: order.priority.reservations as usize,
            ..SchedulingPolicy::default()
        };
        let maintenance = order.maintenance.iter().map(|it| {
            let nodes = node_allow_list(it.nodes.as_deref());
            let exempt_users = user_allow_list(it.users.as_deref(), &mut unknown);
            let notice_ns = it.notice * NS_PER_MS;
            (
                it.from..it.until,
                MaintenanceWindow {
                    name: it.name.clone(),
                    nodes,
                    during: 0..0,
                    notice_ns,
                    exempt_users,
                    reservation: None,
                },
            )
        });
        let reserved = order.reservations.iter().enumerate().map(|(at, it)| {
            let closed = MaintenanceWindow {
                name: it.name.clone(),
                nodes: node_allow_list(Some(&it.nodes)),
                during: 0..0,
                notice_ns: it.notice * NS_PER_MS,
                exempt_users: AllowList::Only(BTreeSet::new()),
                reservation: Some(at),
            };
            (it.from..it.until, closed)
        });
        Self {
            policy,
            connections_per_user_max: order.limits.connections.or(auto(scheduler.connections_max / 2)),
            hours: order.queues.iter().map(|it| it.hours.clone()).collect(),
            maintenance: maintenance.chain(reserved).collect(),
            unknown_users: unknown,
        }
    }

    /// This policy with the members of Unix groups in the lists of users that name these groups. `settings` are those
    /// that it was made from.
    #[must_use]
    pub fn with_group_members(&self, settings: &PolicySettings, members: &BTreeMap<&str, Vec<u32>>) -> Self {
        let add = |uids: &mut BTreeSet<u32>, names: &[String]| {
            uids.extend(names.iter().filter_map(|name| members.get(group_name(name)?)).flatten());
        };
        let admit = |list: &mut AllowList<u32>, names: &Option<Vec<String>>| {
            if let (AllowList::Only(uids), Some(names)) = (list, names) {
                add(uids, names);
            }
        };
        let mut all = self.clone();
        let SchedulingPolicy { queues, accounts, qos, operator_reservations, .. } = &mut all.policy;
        zip(queues, &settings.queues).for_each(|(it, set)| admit(&mut it.users, &set.users));
        zip(qos, &settings.qos).for_each(|(it, set)| admit(&mut it.users, &set.users));
        zip(operator_reservations, &settings.reservations)
            .for_each(|(it, set)| admit(&mut it.users, &set.users));
        zip(&mut all.maintenance, &settings.maintenance)
            .for_each(|(it, set)| admit(&mut it.1.exempt_users, &set.users));
        for (account, set) in zip(&mut accounts[1..], &settings.accounts) {
            admit(&mut account.users, &set.users);
            add(&mut account.default_for, &set.default_for);
        }
        all
    }

    /// Returns the names of all nodes that are listed by a queue, a reservation or a maintenance window.
    #[must_use]
    pub fn node_names(&self) -> BTreeSet<&str> {
        let lists = self
            .policy
            .queues
            .iter()
            .map(|it| &it.nodes)
            .chain(self.maintenance.iter().map(|it| &it.1.nodes));
        lists.flat_map(AllowList::listed).map(String::as_str).collect()
    }

    /// Returns the event that applies this policy. `local` and `now` are the same instant.
    #[must_use]
    pub fn to_cluster_event(&self, local: &Zoned, now: Tick) -> ClusterEvent {
        let tick = |time: DateTime| {
            let Ok(at) = local.time_zone().to_timestamp(time) else { return Tick::MAX };
            let ns = i128::from(now) + at.as_nanosecond() - local.timestamp().as_nanosecond();
            Tick::try_from(ns.max(0)).unwrap_or(Tick::MAX)
        };
        let windows = |all: &Vec<WeeklyHours>| {
            let mut windows = Vec::new();
            for day in (-1..=CALENDAR_DAYS_AHEAD).map(|days| local.date().saturating_add(days.days())) {
                let at =
                    |minutes: u16| tick(DateTime::from(day).saturating_add(i64::from(minutes).minutes()));
                let today =
                    all.iter().filter(|it| it.opens_on(day.weekday().to_monday_zero_offset() as usize));
                windows
                    .extend(today.map(|it| at(it.minutes.0)..at(it.minutes.1)).filter(|it| !it.is_empty()));
            }
            windows.sort_by_key(|window| window.start);
            windows
        };
        let maintenance = self
            .maintenance
            .iter()
            .map(|(time, it)| MaintenanceWindow { during: tick(time.start)..tick(time.end), ..it.clone() });
        let starts_of = |period| {
            let days = (0..=CALENDAR_DAYS_AHEAD).map(|days| local.date().saturating_add(days.days()));
            let firsts: BTreeSet<_> = days.map(|day| first_day_of(period, day)).collect();
            let start = |day: Date| BudgetPeriodStart {
                at: tick(day.into()),
                first_day: u32::from(day.year().unsigned_abs()) * 10_000
                    + day.month() as u32 * 100
                    + day.day() as u32,
            };
            (period, firsts.into_iter().map(start).collect())
        };
        let periods: BTreeSet<_> = self.policy.accounts.iter().filter_map(|it| it.budget_period).collect();
        let calendar = SiteCalendar {
            budget_periods: periods.into_iter().map(starts_of).collect(),
            open_windows: self.hours.iter().map(|hours| hours.as_ref().map(windows)).collect(),
            maintenance: maintenance.filter(|it| it.during.end > now).collect(),
            ..SiteCalendar::default()
        };
        ClusterEvent::Policy(Box::new((self.policy.clone(), calendar)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(text: &str) -> SitePolicy {
        SitePolicy::from_config(
            &SiteConfig::parse("/dc.toml".as_ref(), text.as_bytes(), &Default::default()).unwrap(),
        )
    }

    #[test]
    fn empty_config_yields_default_policy() {
        assert_eq!(rules("").policy, SchedulingPolicy::default());
    }

    #[test]
    fn periods_begin_with_the_calendar() {
        let firsts =
            BudgetPeriod::KEYWORDS.map(|it| first_day_of(it.1, jiff::civil::date(2027, 12, 31)).to_string());
        assert_eq!(firsts, ["2027-12-31", "2027-12-27", "2027-12-01", "2027-10-01", "2027-01-01"]);
    }

    #[test]
    fn charge_weights_are_exact_or_refused() {
        let text = |weight| format!("[[queues]]\nname = 'a'\ncharge_per_gib = {weight}");
        let read = ["0.007", "1_000"].map(|it| rules(&text(it)).policy.queues[0].charge_weights.per_gib);
        assert_eq!(read, [7, 1_000_000]);
        for bad in ["-1", "0.0004", "nan", "inf", "10001", "'2'"] {
            assert!(
                SiteConfig::parse("/dc.toml".as_ref(), text(bad).as_bytes(), &Default::default()).is_err()
            );
        }
    }

    #[test]
    fn night_window_is_shorter_when_dst_starts() {
        const HOUR: u64 = 3_600_000 * NS_PER_MS;
        let zone = jiff::tz::TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let saturday = jiff::civil::date(2027, 3, 27).to_zoned(zone).unwrap();
        let event = rules("[[queues]]\nname = 'night'\nhours = ['Sat-Sun 20:00-06:00']")
            .to_cluster_event(&saturday, 0);
        let ClusterEvent::Policy(both) = event else { panic!() };
        let hours = both.1.open_windows[0].iter().flatten().map(|it| (it.start / HOUR, it.end / HOUR));
        assert_eq!(hours.take(3).collect::<Vec<_>>(), [(20, 29), (43, 53), (187, 197)]);
    }
}
