//! The keys of priorities, limits, queues, accounts, QOS, licenses, switches, reservations and maintenance. A reload
//! applies all of them.

use super::kinds::{
    ChargeWeightKind, CheckedWordKind, HostListKind, KeywordOrKind, ListKind, LocalTimeKind, MemoryRuleKind,
    UserNameKind, WeeklyHoursKind,
};
use super::limits::LimitListKind;
use super::site::Recurrence;
use crate::choices::AllocationUnit;
use crate::key::{AnyConfigKey, ConfigKey};
use crate::keys::{DAY_MS, SECOND_MS, reloadable_key};
use crate::kinds::{BooleanKind, ByteSizeKind, CountKind, DurationKind, KeywordKind, NameKind, ValueKind};
use dc_model::cluster::control::QueueState;
use dc_model::cluster::definitions::QosOverride;
use dc_model::cluster::{BudgetPeriod, LimitScope};
use jiff::civil::DateTime;
use std::marker::PhantomData;

const WEIGHT_RANGE: CountKind = CountKind { min: 0, max: 1_000_000 };
const AMOUNT_RANGE: CountKind = CountKind { min: 1, max: 1_000_000_000 };
/// The accepted values of a limit on GPUs. Unlike other limits it may be 0.
const GPU_LIMIT_RANGE: KeywordOrKind<CountKind> = KeywordOrKind("none", CountKind { min: 0, ..AMOUNT_RANGE });
const BUDGET_RANGE: KeywordOrKind<CountKind> =
    KeywordOrKind("none", CountKind { min: 0, max: 1_000_000_000_000 });
pub(super) const DURATION_RANGE: DurationKind = DurationKind { min_ms: SECOND_MS, max_ms: 3650 * DAY_MS };
const GRACE_RANGE: DurationKind = DurationKind { min_ms: 0, max_ms: DAY_MS };
const CORES_RANGE: KeywordOrKind<CountKind> = KeywordOrKind("none", CountKind { min: 1, max: 10_000 });

pub type LimitKey = ConfigKey<LimitListKind>;

const fn limit_key(table: &'static str, name: &'static str, scope: LimitScope) -> LimitKey {
    reloadable_key(table, name, LimitListKind(scope), Vec::new())
}

const fn required_key<K: ValueKind>(
    table: &'static str,
    name: &'static str,
    kind: K,
    default_value: K::Value,
) -> ConfigKey<K> {
    ConfigKey {
        table,
        name,
        kind,
        default_value,
        derived_default: Some("none, it is required"),
        is_reloadable: true,
    }
}

pub static PRIORITY_AGE: ConfigKey<CountKind> = reloadable_key("priority", "age", WEIGHT_RANGE, 20_000);
pub static PRIORITY_SIZE: ConfigKey<CountKind> = reloadable_key("priority", "size", WEIGHT_RANGE, 15_000);
pub static PRIORITY_FAIR_SHARE: ConfigKey<CountKind> =
    reloadable_key("priority", "fair_share", WEIGHT_RANGE, 10_000);
pub static PRIORITY_GPU_CORES: ConfigKey<CountKind> =
    reloadable_key("priority", "gpu_cores", CountKind { min: 0, max: 10_000 }, 8);
pub static PRIORITY_AGE_MAX: ConfigKey<DurationKind> =
    reloadable_key("priority", "age_max", DURATION_RANGE, 7 * DAY_MS);
pub static PRIORITY_HALF_LIFE: ConfigKey<DurationKind> =
    reloadable_key("priority", "half_life", DURATION_RANGE, 7 * DAY_MS);
pub static PRIORITY_OVERDUE: ConfigKey<DurationKind> =
    reloadable_key("priority", "overdue", DURATION_RANGE, 4 * DAY_MS);
pub static PRIORITY_RESERVATIONS: ConfigKey<CountKind> =
    reloadable_key("priority", "reservations", CountKind { min: 1, max: 64 }, 2);
pub static PRIORITY_SWITCH_WAIT_MAX: ConfigKey<DurationKind> =
    reloadable_key("priority", "switch_wait_max", DURATION_RANGE, 300 * SECOND_MS);

