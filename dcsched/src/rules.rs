//! Converts the tables of dc-queues(7) into the core's policy: user names into uids, and local times into scheduler
//! ticks.

use dc_config::order::Hours;
use dc_config::{Config, NODES_MAX, Users};
use dc_model::{Tick, hostlist};
use dcsched_core::cluster::{
    Account, Among, Calendar, Event, Features, License, Limits, Maintenance, Policy, Qos, Queue, Reserved,
};
use jiff::civil::DateTime;
use jiff::{ToSpan, Zoned};
use nix::unistd::User;
use std::collections::BTreeSet;
use std::ops::Range;

const MS_NS: u64 = 1_000_000;
/// Limit on the bytes of one user's jobs if dc.toml says "auto".
const USER_BYTES: u64 = 1 << 30;
/// Number of days for which the queues' opening hours are computed.
const DAYS_AHEAD: i64 = 31;

#[derive(Clone, PartialEq, Debug)]
pub struct Rules {
    pub policy: Policy,
    pub connections: Option<u64>,
    /// Configured user names that this host does not know. They are ignored: a deleted user must not stop the
    /// scheduler.
    pub unknown_users: BTreeSet<String>,
    hours: Vec<Option<Vec<Hours>>>,
    maintenance: Vec<(Range<DateTime>, Maintenance)>,
}

fn among<T: Ord>(items: Option<impl IntoIterator<Item = T>>) -> Among<T> {
    items.map_or(Among::All, |items| Among::Only(items.into_iter().collect()))
}

fn nodes(list: Option<&str>) -> Among<String> {
    among(list.map(|list| hostlist::parse(list, NODES_MAX).unwrap_or_default()))
}

fn users(names: Option<&[String]>, unknown: &mut BTreeSet<String>) -> Among<u32> {
    let uid = |name: &String| {
        let uid = name.parse().ok().or_else(|| Some(User::from_name(name).ok()??.uid.as_raw()));
        unknown.extend(uid.is_none().then(|| name.clone()));
        uid
    };
    among(names.map(|names| names.iter().filter_map(uid)))
}

impl Rules {
    #[must_use]
    pub fn of(config: &Config) -> Self {
        let (order, scheduler, mut unknown) = (&config.order, &config.scheduler, BTreeSet::new());
        let limits = |jobs, cores, gpus| Limits { jobs, cores, gpus, ..Limits::default() };
        let queues = order.queues.iter().map(|it| Queue {
            name: it.name.clone(),
            nodes: nodes(it.nodes.as_deref()),
            users: users(it.users.as_deref(), &mut unknown),
            accounts: among(it.accounts.clone()),
            priority: it.priority,
            time_default_ns: it.time_default.or(it.time_max).map(|ms| ms * MS_NS),
            time_max_ns: it.time_max.map(|ms| ms * MS_NS),
            per_user: limits(it.jobs_per_user, it.cores_per_user, it.gpus_per_user),
            per_account: limits(it.jobs_per_account, it.cores_per_account, it.gpus_per_account),
            preempts: it
                .preempts
                .iter()
                .filter_map(|name| order.queues.iter().position(|it| it.name == *name))
                .collect(),
            preempt_grace_ns: it.preempt_grace * MS_NS,
            preempt_after_ns: it.preempt_after.unwrap_or(0) * MS_NS,
        });
        let queues = queues.chain(order.queues.is_empty().then(Queue::default)).collect();
        let accounts = order.accounts.iter().map(|it| Account {
            name: it.name.clone(),
            parent: it.parent.map_or(0, |at| at + 1),
            users: users(it.users.as_deref(), &mut unknown),
            shares: it.shares,
            budget: it.budget,
            limits: limits(it.jobs, it.cores, it.gpus),
        });
        let accounts = [Account::default()].into_iter().chain(accounts).collect();
        let qos = order.qos.iter().map(|it| Qos {
            name: it.name.clone(),
            users: users(it.users.as_deref(), &mut unknown),
            accounts: among(it.accounts.clone()),
            queues: among(it.queues.clone()),
            priority: it.priority,
            time_max_ns: it.time_max.map(|ms| ms * MS_NS),
            per_user: Limits {
                runs: it.running_per_user,
                ..limits(it.jobs_per_user, it.cores_per_user, it.gpus_per_user)
            },
            limits: limits(None, it.cores, it.gpus),
        });
        let qos = qos.collect();
        let reserved = order.reservations.iter().map(|it| Reserved {
            name: it.name.clone(),
            nodes: nodes(Some(&it.nodes)),
            users: users(it.users.as_deref(), &mut unknown),
            accounts: among(it.accounts.clone()),
        });
        let (usual, own) = config.features();
        let auto = |value: u64| (scheduler.users != Users::Own).then_some(value);
        let policy = Policy {
            queues,
            accounts,
            qos,
            licenses: order
                .licenses
                .iter()
                .map(|it| License { name: it.name.clone(), count: it.count })
                .collect(),
            reserved: reserved.collect(),
            features: Features::new(
                usual.to_vec(),
                own.map(|(node, it)| (node.to_string(), it.into())).collect(),
            ),
            gpu_cores: order.priority.gpu_cores,
            user: Limits {
                jobs: order.limits.jobs.or(auto(scheduler.jobs_max.div_ceil(2))),
                subtasks: order.limits.subtasks.or(auto(scheduler.subtasks_max.div_ceil(2))),
                bytes: order.limits.bytes.or(auto(USER_BYTES)),
                cores: order.limits.cores,
                gpus: order.limits.gpus,
                runs: None,
            },
            age_weight: order.priority.age,
            size_weight: order.priority.size,
            share_weight: order.priority.fair_share,
            age_max_ns: order.priority.age_max * MS_NS,
            overdue_ns: order.priority.overdue * MS_NS,
            half_life_ns: order.priority.half_life * MS_NS,
            reservations: order.priority.reservations as usize,
            ..Policy::default()
        };
        let maintenance = order.maintenance.iter().map(|it| {
            let (nodes, users) = (nodes(it.nodes.as_deref()), users(it.users.as_deref(), &mut unknown));
            let notice_ns = it.notice * MS_NS;
            (
                it.from..it.until,
                Maintenance {
                    name: it.name.clone(),
                    nodes,
                    during: 0..0,
                    notice_ns,
                    users,
                    reservation: None,
                },
            )
        });
        let reserved = order.reservations.iter().enumerate().map(|(at, it)| {
            let closed = Maintenance {
                name: it.name.clone(),
                nodes: nodes(Some(&it.nodes)),
                during: 0..0,
                notice_ns: it.notice * MS_NS,
                users: Among::Only(BTreeSet::new()),
                reservation: Some(at),
            };
            (it.from..it.until, closed)
        });
        Self {
            policy,
            connections: order.limits.connections.or(auto(scheduler.connections_max / 2)),
            hours: order.queues.iter().map(|it| it.hours.clone()).collect(),
            maintenance: maintenance.chain(reserved).collect(),
            unknown_users: unknown,
        }
    }

