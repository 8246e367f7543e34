//! The complete list of keys in dc.toml. A test checks that dc.toml(5) describes exactly these.

use crate::choices::{
    CheckpointStorage, KillSetting, PartnerSetting, RelaySetting, SocketUsers, TopologySetting,
};
use crate::failover;
use crate::key::{AnyConfigKey, ConfigKey};
use crate::kinds::{
    AdvertisedAddressKind, AllOrSizeKind, BooleanKind, ByteSizeKind, CountKind, CpuListKind, DurationKind,
    KeywordKind, ListenAddressKind, LocalEndpointKind, NameKind, NodePathKind, PartnerKind, PathKind,
    ProgramKind, RelayKind, ResourcesKind, SchedulerEndpointsKind, ServerAddressKind, SpeedFactorKind,
    TopologyKind, ValueKind,
};
use crate::operation::{RemoteDirKind, ShellCommandKind};
use crate::policy::keys as order;
use crate::policy::kinds::{HostListKind, KeywordOrKind, LimitSetKind, ListKind};
use crate::provider::{LongOptionsKind, ProviderKind};
use dc_model::GresCounts;
use dc_model::lease::LeaseExpiryAction;
use dc_model::wire::EnforcedLimits;
use std::marker::PhantomData;

pub use order::REPEATED_TABLE_KEYS;

pub(crate) const SECOND_MS: u64 = 1000;
const MINUTE_MS: u64 = 60 * SECOND_MS;
const HOUR_MS: u64 = 60 * MINUTE_MS;
pub(crate) const DAY_MS: u64 = 24 * HOUR_MS;
const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const TIB: u64 = 1 << 40;
const SUBMIT_BYTES_UPPER_BOUND: u64 = dc_model::cluster::SUBMIT_BYTES_MAX as u64;

/// Defines a dc.toml key with a fixed default, whose changes apply at a reload.
pub(crate) const fn reloadable_key<K: ValueKind>(
    table: &'static str,
    name: &'static str,
    kind: K,
    default_value: K::Value,
) -> ConfigKey<K> {
    ConfigKey { table, name, kind, default_value, derived_default: None, is_reloadable: true }
}

/// Defines a dc.toml key with a fixed default, whose changes need a restart of the daemon.
pub(crate) const fn restart_key<K: ValueKind>(
    table: &'static str,
    name: &'static str,
    kind: K,
    default_value: K::Value,
) -> ConfigKey<K> {
    ConfigKey { table, name, kind, default_value, derived_default: None, is_reloadable: false }
}

/// Defines a dc.toml key for a path whose default is derived from other settings; changes need a restart.
pub(crate) const fn path_key(
    table: &'static str,
    name: &'static str,
    derived_default: &'static str,
) -> ConfigKey<PathKind> {
    ConfigKey {
        table,
        name,
        kind: PathKind,
        default_value: None,
        derived_default: Some(derived_default),
        is_reloadable: false,
    }
}

/// Like [`path_key`], but a reload applies changes.
const fn reloadable_path_key(
    table: &'static str,
    name: &'static str,
    derived_default: &'static str,
) -> ConfigKey<PathKind> {
    ConfigKey {
        table,
        name,
        kind: PathKind,
        default_value: None,
        derived_default: Some(derived_default),
        is_reloadable: true,
    }
}

/// Like [`path_key`], for a path in `[node]`, which may contain `%n` and `%h`.
const fn node_path_key(name: &'static str, derived_default: &'static str) -> ConfigKey<NodePathKind> {
    ConfigKey {
        table: "node",
        name,
        kind: NodePathKind,
        default_value: None,
        derived_default: Some(derived_default),
        is_reloadable: false,
    }
}

/// Defines a `[node]` key that names a hook program, such as the prolog; a reload applies changes.
const fn hook_key(name: &'static str) -> ConfigKey<NodePathKind> {
    ConfigKey {
        table: "node",
        name,
        kind: NodePathKind,
        default_value: None,
        derived_default: Some("none"),
        is_reloadable: true,
    }
}

