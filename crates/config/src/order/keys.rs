//! The keys of priorities, limits, queues, accounts, QOS, licenses, reservations and maintenance. A reload applies all of them.

use super::kinds::{Hosts, HoursOf, List, LocalTime, Or, UserName, Word};
use crate::key::{AnyKey, Key};
use crate::keys::{D, S, live};
use crate::kinds::{Count, Kind, NameOf, Size, Time};
use jiff::civil::DateTime;

const WEIGHT: Count = Count { min: 0, max: 1_000_000 };
const AMOUNT: Count = Count { min: 1, max: 1_000_000_000 };
/// A limit on GPUs may be 0.
const GPUS: Or<Count> = Or("none", Count { min: 0, ..AMOUNT });
const SPAN: Time = Time { min_ms: S, max_ms: 3650 * D };

const fn required<K: Kind>(table: &'static str, name: &'static str, kind: K, initial: K::Value) -> Key<K> {
    Key { table, name, kind, initial, follows: Some("none, it is required"), is_live: true }
}

pub static PRIORITY_AGE: Key<Count> = live("priority", "age", WEIGHT, 20_000);
pub static PRIORITY_SIZE: Key<Count> = live("priority", "size", WEIGHT, 15_000);
pub static PRIORITY_FAIR_SHARE: Key<Count> = live("priority", "fair_share", WEIGHT, 10_000);
pub static PRIORITY_GPU_CORES: Key<Count> = live("priority", "gpu_cores", Count { min: 0, max: 10_000 }, 8);
pub static PRIORITY_AGE_MAX: Key<Time> = live("priority", "age_max", SPAN, 7 * D);
pub static PRIORITY_HALF_LIFE: Key<Time> = live("priority", "half_life", SPAN, 7 * D);
pub static PRIORITY_OVERDUE: Key<Time> = live("priority", "overdue", SPAN, 4 * D);
pub static PRIORITY_RESERVATIONS: Key<Count> = live("priority", "reservations", Count { min: 1, max: 64 }, 2);

pub static LIMIT_JOBS: Key<Or<Count>> = live("limits", "jobs", Or("auto", AMOUNT), None);
pub static LIMIT_SUBTASKS: Key<Or<Count>> = live("limits", "subtasks", Or("auto", AMOUNT), None);
pub static LIMIT_BYTES: Key<Or<Size>> =
    live("limits", "bytes", Or("auto", Size { min_bytes: 1 << 10, max_bytes: 1 << 40 }), None);
pub static LIMIT_CORES: Key<Or<Count>> = live("limits", "cores", Or("none", AMOUNT), None);
pub static LIMIT_GPUS: Key<Or<Count>> = live("limits", "gpus", GPUS, None);
pub static LIMIT_CONNECTIONS: Key<Or<Count>> = live("limits", "connections", Or("auto", AMOUNT), None);

pub static QUEUE_NAME: Key<NameOf> = required("queues", "name", NameOf::ANY, String::new());
pub static QUEUE_NODES: Key<Or<Hosts>> = live("queues", "nodes", Or("all", Hosts), None);
pub static QUEUE_USERS: Key<Or<List<UserName>>> = live("queues", "users", Or("all", List(UserName)), None);
pub static QUEUE_ACCOUNTS: Key<Or<List<NameOf>>> =
    live("queues", "accounts", Or("all", List(NameOf::ANY)), None);
pub static QUEUE_HOURS: Key<Or<List<HoursOf>>> = live("queues", "hours", Or("all", List(HoursOf)), None);
pub static QUEUE_PRIORITY: Key<Count> = live("queues", "priority", WEIGHT, 0);
pub static QUEUE_TIME_DEFAULT: Key<Or<Time>> = live("queues", "time_default", Or("none", SPAN), None);
pub static QUEUE_TIME_MAX: Key<Or<Time>> = live("queues", "time_max", Or("none", SPAN), None);
pub static QUEUE_PREEMPTS: Key<List<NameOf>> = live("queues", "preempts", List(NameOf::ANY), Vec::new());
pub static QUEUE_PREEMPT_GRACE: Key<Time> =
    live("queues", "preempt_grace", Time { min_ms: 0, max_ms: D }, 120 * S);