pub static LIMIT_JOBS: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("limits", "jobs", KeywordOrKind("auto", AMOUNT_RANGE), None);
pub static LIMIT_SUBTASKS: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("limits", "subtasks", KeywordOrKind("auto", AMOUNT_RANGE), None);
pub static LIMIT_BYTES: ConfigKey<KeywordOrKind<ByteSizeKind>> = reloadable_key(
    "limits",
    "bytes",
    KeywordOrKind("auto", ByteSizeKind { min_bytes: 1 << 10, max_bytes: 1 << 40 }),
    None,
);
pub static LIMIT_CORES: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("limits", "cores", KeywordOrKind("none", AMOUNT_RANGE), None);
pub static LIMIT_GPUS: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("limits", "gpus", GPU_LIMIT_RANGE, None);
pub static LIMIT_CONNECTIONS: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("limits", "connections", KeywordOrKind("auto", AMOUNT_RANGE), None);
pub static LIMIT_PER_JOB: LimitKey = limit_key("limits", "per_job", LimitScope::Job);
pub static LIMIT_PER_USER: LimitKey = limit_key("limits", "per_user", LimitScope::User);
pub static LIMIT_PER_ACCOUNT: LimitKey = limit_key("limits", "per_account", LimitScope::Account);
pub static LIMIT_TOTAL: LimitKey = limit_key("limits", "total", LimitScope::Total);

pub static QUEUE_NAME: ConfigKey<NameKind> = required_key("queues", "name", NameKind::ANY, String::new());
pub static QUEUE_NODES: ConfigKey<KeywordOrKind<HostListKind>> =
    reloadable_key("queues", "nodes", KeywordOrKind("all", HostListKind), None);
pub static QUEUE_USERS: ConfigKey<KeywordOrKind<ListKind<UserNameKind>>> =
    reloadable_key("queues", "users", KeywordOrKind("all", ListKind(UserNameKind)), None);
pub static QUEUE_ACCOUNTS: ConfigKey<KeywordOrKind<ListKind<NameKind>>> =
    reloadable_key("queues", "accounts", KeywordOrKind("all", ListKind(NameKind::ANY)), None);
pub static QUEUE_HOURS: ConfigKey<KeywordOrKind<ListKind<WeeklyHoursKind>>> =
    reloadable_key("queues", "hours", KeywordOrKind("all", ListKind(WeeklyHoursKind)), None);
pub static QUEUE_STATE: ConfigKey<crate::kinds::KeywordKind<QueueState>> =
    reloadable_key("queues", "state", crate::kinds::KeywordKind(std::marker::PhantomData), QueueState::Up);
pub static QUEUE_PRIORITY: ConfigKey<CountKind> = reloadable_key("queues", "priority", WEIGHT_RANGE, 0);
pub static QUEUE_TIME_DEFAULT: ConfigKey<KeywordOrKind<DurationKind>> =
    reloadable_key("queues", "time_default", KeywordOrKind("none", DURATION_RANGE), None);
pub static QUEUE_TIME_MAX: ConfigKey<KeywordOrKind<DurationKind>> =
    reloadable_key("queues", "time_max", KeywordOrKind("none", DURATION_RANGE), None);
pub static QUEUE_MEMORY_DEFAULT: ConfigKey<KeywordOrKind<MemoryRuleKind>> =
    reloadable_key("queues", "memory_default", KeywordOrKind("none", MemoryRuleKind), None);
pub static QUEUE_MEMORY_MAX: ConfigKey<KeywordOrKind<MemoryRuleKind>> =
    reloadable_key("queues", "memory_max", KeywordOrKind("none", MemoryRuleKind), None);
pub static QUEUE_CORES_PER_GPU: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("queues", "cores_per_gpu", CORES_RANGE, None);
pub static QUEUE_ALLOCATE: ConfigKey<KeywordKind<AllocationUnit>> =
    reloadable_key("queues", "allocate", KeywordKind(PhantomData), AllocationUnit::Cores);
