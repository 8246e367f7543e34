//! Runs a real etcd on virtual hosts. It accepts only clients with certificates.

use crate::hosts::{HostCommand, HostProcess, VirtualNetwork};
use crate::wait::{DEADLINE, within};
use crate::workspace_root;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

pub struct EtcdCluster {
    /// Indices of the hosts that run an etcd member.
    hosts: Vec<usize>,
    running: BTreeMap<usize, HostProcess>,
    /// Extra options for members that are started later.
    pub options: String,
}

impl EtcdCluster {
    pub const PORT: u16 = 7702;

    /// Returns whether etcd is installed. If not, reports `what` as skipped.
    #[must_use]
    pub fn is_installed(what: &str) -> bool {
        let missing =
            ["etcd", "etcdctl", "openssl"].into_iter().find(|it| !Path::new("/usr/bin").join(it).exists());
        if let Some(missing) = missing {
            dc_test_support::skip!("{what}: {missing} is not installed (etcd-server, etcd-client, openssl)");
        }
        missing.is_none()
    }

    /// Creates the certificates for members on these hosts, without starting any.
    #[must_use]
    pub fn new(net: &VirtualNetwork, hosts: &[usize]) -> Self {
        let etcd = Self { hosts: hosts.to_vec(), running: BTreeMap::new(), options: String::new() };
        etcd.make_certificates(net, &Self::certificate_dir(net));
        etcd
    }

    /// The directory of `ca.pem`, `member.pem` and `member.key`, which all hosts see.
    #[must_use]
    pub fn certificate_dir(net: &VirtualNetwork) -> PathBuf {
        net.shared_dir().join("etcd")
    }

    /// Creates a new certificate authority and its certificates in this directory.
    pub fn make_certificates(&self, net: &VirtualNetwork, dir: &Path) {
        fs::create_dir_all(dir).unwrap();
        let script = net.host(0).command(workspace_root().join("contrib/systemd/dc-certificates")).arg(dir);
        self.hosts
            .iter()
            .fold(script, |script, host| script.arg(net.host(*host).name()))
            .run()
            .assert_status(0);
    }

    /// Returns the `[failover]` table for dc.toml.
    #[must_use]
    pub fn failover_table(&self, net: &VirtualNetwork) -> String {
        let dir = Self::certificate_dir(net);
        let addresses: Vec<_> =
            self.hosts.iter().map(|host| format!("{}:{}", net.host(*host).name(), Self::PORT)).collect();
        let [ca, certificate, key] = ["ca.pem", "member.pem", "member.key"].map(|name| dir.join(name));
        format!(
            "[failover]\netcd = {addresses:?}\nca = {ca:?}\ncertificate = {certificate:?}\nkey = {key:?}\n"
        )
    }

    /// A member's data directory, on its host.
    #[must_use]
    pub fn data_dir(net: &VirtualNetwork) -> PathBuf {
        net.host(0).private_dir().join("etcd")
    }

    /// Starts all members that do not run, and waits for a quorum.
    pub fn start_all(&mut self, net: &VirtualNetwork) {
        for host in self.hosts.clone() {
            if self.running.get(&host).is_none_or(|member| member.status().is_some()) {
                self.start(net, host);
            }
        }
        self.retry_etcdctl(net, self.hosts[0], "endpoint health");
    }

    /// Starts a member on its existing data or, without data, as a member of a new cluster.
    pub fn start(&mut self, net: &VirtualNetwork, host: usize) {
        self.start_with_state(net, host, "new");
    }

    fn start_with_state(&mut self, net: &VirtualNetwork, host: usize, state: &str) {
        let peer = |host: &usize| format!("{0}=https://{0}:7703", net.host(*host).name());
        let cluster = self.hosts.iter().map(peer).collect::<Vec<_>>().join(",");
        let (name, port) = (net.host(host).name(), Self::PORT);
        let mut words = format!(
            "--name {name} --initial-cluster {cluster} --initial-cluster-state {state} \
             --pre-vote --snapshot-count 10000 \
             --listen-peer-urls https://0.0.0.0:7703 --initial-advertise-peer-urls https://{name}:7703 \
             --listen-client-urls https://0.0.0.0:{port} --advertise-client-urls https://{name}:{port}"
        );
        for side in ["--", "--peer-"] {
            words += &format!(
                " {side}client-cert-auth {side}trusted-ca-file ca.pem {side}cert-file member.pem \
                 {side}key-file member.key"
            );
        }
        let etcd =
            net.host(host).command("etcd").dir(Self::certificate_dir(net)).args(&words).args(&self.options);
        self.running.insert(host, etcd.arg("--data-dir").arg(Self::data_dir(net)).start());
    }

    /// Kills a member with SIGKILL.
    pub fn kill(&mut self, host: usize) {
        self.running.remove(&host).expect("a member of etcd").kill();
    }

    /// Replaces a member whose data is lost by a new one on the same host.
    pub fn replace(&mut self, net: &VirtualNetwork, host: usize) {
        let (other, name) = (*self.hosts.iter().find(|it| **it != host).unwrap(), net.host(host).name());
        let url = format!("https://{name}:7703");
        // A request that timed out may still have been applied, so each try starts by listing the members.
        let mut last_error = String::new();
        let added = within(DEADLINE, || {
            let list = Self::etcdctl(net, other).args("member list").run();
            let change = match list.stdout.lines().find(|line| line.contains(&url)) {
                Some(line) if line.contains("unstarted") => return Some(()),
                Some(line) => format!("member remove {}", line.split(',').next().unwrap()),
                None => format!("member add {name} --peer-urls {url}"),
            };
            last_error = Self::etcdctl(net, other).args(&change).run().stderr;
            None
        });
        assert!(added.is_some(), "etcd does not replace {name}: {last_error}");
        self.start_with_state(net, host, "existing");
        self.retry_etcdctl(net, host, "endpoint health");
    }

    /// Returns the log of the latest member started on each host.
    pub fn logs(&self) -> impl Iterator<Item = (usize, String)> {
        self.running.iter().map(|(host, member)| (*host, member.stderr_text()))
    }

    /// Builds an etcdctl command on a host, addressed to that host's member.
    pub fn etcdctl(net: &VirtualNetwork, host: usize) -> HostCommand<'_> {
        let (name, port) = (net.host(host).name(), Self::PORT);
        let words =
            format!("--cacert ca.pem --cert member.pem --key member.key --endpoints https://{name}:{port}");
        net.host(host).command("etcdctl").dir(Self::certificate_dir(net)).env("ETCDCTL_API", "3").args(&words)
    }

    /// Repeats etcdctl until it succeeds; returns its output.
    #[track_caller]
    pub fn retry_etcdctl(&self, net: &VirtualNetwork, host: usize, words: &str) -> String {
        let done =
            within(DEADLINE, || Some(Self::etcdctl(net, host).args(words).run()).filter(|it| it.code == 0));
        let logs = || self.running.values().map(HostProcess::diagnostics).collect::<String>();
        done.unwrap_or_else(|| panic!("etcdctl {words} keeps failing\n{}", logs())).stdout
    }
}