const fn keyword_kind<T: crate::choices::KeywordValue>() -> KeywordKind<T> {
    KeywordKind(PhantomData)
}

pub static CLUSTER_NAME: ConfigKey<NameKind> = ConfigKey {
    table: "cluster",
    name: "name",
    kind: NameKind::ANY,
    default_value: String::new(),
    derived_default: Some("\"dc\""),
    is_reloadable: false,
};

pub static SCHEDULER_LISTEN: ConfigKey<ListenAddressKind> = ConfigKey {
    table: "scheduler",
    name: "listen",
    kind: ListenAddressKind,
    default_value: None,
    derived_default: Some("none, and only processes of the same host can connect"),
    is_reloadable: false,
};
pub static SCHEDULER_ADDRESS: ConfigKey<SchedulerEndpointsKind> = ConfigKey {
    table: "scheduler",
    name: "address",
    kind: SchedulerEndpointsKind,
    default_value: Vec::new(),
    derived_default: Some("what listen says, where its HOST is not *; without listen the socket"),
    is_reloadable: true,
};
pub static SCHEDULER_SOCKET: ConfigKey<PathKind> =
    path_key("scheduler", "socket", "STATE/socket; the system's is /run/dc/socket");
pub static SCHEDULER_SOCKET_USERS: ConfigKey<KeywordKind<SocketUsers>> =
    restart_key("scheduler", "users", keyword_kind(), SocketUsers::Own);
pub static SCHEDULER_STATE_DIR: ConfigKey<PathKind> = path_key("scheduler", "state", "BASE/scheduler");
pub static SCHEDULER_KEY_FILE: ConfigKey<PathKind> = path_key("scheduler", "key", "STATE/key");
pub static SCHEDULER_PEERS_FILE: ConfigKey<PathKind> = path_key("scheduler", "peers", "STATE/peers");
pub static SCHEDULER_TOKENS_FILE: ConfigKey<PathKind> = path_key("scheduler", "tokens", "STATE/tokens");
pub static ACCOUNTING_DB: ConfigKey<PathKind> = path_key("scheduler", "books", "STATE/books.sqlite");
pub static HISTORY_BYTES_MAX: ConfigKey<ByteSizeKind> = ConfigKey {
    table: "scheduler",
    name: "history_bytes_max",
    kind: ByteSizeKind { min_bytes: 0, max_bytes: 1024 * TIB },
    default_value: GIB,
    derived_default: None,
    is_reloadable: false,
};
pub static METRICS_ENDPOINT: ConfigKey<LocalEndpointKind> = ConfigKey {
    table: "scheduler",
    name: "metrics",
    kind: LocalEndpointKind,
    default_value: None,
    derived_default: Some("none"),
    is_reloadable: false,
};
pub static MAIL_SERVER: ConfigKey<ServerAddressKind> =
    optional_key("scheduler", "mail_server", ServerAddressKind);
pub static MAIL_COMMAND: ConfigKey<PathKind> = reloadable_path_key("scheduler", "mail_command", "none");
pub static SUBMIT_FILTER: ConfigKey<PathKind> = reloadable_path_key("scheduler", "submit_filter", "none");
pub static SUBMIT_FILTER_TIMEOUT: ConfigKey<DurationKind> = reloadable_key(
    "scheduler",
    "submit_filter_timeout",
    DurationKind { min_ms: 100, max_ms: 20 * SECOND_MS },
    10 * SECOND_MS,
);
pub static JOB_TMP_DIR: ConfigKey<PathKind> = reloadable_path_key("scheduler", "job_tmp_dir", "/tmp");
pub static LEASE_DURATION: ConfigKey<DurationKind> =
    reloadable_key("scheduler", "lease", DurationKind { min_ms: SECOND_MS, max_ms: HOUR_MS }, MINUTE_MS);