pub static QUEUE_NODES_MAX: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("queues", "nodes_max", KeywordOrKind("none", AMOUNT_RANGE), None);
pub static QUEUE_CHARGE_PER_CORE: ConfigKey<ChargeWeightKind> =
    reloadable_key("queues", "charge_per_core", ChargeWeightKind, 1000);
pub static QUEUE_CHARGE_PER_GIB: ConfigKey<ChargeWeightKind> =
    reloadable_key("queues", "charge_per_gib", ChargeWeightKind, 0);
pub static QUEUE_CHARGE_PER_GPU: ConfigKey<KeywordOrKind<ChargeWeightKind>> =
    reloadable_key("queues", "charge_per_gpu", KeywordOrKind("none", ChargeWeightKind), None);
pub static QUEUE_PREEMPTS: ConfigKey<ListKind<NameKind>> =
    reloadable_key("queues", "preempts", ListKind(NameKind::ANY), Vec::new());
pub static QUEUE_PREEMPT_GRACE: ConfigKey<DurationKind> =
    reloadable_key("queues", "preempt_grace", GRACE_RANGE, 120 * SECOND_MS);
pub static QUEUE_PREEMPT_AFTER: ConfigKey<KeywordOrKind<DurationKind>> =
    reloadable_key("queues", "preempt_after", KeywordOrKind("none", DURATION_RANGE), None);
pub static QUEUE_PREEMPT_SIGNAL: ConfigKey<BooleanKind> =
    reloadable_key("queues", "preempt_signal", BooleanKind, false);
pub static QUEUE_JOBS_PER_USER: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("queues", "jobs_per_user", KeywordOrKind("none", AMOUNT_RANGE), None);
pub static QUEUE_RUNNING_PER_USER: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("queues", "running_per_user", KeywordOrKind("none", AMOUNT_RANGE), None);
pub static QUEUE_CORES_PER_USER: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("queues", "cores_per_user", KeywordOrKind("none", AMOUNT_RANGE), None);
pub static QUEUE_JOBS_PER_ACCOUNT: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("queues", "jobs_per_account", KeywordOrKind("none", AMOUNT_RANGE), None);
pub static QUEUE_CORES_PER_ACCOUNT: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("queues", "cores_per_account", KeywordOrKind("none", AMOUNT_RANGE), None);
pub static QUEUE_GPUS_PER_USER: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("queues", "gpus_per_user", GPU_LIMIT_RANGE, None);
pub static QUEUE_GPUS_PER_ACCOUNT: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("queues", "gpus_per_account", GPU_LIMIT_RANGE, None);
pub static QUEUE_TIER: ConfigKey<CountKind> = reloadable_key("queues", "tier", WEIGHT_RANGE, 0);
pub static QUEUE_QOS: ConfigKey<KeywordOrKind<NameKind>> =
    reloadable_key("queues", "qos", KeywordOrKind("none", NameKind::ANY), None);
pub static QUEUE_MEMORY_PER_GPU: ConfigKey<KeywordOrKind<ByteSizeKind>> = reloadable_key(
    "queues",
    "memory_per_gpu",
    KeywordOrKind("none", ByteSizeKind { min_bytes: 1 << 20, max_bytes: 1 << 50 }),
    None,
);
pub static QUEUE_CORES_PER_NODE: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("queues", "cores_per_node", CORES_RANGE, None);
pub static QUEUE_CORES_KEPT_PER_GPU: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("queues", "cores_kept_per_gpu", CORES_RANGE, None);
pub static QUEUE_PER_JOB: LimitKey = limit_key("queues", "per_job", LimitScope::Job);
pub static QUEUE_PER_USER: LimitKey = limit_key("queues", "per_user", LimitScope::User);
pub static QUEUE_PER_ACCOUNT: LimitKey = limit_key("queues", "per_account", LimitScope::Account);
pub static QUEUE_TOTAL: LimitKey = limit_key("queues", "total", LimitScope::Total);

pub static ACCOUNT_NAME: ConfigKey<NameKind> = required_key("accounts", "name", NameKind::ANY, String::new());
pub static ACCOUNT_PARENT: ConfigKey<KeywordOrKind<NameKind>> =
    reloadable_key("accounts", "parent", KeywordOrKind("none", NameKind::ANY), None);
