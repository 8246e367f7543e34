//! The complete list of keys in dc.toml. A test checks that dc.toml(5) describes exactly these.

use crate::choices::{Keep, Kill, Partner, Relay, Topology, Users};
use crate::failover;
use crate::key::{AnyKey, Key};
use crate::kinds::{
    AllOrSize, Count, Cpus, Factor, File, Kind, Listen, LocalPlace, NameOf, NodeFile, OneOf, PartnerOf,
    RelayOf, Resources, SchedulerPlace, ServerAddress, Size, Time, Told, TopologyOf,
};
use crate::operation::{RemoteDir, ShellLine};
use crate::order::keys as order;
use crate::provider::{Arguments, ProviderKind};
use dc_model::Counts;
use dc_model::lease::OnLeaseEnd;
use dc_model::wire::Enforced;
use std::marker::PhantomData;

pub use order::LISTED;

pub(crate) const S: u64 = 1000;
const M: u64 = 60 * S;
const H: u64 = 60 * M;
pub(crate) const D: u64 = 24 * H;
const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const TIB: u64 = 1 << 40;
const SUBMIT_BYTES_MAX_MAX: u64 = dc_model::cluster::SUBMIT_BYTES_MAX as u64;

/// A key with a default; a reload applies changes.
pub(crate) const fn live<K: Kind>(
    table: &'static str,
    name: &'static str,
    kind: K,
    initial: K::Value,
) -> Key<K> {
    Key { table, name, kind, initial, follows: None, is_live: true }
}

/// A key with a default; changes need a restart.
pub(crate) const fn fixed<K: Kind>(
    table: &'static str,
    name: &'static str,
    kind: K,
    initial: K::Value,
) -> Key<K> {
    Key { table, name, kind, initial, follows: None, is_live: false }
}

/// A path with a derived default; changes need a restart.
pub(crate) const fn path(table: &'static str, name: &'static str, follows: &'static str) -> Key<File> {
    Key { table, name, kind: File, initial: None, follows: Some(follows), is_live: false }
}

/// Like [`path_key`], but a reload applies changes.
const fn live_path(table: &'static str, name: &'static str, follows: &'static str) -> Key<File> {
    Key { table, name, kind: File, initial: None, follows: Some(follows), is_live: true }
}

/// Like [`path_key`], for a node.
const fn node_path(name: &'static str, follows: &'static str) -> Key<NodeFile> {
    Key { table: "node", name, kind: NodeFile, initial: None, follows: Some(follows), is_live: false }
}

/// A program that a node runs; a reload applies changes.
const fn hook(name: &'static str) -> Key<NodeFile> {
    Key { table: "node", name, kind: NodeFile, initial: None, follows: Some("none"), is_live: true }
}

const fn words<T: crate::choices::Choice>() -> OneOf<T> {
    OneOf(PhantomData)
}

pub static CLUSTER_NAME: Key<NameOf> = Key {
    table: "cluster",
    name: "name",
    kind: NameOf::ANY,
    initial: String::new(),
    follows: Some("\"dc\""),
    is_live: false,
};

pub static LISTEN: Key<Listen> = Key {
    table: "scheduler",
    name: "listen",
    kind: Listen,
    initial: None,
    follows: Some("none, and only processes of the same host can connect"),
    is_live: false,
};
pub static ADDRESS: Key<SchedulerPlace> = Key {
    table: "scheduler",
    name: "address",
    kind: SchedulerPlace,
    initial: Vec::new(),
    follows: Some("what listen says, where its HOST is not *; without listen the socket"),
    is_live: true,
};
pub static SOCKET: Key<File> = path("scheduler", "socket", "STATE/socket; the system's is /run/dc/socket");
pub static USERS: Key<OneOf<Users>> = fixed("scheduler", "users", words(), Users::Own);
pub static STATE: Key<File> = path("scheduler", "state", "BASE/scheduler");
pub static KEY: Key<File> = path("scheduler", "key", "STATE/key");
pub static PEERS: Key<File> = path("scheduler", "peers", "STATE/peers");
pub static TOKENS: Key<File> = path("scheduler", "tokens", "STATE/tokens");
pub static BOOKS: Key<File> = path("scheduler", "books", "STATE/books.sqlite");
pub static METRICS: Key<LocalPlace> = Key {
    table: "scheduler",
    name: "metrics",
    kind: LocalPlace,
    initial: None,
    follows: Some("none"),
    is_live: false,
};
pub static MAIL_SERVER: Key<ServerAddress> = optional("scheduler", "mail_server", ServerAddress);
pub static MAIL_COMMAND: Key<File> = live_path("scheduler", "mail_command", "none");
pub static JOB_TMP_DIR: Key<File> = live_path("scheduler", "job_tmp_dir", "/tmp");
pub static LEASE: Key<Time> = live("scheduler", "lease", Time { min_ms: S, max_ms: H }, M);
pub static ON_LEASE_END: Key<OneOf<OnLeaseEnd>> =
    live("scheduler", "on_lease_end", words(), OnLeaseEnd::Pause);
