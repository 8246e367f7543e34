//! The tables of QOS, licenses and reservations.

use super::{AccountSettings, QueueSettings, keys, read_known_accounts, read_required};
use crate::NODES_MAX;
use crate::reader::ConfigSection;
use dc_model::syntax::hostlist;
use jiff::civil::DateTime;
use std::collections::BTreeSet;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QosSettings {
    pub name: String,
    pub users: Option<Vec<String>>,
    pub accounts: Option<Vec<String>>,
    pub queues: Option<Vec<String>>,
    pub priority: u64,
    pub time_max: Option<u64>,
    pub jobs_per_user: Option<u64>,
    pub running_per_user: Option<u64>,
    pub cores_per_user: Option<u64>,
    pub gpus_per_user: Option<u64>,
    pub cores: Option<u64>,
    pub gpus: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LicenseSettings {
    pub name: String,
    pub count: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReservationSettings {
    pub name: String,
    /// A valid host list.
    pub nodes: String,
    pub from: DateTime,
    pub until: DateTime,
    pub notice: u64,
    pub users: Option<Vec<String>>,
    pub accounts: Option<Vec<String>>,
}

pub(super) fn read_qos_table(
    section: &mut ConfigSection<'_, '_>,
    name: String,
    accounts: &[AccountSettings],
    known: &[QueueSettings],
) -> QosSettings {
    let queues = section.value(&keys::QOS_QUEUES);
    if let Some(unknown) = queues.iter().flatten().find(|name| known.iter().all(|it| it.name != **name)) {
        section.add_problem(section.last_offset(), format!("qos.queues: no queue is called {unknown}"));
    }
    QosSettings {
        name,
        queues,
        users: section.value(&keys::QOS_USERS),
        accounts: read_known_accounts(section, &keys::QOS_ACCOUNTS, accounts),
        priority: section.value(&keys::QOS_PRIORITY),
        time_max: section.value(&keys::QOS_TIME_MAX),
        jobs_per_user: section.value(&keys::QOS_JOBS_PER_USER),
        running_per_user: section.value(&keys::QOS_RUNNING_PER_USER),
        cores_per_user: section.value(&keys::QOS_CORES_PER_USER),
        gpus_per_user: section.value(&keys::QOS_GPUS_PER_USER),
        cores: section.value(&keys::QOS_CORES),
        gpus: section.value(&keys::QOS_GPUS),
    }
}

pub(super) fn read_license_table(section: &mut ConfigSection<'_, '_>, name: String) -> LicenseSettings {
    LicenseSettings { name, count: read_required(section, &keys::LICENSE_COUNT) }
}

pub(super) fn read_reservation_table(
    section: &mut ConfigSection<'_, '_>,
    name: String,
    accounts: &[AccountSettings],
    before: &[ReservationSettings],
) -> ReservationSettings {
    if !section.has_key(&keys::RESERVATION_USERS) && !section.has_key(&keys::RESERVATION_ACCOUNTS) {
        section
            .add_problem(section.offset(), "[[reservations]] needs the key `users` or `accounts`".to_owned());
    }
    let (from, until) =
        (read_required(section, &keys::RESERVATION_FROM), read_required(section, &keys::RESERVATION_UNTIL));
    if until <= from && until != DateTime::ZERO {
        section.add_problem(section.last_offset(), "reservations.until must be later than from".to_owned());
    }
    let nodes = read_required(section, &keys::RESERVATION_NODES);
    let names = |list: &str| hostlist::parse(list, NODES_MAX).unwrap_or_default();
    let own: BTreeSet<String> = names(&nodes).into_iter().collect();
    let mut meanwhile = before.iter().filter(|it| it.from < until && from < it.until);
    let shared =
        meanwhile.find_map(|it| Some((&it.name, names(&it.nodes).into_iter().find(|it| own.contains(it))?)));
    if let Some((other, node)) = shared {
        section.add_problem(
            section.last_offset(),
            format!("reservations.nodes: {node} is in reservation {other} at that time"),
        );
    }
    ReservationSettings {
        name,
        nodes,
        from,
        until,
        notice: section.value(&keys::RESERVATION_NOTICE),
        users: section.value(&keys::RESERVATION_USERS),
        accounts: read_known_accounts(section, &keys::RESERVATION_ACCOUNTS, accounts),
    }
}
