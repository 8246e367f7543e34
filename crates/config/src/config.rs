//! The settings of a dc.toml, with defaults filled in.

use crate::choices::{CheckpointStorage, PartnerSetting, RelaySetting, SocketUsers};
use crate::endpoint::{HostPort, ServiceEndpoint};
use crate::error::quote_for_message;
use crate::key::AnyConfigKey;
use crate::node::{NODES_MAX, NodeTable};
use crate::policy::PolicySettings;
use crate::reader::ConfigReader;
use crate::{ConfigError, ConfigProblem, UserDirs, keys};
use dc_model::syntax::hostlist;
use dc_net::PeerName;
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// A key of dc.toml with its effective value: the one in the file, or the default.
#[derive(Clone)]
pub struct EffectiveSetting {
    pub key: &'static dyn AnyConfigKey,
    /// The value, in TOML syntax.
    pub value: String,
    /// The line that sets the key; `None` for a default.
    pub line: Option<usize>,
}

impl EffectiveSetting {
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}.{}", self.key.table(), self.key.name())
    }
}

impl PartialEq for EffectiveSetting {
    fn eq(&self, other: &Self) -> bool {
        self.name() == other.name() && self.value == other.value
    }
}

impl fmt::Debug for EffectiveSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} = {}", self.name(), self.value)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterSettings {
    pub name: String,
}

