//! A virtual network: a switch in its own network namespace, with a veth link to each host. The switch silently drops
//! the traffic of a host that is cut off, like a broken cable; no peer is notified.

use super::host::{HostOptions, VirtualHost};
use super::spec::HostSpec;
use super::{cgroups, missing_prerequisite};
use crate::commands::profile_directory;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use tempfile::TempDir;

/// The switch's address. Hosts have the addresses 10.77.0.1 and up.
const SWITCH_ADDRESS: &str = "10.77.0.254";
const HOSTS_MAX: usize = 250;
/// Numbers of routing tables.
const SINK_TABLE: u32 = 9;
const DELAY_TABLE: u32 = 10;

/// A virtual network and its hosts.
pub struct VirtualNetwork {
    hosts: Vec<VirtualHost>,
    switch: VirtualHost,
    /// The switch's active drop rules, by rule number.
    cuts: BTreeMap<u32, Vec<String>>,
    next_rule: u32,
    /// Hosts that have the sink device for [`VirtualNetwork::drop_inside`], and the host of each active rule.
    sinks: BTreeSet<usize>,
    drops: Vec<usize>,
    // Dropped last: the hosts use it.
    base: TempDir,
}

impl VirtualNetwork {
    /// Creates a network without hosts. If that is impossible, reports `what` as skipped, with the reason.
    #[must_use]
    pub fn create(what: &str) -> Option<Self> {
        if let Some(why) = missing_prerequisite() {
            dc_test_support::skip!("{what}: {why}");
            return None;
        }
        cgroups::remove_stale();
        let base = tempfile::Builder::new().prefix("dc-net-").tempdir().unwrap();
        let path = base.path().canonicalize().unwrap();
        fs::write(path.join("names"), "127.0.0.1\tlocalhost\n").unwrap();
        let spec = HostSpec { name: "switch".into(), base: path, is_switch: true, ..HostSpec::default() };
        let switch = VirtualHost::new(spec, SWITCH_ADDRESS, None).unwrap_or_else(|why| panic!("{why}"));
        let (cuts, sinks, drops) = (BTreeMap::new(), BTreeSet::new(), Vec::new());
        let net = Self { hosts: Vec::new(), switch, cuts, next_rule: 1, sinks, drops, base };
        // Packets to a host that is off are dropped: the switch must not answer for it.
        net.configure_switch(&["link set lo up", "route add blackhole 10.77.0.0/24"]);
        net.set_sysctl("net/ipv4/ip_forward", "1");
        for name in ["all", "default"] {
            net.set_sysctl(&format!("net/ipv4/conf/{name}/rp_filter"), "0");
            net.set_sysctl(&format!("net/ipv4/conf/{name}/send_redirects"), "0");
        }
        Some(net)
    }

    /// Like [`VirtualNetwork::create`], with a host n1, n2 … for each of these options.
    #[must_use]
    pub fn with_hosts(what: &str, options: &[HostOptions]) -> Option<Self> {
        let mut net = Self::create(what)?;
        for options in options {
            net.add_host(options);
        }
        Some(net)
    }

    /// Like [`VirtualNetwork::create`], with `count` identical hosts.
    #[must_use]
    pub fn with_host_count(what: &str, count: usize) -> Option<Self> {
        Self::with_hosts(what, &vec![HostOptions::default(); count])
    }

    /// Adds the next host (n1, n2 …), powered on and connected, and returns its index.
    pub fn add_host(&mut self, options: &HostOptions) -> usize {
        let number = self.hosts.len() + 1;
        assert!(number <= HOSTS_MAX, "a net has room for {HOSTS_MAX} hosts");
        let spec = HostSpec {
            name: format!("n{number}"),
            base: self.path().canonicalize().unwrap(),
            disk_bytes: options.disk_bytes,
            cpus: options.cpus.clone(),
            ..HostSpec::default()
        };
        let address = format!("10.77.0.{number}");
        // Written in place: the existing hosts have the file mounted.
        let names = self.path().join("names");
        let all = format!("{}{address}\tn{number}\n", fs::read_to_string(&names).unwrap());
        fs::write(&names, all).unwrap();
        let host = VirtualHost::new(spec, &address, Some(self.switch.init_pid()))
            .unwrap_or_else(|why| panic!("{why}"));
        self.hosts.push(host);
        self.connect_host(number - 1);
        number - 1
    }

    #[must_use]
    pub fn hosts(&self) -> &[VirtualHost] {
        &self.hosts
    }

    /// The host with this index, from 0: n1 is 0.
    #[must_use]
    pub fn host(&self, index: usize) -> &VirtualHost {
        &self.hosts[index]
    }