pub static ON_LEASE_END: ConfigKey<KeywordKind<LeaseExpiryAction>> =
    reloadable_key("scheduler", "on_lease_end", keyword_kind(), LeaseExpiryAction::Pause);
pub static OUTAGE_MAX: ConfigKey<DurationKind> = reloadable_key(
    "scheduler",
    "outage_max",
    DurationKind { min_ms: SECOND_MS, max_ms: 365 * DAY_MS },
    DAY_MS,
);
pub static CLIENT_LOST_TIMEOUT: ConfigKey<DurationKind> =
    reloadable_key("scheduler", "client_lost", DurationKind { min_ms: 0, max_ms: DAY_MS }, MINUTE_MS);
pub static REBOOT_TIMEOUT: ConfigKey<DurationKind> = reloadable_key(
    "scheduler",
    "reboot_timeout",
    DurationKind { min_ms: SECOND_MS, max_ms: DAY_MS },
    20 * MINUTE_MS,
);
pub static GRACE_MAX: ConfigKey<DurationKind> =
    reloadable_key("scheduler", "grace_max", DurationKind { min_ms: 0, max_ms: DAY_MS }, 30 * SECOND_MS);
pub static JOBS_MAX: ConfigKey<CountKind> =
    reloadable_key("scheduler", "jobs_max", CountKind { min: 1, max: 10_000_000 }, 200_000);
pub static SUBTASKS_MAX: ConfigKey<CountKind> =
    reloadable_key("scheduler", "subtasks_max", CountKind { min: 1, max: 1_000_000_000 }, 10_000_000);
pub static SUBMIT_BYTES_MAX: ConfigKey<ByteSizeKind> = reloadable_key(
    "scheduler",
    "submit_bytes_max",
    ByteSizeKind { min_bytes: 64 * KIB, max_bytes: SUBMIT_BYTES_UPPER_BOUND },
    64 * MIB,
);
pub static CONNECTIONS_MAX: ConfigKey<CountKind> =
    reloadable_key("scheduler", "connections_max", CountKind { min: 16, max: 1_000_000 }, 16_384);
pub static CONNECTIONS_FROM_ONE_MAX: ConfigKey<CountKind> =
    reloadable_key("scheduler", "connections_from_one_max", CountKind { min: 1, max: 1_000_000 }, 1024);
pub static ENDED_JOBS_MAX: ConfigKey<CountKind> =
    reloadable_key("scheduler", "ended_jobs_max", CountKind { min: 0, max: 10_000_000 }, 10_000);
pub static ENDED_JOBS_BYTES_MAX: ConfigKey<ByteSizeKind> = reloadable_key(
    "scheduler",
    "ended_jobs_bytes_max",
    ByteSizeKind { min_bytes: MIB, max_bytes: 2 * GIB },
    64 * MIB,
);
pub static ENDED_JOBS_KEEP: ConfigKey<DurationKind> = reloadable_key(
    "scheduler",
    "ended_jobs_keep",
    DurationKind { min_ms: 0, max_ms: 3650 * DAY_MS },
    7 * DAY_MS,
);
pub static MIN_JOB_AGE: ConfigKey<DurationKind> = reloadable_key(
    "scheduler",
    "min_job_age",
    DurationKind { min_ms: SECOND_MS, max_ms: 3650 * DAY_MS },
    5 * MINUTE_MS,
);
pub static CPU_UNIT: ConfigKey<KeywordKind<crate::choices::CpuUnit>> =
    reloadable_key("scheduler", "cpu", KeywordKind(PhantomData), crate::choices::CpuUnit::Core);
pub static ALLOWED_GATHER: ConfigKey<KeywordKind<crate::choices::AllowedGather>> =
    reloadable_key("scheduler", "gather", keyword_kind(), crate::choices::AllowedGather::Any);