pub static ACCOUNT_USERS: ConfigKey<KeywordOrKind<ListKind<UserNameKind>>> =
    reloadable_key("accounts", "users", KeywordOrKind("all", ListKind(UserNameKind)), Some(Vec::new()));
pub static ACCOUNT_DEFAULT_FOR: ConfigKey<ListKind<UserNameKind>> =
    reloadable_key("accounts", "default_for", ListKind(UserNameKind), Vec::new());
pub static ACCOUNT_SHARES: ConfigKey<CountKind> = reloadable_key("accounts", "shares", AMOUNT_RANGE, 1);
pub static ACCOUNT_BUDGET: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("accounts", "budget", BUDGET_RANGE, None);
pub static ACCOUNT_GPU_BUDGET: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("accounts", "gpu_budget", BUDGET_RANGE, None);
pub static ACCOUNT_BUDGET_PERIOD: ConfigKey<KeywordOrKind<KeywordKind<BudgetPeriod>>> =
    reloadable_key("accounts", "budget_period", KeywordOrKind("none", KeywordKind(PhantomData)), None);
pub static ACCOUNT_JOBS: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("accounts", "jobs", KeywordOrKind("none", AMOUNT_RANGE), None);
pub static ACCOUNT_CORES: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("accounts", "cores", KeywordOrKind("none", AMOUNT_RANGE), None);
pub static ACCOUNT_GPUS: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("accounts", "gpus", GPU_LIMIT_RANGE, None);
pub static ACCOUNT_TIME_MAX: ConfigKey<KeywordOrKind<DurationKind>> =
    reloadable_key("accounts", "time_max", KeywordOrKind("none", DURATION_RANGE), None);
pub static ACCOUNT_JOBS_PER_USER: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("accounts", "jobs_per_user", KeywordOrKind("none", AMOUNT_RANGE), None);
pub static ACCOUNT_RUNNING_PER_USER: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("accounts", "running_per_user", KeywordOrKind("none", AMOUNT_RANGE), None);
pub static ACCOUNT_CORES_PER_USER: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("accounts", "cores_per_user", KeywordOrKind("none", AMOUNT_RANGE), None);
pub static ACCOUNT_GPUS_PER_USER: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("accounts", "gpus_per_user", GPU_LIMIT_RANGE, None);
pub static ACCOUNT_QOS: ConfigKey<KeywordOrKind<ListKind<NameKind>>> =
    reloadable_key("accounts", "qos", KeywordOrKind("inherit", ListKind(NameKind::ANY)), None);
pub static ACCOUNT_DEFAULT_QOS: ConfigKey<KeywordOrKind<NameKind>> =
    reloadable_key("accounts", "default_qos", KeywordOrKind("inherit", NameKind::ANY), None);
pub static ACCOUNT_INHERIT_LIMITS: ConfigKey<BooleanKind> =
    reloadable_key("accounts", "inherit_limits", BooleanKind, false);
pub static ACCOUNT_PER_JOB: LimitKey = limit_key("accounts", "per_job", LimitScope::Job);
pub static ACCOUNT_PER_USER: LimitKey = limit_key("accounts", "per_user", LimitScope::User);
pub static ACCOUNT_TOTAL: LimitKey = limit_key("accounts", "total", LimitScope::Total);

pub static USER_NAME: ConfigKey<UserNameKind> = required_key("users", "name", UserNameKind, String::new());
pub static USER_ACCOUNT: ConfigKey<KeywordOrKind<NameKind>> =
    reloadable_key("users", "account", KeywordOrKind("all", NameKind::ANY), None);
pub static USER_DEFAULT: ConfigKey<BooleanKind> = reloadable_key("users", "default", BooleanKind, false);
pub static USER_SHARES: ConfigKey<CountKind> = reloadable_key("users", "shares", AMOUNT_RANGE, 1);
pub static USER_QOS: ConfigKey<KeywordOrKind<ListKind<NameKind>>> =
    reloadable_key("users", "qos", KeywordOrKind("inherit", ListKind(NameKind::ANY)), None);