#[derive(Clone, PartialEq, Debug)]
pub struct SchedulerSettings {
    /// The address at which the scheduler accepts TLS connections, if any.
    pub listen: Option<HostPort>,
    /// Addresses for nodes, and for clients on other hosts: one for each scheduler; never empty.
    pub addresses: Vec<ServiceEndpoint>,
    pub socket: PathBuf,
    /// Who may connect to `socket`.
    pub users: SocketUsers,
    pub state: PathBuf,
    pub key: PathBuf,
    pub peers: PathBuf,
    /// The scheduler's file of join tokens.
    pub tokens: PathBuf,
    /// The accounting database.
    pub accounting_db: PathBuf,
    /// Limit on the size of all jobs' histories in that database.
    pub history_bytes_max: u64,
    /// Where the scheduler serves metrics and its health over HTTP.
    pub metrics: Option<ServiceEndpoint>,
    /// How long a node may run ranks without contact to the scheduler.
    pub lease: Duration,
    pub on_lease_end: dc_model::lease::LeaseExpiryAction,
    /// How long ranks may outlive their lease.
    pub outage_max: Duration,
    /// How long a node may take to come back from `dcctl reboot`.
    pub reboot_timeout: Duration,
    /// How long the scheduler waits for a client that lost its connection.
    pub client_lost: Duration,
    /// The longest time between the signal that stops a job and SIGKILL.
    pub grace_max: Duration,
    /// Limit on the number of pending and running jobs.
    pub jobs_max: u64,
    /// Limit on the number of unfinished subtasks of all pending and running jobs.
    pub subtasks_max: u64,
    /// Size limit of a job submission, in bytes.
    pub submit_bytes_max: u64,
    /// Limit on the number of connections at the scheduler's port.
    pub connections_max: u64,
    /// Limit on the number of connections of one user from one address.
    pub connections_from_one_max: u64,
    /// Limit on the number of ended jobs that the scheduler remembers.
    pub ended_jobs_max: u64,
    /// Limit on the memory used to remember ended jobs, in bytes.
    pub ended_jobs_bytes_max: u64,
    /// How long ended jobs are remembered.
    pub ended_jobs_keep: Duration,
    /// How long squeue and scontrol know an ended job.
    pub min_job_age: Duration,
    /// Whether the CPUs of scripts are hardware threads, instead of cores.
    pub counts_threads: bool,
    /// Whether results may be gathered by MPI, which does not encrypt them.
    pub allows_mpi_gather: bool,
    /// The SMTP server for `--mail-type` and `dcsched mail`.
    pub mail_server: Option<HostPort>,
    /// The program that sends the mails of `--mail-type`, instead of an SMTP server.
    pub mail_command: Option<PathBuf>,
    /// The program that accepts, refuses or changes each job.
    pub submit_filter: Option<PathBuf>,
    pub submit_filter_timeout: Duration,
    /// The directory below which job scripts get their temporary directories.
    pub job_tmp_dir: Option<PathBuf>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CheckpointSettings {
    pub keep: CheckpointStorage,
    /// The directory shared by all nodes; set if `keep` is [`CheckpointStorage::Shared`].
    pub shared_dir: Option<PathBuf>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StreamSettings {
    /// Limit on the output of one job that a node buffers, in bytes.
    pub buffer_bytes: u64,
    /// How a job's standard streams are transferred if a client cannot reach a node.
    pub relay: RelaySetting,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientSettings {
    /// Possible addresses of the scheduler; never empty.
    pub schedulers: Vec<ServiceEndpoint>,
    /// The key file, for TLS.
    pub key: PathBuf,
    /// The peers file, for TLS.
    pub peers: PathBuf,
    /// Timeout for connecting to the scheduler.
    pub connect_timeout: Duration,
}

/// Paths of the key, peers file and socket of a submit host's enrolment proxy (`dcsched vouch`). They cannot be set in
/// dc.toml.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SubmitHostPaths {
    pub key: PathBuf,
    pub peers: PathBuf,
    pub socket: PathBuf,
}

#[derive(Clone, PartialEq, Debug)]
pub struct SiteConfig {
    /// The path of the dc.toml; `None` if there is none.
    pub file: Option<PathBuf>,
    /// Whether the file names a scheduler, so that a client uses the cluster.
    pub has_scheduler: bool,
    pub cluster: ClusterSettings,
    pub scheduler: SchedulerSettings,
    pub failover: Option<crate::FailoverSettings>,
    pub providers: Vec<crate::ProviderSettings>,
    pub command_providers: Vec<crate::CommandProviderSettings>,
    pub policy: PolicySettings,
    pub checkpoints: CheckpointSettings,
    pub streams: StreamSettings,
    /// The alarm settings; `None` if alarms are off.
    pub alarms: Option<crate::AlarmSettings>,
    pub backup: Option<crate::BackupDestination>,
    pub client: ClientSettings,
    /// Files of a submit host's enrolment proxy.
    pub submit: SubmitHostPaths,
    /// All keys except those of nodes, with their effective values.
    pub entries: Vec<EffectiveSetting>,
    pub(crate) node: NodeTable,
    pub(crate) nodes: BTreeMap<PeerName, Arc<NodeTable>>,
    pub(crate) state_base: PathBuf,
    pub(crate) is_system: bool,
}

impl SiteConfig {
    /// The default settings, used if there is no dc.toml.
    #[must_use]
    pub fn default_for(user_dirs: &UserDirs) -> Self {
        let mut mistakes = Vec::new();
        Self::from_reader(ConfigReader::empty(), None, user_dirs, &mut mistakes)
    }

    /// Parses the content of a dc.toml. `path` is used for messages and defaults; relative paths are resolved against
    /// its directory.
    pub fn parse(path: &Path, bytes: &[u8], user_dirs: &UserDirs) -> Result<Self, ConfigError> {
        let failed = |mistakes| ConfigError::Mistakes { path: path.to_owned(), mistakes };
        if bytes.len() as u64 > crate::CONFIG_FILE_BYTES_MAX {
            return Err(ConfigError::TooLarge {
                path: path.to_owned(),
                bytes_max: crate::CONFIG_FILE_BYTES_MAX,
            });
        }
        let text = std::str::from_utf8(bytes)
            .map_err(|error| failed(vec![invalid_utf8_problem(bytes, error.valid_up_to())]))?;
        let base = path.parent().unwrap_or(Path::new("/"));
        let reader = ConfigReader::new(text, base).map_err(failed)?;
        let mut mistakes = Vec::new();
        let config = Self::from_reader(reader, Some(path), user_dirs, &mut mistakes);
        if mistakes.is_empty() { Ok(config) } else { Err(failed(mistakes)) }
    }

    fn from_reader(
        mut reader: ConfigReader<'_>,
        file: Option<&Path>,
        user_dirs: &UserDirs,
        mistakes: &mut Vec<ConfigProblem>,
    ) -> Self {
        let (state_base, is_system) = user_dirs.state_base_dir(file);
        let has_scheduler = reader.has_table("scheduler");
        let cluster = read_cluster_table(&mut reader);
        let scheduler = read_scheduler_table(&mut reader, &state_base, is_system);
        let failover = crate::failover::read_failover_table(&mut reader, &scheduler);
        let policy = PolicySettings::read(&mut reader);
        let node = read_node_table(&mut reader);
        let nodes = read_nodes_tables(&mut reader);
        let (providers, command_providers) = crate::provider::read_provider_tables(&mut reader, &scheduler);
        let checkpoints = read_checkpoints_table(&mut reader);
        let streams = read_streams_table(&mut reader);
        let alarms = crate::operation::read_alarms_table(&mut reader);
        let backup = crate::operation::read_backup_destination(&mut reader);
        let home = user_dirs.state_home.clone().map_or(state_base.clone(), |home| home.join("dc"));
        let (client, names_scheduler) = read_client_table(&mut reader, &scheduler, &home);
        let submit = SubmitHostPaths {
            key: state_base.join("submit/key"),
            peers: state_base.join("submit/peers"),
            socket: scheduler.socket.with_file_name("submit"),
        };
        let entries = std::mem::take(&mut reader.entries);
        *mistakes = reader.finish();
        Self {
            file: file.map(Path::to_owned),
            has_scheduler: has_scheduler || names_scheduler,
            cluster,
            scheduler,
            failover,
            providers,
            command_providers,
            policy,
            checkpoints,
            streams,
            alarms,
            backup,
            client,
            submit,
            entries,
            node,
            nodes,
            state_base,
            is_system,
        }
    }
}

fn invalid_utf8_problem(bytes: &[u8], at: usize) -> ConfigProblem {
    let before = String::from_utf8_lossy(bytes.get(..at).unwrap_or_default());
    let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
    let line = before.matches('\n').count() + 1;
    ConfigProblem { line, column, message: "this is not UTF-8 text".to_owned() }
}

fn read_cluster_table(reader: &mut ConfigReader<'_>) -> ClusterSettings {
    let mut section = reader.section("cluster");
    let name = section.value_or(&keys::CLUSTER_NAME, "dc".to_owned());
    section.finish();
    ClusterSettings { name }
}

fn read_scheduler_table(reader: &mut ConfigReader<'_>, base: &Path, is_system: bool) -> SchedulerSettings {
    let mut section = reader.section("scheduler");
    let state = section.path(&keys::SCHEDULER_STATE_DIR, base.join("scheduler"));
    let default = if is_system { PathBuf::from("/run/dc/socket") } else { state.join("socket") };
    let socket = section.path(&keys::SCHEDULER_SOCKET, default);
    let listen = section.value(&keys::SCHEDULER_LISTEN);
    let listen_at = section.last_offset();
    let default = match &listen {
        None => ServiceEndpoint::Unix(socket.clone()),
        Some(listen) => ServiceEndpoint::Tcp(listen.clone()),
    };
    let is_configured = section.has_key(&keys::SCHEDULER_ADDRESS);
    let addresses = section.value_or(&keys::SCHEDULER_ADDRESS, vec![default]);
    if let Some(listen) = listen.as_ref().filter(|listen| listen.is_wildcard() && !is_configured) {
        section.add_problem(
            listen_at,
            format!(
                "scheduler.listen is a wildcard address: also set `address = \"HOST:{}\"`, which other \
                     hosts connect to",
                listen.port
            ),
        );
    }
    let ms = Duration::from_millis;
    let found = SchedulerSettings {
        users: section.value(&keys::SCHEDULER_SOCKET_USERS),
        key: section.path(&keys::SCHEDULER_KEY_FILE, state.join("key")),
        peers: section.path(&keys::SCHEDULER_PEERS_FILE, state.join("peers")),
        tokens: section.path(&keys::SCHEDULER_TOKENS_FILE, state.join("tokens")),
        accounting_db: section.path(&keys::ACCOUNTING_DB, state.join("books.sqlite")),
        history_bytes_max: section.value(&keys::HISTORY_BYTES_MAX),
        metrics: section.value(&keys::METRICS_ENDPOINT),
        mail_server: section.value(&keys::MAIL_SERVER),
        mail_command: section.value(&keys::MAIL_COMMAND),
        submit_filter: section.value(&keys::SUBMIT_FILTER),
        submit_filter_timeout: ms(section.value(&keys::SUBMIT_FILTER_TIMEOUT)),
        job_tmp_dir: section.value(&keys::JOB_TMP_DIR),
        lease: ms(section.value(&keys::LEASE_DURATION)),
        on_lease_end: section.value(&keys::ON_LEASE_END),
        outage_max: ms(section.value(&keys::OUTAGE_MAX)),
        client_lost: ms(section.value(&keys::CLIENT_LOST_TIMEOUT)),
        reboot_timeout: ms(section.value(&keys::REBOOT_TIMEOUT)),
        grace_max: ms(section.value(&keys::GRACE_MAX)),
        jobs_max: section.value(&keys::JOBS_MAX),
        subtasks_max: section.value(&keys::SUBTASKS_MAX),
        submit_bytes_max: section.value(&keys::SUBMIT_BYTES_MAX),
        connections_max: section.value(&keys::CONNECTIONS_MAX),
        connections_from_one_max: section.value(&keys::CONNECTIONS_FROM_ONE_MAX),
        ended_jobs_max: section.value(&keys::ENDED_JOBS_MAX),
        ended_jobs_bytes_max: section.value(&keys::ENDED_JOBS_BYTES_MAX),
        ended_jobs_keep: ms(section.value(&keys::ENDED_JOBS_KEEP)),
        min_job_age: ms(section.value(&keys::MIN_JOB_AGE)),
        counts_threads: section.value(&keys::CPU_UNIT) == crate::choices::CpuUnit::Thread,
        allows_mpi_gather: section.value(&keys::ALLOWED_GATHER) == crate::choices::AllowedGather::Any,
        listen,
        addresses,
        socket,
        state,
    };
    section.finish();
    found
}

fn read_node_table(reader: &mut ConfigReader<'_>) -> NodeTable {
    let mut section = reader.section("node");
    let table = NodeTable::read(&mut section);
    if let Some(PartnerSetting::Named(name)) = &table.partner {
        let what = format!("node.partner: {name} cannot be every node's partner: set it in [[nodes]]");
        section.add_problem(section.last_offset(), what);
    }
    section.finish();
    for (key, value) in table.explicit_values() {
        reader.entries.push(EffectiveSetting { key, value, line: None });
    }
    table
}

fn read_nodes_tables(reader: &mut ConfigReader<'_>) -> BTreeMap<PeerName, Arc<NodeTable>> {
    let mut nodes = BTreeMap::new();
    let mut left = NODES_MAX;
    for (at, table) in reader.take_table_list("nodes") {
        let mut section = reader.list_section("nodes", at, table);
        let listed = section.take_string(keys::NODES_NAME_KEY);
        let name_at = section.last_offset();
        let part = Arc::new(NodeTable::read(&mut section));
        let partner_at = section.last_offset();
        let Some(listed) = listed else {
            if name_at == section.offset() {
                section
                    .add_problem(at, "this node has no name: set `name = \"…\"` below [[nodes]]".to_owned());
            }
            section.finish();
            continue;
        };
        let names = match hostlist::parse(&listed, left) {
            Ok(names) => {
                // Rejected names count too, so that the work for a file is bounded.
                left -= names.len();
                names
            }
            Err(hostlist::HostListError::TooMany(_)) => {
                section.add_problem(
                    name_at,
                    format!("nodes.name: more than {NODES_MAX} nodes are named in all"),
                );
                Vec::new()
            }
            Err(error) => {
                section.add_problem(name_at, format!("nodes.name: {}: {error}", quote_for_message(&listed)));
                Vec::new()
            }
        };
        for text in names {
            let Ok(name) = PeerName::parse(&text) else {
                section.add_problem(
                    name_at,
                    format!("nodes.name: {} is {}", quote_for_message(&text), dc_net::InvalidPeerName),
                );
                break;
            };
            if part.partner == Some(PartnerSetting::Named(name.clone())) {
                section.add_problem(partner_at, format!("nodes.partner: {name} cannot be its own partner"));
            }
            if nodes.insert(name, Arc::clone(&part)).is_some() {
                section
                    .add_problem(name_at, format!("nodes.name: {text} is in two [[nodes]] tables: keep one"));
                break;
            }
        }
        section.finish();
    }
    nodes
}

fn read_checkpoints_table(reader: &mut ConfigReader<'_>) -> CheckpointSettings {
    let mut section = reader.section("checkpoints");
    let keep = section.value(&keys::CHECKPOINTS_KEEP);
    let keep_at = section.last_offset();
    let shared_dir = section.value(&keys::SHARED_DIR);
    if keep == CheckpointStorage::Shared && shared_dir.is_none() {
        let what =
            "checkpoints.keep is \"shared\": set `shared_dir = \"…\"` too, a directory that all nodes see";
        section.add_problem(keep_at, what.to_owned());
    }
    section.finish();
    CheckpointSettings { keep, shared_dir }
}

fn read_streams_table(reader: &mut ConfigReader<'_>) -> StreamSettings {
    let mut section = reader.section("streams");
    let streams = StreamSettings {
        buffer_bytes: section.value(&keys::STREAM_BUFFER),
        relay: section.value(&keys::STREAM_RELAY),
    };
    section.finish();
    streams
}

/// Reads the `[client]` table of dc.toml; also returns whether it names a scheduler.
fn read_client_table(
    reader: &mut ConfigReader<'_>,
    scheduler: &SchedulerSettings,
    home: &Path,
) -> (ClientSettings, bool) {
    let mut section = reader.section("client");
    let said = section.value(&keys::CLIENT_SCHEDULER);
    let socket = ServiceEndpoint::Unix(scheduler.socket.clone());
    let mut schedulers = vec![socket.clone()];
    schedulers.extend(scheduler.addresses.iter().filter(|place| **place != socket).cloned());
    let names_scheduler = !said.is_empty();
    let dir = home.join("client");
    let client = ClientSettings {
        schedulers: if names_scheduler { said } else { schedulers },
        key: section.path(&keys::CLIENT_KEY, dir.join("key")),
        peers: section.path(&keys::CLIENT_PEERS, dir.join("peers")),
        connect_timeout: Duration::from_millis(section.value(&keys::CLIENT_CONNECT_TIMEOUT)),
    };
    section.finish();
    (client, names_scheduler)
}