pub static OUTAGE_MAX: Key<Time> = live("scheduler", "outage_max", Time { min_ms: S, max_ms: 365 * D }, D);
pub static CLIENT_LOST: Key<Time> = live("scheduler", "client_lost", Time { min_ms: 0, max_ms: D }, M);
pub static GRACE_MAX: Key<Time> = live("scheduler", "grace_max", Time { min_ms: 0, max_ms: D }, 30 * S);
pub static JOBS_MAX: Key<Count> = live("scheduler", "jobs_max", Count { min: 1, max: 10_000_000 }, 200_000);
pub static SUBTASKS_MAX: Key<Count> =
    live("scheduler", "subtasks_max", Count { min: 1, max: 1_000_000_000 }, 10_000_000);
pub static SUBMIT_BYTES_MAX: Key<Size> = live(
    "scheduler",
    "submit_bytes_max",
    Size { min_bytes: 64 * KIB, max_bytes: SUBMIT_BYTES_MAX_MAX },
    64 * MIB,
);
pub static CONNECTIONS_MAX: Key<Count> =
    live("scheduler", "connections_max", Count { min: 16, max: 1_000_000 }, 16_384);
pub static CONNECTIONS_FROM_ONE_MAX: Key<Count> =
    live("scheduler", "connections_from_one_max", Count { min: 1, max: 1_000_000 }, 1024);
pub static ENDED_JOBS_MAX: Key<Count> =
    live("scheduler", "ended_jobs_max", Count { min: 0, max: 10_000_000 }, 10_000);
pub static ENDED_JOBS_BYTES_MAX: Key<Size> =
    live("scheduler", "ended_jobs_bytes_max", Size { min_bytes: MIB, max_bytes: 2 * GIB }, 64 * MIB);
pub static ENDED_JOBS_KEEP: Key<Time> =
    live("scheduler", "ended_jobs_keep", Time { min_ms: 0, max_ms: 3650 * D }, 7 * D);
pub static MIN_JOB_AGE: Key<Time> =
    live("scheduler", "min_job_age", Time { min_ms: S, max_ms: 3650 * D }, 5 * M);

pub static NODE_SCHEDULER: Key<SchedulerPlace> = Key {
    table: "node",
    name: "scheduler",
    kind: SchedulerPlace,
    initial: Vec::new(),
    follows: Some("address of [scheduler]"),
    is_live: false,
};
pub static NODE_LISTEN: Key<Listen> = Key {
    table: "node",
    name: "listen",
    kind: Listen,
    initial: None,
    follows: Some("\"*:0\""),
    is_live: false,
};
pub static NODE_ADDRESS: Key<Told> = Key {
    table: "node",
    name: "address",
    kind: Told,
    initial: String::new(),
    follows: Some("the HOST of listen, or \"%h\" where that is *"),
    is_live: false,
};
pub static NODE_STATE: Key<NodeFile> = node_path("state", "BASE/node-%n; the system's is BASE/node");
pub static NODE_SPOOL: Key<NodeFile> = node_path("spool", "STATE/jobs");
pub static NODE_KEY: Key<NodeFile> = node_path("key", "STATE/key");
pub static NODE_PEERS: Key<NodeFile> = node_path("peers", "STATE/peers");
pub static NODE_TOPOLOGY: Key<TopologyOf> = fixed("node", "topology", TopologyOf, Topology::Auto);
pub static NODE_CPUS: Key<Cpus> = fixed("node", "cpus", Cpus, None);
pub static NODE_MEMORY: Key<AllOrSize> =
    live("node", "memory", AllOrSize(Size { min_bytes: 16 * MIB, max_bytes: 1024 * TIB }), None);