pub static NODE_SCHEDULER: ConfigKey<SchedulerEndpointsKind> = ConfigKey {
    table: "node",
    name: "scheduler",
    kind: SchedulerEndpointsKind,
    default_value: Vec::new(),
    derived_default: Some("address of [scheduler]"),
    is_reloadable: false,
};
pub static NODE_LISTEN: ConfigKey<ListenAddressKind> = ConfigKey {
    table: "node",
    name: "listen",
    kind: ListenAddressKind,
    default_value: None,
    derived_default: Some("\"*:0\""),
    is_reloadable: false,
};
pub static NODE_ADDRESS: ConfigKey<AdvertisedAddressKind> = ConfigKey {
    table: "node",
    name: "address",
    kind: AdvertisedAddressKind,
    default_value: String::new(),
    derived_default: Some("the HOST of listen, or \"%h\" where that is *"),
    is_reloadable: false,
};
pub static NODE_STATE: ConfigKey<NodePathKind> =
    node_path_key("state", "BASE/node-%n; the system's is BASE/node");
pub static NODE_SPOOL: ConfigKey<NodePathKind> = node_path_key("spool", "STATE/jobs");
pub static NODE_KEY: ConfigKey<NodePathKind> = node_path_key("key", "STATE/key");
pub static NODE_PEERS: ConfigKey<NodePathKind> = node_path_key("peers", "STATE/peers");
pub static NODE_TOPOLOGY: ConfigKey<TopologyKind> =
    restart_key("node", "topology", TopologyKind, TopologySetting::Auto);
pub static NODE_CPUS: ConfigKey<CpuListKind> = restart_key("node", "cpus", CpuListKind, None);
pub static NODE_MEMORY: ConfigKey<AllOrSizeKind> = reloadable_key(
    "node",
    "memory",
    AllOrSizeKind(ByteSizeKind { min_bytes: 16 * MIB, max_bytes: 1024 * TIB }),
    None,
);
pub static NODE_MEMORY_RESERVE: ConfigKey<KeywordOrKind<KeywordOrKind<ByteSizeKind>>> = restart_key(
    "node",
    "memory_reserve",
    KeywordOrKind("none", KeywordOrKind("auto", ByteSizeKind { min_bytes: 16 * MIB, max_bytes: 1024 * TIB })),
    None,
);
pub static NODE_PROPAGATE: ConfigKey<LimitSetKind> =
    reloadable_key("node", "propagate", LimitSetKind, dc_model::node::limits::LimitSet::DEFAULT);
pub static NODE_RESOURCES: ConfigKey<ResourcesKind> =
    restart_key("node", "resources", ResourcesKind, GresCounts::NONE);
pub static NODE_GPUS_EXCLUDED: ConfigKey<crate::policy::kinds::ListKind<CountKind>> = restart_key(
    "node",
    "gpus_excluded",
    crate::policy::kinds::ListKind(CountKind { min: 0, max: 1023 }),
    Vec::new(),
);
pub static NODE_GPU_IDS: ConfigKey<KeywordKind<crate::GpuIdSetting>> =
    restart_key("node", "gpu_ids", keyword_kind(), crate::GpuIdSetting::Number);
pub static NODE_CONTAINER: ConfigKey<ProgramKind> = ConfigKey {
    table: "node",
    name: "container",
    kind: ProgramKind,
    default_value: None,
    derived_default: Some("apptainer, singularity or ch-run, whichever the node has"),
    is_reloadable: false,
};
/// Which resource limits a node enforces.
pub static NODE_ENFORCE: ConfigKey<KeywordKind<EnforcedLimits>> =
    restart_key("node", "enforce", keyword_kind(), EnforcedLimits::ALL);
pub static NODE_SPEED: ConfigKey<SpeedFactorKind> = reloadable_key("node", "speed", SpeedFactorKind, 0);
pub static NODE_KILL: ConfigKey<KeywordKind<KillSetting>> =
    restart_key("node", "kill", keyword_kind(), KillSetting::Auto);