pub static USER_DEFAULT_QOS: ConfigKey<KeywordOrKind<NameKind>> =
    reloadable_key("users", "default_qos", KeywordOrKind("inherit", NameKind::ANY), None);
pub static USER_PER_JOB: LimitKey = limit_key("users", "per_job", LimitScope::Job);
pub static USER_PER_USER: LimitKey = limit_key("users", "per_user", LimitScope::User);
pub static USER_TOTAL: LimitKey = limit_key("users", "total", LimitScope::Total);

pub static QOS_NAME: ConfigKey<NameKind> = required_key("qos", "name", NameKind::ANY, String::new());
pub static QOS_USERS: ConfigKey<KeywordOrKind<ListKind<UserNameKind>>> =
    reloadable_key("qos", "users", KeywordOrKind("all", ListKind(UserNameKind)), None);
pub static QOS_ACCOUNTS: ConfigKey<KeywordOrKind<ListKind<NameKind>>> =
    reloadable_key("qos", "accounts", KeywordOrKind("all", ListKind(NameKind::ANY)), None);
pub static QOS_QUEUES: ConfigKey<KeywordOrKind<ListKind<NameKind>>> =
    reloadable_key("qos", "queues", KeywordOrKind("all", ListKind(NameKind::ANY)), None);
pub static QOS_PRIORITY: ConfigKey<CountKind> = reloadable_key("qos", "priority", WEIGHT_RANGE, 0);
pub static QOS_TIME_MAX: ConfigKey<KeywordOrKind<DurationKind>> =
    reloadable_key("qos", "time_max", KeywordOrKind("none", DURATION_RANGE), None);
pub static QOS_JOBS_PER_USER: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("qos", "jobs_per_user", KeywordOrKind("none", AMOUNT_RANGE), None);
pub static QOS_RUNNING_PER_USER: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("qos", "running_per_user", KeywordOrKind("none", AMOUNT_RANGE), None);
pub static QOS_CORES_PER_USER: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("qos", "cores_per_user", KeywordOrKind("none", AMOUNT_RANGE), None);
pub static QOS_GPUS_PER_USER: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("qos", "gpus_per_user", GPU_LIMIT_RANGE, None);
pub static QOS_CORES: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("qos", "cores", KeywordOrKind("none", AMOUNT_RANGE), None);
pub static QOS_GPUS: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("qos", "gpus", GPU_LIMIT_RANGE, None);
pub static QOS_PREEMPTS: ConfigKey<ListKind<NameKind>> =
    reloadable_key("qos", "preempts", ListKind(NameKind::ANY), Vec::new());
pub static QOS_PREEMPT_GRACE: ConfigKey<KeywordOrKind<DurationKind>> =
    reloadable_key("qos", "preempt_grace", KeywordOrKind("queue", GRACE_RANGE), None);
pub static QOS_PREEMPT_AFTER: ConfigKey<KeywordOrKind<DurationKind>> =
    reloadable_key("qos", "preempt_after", KeywordOrKind("queue", DURATION_RANGE), None);
pub static QOS_OVERRIDES: ConfigKey<KeywordKind<QosOverride>> =
    reloadable_key("qos", "overrides", KeywordKind(PhantomData), QosOverride::Nothing);
pub static QOS_PER_JOB: LimitKey = limit_key("qos", "per_job", LimitScope::Job);
pub static QOS_PER_USER: LimitKey = limit_key("qos", "per_user", LimitScope::User);
pub static QOS_PER_ACCOUNT: LimitKey = limit_key("qos", "per_account", LimitScope::Account);
pub static QOS_TOTAL: LimitKey = limit_key("qos", "total", LimitScope::Total);

pub static LICENSE_NAME: ConfigKey<CheckedWordKind> =
    required_key("licenses", "name", CheckedWordKind::LICENSE, String::new());
pub static LICENSE_COUNT: ConfigKey<CountKind> =
    required_key("licenses", "count", CountKind { min: 0, ..AMOUNT_RANGE }, 0);

pub static SWITCH_NAME: ConfigKey<NameKind> = required_key("switches", "name", NameKind::ANY, String::new());
pub static SWITCH_NODES: ConfigKey<KeywordOrKind<HostListKind>> =
    reloadable_key("switches", "nodes", KeywordOrKind("none", HostListKind), None);
