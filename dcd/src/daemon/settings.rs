//! dcd's settings, from the node part of dc.toml.

use dc_config::{
    CheckpointSettings, CheckpointStorage, GpuIdSetting, KillSetting, NodeConfigSettings, NodeHookSettings,
    PartnerSetting, ServiceEndpoint,
};
use dc_model::node::limits::LimitSet;
use dc_model::wire::EnforcedLimits;
use dc_model::{CpuSet, GresCounts};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// Settings of the peer port, on which other nodes and client commands reach this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerPortSettings {
    /// Addresses to listen on: the first one that works is used; port 0: any free port.
    pub listen: Vec<SocketAddr>,
    /// The host name announced to others.
    pub advertised_host: String,
    /// The port announced to others, if it differs from the listening port.
    pub advertised_port: Option<u16>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeSettings {
    /// The node's name in the cluster.
    pub name: String,
    /// The state directory, created if missing.
    pub state_dir: PathBuf,
    /// Where the jobs' directories are.
    pub jobs_dir: PathBuf,
    pub key: PathBuf,
    pub peers: PathBuf,
    /// The schedulers' addresses. One at a Unix socket must run as this process's user, or as root.
    pub schedulers: Vec<ServiceEndpoint>,
    /// The peer port; `None`: remote commands cannot attach to streams on this node.
    pub peer: Option<PeerPortSettings>,
    /// True if the topology is synthetic: bindings are recorded but not applied.
    pub synthetic: bool,
    /// Speed in thousandths of a typical node's; 0: to be measured.
    pub speed_permille: u32,
    /// Memory limit for all ranks together, in bytes; 0: all of the node's.
    pub memory_max_bytes: u64,
    pub memory_reserve: dc_config::MemoryReserveSetting,
    pub propagate: LimitSet,
    pub resources: GresCounts,
    pub gpus_excluded: Vec<u64>,
    pub gpu_ids: GpuIdSetting,
    pub container_runtime: Option<PathBuf>,
    /// The CPUs that dc.toml names.
    pub cpus: CpuSet,
    /// Whether the node is borrowed, with the hardware that its owner gives it.
    pub is_ephemeral: bool,
    pub enforce: EnforcedLimits,
    /// How ranks are to be killed.
    pub kill: KillSetting,
    pub checkpoint_storage: CheckpointStorage,
    /// The shared directory, if checkpoints are kept there.
    pub shared_dir: Option<PathBuf>,
    /// The node that gets copies of checkpoints and results.
    pub partner: PartnerSetting,
    /// Size limit of the content-addressed file store, in bytes.
    pub blobs_bytes_max: u64,
    /// Path of dc-exec, if dcd runs as a user of its own and jobs as their users.
    pub exec: Option<PathBuf>,
    /// Path of the starter program; `None`: search for it.
    pub starter: Option<PathBuf>,
    /// The longest delay before redialling dcsched.
    pub retry_max: Duration,
    pub hooks: NodeHookSettings,
    /// The dc.toml that hooks' commands read.
    pub config_file: Option<PathBuf>,
    /// Where scripts get their TMPDIR.
    pub tmp_dir: PathBuf,
    /// How long the output of an ended job is kept while no client command is attached to fetch it.
    pub close_wait: Duration,
}

impl NodeSettings {
    /// Settings with defaults for everything optional.
    #[must_use]
    pub fn new(name: &str, state_dir: PathBuf, schedulers: Vec<ServiceEndpoint>) -> Self {
        Self {
            name: name.to_owned(),
            jobs_dir: state_dir.join("jobs"),
            key: state_dir.join("key"),
            peers: state_dir.join("peers"),
            state_dir,
            schedulers,
            peer: None,
            synthetic: false,
            speed_permille: 0,
            memory_max_bytes: 0,
            memory_reserve: None,
            propagate: LimitSet::DEFAULT,
            resources: GresCounts::NONE,
            gpus_excluded: Vec::new(),
            gpu_ids: GpuIdSetting::Number,
            container_runtime: None,
            cpus: CpuSet::new(),
            is_ephemeral: false,
            enforce: EnforcedLimits::default(),
            kill: KillSetting::Auto,
            checkpoint_storage: CheckpointStorage::PartnerSetting,
            shared_dir: None,
            partner: PartnerSetting::Auto,
            blobs_bytes_max: 16 << 30,
            exec: None,
            starter: None,
            retry_max: Duration::from_secs(5),
            hooks: NodeHookSettings::default(),
            config_file: None,
            tmp_dir: dc_model::node::tmpdir::FALLBACK_TMPDIR_BASE.into(),
            close_wait: Duration::from_secs(3600),
        }
    }

    /// Settings from a node's part of dc.toml.
    #[must_use]
    pub fn from_config(node: &NodeConfigSettings, is_synthetic: bool) -> Self {
        let peer = PeerPortSettings {
            listen: node.listen.socket_addresses(),
            advertised_host: node.advertised_host.clone(),
            advertised_port: node.advertised_port,
        };
        Self {
            jobs_dir: node.spool.clone(),
            key: node.key.clone(),
            peers: node.peers.clone(),
            // Without a key others could not authenticate this node.
            peer: node.key.exists().then_some(peer),
            synthetic: is_synthetic,
            speed_permille: node.speed_permille,
            memory_max_bytes: node.memory_bytes.unwrap_or(0),
            memory_reserve: node.memory_reserve,
            propagate: node.propagate,
            resources: node.resources.clone(),
            gpus_excluded: node.gpus_excluded.clone(),
            gpu_ids: node.gpu_ids,
            container_runtime: node.container.clone(),
            cpus: node.cpus.clone().unwrap_or_default(),
            enforce: EnforcedLimits { cores: node.enforce.cores && !is_synthetic, ..node.enforce },
            kill: node.kill,
            partner: node.partner.clone(),
            exec: node.exec.clone(),
            retry_max: node.retry_max,
            hooks: node.hooks.clone(),
            ..Self::new(node.name.as_str(), node.state.clone(), node.schedulers.clone())
        }
    }

    /// Leaves those of the submitter's limits that a job gets on this node.
    pub fn adapt_limits(&self, limits: &mut dc_model::ProcessLimits) {
        limits.choose(self.propagate);
        if self.exec.is_some()
            && let Some(config) = dc_exec::DcExecConfig::installed()
        {
            limits
                .rlimits
                .retain(|limit| config.limits.iter().all(|fixed| fixed.resource as u8 != limit.resource));
        }
    }

    /// Whether the scheduler is to tell this node of each job that has a part of it.
    #[must_use]
    pub fn needs_occupancies(&self) -> bool {
        self.hooks.prolog.is_some() || self.hooks.epilog.is_some()
    }

    /// How long a killed process may take to end, and a file system to answer, in ns.
    #[must_use]
    pub fn stall_timeout_ns(&self) -> u64 {
        const MS_MAX: u64 = 60_000;
        Some(self.hooks.timeout_ms).filter(|ms| (1..MS_MAX).contains(ms)).unwrap_or(MS_MAX) * 1_000_000
    }

    /// Adds the checkpoint settings of dc.toml.
    #[must_use]
    pub fn with_checkpoints(self, checkpoints: &CheckpointSettings) -> Self {
        Self { checkpoint_storage: checkpoints.keep, shared_dir: checkpoints.shared_dir.clone(), ..self }
    }
}