pub static NODE_EXEC: ConfigKey<NodePathKind> = node_path_key("exec", "none: all jobs belong to dcd's user");
pub static NODE_PARTNER: ConfigKey<PartnerKind> =
    restart_key("node", "partner", PartnerKind, PartnerSetting::Auto);
pub static NODE_RETRY_MAX: ConfigKey<DurationKind> =
    reloadable_key("node", "retry_max", DurationKind { min_ms: 100, max_ms: 10 * MINUTE_MS }, 10 * SECOND_MS);
pub static NODE_REBOOT: ConfigKey<NodePathKind> = hook_key("reboot");
pub static NODE_PROLOG: ConfigKey<NodePathKind> = hook_key("prolog");
pub static NODE_EPILOG: ConfigKey<NodePathKind> = hook_key("epilog");
pub static NODE_HEALTH: ConfigKey<NodePathKind> = hook_key("health");
pub static NODE_HEALTH_INTERVAL: ConfigKey<DurationKind> =
    reloadable_key("node", "health_interval", DurationKind { min_ms: 100, max_ms: DAY_MS }, 5 * MINUTE_MS);
pub static NODE_HEALTH_MOUNTS: ConfigKey<ListKind<PathKind>> =
    reloadable_key("node", "health_mounts", ListKind(PathKind), Vec::new());
pub static NODE_HEALTH_RESUME: ConfigKey<BooleanKind> =
    reloadable_key("node", "health_resume", BooleanKind, false);
pub static NODE_HOOK_TIMEOUT: ConfigKey<DurationKind> =
    reloadable_key("node", "hook_timeout", DurationKind { min_ms: 100, max_ms: HOUR_MS }, MINUTE_MS);

pub static CHECKPOINTS_KEEP: ConfigKey<KeywordKind<CheckpointStorage>> =
    restart_key("checkpoints", "keep", keyword_kind(), CheckpointStorage::PartnerSetting);
pub static SHARED_DIR: ConfigKey<PathKind> = path_key("checkpoints", "shared_dir", "none");

pub static STREAM_BUFFER: ConfigKey<ByteSizeKind> =
    reloadable_key("streams", "buffer", ByteSizeKind { min_bytes: 64 * KIB, max_bytes: GIB }, 4 * MIB);
pub static STREAM_RELAY: ConfigKey<RelayKind> =
    reloadable_key("streams", "relay", RelayKind, RelaySetting::None);

/// Defines a dc.toml key that may be left out and has no default; a reload applies changes.
const fn optional_key<T, K: ValueKind<Value = Option<T>>>(
    table: &'static str,
    name: &'static str,
    kind: K,
) -> ConfigKey<K> {
    ConfigKey { table, name, kind, default_value: None, derived_default: Some("none"), is_reloadable: true }
}

pub static ALARM_COMMAND: ConfigKey<ShellCommandKind> = optional_key("alarms", "command", ShellCommandKind);
pub static ALARM_HOLD_TIME: ConfigKey<DurationKind> =
    reloadable_key("alarms", "hold", DurationKind { min_ms: 0, max_ms: DAY_MS }, MINUTE_MS);
pub static ALARM_DISK_PERCENT: ConfigKey<CountKind> =
    reloadable_key("alarms", "disk_percent", CountKind { min: 10, max: 100 }, 90);
pub static ALARM_STANDBY_LAG: ConfigKey<DurationKind> = reloadable_key(
    "alarms",
    "standby_lag",
    DurationKind { min_ms: SECOND_MS, max_ms: DAY_MS },
    30 * SECOND_MS,
);
pub static ALARM_BACKUP_AGE: ConfigKey<DurationKind> =
    reloadable_key("alarms", "backup_age", DurationKind { min_ms: 0, max_ms: 365 * DAY_MS }, 3 * HOUR_MS);
pub static ALARM_IDLE_WAIT: ConfigKey<DurationKind> =
    reloadable_key("alarms", "idle_wait", DurationKind { min_ms: 0, max_ms: 365 * DAY_MS }, 15 * MINUTE_MS);

