//! Configuration of a test's cluster, and its dc.toml.

use crate::hosts::{HostOptions, VirtualNetwork};
use std::path::PathBuf;

#[derive(Clone, Debug)]
pub struct ClusterSpec {
    pub hosts: Vec<HostOptions>,
    /// Each node's cores, as an hwloc synthetic description; empty for the real ones.
    pub topology: String,
    /// The nodes' lease: how long a node keeps running without hearing from dcsched, in ms.
    pub lease_ms: u64,
    /// Where checkpoints are kept: local, shared or partner; empty for the default.
    pub keep: &'static str,
    /// Lines of dc.toml below `[scheduler]`.
    pub scheduler: String,
    /// Lines of dc.toml below `[node]`.
    pub node: String,
    pub tables: String,
    pub port: u16,
    /// The arguments that make `dcsched` run as a daemon.
    pub dcsched_args: &'static str,
    /// The arguments that make `dcd` run as a daemon.
    pub dcd_args: &'static str,
    /// The first host that runs a dcd; earlier ones are login hosts.
    pub first_node: usize,
    /// The hosts that may run dcsched.
    pub heads: Vec<usize>,
    /// Whether each dcsched uses the fake clock of [`TestCluster::clock`](super::TestCluster::clock).
    pub has_wrong_clocks: bool,
}

impl ClusterSpec {
    /// Describes `hosts` hosts of `cores` cores, with a short lease and checkpoints in a shared directory.
    #[must_use]
    pub fn new(hosts: usize, cores: usize) -> Self {
        Self {
            hosts: vec![HostOptions::default(); hosts],
            topology: format!("package:1 core:{cores} pu:1"),
            lease_ms: 3000,
            keep: "shared",
            scheduler: String::new(),
            node: String::new(),
            tables: String::new(),
            port: 7100,
            dcsched_args: "",
            dcd_args: "",
            first_node: 0,
            heads: vec![0],
            has_wrong_clocks: false,
        }
    }

    /// Describes a [`FailoverCluster`](super::FailoverCluster): the login host 0, the heads 1 to 3, and then `nodes`
    /// nodes of `cores` cores. The lease is long enough for a fail-over on a busy machine.
    #[must_use]
    pub fn with_heads(nodes: usize, cores: usize) -> Self {
        Self { first_node: 4, heads: vec![1, 2, 3], lease_ms: 60_000, ..Self::new(4 + nodes, cores) }
    }

    #[must_use]
    pub fn lease_ms(mut self, lease_ms: u64) -> Self {
        self.lease_ms = lease_ms;
        self
    }

    #[must_use]
    pub fn keep(mut self, keep: &'static str) -> Self {
        self.keep = keep;
        self
    }

    /// Gives one host a disk of its own of this size.
    #[must_use]
    pub fn disk(mut self, index: usize, bytes: u64) -> Self {
        self.hosts[index].disk_bytes = Some(bytes);
        self
    }

    /// Uses the real cores: each host gets one of these CPUs.
    #[must_use]
    pub fn on_cpus(mut self, cpus: &[u32]) -> Self {
        self.topology = String::new();
        self.hosts =
            cpus.iter().map(|cpu| HostOptions { cpus: vec![*cpu], ..HostOptions::default() }).collect();
        self
    }

    /// dcsched's state directory, on its host.
    #[must_use]
    pub fn scheduler_state_dir(&self, net: &VirtualNetwork) -> PathBuf {
        net.host(0).private_dir().join("scheduler")
    }

    /// A node's state directory, on each host.
    #[must_use]
    pub fn node_state_dir(net: &VirtualNetwork) -> PathBuf {
        net.host(0).private_dir().join("node")
    }

    #[must_use]
    pub fn to_toml(&self, net: &VirtualNetwork) -> String {
        let Self { port, lease_ms, scheduler, node, tables, keep, .. } = self;
        let topology = match self.topology.as_str() {
            "" => String::new(),
            topology => format!("topology = \"synthetic:{topology}\"\n"),
        };
        let shared = match *keep {
            "shared" => format!("shared_dir = {:?}\n", net.shared_dir().join("checkpoints")),
            _ => String::new(),
        };
        let keep = if keep.is_empty() { String::new() } else { format!("keep = \"{keep}\"\n") };
        let addresses: Vec<_> = self.heads.iter().map(|head| format!("n{}:{port}", head + 1)).collect();
        let address = match &addresses[..] {
            [one] => format!("{one:?}"),
            several => format!("{several:?}"),
        };
        format!(
            "[cluster]\nname = \"test\"\n\n\
             [scheduler]\nlisten = \"*:{port}\"\naddress = {address}\nsocket = \"/run/dc/socket\"\n\
             state = {:?}\nlease = \"{lease_ms}ms\"\n{scheduler}\n\
             [node]\nlisten = \"*:7200\"\naddress = \"%h:7200\"\nstate = {:?}\nretry_max = \"500ms\"\n\
             {topology}{node}\n\
             [checkpoints]\n{keep}{shared}\n{tables}",
            self.scheduler_state_dir(net),
            Self::node_state_dir(net),
        )
    }
}
