//! The scheduling policy tables that dc-queues(7) describes. Times are in ms. `None` stands for a key's keyword, such
//! as "all".

pub(crate) mod keys;
mod kinds;
mod site;

pub use kinds::Hours;
pub use site::{License, Qos, Reservation};

use crate::kinds::{Kind, NameOf};
use crate::reader::{Reader, Section};
use crate::{AnyKey, Entry, Key};
use jiff::civil::DateTime;
use std::cell::RefCell;
use std::collections::BTreeSet;

/// The most queues; also the most QOS, reservations and maintenance windows.
const QUEUES_MAX: usize = 100;
const ACCOUNTS_MAX: usize = 2000;
const LICENSES_MAX: usize = 1000;

#[derive(Clone, PartialEq, Debug)]
pub struct Order {
    pub priority: Priority,
    pub limits: Limits,
    pub queues: Vec<Queue>,
    /// Parents come before their children.
    pub accounts: Vec<Account>,
    pub qos: Vec<Qos>,
    pub licenses: Vec<License>,
    pub reservations: Vec<Reservation>,
    pub maintenance: Vec<Maintenance>,
    /// The effective keys of each repeated table.
    pub(crate) tables: Tables,
}

type Tables = Vec<(&'static str, Vec<Entry>)>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Priority {
    pub age: u64,
    pub size: u64,
    pub fair_share: u64,
    pub gpu_cores: u64,
    pub age_max: u64,
    pub half_life: u64,
    pub overdue: u64,
    pub reservations: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    pub jobs: Option<u64>,
    pub subtasks: Option<u64>,
    pub bytes: Option<u64>,
    pub cores: Option<u64>,
    pub gpus: Option<u64>,
    pub connections: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Queue {
    pub name: String,
    /// A valid host list.
    pub nodes: Option<String>,
    pub users: Option<Vec<String>>,
    pub accounts: Option<Vec<String>>,
    pub hours: Option<Vec<Hours>>,
    pub priority: u64,
    pub time_default: Option<u64>,
    pub time_max: Option<u64>,
    /// Names of other queues; none of them leads back to this one.
    pub preempts: Vec<String>,
    pub preempt_grace: u64,
    pub preempt_after: Option<u64>,
    pub jobs_per_user: Option<u64>,
    pub cores_per_user: Option<u64>,
    pub jobs_per_account: Option<u64>,
    pub cores_per_account: Option<u64>,
    pub gpus_per_user: Option<u64>,
    pub gpus_per_account: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Account {
    pub name: String,
    /// Index in [`PolicySettings::accounts`].
    pub parent: Option<usize>,
    pub users: Option<Vec<String>>,
    pub shares: u64,
    pub budget: Option<u64>,
    pub jobs: Option<u64>,
    pub cores: Option<u64>,
    pub gpus: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Maintenance {
    pub name: String,
    pub nodes: Option<String>,
    pub from: DateTime,
    pub until: DateTime,
    pub notice: u64,
    pub users: Option<Vec<String>>,
}

impl Order {
    pub(crate) fn read(reader: &mut Reader<'_>) -> Self {
        let mut section = reader.section("priority");
        let priority = Priority {
            age: section.value(&keys::PRIORITY_AGE),
            size: section.value(&keys::PRIORITY_SIZE),
            fair_share: section.value(&keys::PRIORITY_FAIR_SHARE),
            gpu_cores: section.value(&keys::PRIORITY_GPU_CORES),
            age_max: section.value(&keys::PRIORITY_AGE_MAX),
            half_life: section.value(&keys::PRIORITY_HALF_LIFE),
            overdue: section.value(&keys::PRIORITY_OVERDUE),
            reservations: section.value(&keys::PRIORITY_RESERVATIONS),
        };
        section.finish();
        let mut section = reader.section("limits");
        let limits = Limits {
            jobs: section.value(&keys::LIMIT_JOBS),
            subtasks: section.value(&keys::LIMIT_SUBTASKS),
            bytes: section.value(&keys::LIMIT_BYTES),
            cores: section.value(&keys::LIMIT_CORES),
            gpus: section.value(&keys::LIMIT_GPUS),
            connections: section.value(&keys::LIMIT_CONNECTIONS),
        };
        section.finish();
        let mut tables = Vec::new();
        let accounts = each(reader, &mut tables, (&keys::ACCOUNT_NAME, ACCOUNTS_MAX), account);
        let places = RefCell::new(Vec::new());
        let queues = each(reader, &mut tables, (&keys::QUEUE_NAME, QUEUES_MAX), |it, name, _| {
            places.borrow_mut().push(it.at());
            queue(it, name, &accounts)
        });
        let qos = each(reader, &mut tables, (&keys::QOS_NAME, QUEUES_MAX), |it, name, _| {
            site::qos(it, name, &accounts, &queues)
        });
        let licenses = each(reader, &mut tables, (&keys::LICENSE_NAME, LICENSES_MAX), |it, name, _| {
            site::license(it, name)
        });
        let reservations =
            each(reader, &mut tables, (&keys::RESERVATION_NAME, QUEUES_MAX), |it, name, before| {
                site::reservation(it, name, &accounts, before)
            });
        for (queue, at) in queues.iter().zip(places.into_inner()) {
            check_preempts(queue, &queues).unwrap_or_else(|why| reader.mistake(at, why));
        }
        let maintenance = each(reader, &mut tables, (&keys::MAINTENANCE_NAME, QUEUES_MAX), |it, name, _| {
            maintenance(it, name)
        });
        Self { priority, limits, queues, accounts, qos, licenses, reservations, maintenance, tables }
    }

    /// The repeated tables that differ.
    pub fn changed_tables(&self, new: &Self) -> impl Iterator<Item = String> {
        let tables = [
            ("queues", self.queues == new.queues),
            ("accounts", self.accounts == new.accounts),
            ("qos", self.qos == new.qos),
            ("licenses", self.licenses == new.licenses),
            ("reservations", self.reservations == new.reservations),
            ("maintenance", self.maintenance == new.maintenance),
        ];
        tables.into_iter().filter(|(_, is_same)| !is_same).map(|(table, _)| table.to_owned())
    }
}

/// Reads all repeated tables of one kind. `read` gets a table, its name, and the tables before it.
fn each<T, K: Kind<Value = String> + Sync>(
    reader: &mut Reader<'_>,
    tables: &mut Tables,
    (key, max): (&'static Key<K>, usize),
    read: impl Fn(&mut Section<'_, '_>, String, &[T]) -> T,
) -> Vec<T> {
    let (mut all, mut names) = (Vec::new(), BTreeSet::new());
    for (at, table) in reader.list(key.table) {
        if all.len() == max {
            reader.mistake(at, format!("there are more than {max} tables [[{}]]", key.table));
            break;
        }
        let first = reader.entries.len();
        let mut section = reader.list_section(key.table, at, table);
        let name = required(&mut section, key);
        if !name.is_empty() && !names.insert(name.clone()) {
            section.mistake(section.last(), format!("{}.name: {name} is defined twice", key.table));
        }
        all.push(read(&mut section, name, &all));
        section.finish();
        tables.push((key.table, reader.entries.split_off(first)));
    }
    all
}

fn required<K: Kind>(section: &mut Section<'_, '_>, key: &'static Key<K>) -> K::Value
where
    Key<K>: AnyKey,
{
    if !section.has(key) {
        section.mistake(section.at(), format!("[[{}]] needs the key `{}`", key.table, key.name));
    }
    section.value(key)
}

fn known_accounts(
    section: &mut Section<'_, '_>,
    key: &'static Key<kinds::Or<kinds::List<NameOf>>>,
    known: &[Account],
) -> Option<Vec<String>> {
    let accounts = section.value(key);
    if let Some(odd) = accounts.iter().flatten().find(|name| known.iter().all(|it| it.name != **name)) {
        section.mistake(section.last(), format!("{}.accounts: no account is called {odd}", key.table));
    }
    accounts
}

fn account(section: &mut Section<'_, '_>, name: String, before: &[Account]) -> Account {
    let named = section.value(&keys::ACCOUNT_PARENT);
    let parent = before.iter().position(|it| Some(&it.name) == named.as_ref());
    if let (Some(named), None) = (named, parent) {
        section
            .mistake(section.last(), format!("accounts.parent: no account above this one is called {named}"));
    }
    Account {
        name,
        parent,
        users: section.value(&keys::ACCOUNT_USERS),
        shares: section.value(&keys::ACCOUNT_SHARES),
        budget: section.value(&keys::ACCOUNT_BUDGET),
        jobs: section.value(&keys::ACCOUNT_JOBS),
        cores: section.value(&keys::ACCOUNT_CORES),
        gpus: section.value(&keys::ACCOUNT_GPUS),
    }
}

fn queue(section: &mut Section<'_, '_>, name: String, known: &[Account]) -> Queue {
    let accounts = known_accounts(section, &keys::QUEUE_ACCOUNTS, known);
    let hours = section.value(&keys::QUEUE_HOURS);
    if hours.as_ref().is_some_and(Vec::is_empty) {
        section
            .mistake(section.last(), "queues.hours: with an empty list no job would ever start".to_owned());
    }
    let (time_max, time_default) =
        (section.value(&keys::QUEUE_TIME_MAX), section.value(&keys::QUEUE_TIME_DEFAULT));
    if time_max.is_some() && time_default > time_max {
        section.mistake(section.last(), "queues.time_default is longer than time_max".to_owned());
    }
    Queue {
        name,
        nodes: section.value(&keys::QUEUE_NODES),
        users: section.value(&keys::QUEUE_USERS),
        accounts,
        hours,
        priority: section.value(&keys::QUEUE_PRIORITY),
        time_default,
        time_max,
        preempts: section.value(&keys::QUEUE_PREEMPTS),
        preempt_grace: section.value(&keys::QUEUE_PREEMPT_GRACE),
        preempt_after: section.value(&keys::QUEUE_PREEMPT_AFTER),
        jobs_per_user: section.value(&keys::QUEUE_JOBS_PER_USER),
        cores_per_user: section.value(&keys::QUEUE_CORES_PER_USER),
        jobs_per_account: section.value(&keys::QUEUE_JOBS_PER_ACCOUNT),
        cores_per_account: section.value(&keys::QUEUE_CORES_PER_ACCOUNT),
        gpus_per_user: section.value(&keys::QUEUE_GPUS_PER_USER),
        gpus_per_account: section.value(&keys::QUEUE_GPUS_PER_ACCOUNT),
    }
}

/// Rejects preemption cycles: queues that preempt each other, even indirectly, would stop each other's jobs forever.
fn check_preempts(queue: &Queue, all: &[Queue]) -> Result<(), String> {
    let named = |name: &String| all.iter().find(|it| it.name == *name);
    if let Some(odd) = queue.preempts.iter().find(|name| named(name).is_none()) {
        return Err(format!("queues.preempts: no queue is called {odd}"));
    }
    let (mut open, mut seen): (Vec<_>, _) = (queue.preempts.iter().collect(), BTreeSet::new());
    while let Some(name) = open.pop() {
        if seen.insert(name) {
            open.extend(named(name).into_iter().flat_map(|it| &it.preempts));
        }
    }
    match seen.contains(&queue.name) {
        true => {
            Err(format!("queues.preempts: {} preempts itself, or a queue that can preempt it", queue.name))
        }
        false => Ok(()),
    }
}

fn maintenance(section: &mut Section<'_, '_>, name: String) -> Maintenance {
    let (from, until) =
        (required(section, &keys::MAINTENANCE_FROM), required(section, &keys::MAINTENANCE_UNTIL));
    if until <= from && until != DateTime::ZERO {
        section.mistake(section.last(), "maintenance.until must be later than from".to_owned());
    }
    Maintenance {
        name,
        nodes: section.value(&keys::MAINTENANCE_NODES),
        from,
        until,
        notice: section.value(&keys::MAINTENANCE_NOTICE),
        users: section.value(&keys::MAINTENANCE_USERS),
    }
}