pub static SWITCH_PARENT: ConfigKey<KeywordOrKind<NameKind>> =
    reloadable_key("switches", "parent", KeywordOrKind("none", NameKind::ANY), None);

pub static RESERVATION_NAME: ConfigKey<NameKind> =
    required_key("reservations", "name", NameKind::ANY, String::new());
pub static RESERVATION_NODES: ConfigKey<HostListKind> =
    required_key("reservations", "nodes", HostListKind, String::new());
pub static RESERVATION_FROM: ConfigKey<LocalTimeKind> =
    required_key("reservations", "from", LocalTimeKind, DateTime::ZERO);
pub static RESERVATION_UNTIL: ConfigKey<LocalTimeKind> =
    required_key("reservations", "until", LocalTimeKind, DateTime::ZERO);
pub static RESERVATION_NOTICE: ConfigKey<DurationKind> =
    reloadable_key("reservations", "notice", DURATION_RANGE, DAY_MS);
pub static RESERVATION_USERS: ConfigKey<KeywordOrKind<ListKind<UserNameKind>>> =
    reloadable_key("reservations", "users", KeywordOrKind("all", ListKind(UserNameKind)), None);
pub static RESERVATION_ACCOUNTS: ConfigKey<KeywordOrKind<ListKind<NameKind>>> =
    reloadable_key("reservations", "accounts", KeywordOrKind("all", ListKind(NameKind::ANY)), None);
pub static RESERVATION_CORES: ConfigKey<KeywordOrKind<CountKind>> =
    reloadable_key("reservations", "cores", KeywordOrKind("all", CORES_RANGE.1), None);
pub static RESERVATION_REPEAT: ConfigKey<KeywordOrKind<KeywordKind<Recurrence>>> =
    reloadable_key("reservations", "repeat", KeywordOrKind("none", KeywordKind(PhantomData)), None);
pub static RESERVATION_MAGNETIC: ConfigKey<BooleanKind> =
    reloadable_key("reservations", "magnetic", BooleanKind, false);

pub static NODE_FEATURES: ConfigKey<ListKind<CheckedWordKind>> =
    reloadable_key("node", "features", ListKind(CheckedWordKind::FEATURE), Vec::new());

pub static NODE_WEIGHT: ConfigKey<CountKind> = reloadable_key("node", "weight", WEIGHT_RANGE, 0);

pub static NODE_TMP_DISK: ConfigKey<KeywordOrKind<ByteSizeKind>> = reloadable_key(
    "node",
    "tmp_disk",
    KeywordOrKind("none", ByteSizeKind { min_bytes: 1 << 20, max_bytes: 1 << 50 }),
    None,
);

pub static MAINTENANCE_NAME: ConfigKey<NameKind> =
    required_key("maintenance", "name", NameKind::ANY, String::new());
pub static MAINTENANCE_NODES: ConfigKey<KeywordOrKind<HostListKind>> =
    reloadable_key("maintenance", "nodes", KeywordOrKind("all", HostListKind), None);
pub static MAINTENANCE_FROM: ConfigKey<LocalTimeKind> =
    required_key("maintenance", "from", LocalTimeKind, DateTime::ZERO);
pub static MAINTENANCE_UNTIL: ConfigKey<LocalTimeKind> =
    required_key("maintenance", "until", LocalTimeKind, DateTime::ZERO);
pub static MAINTENANCE_NOTICE: ConfigKey<DurationKind> =
    reloadable_key("maintenance", "notice", DURATION_RANGE, DAY_MS);
pub static MAINTENANCE_USERS: ConfigKey<KeywordOrKind<ListKind<UserNameKind>>> =
    reloadable_key("maintenance", "users", KeywordOrKind("all", ListKind(UserNameKind)), Some(Vec::new()));

