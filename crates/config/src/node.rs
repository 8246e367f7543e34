//! The settings of one node: from its own table of `[[nodes]]`, else from `[node]`, else the defaults.

use crate::choices::{GpuIdSetting, KillSetting, PartnerSetting, TopologySetting};
use crate::config::EffectiveSetting;
use crate::endpoint::{HostPort, ServiceEndpoint};
use crate::key::AnyConfigKey;
use crate::kinds::{AdvertisedAddressKind, ValueKind};
use crate::pattern::expand_pattern;
use crate::policy::keys::{NODE_FEATURES, NODE_TMP_DISK, NODE_WEIGHT};
use crate::reader::ConfigSection;
use crate::{ConfigError, ConfigKey, SiteConfig, keys};
use dc_model::node::limits::LimitSet;
use dc_model::wire::EnforcedLimits;
use dc_model::{CpuSet, GresCounts};
use dc_net::PeerName;
use std::path::PathBuf;
use std::time::Duration;

/// Limit on the number of nodes that a dc.toml may name.
pub const NODES_MAX: usize = 65_536;

/// The default peer port of a node: any free one. The scheduler passes the actual port to the other nodes and clients.
const ANY_PORT: u16 = 0;

/// The bytes that a node keeps for its system. `None` keeps none, and `Some(None)` leaves the amount to dcd.
pub type MemoryReserveSetting = Option<Option<u64>>;

/// The node settings written in one `[node]` or `[[nodes]]` table of dc.toml, without defaults.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct NodeTable {
    scheduler: Option<Vec<ServiceEndpoint>>,
    listen: Option<Option<HostPort>>,
    address: Option<String>,
    state: Option<Option<PathBuf>>,
    spool: Option<Option<PathBuf>>,
    key: Option<Option<PathBuf>>,
    peers: Option<Option<PathBuf>>,
    topology: Option<TopologySetting>,
    cpus: Option<Option<CpuSet>>,
    memory: Option<Option<u64>>,
    memory_reserve: Option<MemoryReserveSetting>,
    propagate: Option<LimitSet>,
    resources: Option<GresCounts>,
    gpus_excluded: Option<Vec<u64>>,
    gpu_ids: Option<GpuIdSetting>,
    container: Option<Option<PathBuf>>,
    features: Option<Vec<String>>,
    weight: Option<u64>,
    tmp_disk: Option<Option<u64>>,
    enforce: Option<EnforcedLimits>,
    speed: Option<u32>,
    kill: Option<crate::KillSetting>,
    exec: Option<Option<PathBuf>>,
    pub(crate) partner: Option<PartnerSetting>,
    retry_max: Option<u64>,
    reboot: Option<Option<PathBuf>>,
    prolog: Option<Option<PathBuf>>,
    epilog: Option<Option<PathBuf>>,
    health: Option<Option<PathBuf>>,
    health_interval: Option<u64>,
    health_mounts: Option<Vec<Option<PathBuf>>>,
    health_resume: Option<bool>,
    hook_timeout: Option<u64>,
}