pub static BACKUP_SSH: ConfigKey<RemoteDirKind> = optional_key("backup", "ssh", RemoteDirKind);
pub static BACKUP_COMMAND: ConfigKey<ShellCommandKind> = optional_key("backup", "command", ShellCommandKind);

pub static CLIENT_SCHEDULER: ConfigKey<SchedulerEndpointsKind> = ConfigKey {
    table: "client",
    name: "scheduler",
    kind: SchedulerEndpointsKind,
    default_value: Vec::new(),
    derived_default: Some("socket of [scheduler], and if there is no such socket, address of [scheduler]"),
    is_reloadable: true,
};
pub static CLIENT_KEY: ConfigKey<PathKind> =
    reloadable_path_key("client", "key", "$XDG_STATE_HOME/dc/client/key");
pub static CLIENT_PEERS: ConfigKey<PathKind> =
    reloadable_path_key("client", "peers", "$XDG_STATE_HOME/dc/client/peers");
pub static CLIENT_CONNECT_TIMEOUT: ConfigKey<DurationKind> = reloadable_key(
    "client",
    "connect_timeout",
    DurationKind { min_ms: 100, max_ms: HOUR_MS },
    10 * SECOND_MS,
);

pub static PROVIDER_KIND: ConfigKey<KeywordKind<ProviderKind>> =
    restart_key("provider", "kind", keyword_kind(), ProviderKind::Slurm);
pub static PROVIDER_NAME: ConfigKey<NameKind> = ConfigKey {
    table: "provider",
    name: "name",
    // The rest of a node's name is for the numbers of job and node.
    kind: NameKind(32),
    default_value: String::new(),
    derived_default: Some("\"slurm\""),
    is_reloadable: false,
};
pub static PROVIDER_CORES: ConfigKey<CountKind> =
    restart_key("provider", "cores", CountKind { min: 1, max: 4096 }, 1);
pub static PROVIDER_MEMORY: ConfigKey<ByteSizeKind> =
    restart_key("provider", "memory", ByteSizeKind { min_bytes: 16 * MIB, max_bytes: 1024 * TIB }, GIB);
pub static PROVIDER_TIME: ConfigKey<DurationKind> =
    restart_key("provider", "time", DurationKind { min_ms: MINUTE_MS, max_ms: 365 * DAY_MS }, HOUR_MS);
pub static PROVIDER_OPTIONS: ConfigKey<LongOptionsKind> =
    restart_key("provider", "options", LongOptionsKind, Vec::new());
pub static PROVIDER_NODES_PER_JOB: ConfigKey<CountKind> =
    restart_key("provider", "nodes_per_job", CountKind { min: 1, max: 1024 }, 1);
pub static PROVIDER_NODES_MAX: ConfigKey<CountKind> =
    restart_key("provider", "nodes_max", CountKind { min: 1, max: 1024 }, 4);
pub static PROVIDER_PENDING_MAX: ConfigKey<CountKind> =
    restart_key("provider", "pending_max", CountKind { min: 1, max: 1024 }, 1);
pub static PROVIDER_WAIT_TIME: ConfigKey<DurationKind> =
    restart_key("provider", "wait", DurationKind { min_ms: 0, max_ms: DAY_MS }, 10 * SECOND_MS);
pub static PROVIDER_IDLE_TIME: ConfigKey<DurationKind> =
    restart_key("provider", "idle", DurationKind { min_ms: SECOND_MS, max_ms: DAY_MS }, 5 * MINUTE_MS);
pub static PROVIDER_POLL_INTERVAL: ConfigKey<DurationKind> =
    restart_key("provider", "poll", DurationKind { min_ms: SECOND_MS, max_ms: HOUR_MS }, 30 * SECOND_MS);
pub static PROVIDER_NODES: ConfigKey<KeywordOrKind<HostListKind>> =
    restart_key("provider", "nodes", KeywordOrKind("none", HostListKind), None);