    /// The network's directory. All hosts see its subdirectory `shared`.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.base.path()
    }

    /// The directory that all hosts and the test share.
    #[must_use]
    pub fn shared_dir(&self) -> PathBuf {
        self.switch.shared_dir()
    }

    /// Powers a host on again, with no processes and its disk unchanged.
    pub fn power_on(&mut self, index: usize) {
        self.hosts[index].power_on().unwrap_or_else(|why| panic!("{why}"));
        self.sinks.remove(&index);
        self.drops.retain(|host| *host != index);
        self.connect_host(index);
    }

    /// Cuts a host off in both directions.
    pub fn isolate(&mut self, index: usize) {
        self.drop_outgoing(index);
        self.drop_incoming(index);
    }

    /// Drops the host's outgoing packets; incoming ones still arrive.
    pub fn drop_outgoing(&mut self, index: usize) {
        let address = self.hosts[index].address().to_owned();
        self.add_drop_rule(vec!["from".into(), address]);
    }

    /// Drops the host's incoming packets; outgoing ones still arrive.
    pub fn drop_incoming(&mut self, index: usize) {
        let address = self.hosts[index].address().to_owned();
        self.add_drop_rule(vec!["to".into(), address]);
    }

    /// Drops what the first host sends to the second; the other direction and other hosts are not affected.
    pub fn cut_between(&mut self, from: usize, to: usize) {
        let (from, to) = (self.hosts[from].address().to_owned(), self.hosts[to].address().to_owned());
        self.add_drop_rule(vec!["from".into(), from, "to".into(), to]);
    }

    /// Drops the packets that match a selector of ip-rule(8) inside of a host, also those between its own
    /// processes. Example: `ipproto tcp sport 7702`.
    pub fn drop_inside(&mut self, index: usize, selector: &str) {
        let init = self.hosts[index].init_pid();
        if self.sinks.insert(index) {
            // A blackhole would give local senders an error. A device without a reader drops in silence.
            let (to_sink, later) =
                (format!("route add default dev sink table {SINK_TABLE}"), "rule add pref 9 lookup local");
            ip(init, &["tuntap add sink mode tun", "link set sink up", &to_sink, later, "rule del pref 0"]);
        }
        ip(init, &[&format!("rule add pref 1 {selector} lookup {SINK_TABLE}")]);
        self.drops.push(index);
    }

    /// Removes all drop rules that name the host, and those inside the host.
    pub fn heal(&mut self, index: usize) {
        let address = self.hosts[index].address().to_owned();
        let ours: Vec<u32> = self
            .cuts
            .iter()
            .filter(|(_, words)| words.contains(&address))
            .map(|(number, _)| *number)
            .collect();
        for number in ours {
            self.cuts.remove(&number);
            self.configure_switch(&[&format!("rule del pref {number}")]);
        }
        for _ in self.drops.extract_if(.., |host| *host == index) {
            ip(self.hosts[index].init_pid(), &["rule del pref 1"]);
        }
    }

    /// Delays packets between hosts of different groups by this time in each direction. Call at most once per network.
    pub fn delay_between(&self, groups: &[&[usize]], delay_ms: u32) {
        let line =
            self.switch.command(profile_directory().join("dc-host")).args(&format!("delay line {delay_ms}"));
        line.start().wait_for_stdout("ready");
        let mut lines = vec![
            "link set line up txqueuelen 10000".to_owned(),
            format!("route add default dev line table {DELAY_TABLE}"),
        ];
        for group in groups {
            let others = groups.iter().filter(|other| *other != group).flat_map(|other| other.iter());
            for (from, to) in others.flat_map(|to| group.iter().map(move |from| (*from, *to))) {
                let (from, to) = (self.hosts[from].name(), self.hosts[to].address());
                // This priority comes after all drop rules.
                lines.push(format!("rule add pref 30000 iif {from} to {to} lookup {DELAY_TABLE}"));
            }
        }
        self.configure_switch(&lines.iter().map(String::as_str).collect::<Vec<_>>());
    }

    fn add_drop_rule(&mut self, words: Vec<String>) {
        let number = self.next_rule;
        self.next_rule += 1;
        self.configure_switch(&[&format!("rule add pref {number} {} blackhole", words.join(" "))]);
        self.cuts.insert(number, words);
    }

    /// Connects a host to the switch. The link disappears with the host.
    fn connect_host(&self, index: usize) {
        let host = &self.hosts[index];
        let (name, address, init) = (host.name(), host.address(), host.init_pid());
        self.configure_switch(&[
            &format!("link add {name} type veth peer name eth0 netns {init}"),
            &format!("addr add {SWITCH_ADDRESS}/32 dev {name}"),
            &format!("link set {name} up"),
        ]);
        ip(
            init,
            &[
                "link set lo up",
                &format!("addr add {address}/32 dev eth0"),
                "link set eth0 up",
                &format!("route add {SWITCH_ADDRESS}/32 dev eth0"),
                &format!("route add default via {SWITCH_ADDRESS} src {address}"),
            ],
        );
        self.configure_switch(&[&format!("route add {address}/32 dev {name}")]);
    }

    fn configure_switch(&self, lines: &[&str]) {
        ip(self.switch.init_pid(), lines);
    }

    /// Writes a sysctl in the switch's network namespace.
    fn set_sysctl(&self, name: &str, value: &str) {
        let mut sh = command_in_netns(self.switch.init_pid(), "sh");
        let output = sh.args(["-c", &format!("echo {value} > /proc/sys/{name}")]).output().unwrap();
        assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

/// Runs ip(8) with these lines in a process's network namespace.
pub(super) fn ip(pid: i32, lines: &[&str]) {
    use std::io::Write;
    let mut ip = command_in_netns(pid, "ip");
    ip.args(["-batch", "-"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = ip.spawn().unwrap();
    child.stdin.take().unwrap().write_all(format!("{}\n", lines.join("\n")).as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{lines:?}: {}", String::from_utf8_lossy(&output.stderr));
}

fn command_in_netns(pid: i32, program: &str) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/proc/{pid}/ns/net")).arg(program);
    command
}