pub static NODE_RESOURCES: Key<Resources> = fixed("node", "resources", Resources, Counts::NONE);
/// dcrun's `--mem` is a limit only on request: jobs written for release 0.1.0 may use more.
pub static NODE_ENFORCE: Key<OneOf<Enforced>> = fixed("node", "enforce", words(), Enforced::BATCH);
pub static NODE_SPEED: Key<Factor> = live("node", "speed", Factor, 0);
pub static NODE_KILL: Key<OneOf<Kill>> = fixed("node", "kill", words(), Kill::Auto);
pub static NODE_EXEC: Key<NodeFile> = node_path("exec", "none: all jobs belong to dcd's user");
pub static NODE_PARTNER: Key<PartnerOf> = live("node", "partner", PartnerOf, Partner::Auto);
pub static NODE_RETRY_MAX: Key<Time> =
    live("node", "retry_max", Time { min_ms: 100, max_ms: 10 * M }, 10 * S);
pub static NODE_PROLOG: Key<NodeFile> = hook("prolog");
pub static NODE_EPILOG: Key<NodeFile> = hook("epilog");
pub static NODE_HEALTH: Key<NodeFile> = hook("health");
pub static NODE_HEALTH_INTERVAL: Key<Time> =
    live("node", "health_interval", Time { min_ms: 100, max_ms: D }, 5 * M);
pub static NODE_HOOK_TIMEOUT: Key<Time> = live("node", "hook_timeout", Time { min_ms: 100, max_ms: H }, M);

pub static CHECKPOINTS_KEEP: Key<OneOf<Keep>> = live("checkpoints", "keep", words(), Keep::Partner);
pub static SHARED_DIR: Key<File> = live_path("checkpoints", "shared_dir", "none");

pub static STREAM_BUFFER: Key<Size> =
    live("streams", "buffer", Size { min_bytes: 64 * KIB, max_bytes: GIB }, 4 * MIB);
pub static STREAM_RELAY: Key<RelayOf> = live("streams", "relay", RelayOf, Relay::None);

/// A key that may be missing; a reload applies changes.
const fn optional<T, K: Kind<Value = Option<T>>>(table: &'static str, name: &'static str, kind: K) -> Key<K> {
    Key { table, name, kind, initial: None, follows: Some("none"), is_live: true }
}

pub static ALARM_COMMAND: Key<ShellLine> = optional("alarms", "command", ShellLine);
pub static ALARM_HOLD: Key<Time> = live("alarms", "hold", Time { min_ms: 0, max_ms: D }, M);
pub static ALARM_DISK_PERCENT: Key<Count> = live("alarms", "disk_percent", Count { min: 10, max: 100 }, 90);
pub static ALARM_STANDBY_LAG: Key<Time> =
    live("alarms", "standby_lag", Time { min_ms: S, max_ms: D }, 30 * S);
pub static ALARM_BACKUP_AGE: Key<Time> =
    live("alarms", "backup_age", Time { min_ms: 0, max_ms: 365 * D }, 3 * H);
pub static ALARM_IDLE_WAIT: Key<Time> =
    live("alarms", "idle_wait", Time { min_ms: 0, max_ms: 365 * D }, 15 * M);

pub static BACKUP_SSH: Key<RemoteDir> = optional("backup", "ssh", RemoteDir);
pub static BACKUP_COMMAND: Key<ShellLine> = optional("backup", "command", ShellLine);

pub static CLIENT_SCHEDULER: Key<SchedulerPlace> = Key {
    table: "client",
    name: "scheduler",
    kind: SchedulerPlace,
    initial: Vec::new(),
    follows: Some("socket of [scheduler], and if there is no such socket, address of [scheduler]"),
    is_live: true,
};
pub static CLIENT_KEY: Key<File> = live_path("client", "key", "$XDG_STATE_HOME/dc/client/key");
pub static CLIENT_PEERS: Key<File> = live_path("client", "peers", "$XDG_STATE_HOME/dc/client/peers");
pub static CLIENT_CONNECT_TIMEOUT: Key<Time> =
    live("client", "connect_timeout", Time { min_ms: 100, max_ms: H }, 10 * S);

pub static PROVIDER_KIND: Key<OneOf<ProviderKind>> = fixed("provider", "kind", words(), ProviderKind::Slurm);
pub static PROVIDER_NAME: Key<NameOf> = Key {
    table: "provider",
    name: "name",
    // The rest of a node's name is for the numbers of job and node.
    kind: NameOf(32),
    initial: String::new(),
    follows: Some("\"slurm\""),
    is_live: false,
};
pub static PROVIDER_CORES: Key<Count> = fixed("provider", "cores", Count { min: 1, max: 4096 }, 1);
pub static PROVIDER_MEMORY: Key<Size> =
    fixed("provider", "memory", Size { min_bytes: 16 * MIB, max_bytes: 1024 * TIB }, GIB);