pub static PROVIDER_START: ConfigKey<PathKind> = path_key("provider", "start", "none");
pub static PROVIDER_STOP: ConfigKey<PathKind> = path_key("provider", "stop", "none");
pub static PROVIDER_START_FAILED: ConfigKey<PathKind> = path_key("provider", "start_failed", "none");
pub static PROVIDER_START_TIMEOUT: ConfigKey<DurationKind> = restart_key(
    "provider",
    "start_timeout",
    DurationKind { min_ms: SECOND_MS, max_ms: DAY_MS },
    10 * MINUTE_MS,
);
pub static PROVIDER_STOP_TIMEOUT: ConfigKey<DurationKind> =
    restart_key("provider", "stop_timeout", DurationKind { min_ms: SECOND_MS, max_ms: DAY_MS }, MINUTE_MS);
pub static PROVIDER_THREADS: ConfigKey<CountKind> =
    restart_key("provider", "threads_per_core", CountKind { min: 1, max: 8 }, 1);
pub static PROVIDER_RESOURCES: ConfigKey<ResourcesKind> =
    restart_key("provider", "resources", ResourcesKind, GresCounts::NONE);

/// The key of `[[nodes]]` that names one node, or several as a host list. Not in the list of all keys, because it has
/// no default.
pub const NODES_NAME_KEY: &str = "name";