impl NodeTable {
    /// Reads all keys of a node from a table.
    pub(crate) fn read(section: &mut ConfigSection<'_, '_>) -> Self {
        Self {
            scheduler: section.take(&keys::NODE_SCHEDULER),
            listen: section.take(&keys::NODE_LISTEN),
            address: section.take(&keys::NODE_ADDRESS),
            state: section.take(&keys::NODE_STATE),
            spool: section.take(&keys::NODE_SPOOL),
            key: section.take(&keys::NODE_KEY),
            peers: section.take(&keys::NODE_PEERS),
            topology: section.take(&keys::NODE_TOPOLOGY),
            cpus: section.take(&keys::NODE_CPUS),
            memory: section.take(&keys::NODE_MEMORY),
            memory_reserve: section.take(&keys::NODE_MEMORY_RESERVE),
            propagate: section.take(&keys::NODE_PROPAGATE),
            resources: section.take(&keys::NODE_RESOURCES),
            gpus_excluded: section.take(&keys::NODE_GPUS_EXCLUDED),
            gpu_ids: section.take(&keys::NODE_GPU_IDS),
            container: section.take(&keys::NODE_CONTAINER),
            features: section.take(&NODE_FEATURES),
            weight: section.take(&NODE_WEIGHT),
            tmp_disk: section.take(&NODE_TMP_DISK),
            enforce: section.take(&keys::NODE_ENFORCE),
            speed: section.take(&keys::NODE_SPEED),
            kill: section.take(&keys::NODE_KILL),
            exec: section.take(&keys::NODE_EXEC),
            retry_max: section.take(&keys::NODE_RETRY_MAX),
            reboot: section.take(&keys::NODE_REBOOT),
            prolog: section.take(&keys::NODE_PROLOG),
            epilog: section.take(&keys::NODE_EPILOG),
            health: section.take(&keys::NODE_HEALTH),
            health_interval: section.take(&keys::NODE_HEALTH_INTERVAL),
            health_mounts: section.take(&keys::NODE_HEALTH_MOUNTS),
            health_resume: section.take(&keys::NODE_HEALTH_RESUME),
            hook_timeout: section.take(&keys::NODE_HOOK_TIMEOUT),
            // Must be last: the caller asks for its position in the file.
            partner: section.take(&keys::NODE_PARTNER),
        }
    }