pub static QUEUE_PREEMPT_AFTER: Key<Or<Time>> = live("queues", "preempt_after", Or("none", SPAN), None);
pub static QUEUE_JOBS_PER_USER: Key<Or<Count>> = live("queues", "jobs_per_user", Or("none", AMOUNT), None);
pub static QUEUE_CORES_PER_USER: Key<Or<Count>> = live("queues", "cores_per_user", Or("none", AMOUNT), None);
pub static QUEUE_JOBS_PER_ACCOUNT: Key<Or<Count>> =
    live("queues", "jobs_per_account", Or("none", AMOUNT), None);
pub static QUEUE_CORES_PER_ACCOUNT: Key<Or<Count>> =
    live("queues", "cores_per_account", Or("none", AMOUNT), None);
pub static QUEUE_GPUS_PER_USER: Key<Or<Count>> = live("queues", "gpus_per_user", GPUS, None);
pub static QUEUE_GPUS_PER_ACCOUNT: Key<Or<Count>> = live("queues", "gpus_per_account", GPUS, None);

pub static ACCOUNT_NAME: Key<NameOf> = required("accounts", "name", NameOf::ANY, String::new());
pub static ACCOUNT_PARENT: Key<Or<NameOf>> = live("accounts", "parent", Or("none", NameOf::ANY), None);
pub static ACCOUNT_USERS: Key<Or<List<UserName>>> =
    live("accounts", "users", Or("all", List(UserName)), Some(Vec::new()));
pub static ACCOUNT_SHARES: Key<Count> = live("accounts", "shares", AMOUNT, 1);
pub static ACCOUNT_BUDGET: Key<Or<Count>> =
    live("accounts", "budget", Or("none", Count { min: 0, max: 1_000_000_000_000 }), None);
pub static ACCOUNT_JOBS: Key<Or<Count>> = live("accounts", "jobs", Or("none", AMOUNT), None);
pub static ACCOUNT_CORES: Key<Or<Count>> = live("accounts", "cores", Or("none", AMOUNT), None);
pub static ACCOUNT_GPUS: Key<Or<Count>> = live("accounts", "gpus", GPUS, None);

pub static QOS_NAME: Key<NameOf> = required("qos", "name", NameOf::ANY, String::new());
pub static QOS_USERS: Key<Or<List<UserName>>> = live("qos", "users", Or("all", List(UserName)), None);
pub static QOS_ACCOUNTS: Key<Or<List<NameOf>>> = live("qos", "accounts", Or("all", List(NameOf::ANY)), None);
pub static QOS_QUEUES: Key<Or<List<NameOf>>> = live("qos", "queues", Or("all", List(NameOf::ANY)), None);
pub static QOS_PRIORITY: Key<Count> = live("qos", "priority", WEIGHT, 0);
pub static QOS_TIME_MAX: Key<Or<Time>> = live("qos", "time_max", Or("none", SPAN), None);
pub static QOS_JOBS_PER_USER: Key<Or<Count>> = live("qos", "jobs_per_user", Or("none", AMOUNT), None);
pub static QOS_RUNNING_PER_USER: Key<Or<Count>> = live("qos", "running_per_user", Or("none", AMOUNT), None);
pub static QOS_CORES_PER_USER: Key<Or<Count>> = live("qos", "cores_per_user", Or("none", AMOUNT), None);
pub static QOS_GPUS_PER_USER: Key<Or<Count>> = live("qos", "gpus_per_user", GPUS, None);
pub static QOS_CORES: Key<Or<Count>> = live("qos", "cores", Or("none", AMOUNT), None);
pub static QOS_GPUS: Key<Or<Count>> = live("qos", "gpus", GPUS, None);

pub static LICENSE_NAME: Key<Word> = required("licenses", "name", Word::LICENSE, String::new());
pub static LICENSE_COUNT: Key<Count> = required("licenses", "count", Count { min: 0, ..AMOUNT }, 0);