pub static PROVIDER_TIME: Key<Time> = fixed("provider", "time", Time { min_ms: M, max_ms: 365 * D }, H);
pub static PROVIDER_OPTIONS: Key<Arguments> = fixed("provider", "options", Arguments, Vec::new());
pub static PROVIDER_NODES_PER_JOB: Key<Count> =
    fixed("provider", "nodes_per_job", Count { min: 1, max: 1024 }, 1);
pub static PROVIDER_NODES_MAX: Key<Count> = fixed("provider", "nodes_max", Count { min: 1, max: 1024 }, 4);
pub static PROVIDER_PENDING_MAX: Key<Count> =
    fixed("provider", "pending_max", Count { min: 1, max: 1024 }, 1);
pub static PROVIDER_WAIT: Key<Time> = fixed("provider", "wait", Time { min_ms: 0, max_ms: D }, 10 * S);
pub static PROVIDER_IDLE: Key<Time> = fixed("provider", "idle", Time { min_ms: S, max_ms: D }, 5 * M);
pub static PROVIDER_POLL: Key<Time> = fixed("provider", "poll", Time { min_ms: S, max_ms: H }, 30 * S);

/// The name in `[[nodes]]`: one name, or several as a host list. Not in [`ALL`], because it has no default.
pub const NODES_NAME: &str = "name";

/// All keys, by table, in the order of the manual page.
pub static ALL: &[&dyn AnyKey] = &[
    &CLUSTER_NAME,
    &LISTEN,
    &ADDRESS,
    &SOCKET,
    &USERS,
    &STATE,
    &KEY,
    &PEERS,
    &TOKENS,
    &BOOKS,
    &METRICS,
    &MAIL_SERVER,
    &MAIL_COMMAND,
    &JOB_TMP_DIR,
    &LEASE,
    &ON_LEASE_END,
    &OUTAGE_MAX,
    &CLIENT_LOST,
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
    &failover::ETCD,
    &failover::CA,
    &failover::CERTIFICATE,
    &failover::KEY,
    &failover::NAME,
    &failover::TAKEOVER,
    &failover::COMPACT,
    &order::PRIORITY_AGE,
    &order::PRIORITY_SIZE,
    &order::PRIORITY_FAIR_SHARE,
    &order::PRIORITY_GPU_CORES,
    &order::PRIORITY_AGE_MAX,
    &order::PRIORITY_HALF_LIFE,
    &order::PRIORITY_OVERDUE,
    &order::PRIORITY_RESERVATIONS,
    &order::LIMIT_JOBS,
    &order::LIMIT_SUBTASKS,
    &order::LIMIT_BYTES,
    &order::LIMIT_CORES,
    &order::LIMIT_GPUS,
    &order::LIMIT_CONNECTIONS,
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
    &NODE_RESOURCES,
    &order::NODE_FEATURES,
    &NODE_ENFORCE,
    &NODE_SPEED,
    &NODE_KILL,
    &NODE_EXEC,
    &NODE_PARTNER,
    &NODE_RETRY_MAX,
    &NODE_PROLOG,
    &NODE_EPILOG,
    &NODE_HEALTH,
    &NODE_HEALTH_INTERVAL,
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
    &PROVIDER_WAIT,
    &PROVIDER_IDLE,
    &PROVIDER_POLL,
    &CHECKPOINTS_KEEP,
    &SHARED_DIR,
    &STREAM_BUFFER,
    &STREAM_RELAY,
    &ALARM_COMMAND,
    &ALARM_HOLD,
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

/// The tables; `nodes` is a list of tables with the keys of `node`.
pub const TABLES: [&str; 19] = [
    "cluster",
    "scheduler",
    "failover",
    "priority",
    "limits",
    "queues",
    "accounts",
    "qos",
    "licenses",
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

/// The keys of a table.
pub(crate) fn of_table(table: &str) -> impl Iterator<Item = &'static str> + Clone + use<'_> {
    let of = if table == "nodes" { "node" } else { table };
    let name = (table == "nodes").then_some(NODES_NAME);
    name.into_iter()
        .chain(ALL.iter().chain(LISTED).filter(move |key| key.table() == of).map(|key| key.name()))
}