    /// Lists the keys that this table sets, with their values in TOML syntax.
    pub(crate) fn explicit_values(&self) -> Vec<(&'static dyn AnyConfigKey, String)> {
        fn push_if_set<K: ValueKind>(
            out: &mut Vec<(&'static dyn AnyConfigKey, String)>,
            key: &'static ConfigKey<K>,
            value: Option<&K::Value>,
        ) where
            ConfigKey<K>: AnyConfigKey,
        {
            out.extend(value.map(|value| (key as &'static dyn AnyConfigKey, key.kind.format(value))));
        }
        let mut out = Vec::new();
        push_if_set(&mut out, &keys::NODE_SCHEDULER, self.scheduler.as_ref());
        push_if_set(&mut out, &keys::NODE_LISTEN, self.listen.as_ref());
        push_if_set(&mut out, &keys::NODE_ADDRESS, self.address.as_ref());
        push_if_set(&mut out, &keys::NODE_STATE, self.state.as_ref());
        push_if_set(&mut out, &keys::NODE_SPOOL, self.spool.as_ref());
        push_if_set(&mut out, &keys::NODE_KEY, self.key.as_ref());
        push_if_set(&mut out, &keys::NODE_PEERS, self.peers.as_ref());
        push_if_set(&mut out, &keys::NODE_TOPOLOGY, self.topology.as_ref());
        push_if_set(&mut out, &keys::NODE_CPUS, self.cpus.as_ref());
        push_if_set(&mut out, &keys::NODE_MEMORY, self.memory.as_ref());
        push_if_set(&mut out, &keys::NODE_MEMORY_RESERVE, self.memory_reserve.as_ref());
        push_if_set(&mut out, &keys::NODE_PROPAGATE, self.propagate.as_ref());
        push_if_set(&mut out, &keys::NODE_RESOURCES, self.resources.as_ref());
        push_if_set(&mut out, &keys::NODE_GPUS_EXCLUDED, self.gpus_excluded.as_ref());
        push_if_set(&mut out, &keys::NODE_GPU_IDS, self.gpu_ids.as_ref());
        push_if_set(&mut out, &keys::NODE_CONTAINER, self.container.as_ref());
        push_if_set(&mut out, &NODE_FEATURES, self.features.as_ref());
        push_if_set(&mut out, &NODE_WEIGHT, self.weight.as_ref());
        push_if_set(&mut out, &NODE_TMP_DISK, self.tmp_disk.as_ref());
        push_if_set(&mut out, &keys::NODE_ENFORCE, self.enforce.as_ref());
        push_if_set(&mut out, &keys::NODE_SPEED, self.speed.as_ref());
        push_if_set(&mut out, &keys::NODE_KILL, self.kill.as_ref());
        push_if_set(&mut out, &keys::NODE_EXEC, self.exec.as_ref());
        push_if_set(&mut out, &keys::NODE_PARTNER, self.partner.as_ref());
        push_if_set(&mut out, &keys::NODE_RETRY_MAX, self.retry_max.as_ref());
        push_if_set(&mut out, &keys::NODE_REBOOT, self.reboot.as_ref());
        push_if_set(&mut out, &keys::NODE_PROLOG, self.prolog.as_ref());
        push_if_set(&mut out, &keys::NODE_EPILOG, self.epilog.as_ref());
        push_if_set(&mut out, &keys::NODE_HEALTH, self.health.as_ref());
        push_if_set(&mut out, &keys::NODE_HEALTH_INTERVAL, self.health_interval.as_ref());
        push_if_set(&mut out, &keys::NODE_HEALTH_MOUNTS, self.health_mounts.as_ref());
        push_if_set(&mut out, &keys::NODE_HEALTH_RESUME, self.health_resume.as_ref());
        push_if_set(&mut out, &keys::NODE_HOOK_TIMEOUT, self.hook_timeout.as_ref());
        out
    }
}

/// The operator's programs that a node runs before a job, after it, and at intervals.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeHookSettings {
    pub reboot: Option<PathBuf>,
    pub prolog: Option<PathBuf>,
    pub epilog: Option<PathBuf>,
    pub health: Option<PathBuf>,
    pub health_interval_ms: u64,
    /// File systems that must answer.
    pub mounts: Vec<PathBuf>,
    pub health_resume: bool,
    pub timeout_ms: u64,
}

#[derive(Clone, PartialEq, Debug)]
pub struct NodeConfigSettings {
    /// The node's name in the cluster.
    pub name: PeerName,
    /// The addresses of the schedulers; never empty.
    pub schedulers: Vec<ServiceEndpoint>,
    /// The address of the node's peer port; port 0 means any free one.
    pub listen: HostPort,
    /// The host name at which others reach the node.
    pub advertised_host: String,
    /// The port at which others reach the node, if it differs from the listening port.
    pub advertised_port: Option<u16>,
    pub state: PathBuf,
    /// The parent directory of the node's job directories.
    pub spool: PathBuf,
    pub key: PathBuf,
    pub peers: PathBuf,
    /// The source of the node's topology.
    pub topology: TopologySetting,
    /// The CPUs that jobs may use; `None`: all that the process may use.
    pub cpus: Option<CpuSet>,
    /// The memory that jobs may use, in bytes; `None`: all memory.
    pub memory_bytes: Option<u64>,
    pub memory_reserve: MemoryReserveSetting,
    /// The submitter's limits that a job gets unless it has `--propagate`.
    pub propagate: LimitSet,
    pub resources: GresCounts,
    /// The numbers of the GPUs that no job gets.
    pub gpus_excluded: Vec<u64>,
    pub gpu_ids: GpuIdSetting,
    /// The container runtime, or a site's command.
    pub container: Option<PathBuf>,
    pub features: Vec<String>,
    pub weight: u64,
    pub tmp_disk_bytes: Option<u64>,
    pub enforce: EnforcedLimits,
    /// The node's speed, in thousandths of a typical node's; 0 means that it is measured.
    pub speed_permille: u32,
    pub kill: KillSetting,
    /// The dc-exec program with which a dcd that runs as a separate user starts jobs as their users; `None`:
    /// everything runs as one user.
    pub exec: Option<PathBuf>,
    /// The node that keeps copies of this node's checkpoints.
    pub partner: PartnerSetting,
    /// The longest pause between two attempts to reach the scheduler.
    pub retry_max: Duration,
    pub hooks: NodeHookSettings,
    /// All keys of the node, with their values in the syntax of the file, for a daemon's [`crate::ConfigDiff`].
    pub entries: Vec<EffectiveSetting>,
}

impl SiteConfig {
    /// The settings of a node with this name, on a host with this name. The node need not be listed in
    /// `[[nodes]]`.
    pub fn node_settings(&self, name: &PeerName, host: &str) -> Result<NodeConfigSettings, ConfigError> {
        let (own, all) = (self.nodes.get(name).map(AsRef::as_ref), &self.node);
        let empty = NodeTable::default();
        let own = own.unwrap_or(&empty);
        macro_rules! said {
            ($field:ident) => {
                own.$field.clone().or_else(|| all.$field.clone())
            };
        }
        let fill =
            |path: PathBuf| PathBuf::from(expand_pattern(&path.to_string_lossy(), name.as_str(), host));
        let path = |said: Option<PathBuf>, or: PathBuf| said.map_or(or, fill);
        let state = path(said!(state).flatten(), {
            if self.is_system {
                self.state_base.join("node")
            } else {
                self.state_base.join(format!("node-{name}"))
            }
        });
        let any = HostPort { host: "*".to_owned(), port: ANY_PORT };
        let listen = said!(listen).flatten().unwrap_or(any);
        let bound = if listen.is_wildcard() { host } else { &listen.host };
        let advertised = said!(address).map(|text| expand_pattern(&text, name.as_str(), host));
        let advertised = match advertised {
            Some(text) => AdvertisedAddressKind::split_host_and_port(&text).ok_or_else(|| {
                ConfigError::Missing(format!(
                    "node.address becomes {text} for node {name}, which is not an address"
                ))
            })?,
            None => (bound.to_owned(), None),
        };
        let node = NodeConfigSettings {
            schedulers: said!(scheduler).unwrap_or_else(|| self.scheduler.addresses.clone()),
            advertised_host: advertised.0,
            advertised_port: advertised.1,
            spool: path(said!(spool).flatten(), state.join("jobs")),
            key: path(said!(key).flatten(), state.join("key")),
            peers: path(said!(peers).flatten(), state.join("peers")),
            topology: said!(topology).unwrap_or_else(|| keys::NODE_TOPOLOGY.default_value.clone()),
            cpus: said!(cpus).flatten(),
            memory_bytes: said!(memory).flatten(),
            memory_reserve: said!(memory_reserve).flatten(),
            propagate: said!(propagate).unwrap_or(LimitSet::DEFAULT),
            resources: said!(resources).unwrap_or_default(),
            gpus_excluded: said!(gpus_excluded).unwrap_or_default(),
            gpu_ids: said!(gpu_ids).unwrap_or(keys::NODE_GPU_IDS.default_value),
            container: said!(container).flatten(),
            features: said!(features).unwrap_or_default(),
            weight: said!(weight).unwrap_or_default(),
            tmp_disk_bytes: said!(tmp_disk).flatten(),
            enforce: said!(enforce).unwrap_or(keys::NODE_ENFORCE.default_value),
            speed_permille: said!(speed).unwrap_or(keys::NODE_SPEED.default_value),
            kill: said!(kill).unwrap_or(keys::NODE_KILL.default_value),
            exec: said!(exec).flatten().map(fill),
            partner: said!(partner).unwrap_or_else(|| keys::NODE_PARTNER.default_value.clone()),
            retry_max: Duration::from_millis(said!(retry_max).unwrap_or(keys::NODE_RETRY_MAX.default_value)),
            hooks: NodeHookSettings {
                reboot: said!(reboot).flatten().map(fill),
                prolog: said!(prolog).flatten().map(fill),
                epilog: said!(epilog).flatten().map(fill),
                health: said!(health).flatten().map(fill),
                health_interval_ms: said!(health_interval)
                    .unwrap_or(keys::NODE_HEALTH_INTERVAL.default_value),
                mounts: said!(health_mounts).into_iter().flatten().flatten().collect(),
                health_resume: said!(health_resume).unwrap_or_default(),
                timeout_ms: said!(hook_timeout).unwrap_or(keys::NODE_HOOK_TIMEOUT.default_value),
            },
            name: name.clone(),
            listen,
            state,
            entries: Vec::new(),
        };
        Ok(NodeConfigSettings { entries: effective_node_settings(&node), ..node })
    }

    /// Returns the node features (for `--constraint`) set in `[node]`, and the nodes that have their own in
    /// `[[nodes]]`.
    pub fn node_features(&self) -> (&[String], impl Iterator<Item = (&PeerName, &[String])>) {
        let own = self.nodes.iter().filter_map(|(name, table)| Some((name, table.features.as_deref()?)));
        (self.node.features.as_deref().unwrap_or_default(), own)
    }

    /// Returns the bytes of local scratch set in `[node]`, and the nodes that have their own in `[[nodes]]`.
    pub fn node_tmp_disks(&self) -> (u64, impl Iterator<Item = (&PeerName, u64)>) {
        let own = self.nodes.iter().filter_map(|(name, table)| Some((name, table.tmp_disk?.unwrap_or(0))));
        (self.node.tmp_disk.flatten().unwrap_or(0), own)
    }

    /// Returns the weight set in `[node]`, and the nodes that have their own in `[[nodes]]`.
    pub fn node_weights(&self) -> (u64, impl Iterator<Item = (&PeerName, u64)>) {
        (
            self.node.weight.unwrap_or(0),
            self.nodes.iter().filter_map(|(name, table)| Some((name, table.weight?))),
        )
    }

    /// The names of all nodes in `[[nodes]]`, sorted.
    pub fn node_names(&self) -> impl Iterator<Item = &PeerName> {
        self.nodes.keys()
    }
}

/// All keys of a node with their effective values.
fn effective_node_settings(node: &NodeConfigSettings) -> Vec<EffectiveSetting> {
    let advertised = match node.advertised_port {
        Some(port) => HostPort { host: node.advertised_host.clone(), port }.to_string(),
        None => node.advertised_host.clone(),
    };
    let table = NodeTable {
        scheduler: Some(node.schedulers.clone()),
        listen: Some(Some(node.listen.clone())),
        address: Some(advertised),
        state: Some(Some(node.state.clone())),
        spool: Some(Some(node.spool.clone())),
        key: Some(Some(node.key.clone())),
        peers: Some(Some(node.peers.clone())),
        topology: Some(node.topology.clone()),
        cpus: Some(node.cpus.clone()),
        memory: Some(node.memory_bytes),
        memory_reserve: Some(node.memory_reserve),
        propagate: Some(node.propagate),
        resources: Some(node.resources.clone()),
        gpus_excluded: Some(node.gpus_excluded.clone()),
        gpu_ids: Some(node.gpu_ids),
        container: Some(node.container.clone()),
        features: Some(node.features.clone()),
        weight: Some(node.weight),
        tmp_disk: Some(node.tmp_disk_bytes),
        enforce: Some(node.enforce),
        speed: Some(node.speed_permille),
        kill: Some(node.kill),
        exec: Some(node.exec.clone()),
        partner: Some(node.partner.clone()),
        retry_max: Some(u64::try_from(node.retry_max.as_millis()).unwrap_or(u64::MAX)),
        reboot: Some(node.hooks.reboot.clone()),
        prolog: Some(node.hooks.prolog.clone()),
        epilog: Some(node.hooks.epilog.clone()),
        health: Some(node.hooks.health.clone()),
        health_interval: Some(node.hooks.health_interval_ms),
        health_mounts: Some(node.hooks.mounts.iter().cloned().map(Some).collect()),
        health_resume: Some(node.hooks.health_resume),
        hook_timeout: Some(node.hooks.timeout_ms),
    };
    table
        .explicit_values()
        .into_iter()
        .map(|(key, value)| EffectiveSetting { key, value, line: None })
        .collect()
}