    /// All nodes that a queue, a reservation or a maintenance lists.
    #[must_use]
    pub fn node_names(&self) -> BTreeSet<&str> {
        let lists = self
            .policy
            .queues
            .iter()
            .map(|it| &it.nodes)
            .chain(self.maintenance.iter().map(|it| &it.1.nodes));
        lists.flat_map(Among::listed).map(String::as_str).collect()
    }

    /// Returns the event that applies this policy. `local` and `now` are the same instant.
    #[must_use]
    pub fn event(&self, local: &Zoned, now: Tick) -> Event {
        let tick = |time: DateTime| {
            let Ok(at) = local.time_zone().to_timestamp(time) else { return Tick::MAX };
            let ns = i128::from(now) + at.as_nanosecond() - local.timestamp().as_nanosecond();
            Tick::try_from(ns.max(0)).unwrap_or(Tick::MAX)
        };
        let windows = |all: &Vec<Hours>| {
            let mut windows = Vec::new();
            for day in (-1..=DAYS_AHEAD).map(|days| local.date().saturating_add(days.days())) {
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
            .map(|(time, it)| Maintenance { during: tick(time.start)..tick(time.end), ..it.clone() });
        let calendar = Calendar {
            open: self.hours.iter().map(|hours| hours.as_ref().map(windows)).collect(),
            maintenance: maintenance.filter(|it| it.during.end > now).collect(),
        };
        Event::Policy(Box::new((self.policy.clone(), calendar)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(text: &str) -> Rules {
        Rules::of(&Config::parse("/dc.toml".as_ref(), text.as_bytes(), &Default::default()).unwrap())
    }

    #[test]
    fn the_core_has_the_defaults_of_the_file() {
        assert_eq!(rules("").policy, Policy::default());
    }

    #[test]
    fn a_night_is_shorter_when_summer_time_begins() {
        const HOUR: u64 = 3_600_000 * MS_NS;
        let zone = jiff::tz::TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let saturday = jiff::civil::date(2027, 3, 27).to_zoned(zone).unwrap();
        let event = rules("[[queues]]\nname = 'night'\nhours = ['Sat-Sun 20:00-06:00']").event(&saturday, 0);
        let Event::Policy(both) = event else { panic!() };
        let hours = both.1.open[0].iter().flatten().map(|it| (it.start / HOUR, it.end / HOUR));
        assert_eq!(hours.take(3).collect::<Vec<_>>(), [(20, 29), (43, 53), (187, 197)]);
    }
}
