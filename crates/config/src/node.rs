//! The settings of one node: from its own table of `[[nodes]]`, else from `[node]`, else the defaults.

use crate::choices::{Kill, Partner, Topology};
use crate::config::Entry;
use crate::key::AnyKey;
use crate::keys;
use crate::kinds::{Kind, Told};
use crate::order::keys::NODE_FEATURES;
use crate::pattern::filled;
use crate::place::{HostPort, Place};
use crate::reader::Section;
use crate::{Config, ConfigError, Key};
use dc_model::wire::Enforced;
use dc_model::{Counts, CpuSet};
use dc_net::Name;
use std::path::PathBuf;
use std::time::Duration;

/// The most nodes that a file may name.
pub const NODES_MAX: usize = 65_536;

/// The default port of a node: any free one. The scheduler passes the actual port to the others.
const ANY_PORT: u16 = 0;

/// The node keys set in one table, without defaults.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Part {
    scheduler: Option<Vec<Place>>,
    listen: Option<Option<HostPort>>,
    address: Option<String>,
    state: Option<Option<PathBuf>>,
    spool: Option<Option<PathBuf>>,
    key: Option<Option<PathBuf>>,
    peers: Option<Option<PathBuf>>,
    topology: Option<Topology>,
    cpus: Option<Option<CpuSet>>,
    memory: Option<Option<u64>>,
    resources: Option<Counts>,
    features: Option<Vec<String>>,
    enforce: Option<Enforced>,
    speed: Option<u32>,
    kill: Option<crate::Kill>,
    exec: Option<Option<PathBuf>>,
    pub(crate) partner: Option<Partner>,
    retry_max: Option<u64>,
    prolog: Option<Option<PathBuf>>,
    epilog: Option<Option<PathBuf>>,
    health: Option<Option<PathBuf>>,
    health_interval: Option<u64>,
    hook_timeout: Option<u64>,
}