pub static RESERVATION_NAME: Key<NameOf> = required("reservations", "name", NameOf::ANY, String::new());
pub static RESERVATION_NODES: Key<Hosts> = required("reservations", "nodes", Hosts, String::new());
pub static RESERVATION_FROM: Key<LocalTime> = required("reservations", "from", LocalTime, DateTime::ZERO);
pub static RESERVATION_UNTIL: Key<LocalTime> = required("reservations", "until", LocalTime, DateTime::ZERO);
pub static RESERVATION_NOTICE: Key<Time> = live("reservations", "notice", SPAN, D);
pub static RESERVATION_USERS: Key<Or<List<UserName>>> =
    live("reservations", "users", Or("all", List(UserName)), None);
pub static RESERVATION_ACCOUNTS: Key<Or<List<NameOf>>> =
    live("reservations", "accounts", Or("all", List(NameOf::ANY)), None);

pub static NODE_FEATURES: Key<List<Word>> = live("node", "features", List(Word::FEATURE), Vec::new());

pub static MAINTENANCE_NAME: Key<NameOf> = required("maintenance", "name", NameOf::ANY, String::new());
pub static MAINTENANCE_NODES: Key<Or<Hosts>> = live("maintenance", "nodes", Or("all", Hosts), None);
pub static MAINTENANCE_FROM: Key<LocalTime> = required("maintenance", "from", LocalTime, DateTime::ZERO);
pub static MAINTENANCE_UNTIL: Key<LocalTime> = required("maintenance", "until", LocalTime, DateTime::ZERO);
pub static MAINTENANCE_NOTICE: Key<Time> = live("maintenance", "notice", SPAN, D);
pub static MAINTENANCE_USERS: Key<Or<List<UserName>>> =
    live("maintenance", "users", Or("all", List(UserName)), Some(Vec::new()));

/// The keys of tables that may be repeated.
pub static LISTED: &[&dyn AnyKey] = &[
    &QUEUE_NAME,
    &QUEUE_NODES,
    &QUEUE_USERS,
    &QUEUE_ACCOUNTS,
    &QUEUE_HOURS,
    &QUEUE_PRIORITY,
    &QUEUE_TIME_DEFAULT,
    &QUEUE_TIME_MAX,
    &QUEUE_PREEMPTS,
    &QUEUE_PREEMPT_GRACE,
    &QUEUE_PREEMPT_AFTER,
    &QUEUE_JOBS_PER_USER,
    &QUEUE_CORES_PER_USER,
    &QUEUE_JOBS_PER_ACCOUNT,
    &QUEUE_CORES_PER_ACCOUNT,
    &QUEUE_GPUS_PER_USER,
    &QUEUE_GPUS_PER_ACCOUNT,
    &ACCOUNT_NAME,
    &ACCOUNT_PARENT,
    &ACCOUNT_USERS,
    &ACCOUNT_SHARES,
    &ACCOUNT_BUDGET,
    &ACCOUNT_JOBS,
    &ACCOUNT_CORES,
    &ACCOUNT_GPUS,
    &QOS_NAME,
    &QOS_USERS,
    &QOS_ACCOUNTS,
    &QOS_QUEUES,
    &QOS_PRIORITY,
    &QOS_TIME_MAX,
    &QOS_JOBS_PER_USER,
    &QOS_RUNNING_PER_USER,
    &QOS_CORES_PER_USER,
    &QOS_GPUS_PER_USER,
    &QOS_CORES,
    &QOS_GPUS,
    &LICENSE_NAME,
    &LICENSE_COUNT,
    &RESERVATION_NAME,
    &RESERVATION_NODES,
    &RESERVATION_FROM,
    &RESERVATION_UNTIL,
    &RESERVATION_NOTICE,
    &RESERVATION_USERS,
    &RESERVATION_ACCOUNTS,
    &MAINTENANCE_NAME,
    &MAINTENANCE_NODES,
    &MAINTENANCE_FROM,
    &MAINTENANCE_UNTIL,
    &MAINTENANCE_NOTICE,
    &MAINTENANCE_USERS,
];
