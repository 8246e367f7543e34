//! Runs a real etcd on virtual hosts. It accepts only clients with certificates.

use crate::hosts::{Inside, Net, Order};
use crate::root;
use crate::wait::{DEADLINE, within};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

pub struct Etcd {
    /// Indices of the hosts that run an etcd member.
    hosts: Vec<usize>,
    running: BTreeMap<usize, Inside>,
    /// Extra options for members that are started later.
    pub options: String,
}

impl Etcd {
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
    pub fn new(net: &Net, hosts: &[usize]) -> Self {
        let etcd = Self { hosts: hosts.to_vec(), running: BTreeMap::new(), options: String::new() };
        etcd.make_certificates(net, &Self::certificates(net));
        etcd
    }

    /// The directory of `ca.pem`, `member.pem` and `member.key`, which all hosts see.
    #[must_use]
    pub fn certificates(net: &Net) -> PathBuf {
        net.shared().join("etcd")
    }

    /// Creates a new certificate authority and its certificates in this directory.
    pub fn make_certificates(&self, net: &Net, dir: &Path) {
        fs::create_dir_all(dir).unwrap();
        let script = net.host(0).ask(root().join("contrib/systemd/dc-certificates")).arg(dir);
        self.hosts.iter().fold(script, |script, host| script.arg(net.host(*host).name())).run().ends_with(0);
    }

    /// Returns the `[failover]` table for dc.toml.
    #[must_use]
    pub fn table(&self, net: &Net) -> String {
        let dir = Self::certificates(net);
        let addresses: Vec<_> =
            self.hosts.iter().map(|host| format!("{}:{}", net.host(*host).name(), Self::PORT)).collect();
        let [ca, certificate, key] = ["ca.pem", "member.pem", "member.key"].map(|name| dir.join(name));
        format!(
            "[failover]\netcd = {addresses:?}\nca = {ca:?}\ncertificate = {certificate:?}\nkey = {key:?}\n"
        )
    }

    /// A member's data directory, on its host.
    #[must_use]
    pub fn data(net: &Net) -> PathBuf {
        net.host(0).own().join("etcd")
    }

    /// Starts all members that do not run, and waits for a quorum.
    pub fn start_all(&mut self, net: &Net) {
        for host in self.hosts.clone() {
            if self.running.get(&host).is_none_or(|member| member.status().is_some()) {
                self.start(net, host);
            }
        }
        self.until_done(net, self.hosts[0], "endpoint health");
    }

    /// Starts a member on its existing data or, without data, as a member of a new cluster.
    pub fn start(&mut self, net: &Net, host: usize) {
        self.start_as(net, host, "new");
    }

    fn start_as(&mut self, net: &Net, host: usize, state: &str) {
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
        let etcd = net.host(host).ask("etcd").dir(Self::certificates(net)).words(&words).words(&self.options);
        self.running.insert(host, etcd.arg("--data-dir").arg(Self::data(net)).start());
    }

    /// Kills a member with SIGKILL.
    pub fn kill(&mut self, host: usize) {
        self.running.remove(&host).expect("a member of etcd").kill();
    }

    /// Replaces a member whose data is lost by a new one on the same host.
    pub fn replace(&mut self, net: &Net, host: usize) {
        let (other, name) = (*self.hosts.iter().find(|it| **it != host).unwrap(), net.host(host).name());
        let url = format!("https://{name}:7703");
        // A request that timed out may still have been applied, so each try starts by listing the members.
        let mut said = String::new();
        let added = within(DEADLINE, || {
            let list = Self::etcdctl(net, other).words("member list").run();
            let change = match list.out.lines().find(|line| line.contains(&url)) {
                Some(line) if line.contains("unstarted") => return Some(()),
                Some(line) => format!("member remove {}", line.split(',').next().unwrap()),
                None => format!("member add {name} --peer-urls {url}"),
            };
            said = Self::etcdctl(net, other).words(&change).run().err;
            None
        });
        assert!(added.is_some(), "etcd does not replace {name}: {said}");
        self.start_as(net, host, "existing");
        self.until_done(net, host, "endpoint health");
    }

    /// Returns the log of the latest member started on each host.
    pub fn logs(&self) -> impl Iterator<Item = (usize, String)> {
        self.running.iter().map(|(host, member)| (*host, member.err()))
    }

    /// Builds an etcdctl command on a host, addressed to that host's member.
    pub fn etcdctl(net: &Net, host: usize) -> Order<'_> {
        let (name, port) = (net.host(host).name(), Self::PORT);
        let words =
            format!("--cacert ca.pem --cert member.pem --key member.key --endpoints https://{name}:{port}");
        net.host(host).ask("etcdctl").dir(Self::certificates(net)).env("ETCDCTL_API", "3").words(&words)
    }

    /// Repeats etcdctl until it succeeds; returns its output.
    #[track_caller]
    pub fn until_done(&self, net: &Net, host: usize, words: &str) -> String {
        let done =
            within(DEADLINE, || Some(Self::etcdctl(net, host).words(words).run()).filter(|it| it.code == 0));
        let logs = || self.running.values().map(Inside::said).collect::<String>();
        done.unwrap_or_else(|| panic!("etcdctl {words} keeps failing\n{}", logs())).out
    }
}