impl Part {
    /// Reads all keys of a node from a table.
    pub(crate) fn read(section: &mut Section<'_, '_>) -> Self {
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
            resources: section.take(&keys::NODE_RESOURCES),
            features: section.take(&NODE_FEATURES),
            enforce: section.take(&keys::NODE_ENFORCE),
            speed: section.take(&keys::NODE_SPEED),
            kill: section.take(&keys::NODE_KILL),
            exec: section.take(&keys::NODE_EXEC),
            retry_max: section.take(&keys::NODE_RETRY_MAX),
            prolog: section.take(&keys::NODE_PROLOG),
            epilog: section.take(&keys::NODE_EPILOG),
            health: section.take(&keys::NODE_HEALTH),
            health_interval: section.take(&keys::NODE_HEALTH_INTERVAL),
            hook_timeout: section.take(&keys::NODE_HOOK_TIMEOUT),
            // Must be last: the caller asks for its position in the file.
            partner: section.take(&keys::NODE_PARTNER),
        }
    }

    /// The keys that are set, with their values in the syntax of the file.
    pub(crate) fn written(&self) -> Vec<(&'static dyn AnyKey, String)> {
        fn one<K: Kind>(
            out: &mut Vec<(&'static dyn AnyKey, String)>,
            key: &'static Key<K>,
            value: Option<&K::Value>,
        ) where
            Key<K>: AnyKey,
        {
            out.extend(value.map(|value| (key as &'static dyn AnyKey, key.kind.show(value))));
        }
        let mut out = Vec::new();
        one(&mut out, &keys::NODE_SCHEDULER, self.scheduler.as_ref());
        one(&mut out, &keys::NODE_LISTEN, self.listen.as_ref());
        one(&mut out, &keys::NODE_ADDRESS, self.address.as_ref());
        one(&mut out, &keys::NODE_STATE, self.state.as_ref());
        one(&mut out, &keys::NODE_SPOOL, self.spool.as_ref());
        one(&mut out, &keys::NODE_KEY, self.key.as_ref());
        one(&mut out, &keys::NODE_PEERS, self.peers.as_ref());
        one(&mut out, &keys::NODE_TOPOLOGY, self.topology.as_ref());
        one(&mut out, &keys::NODE_CPUS, self.cpus.as_ref());
        one(&mut out, &keys::NODE_MEMORY, self.memory.as_ref());
        one(&mut out, &keys::NODE_RESOURCES, self.resources.as_ref());
        one(&mut out, &NODE_FEATURES, self.features.as_ref());
        one(&mut out, &keys::NODE_ENFORCE, self.enforce.as_ref());
        one(&mut out, &keys::NODE_SPEED, self.speed.as_ref());
        one(&mut out, &keys::NODE_KILL, self.kill.as_ref());
        one(&mut out, &keys::NODE_EXEC, self.exec.as_ref());
        one(&mut out, &keys::NODE_PARTNER, self.partner.as_ref());
        one(&mut out, &keys::NODE_RETRY_MAX, self.retry_max.as_ref());
        one(&mut out, &keys::NODE_PROLOG, self.prolog.as_ref());
        one(&mut out, &keys::NODE_EPILOG, self.epilog.as_ref());
        one(&mut out, &keys::NODE_HEALTH, self.health.as_ref());
        one(&mut out, &keys::NODE_HEALTH_INTERVAL, self.health_interval.as_ref());
        one(&mut out, &keys::NODE_HOOK_TIMEOUT, self.hook_timeout.as_ref());
        out
    }
}

/// The operator's programs that a node runs before a job, after it, and at intervals.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Hooks {
    pub prolog: Option<PathBuf>,
    pub epilog: Option<PathBuf>,
    pub health: Option<PathBuf>,
    pub health_interval_ms: u64,
    pub timeout_ms: u64,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Node {
    /// The node's name in the cluster.
    pub name: Name,
    /// The addresses of the schedulers; never empty.
    pub schedulers: Vec<Place>,
    /// The address of the node's peer port; port 0 means any free one.
    pub listen: HostPort,
    /// The host name at which others reach the node.
    pub told_host: String,
    /// The port at which others reach the node, if it differs from the listening port.
    pub told_port: Option<u16>,
    pub state: PathBuf,
    /// The parent directory of the node's job directories.
    pub spool: PathBuf,
    pub key: PathBuf,
    pub peers: PathBuf,
    /// The source of the node's topology.
    pub topology: Topology,
    /// The CPUs that jobs may use; `None`: all that the process may use.
    pub cpus: Option<CpuSet>,
    /// The memory that jobs may use, in bytes; `None`: all memory.
    pub memory_bytes: Option<u64>,
    pub resources: Counts,
    pub features: Vec<String>,
    pub enforce: Enforced,
    /// The node's speed, in thousandths of a typical node's; 0 means that it is measured.
    pub speed_permille: u32,
    pub kill: Kill,
    /// The dc-exec program with which a dcd that runs as a separate user starts jobs as their users; `None`:
    /// everything runs as one user.
    pub exec: Option<PathBuf>,
    /// The node that keeps copies of this node's checkpoints.
    pub partner: Partner,
    /// The longest pause between two attempts to reach the scheduler.
    pub retry_max: Duration,
    pub hooks: Hooks,
    /// All keys of the node, with their values in the syntax of the file, for a daemon's [`crate::diff_configs`].
    pub entries: Vec<Entry>,
}

impl Config {
    /// The settings of a node with this name, on a host with this name. The node need not be listed in
    /// `[[nodes]]`.
    pub fn node(&self, name: &Name, host: &str) -> Result<Node, ConfigError> {
        let (own, all) = (self.nodes.get(name).map(AsRef::as_ref), &self.node);
        let empty = Part::default();
        let own = own.unwrap_or(&empty);
        macro_rules! said {
            ($field:ident) => {
                own.$field.clone().or_else(|| all.$field.clone())
            };
        }
        let fill = |path: PathBuf| PathBuf::from(filled(&path.to_string_lossy(), name.as_str(), host));
        let path = |said: Option<PathBuf>, or: PathBuf| said.map_or(or, fill);
        let state = path(said!(state).flatten(), {
            if self.is_system { self.base.join("node") } else { self.base.join(format!("node-{name}")) }
        });
        let any = HostPort { host: "*".to_owned(), port: ANY_PORT };
        let listen = said!(listen).flatten().unwrap_or(any);
        let bound = if listen.is_any() { host } else { &listen.host };
        let told = said!(address).map(|text| filled(&text, name.as_str(), host));
        let told = match told {
            Some(text) => Told::split(&text).ok_or_else(|| {
                ConfigError::Missing(format!(
                    "node.address becomes {text} for node {name}, which is not an address"
                ))
            })?,
            None => (bound.to_owned(), None),
        };
        let node = Node {
            schedulers: said!(scheduler).unwrap_or_else(|| self.scheduler.addresses.clone()),
            told_host: told.0,
            told_port: told.1,
            spool: path(said!(spool).flatten(), state.join("jobs")),
            key: path(said!(key).flatten(), state.join("key")),
            peers: path(said!(peers).flatten(), state.join("peers")),
            topology: said!(topology).unwrap_or_else(|| keys::NODE_TOPOLOGY.initial.clone()),
            cpus: said!(cpus).flatten(),
            memory_bytes: said!(memory).flatten(),
            resources: said!(resources).unwrap_or_default(),
            features: said!(features).unwrap_or_default(),
            enforce: said!(enforce).unwrap_or(keys::NODE_ENFORCE.initial),
            speed_permille: said!(speed).unwrap_or(keys::NODE_SPEED.initial),
            kill: said!(kill).unwrap_or(keys::NODE_KILL.initial),
            exec: said!(exec).flatten().map(fill),
            partner: said!(partner).unwrap_or_else(|| keys::NODE_PARTNER.initial.clone()),
            retry_max: Duration::from_millis(said!(retry_max).unwrap_or(keys::NODE_RETRY_MAX.initial)),
            hooks: Hooks {
                prolog: said!(prolog).flatten().map(fill),
                epilog: said!(epilog).flatten().map(fill),
                health: said!(health).flatten().map(fill),
                health_interval_ms: said!(health_interval).unwrap_or(keys::NODE_HEALTH_INTERVAL.initial),
                timeout_ms: said!(hook_timeout).unwrap_or(keys::NODE_HOOK_TIMEOUT.initial),
            },
            name: name.clone(),
            listen,
            state,
            entries: Vec::new(),
        };
        Ok(Node { entries: entries(&node), ..node })
    }

    /// The features in `[node]`, and the nodes that have their own.
    pub fn features(&self) -> (&[String], impl Iterator<Item = (&Name, &[String])>) {
        let own = self.nodes.iter().filter_map(|(name, part)| Some((name, part.features.as_deref()?)));
        (self.node.features.as_deref().unwrap_or_default(), own)
    }

    /// The names in `[[nodes]]`, in order.
    pub fn node_names(&self) -> impl Iterator<Item = &Name> {
        self.nodes.keys()
    }
}

/// All keys of a node with their effective values.
fn entries(node: &Node) -> Vec<Entry> {
    let told = match node.told_port {
        Some(port) => HostPort { host: node.told_host.clone(), port }.to_string(),
        None => node.told_host.clone(),
    };
    let part = Part {
        scheduler: Some(node.schedulers.clone()),
        listen: Some(Some(node.listen.clone())),
        address: Some(told),
        state: Some(Some(node.state.clone())),
        spool: Some(Some(node.spool.clone())),
        key: Some(Some(node.key.clone())),
        peers: Some(Some(node.peers.clone())),
        topology: Some(node.topology.clone()),
        cpus: Some(node.cpus.clone()),
        memory: Some(node.memory_bytes),
        resources: Some(node.resources.clone()),
        features: Some(node.features.clone()),
        enforce: Some(node.enforce),
        speed: Some(node.speed_permille),
        kill: Some(node.kill),
        exec: Some(node.exec.clone()),
        partner: Some(node.partner.clone()),
        retry_max: Some(u64::try_from(node.retry_max.as_millis()).unwrap_or(u64::MAX)),
        prolog: Some(node.hooks.prolog.clone()),
        epilog: Some(node.hooks.epilog.clone()),
        health: Some(node.hooks.health.clone()),
        health_interval: Some(node.hooks.health_interval_ms),
        hook_timeout: Some(node.hooks.timeout_ms),
    };
    part.written().into_iter().map(|(key, value)| Entry { key, value, line: None }).collect()
}