/// The keys of those dc.toml tables that may be repeated, such as `[[queues]]`.
pub static REPEATED_TABLE_KEYS: &[&dyn AnyConfigKey] = &[
    &QUEUE_NAME,
    &QUEUE_NODES,
    &QUEUE_USERS,
    &QUEUE_ACCOUNTS,
    &QUEUE_HOURS,
    &QUEUE_STATE,
    &QUEUE_PRIORITY,
    &QUEUE_TIME_DEFAULT,
    &QUEUE_TIME_MAX,
    &QUEUE_MEMORY_DEFAULT,
    &QUEUE_MEMORY_MAX,
    &QUEUE_CORES_PER_GPU,
    &QUEUE_ALLOCATE,
    &QUEUE_NODES_MAX,
    &QUEUE_CHARGE_PER_CORE,
    &QUEUE_CHARGE_PER_GIB,
    &QUEUE_CHARGE_PER_GPU,
    &QUEUE_PREEMPTS,
    &QUEUE_PREEMPT_GRACE,
    &QUEUE_PREEMPT_AFTER,
    &QUEUE_PREEMPT_SIGNAL,
    &QUEUE_JOBS_PER_USER,
    &QUEUE_RUNNING_PER_USER,
    &QUEUE_CORES_PER_USER,
    &QUEUE_JOBS_PER_ACCOUNT,
    &QUEUE_CORES_PER_ACCOUNT,
    &QUEUE_GPUS_PER_USER,
    &QUEUE_GPUS_PER_ACCOUNT,
    &QUEUE_TIER,
    &QUEUE_QOS,
    &QUEUE_MEMORY_PER_GPU,
    &QUEUE_CORES_PER_NODE,
    &QUEUE_CORES_KEPT_PER_GPU,
    &QUEUE_PER_JOB,
    &QUEUE_PER_USER,
    &QUEUE_PER_ACCOUNT,
    &QUEUE_TOTAL,
    &ACCOUNT_NAME,
    &ACCOUNT_PARENT,
    &ACCOUNT_USERS,
    &ACCOUNT_DEFAULT_FOR,
    &ACCOUNT_SHARES,
    &ACCOUNT_BUDGET,
    &ACCOUNT_GPU_BUDGET,
    &ACCOUNT_BUDGET_PERIOD,
    &ACCOUNT_JOBS,
    &ACCOUNT_CORES,
    &ACCOUNT_GPUS,
    &ACCOUNT_TIME_MAX,
    &ACCOUNT_JOBS_PER_USER,
    &ACCOUNT_RUNNING_PER_USER,
    &ACCOUNT_CORES_PER_USER,
    &ACCOUNT_GPUS_PER_USER,
    &ACCOUNT_QOS,
    &ACCOUNT_DEFAULT_QOS,
    &ACCOUNT_INHERIT_LIMITS,
    &ACCOUNT_PER_JOB,
    &ACCOUNT_PER_USER,
    &ACCOUNT_TOTAL,
    &USER_NAME,
    &USER_ACCOUNT,
    &USER_DEFAULT,
    &USER_SHARES,
    &USER_QOS,
    &USER_DEFAULT_QOS,
    &USER_PER_JOB,
    &USER_PER_USER,
    &USER_TOTAL,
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
    &QOS_PREEMPTS,
    &QOS_PREEMPT_GRACE,
    &QOS_PREEMPT_AFTER,
    &QOS_OVERRIDES,
    &QOS_PER_JOB,
    &QOS_PER_USER,
    &QOS_PER_ACCOUNT,
    &QOS_TOTAL,
    &LICENSE_NAME,
    &LICENSE_COUNT,
    &SWITCH_NAME,
    &SWITCH_NODES,
    &SWITCH_PARENT,
    &RESERVATION_NAME,
    &RESERVATION_NODES,
    &RESERVATION_FROM,
    &RESERVATION_UNTIL,
    &RESERVATION_NOTICE,
    &RESERVATION_USERS,
    &RESERVATION_ACCOUNTS,
    &RESERVATION_CORES,
    &RESERVATION_REPEAT,
    &RESERVATION_MAGNETIC,
    &MAINTENANCE_NAME,
    &MAINTENANCE_NODES,
    &MAINTENANCE_FROM,
    &MAINTENANCE_UNTIL,
    &MAINTENANCE_NOTICE,
    &MAINTENANCE_USERS,
];