/// All keys of dc.toml, by table, in the order of the manual page.
pub static ALL_CONFIG_KEYS: &[&dyn AnyConfigKey] = &[
    &CLUSTER_NAME,
    &SCHEDULER_LISTEN,
    &SCHEDULER_ADDRESS,
    &SCHEDULER_SOCKET,
    &SCHEDULER_SOCKET_USERS,
    &SCHEDULER_STATE_DIR,
    &SCHEDULER_KEY_FILE,
    &SCHEDULER_PEERS_FILE,
    &SCHEDULER_TOKENS_FILE,
    &ACCOUNTING_DB,
    &HISTORY_BYTES_MAX,
    &METRICS_ENDPOINT,
    &MAIL_SERVER,
    &MAIL_COMMAND,
    &SUBMIT_FILTER,
    &SUBMIT_FILTER_TIMEOUT,
    &JOB_TMP_DIR,
    &LEASE_DURATION,
    &ON_LEASE_END,
    &OUTAGE_MAX,
    &CLIENT_LOST_TIMEOUT,
    &REBOOT_TIMEOUT,
    &GRACE_MAX,
    &JOBS_MAX,
    &SUBTASKS_MAX,
    &SUBMIT_BYTES_MAX,
    &CONNECTIONS_MAX,
    &CONNECTIONS_FROM_ONE_MAX,
    &ENDED_JOBS_MAX,
    &ENDED_JOBS_BYTES_MAX,
    &ENDED_JOBS_KEEP,
    &MIN_JOB_AGE,
    &CPU_UNIT,
    &ALLOWED_GATHER,
    &failover::FAILOVER_ETCD,
    &failover::FAILOVER_CA,
    &failover::FAILOVER_CERTIFICATE,
    &failover::FAILOVER_KEY,
    &failover::FAILOVER_NAME,
    &failover::FAILOVER_TAKEOVER,
    &failover::FAILOVER_COMPACT,
    &order::PRIORITY_AGE,
    &order::PRIORITY_SIZE,
    &order::PRIORITY_FAIR_SHARE,
    &order::PRIORITY_GPU_CORES,
    &order::PRIORITY_AGE_MAX,
    &order::PRIORITY_HALF_LIFE,
    &order::PRIORITY_OVERDUE,
    &order::PRIORITY_RESERVATIONS,
    &order::PRIORITY_SWITCH_WAIT_MAX,
    &order::LIMIT_JOBS,
    &order::LIMIT_SUBTASKS,
    &order::LIMIT_BYTES,
    &order::LIMIT_CORES,
    &order::LIMIT_GPUS,
    &order::LIMIT_CONNECTIONS,
    &order::LIMIT_PER_JOB,
    &order::LIMIT_PER_USER,
    &order::LIMIT_PER_ACCOUNT,
    &order::LIMIT_TOTAL,
    &NODE_SCHEDULER,
    &NODE_LISTEN,
    &NODE_ADDRESS,
    &NODE_STATE,
    &NODE_SPOOL,
    &NODE_KEY,
    &NODE_PEERS,
    &NODE_TOPOLOGY,
    &NODE_CPUS,
    &NODE_MEMORY,
    &NODE_MEMORY_RESERVE,
    &NODE_PROPAGATE,
    &NODE_RESOURCES,
    &NODE_GPUS_EXCLUDED,
    &NODE_GPU_IDS,
    &NODE_CONTAINER,
    &order::NODE_FEATURES,
    &order::NODE_WEIGHT,
    &order::NODE_TMP_DISK,
    &NODE_ENFORCE,
    &NODE_SPEED,
    &NODE_KILL,
    &NODE_EXEC,
    &NODE_PARTNER,
    &NODE_RETRY_MAX,
    &NODE_REBOOT,
    &NODE_PROLOG,
    &NODE_EPILOG,
    &NODE_HEALTH,
    &NODE_HEALTH_INTERVAL,
    &NODE_HEALTH_MOUNTS,
    &NODE_HEALTH_RESUME,
    &NODE_HOOK_TIMEOUT,
    &PROVIDER_KIND,
    &PROVIDER_NAME,
    &PROVIDER_CORES,
    &PROVIDER_MEMORY,
    &PROVIDER_TIME,
    &PROVIDER_OPTIONS,
    &PROVIDER_NODES_PER_JOB,
    &PROVIDER_NODES_MAX,
    &PROVIDER_PENDING_MAX,
    &PROVIDER_WAIT_TIME,
    &PROVIDER_IDLE_TIME,
    &PROVIDER_POLL_INTERVAL,
    &PROVIDER_NODES,
    &PROVIDER_START,
    &PROVIDER_STOP,
    &PROVIDER_START_FAILED,
    &PROVIDER_START_TIMEOUT,
    &PROVIDER_STOP_TIMEOUT,
    &PROVIDER_THREADS,
    &PROVIDER_RESOURCES,
    &CHECKPOINTS_KEEP,
    &SHARED_DIR,
    &STREAM_BUFFER,
    &STREAM_RELAY,
    &ALARM_COMMAND,
    &ALARM_HOLD_TIME,
    &ALARM_DISK_PERCENT,
    &ALARM_STANDBY_LAG,
    &ALARM_BACKUP_AGE,
    &ALARM_IDLE_WAIT,
    &BACKUP_SSH,
    &BACKUP_COMMAND,
    &CLIENT_SCHEDULER,
    &CLIENT_KEY,
    &CLIENT_PEERS,
    &CLIENT_CONNECT_TIMEOUT,
];

/// The names of all tables of dc.toml; `nodes` is a list of tables with the keys of `node`.
pub const TABLE_NAMES: [&str; 21] = [
    "cluster",
    "scheduler",
    "failover",
    "priority",
    "limits",
    "queues",
    "accounts",
    "users",
    "qos",
    "licenses",
    "switches",
    "reservations",
    "maintenance",
    "node",
    "nodes",
    "provider",
    "checkpoints",
    "streams",
    "alarms",
    "backup",
    "client",
];

/// The names of the keys that a table of dc.toml accepts.
pub(crate) fn keys_of_table(table: &str) -> impl Iterator<Item = &'static str> + Clone + use<'_> {
    let of = if table == "nodes" { "node" } else { table };
    let name = (table == "nodes").then_some(NODES_NAME_KEY);
    name.into_iter().chain(
        ALL_CONFIG_KEYS
            .iter()
            .chain(REPEATED_TABLE_KEYS)
            .filter(move |key| key.table() == of)
            .map(|key| key.name()),
    )
}
