//! A cluster with fail-over: a login host, three heads with etcd and dcsched, and nodes.

use super::{ClusterSpec, EtcdCluster, TestCluster, field, rows};
use crate::hosts::HostProcess;
use crate::wait::{DEADLINE, within};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::ops::{Deref, DerefMut, Range};
use std::path::PathBuf;
use std::time::Duration;

/// Host indices of the heads n2, n3 and n4.
pub const HEADS: [usize; 3] = [1, 2, 3];

/// A cluster with three heads. Dereferences to a [`TestCluster`], whose commands run on the login host 0. Methods that
/// concern dcsched take the index of a head.
pub struct FailoverCluster {
    cluster: TestCluster,
    pub etcd: EtcdCluster,
    /// All dcscheds that were started on each head, the newest last.
    dcscheds: BTreeMap<usize, Vec<HostProcess>>,
}

impl Deref for FailoverCluster {
    type Target = TestCluster;

    fn deref(&self) -> &TestCluster {
        &self.cluster
    }
}

impl DerefMut for FailoverCluster {
    fn deref_mut(&mut self) -> &mut TestCluster {
        &mut self.cluster
    }
}

impl FailoverCluster {
    /// Starts a cluster of [`ClusterSpec::with_heads`], and waits for a leader, two standbys and all nodes. If that is
    /// impossible, reports `what` as skipped, with the reason.
    #[must_use]
    pub fn start(what: &str, spec: ClusterSpec) -> Option<Self> {
        let mut heads = Self::create(what, spec)?;
        heads.start_etcd();
        heads.configure(true);
        heads.start_first_head();
        heads.add_standbys();
        Some(heads)
    }

    /// Starts the cluster with a single scheduler on head 1, without `[failover]` and without etcd.
    #[must_use]
    pub fn start_single(what: &str, spec: ClusterSpec) -> Option<Self> {
        let mut heads = Self::create(what, spec)?;
        heads.configure(false);
        heads.start_first_head();
        Some(heads)
    }

    fn create(what: &str, spec: ClusterSpec) -> Option<Self> {
        assert_eq!(spec.heads, HEADS);
        EtcdCluster::is_installed(what).then_some(())?;
        // `dcsched init` needs no list of addresses.
        let cluster = TestCluster::create(what, ClusterSpec { heads: vec![HEADS[0]], ..spec })?;
        // A multi-user scheduler expects systemd to create this directory.
        HEADS
            .into_iter()
            .for_each(|head| drop(cluster.host(head).sh("mkdir -p /run/dc").run().assert_status(0)));
        let etcd = EtcdCluster::new(&cluster.net, &HEADS);
        Some(Self { cluster, etcd, dcscheds: BTreeMap::new() })
    }

    fn start_first_head(&mut self) {
        self.start_dcsched(HEADS[0]);
        self.wait_until_listening(HEADS[0]);
        self.cluster.start_nodes();
        self.wait_until_up(&self.node_hosts().collect::<Vec<_>>());
    }

    /// Adds heads 2 and 3 as standbys from a backup of head 1, and waits until both have caught up.
    pub fn add_standbys(&mut self) {
        for head in &HEADS[1..] {
            self.add_member(*head, HEADS[0]);
        }
        self.wait_until_settled();
    }

    /// Starts the members of etcd that do not run, and waits for its quorum.
    pub fn start_etcd(&mut self) {
        self.etcd.start_all(&self.cluster.net);
    }

    /// Writes dc.toml: with `[failover]` and all heads' addresses, or for a single scheduler on head 1.
    pub fn configure(&mut self, has_failover: bool) {
        self.cluster.spec.heads = if has_failover { HEADS.to_vec() } else { vec![HEADS[0]] };
        let table = if has_failover { self.etcd.failover_table(&self.net) } else { String::new() };
        let new = self.config_path().with_extension("new");
        fs::write(&new, format!("{}\n{table}", self.spec.to_toml(&self.net))).unwrap();
        fs::rename(new, self.config_path()).unwrap();
    }

    /// The indices of the hosts that run a dcd.
    #[must_use]
    pub fn node_hosts(&self) -> Range<usize> {
        self.spec.first_node..self.len()
    }

    /// `HOST:PORT` of a head's dcsched.
    #[must_use]
    pub fn address(&self, head: usize) -> String {
        format!("{}:{}", self.host(head).name(), self.spec.port)
    }

    /// The state directory, a path on each head.
    #[must_use]
    pub fn state_dir(&self) -> PathBuf {
        self.spec.scheduler_state_dir(&self.net)
    }

    /// Starts dcsched on a head, and does not wait.
    pub fn start_dcsched(&mut self, head: usize) {
        let dcsched = self.dcsched_command(head).start();
        self.dcscheds.entry(head).or_default().push(dcsched);
    }

    /// The dcsched that was last started on a head.
    #[must_use]
    pub fn dcsched(&self, head: usize) -> &HostProcess {
        self.dcscheds.get(&head).and_then(|all| all.last()).expect("a dcsched")
    }

    /// Stops a head's dcsched with SIGTERM.
    #[track_caller]
    pub fn stop_dcsched(&self, head: usize) {
        super::stop_daemon(self.dcsched(head));
    }

    /// Waits until a head's dcsched accepts connections at its port.
    #[track_caller]
    pub fn wait_until_listening(&self, head: usize) {
        self.wait_for("the scheduler's port", || {
            assert_eq!(self.dcsched(head).status(), None, "dcsched has ended\n{}", self.daemon_logs());
            let runs = self.dcsched(head).stderr_text().contains("listens at");
            (runs && self.host(head).is_listening(self.spec.port)).then_some(())
        });
    }

    /// Kills a head's dcsched with SIGKILL, and removes its state directory.
    pub fn erase_state(&self, head: usize) {
        self.dcsched(head).kill();
        fs::remove_dir_all(self.host(head).outside_path(self.state_dir())).unwrap();
    }

    /// Powers a head on again without the data of dcsched and etcd, and replaces both members.
    pub fn replace_host(&mut self, head: usize, from: usize) {
        self.net.power_on(head);
        for dir in [self.state_dir(), EtcdCluster::data_dir(&self.net)] {
            fs::remove_dir_all(self.host(head).outside_path(dir)).unwrap();
        }
        self.etcd.replace(&self.cluster.net, head);
        self.add_member(head, from);
    }

    /// Restores a backup of the member `from` as a standby on a head without state, and starts its dcsched.
    pub fn add_member(&mut self, head: usize, from: usize) {
        let backup = self.command(from, "dcsched").args("backup -").start();
        let archive = backup.stdout_path().to_owned();
        let code = backup.wait_timeout(DEADLINE);
        assert_eq!(code, Some(0), "backup: {}", backup.stderr_text());
        self.command(head, "dcsched").args("restore --standby -").stdin(&archive).run().assert_status(0);
        fs::remove_file(archive).unwrap();
        self.start_dcsched(head);
    }

    /// Drops all traffic between a head's dcsched and etcd. The head's member of etcd is not disturbed.
    pub fn cut_from_etcd(&mut self, head: usize) {
        let requests = format!("iif lo to 10.77.0.0/24 ipproto tcp dport {}", EtcdCluster::PORT);
        self.net.drop_inside(head, &requests);
        self.drop_etcd_replies(head, &HEADS);
    }

    /// Drops the packets from these etcd members to a head's dcsched. Requests on open connections still arrive.
    pub fn drop_etcd_replies(&mut self, head: usize, members: &[usize]) {
        let to = self.host(head).address().to_owned();
        for member in members {
            let from = self.host(*member).address().to_owned();
            self.net
                .drop_inside(head, &format!("from {from} to {to} ipproto tcp sport {}", EtcdCluster::PORT));
        }
    }

    /// Cuts a head from all nodes and from the login host.
    pub fn cut_from_nodes(&mut self, head: usize) {
        for other in self.node_hosts().chain([0]) {
            self.net.cut_between(head, other);
            self.net.cut_between(other, head);
        }
    }

    /// The rows of `dcctl members`; `None` if no leader answers.
    #[must_use]
    pub fn members(&self) -> Option<Vec<Value>> {
        let ended = self.command(0, "dcctl").args("members --json").start().finish_within(2 * DEADLINE);
        (ended.code == 0).then(|| rows(&ended.stdout, "members"))
    }

    fn heads_with_role(&self, members: &[Value], role: &str) -> Vec<usize> {
        let has = |name: &str| members.iter().any(|row| row["name"] == name && field(row, "role") == role);
        HEADS.into_iter().filter(|head| has(self.host(*head).name())).collect()
    }

    /// Waits for a leader, and returns its host.
    #[track_caller]
    pub fn leader(&self) -> usize {
        self.wait_for("a leader", || self.heads_with_role(&self.members()?, "leader").pop())
    }

    /// Waits until a head other than `old` is the leader, and returns it.
    #[track_caller]
    pub fn wait_for_new_leader(&self, old: usize) -> usize {
        self.wait_for("another leader", || {
            self.heads_with_role(&self.members()?, "leader").pop().filter(|it| *it != old)
        })
    }

    /// Waits until the leader lists two standbys whose logs say that they follow. Returns the leader's host.
    #[track_caller]
    pub fn wait_until_settled(&self) -> usize {
        self.wait_for("a leader and two standbys", || {
            for head in HEADS {
                assert_eq!(
                    self.dcsched(head).status(),
                    None,
                    "dcsched has ended on head {head}\n{}",
                    self.daemon_logs()
                );
            }
            (HEADS.into_iter().filter(|head| self.is_standby(*head)).count() == 2).then_some(())?;
            let members = self.members()?;
            let standbys = self.heads_with_role(&members, "standby");
            (standbys.len() == 2 && standbys.iter().all(|head| self.is_standby(*head))).then_some(())?;
            self.heads_with_role(&members, "leader").pop()
        })
    }

    /// Whether the last role change in a head's log made it a standby that has caught up.
    #[must_use]
    pub fn is_standby(&self, head: usize) -> bool {
        let log = self.dcsched(head).stderr_text();
        log.rfind("follows as a standby") > log.rfind("takes over").max(log.rfind("steps down"))
    }

    /// Polls until `look` returns a value. Panics with all logs at the deadline.
    #[track_caller]
    pub fn wait_for<T>(&self, what: &str, mut look: impl FnMut() -> Option<T>) -> T {
        let found = within(DEADLINE, || {
            // Sleep between polls, because most of them start a command.
            look().or_else(|| {
                std::thread::sleep(Duration::from_millis(50));
                None
            })
        });
        let Some(found) = found else { panic!("waited in vain for {what}\n{}", self.daemon_logs()) };
        found
    }

    /// Returns the concatenated logs of all dcscheds that have run on a head.
    #[must_use]
    pub fn log(&self, head: usize) -> String {
        self.dcscheds.get(&head).into_iter().flatten().map(HostProcess::stderr_text).collect()
    }

    /// Returns the tails of the daemons' logs, for failure messages.
    #[must_use]
    pub fn daemon_logs(&self) -> String {
        let of_head = |(head, all): (&usize, &Vec<HostProcess>)| {
            format!("=== dcsched on {}\n{}\n", self.host(*head).name(), all[all.len() - 1].diagnostics())
        };
        format!(
            "{}=== dcds\n{}",
            self.dcscheds.iter().map(of_head).collect::<String>(),
            self.cluster.daemon_logs()
        )
    }

    /// Checks that no process of a job is left, and that all of dc's daemons stop with status 0.
    #[track_caller]
    pub fn assert_clean_shutdown(self) {
        self.assert_no_job_processes();
        let dcscheds = self.dcscheds.values().flatten().filter(|dcsched| dcsched.status().is_none());
        let daemons: Vec<_> =
            self.dcds.iter().flatten().filter(|dcd| dcd.status().is_none()).chain(dcscheds).collect();
        daemons.iter().for_each(|daemon| daemon.signal(Signal::SIGTERM));
        for daemon in daemons {
            assert_eq!(daemon.wait_timeout(DEADLINE), Some(0), "{}", daemon.diagnostics());
        }
    }
}

impl Drop for FailoverCluster {
    /// Saves the complete logs if the test failed, because failure messages show only their tails.
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Ok(dir) = tempfile::Builder::new().prefix("dc-heads-").tempdir()
        {
            let dir = dir.keep();
            for (head, all) in &self.dcscheds {
                let log: String = all.iter().map(HostProcess::stderr_text).collect();
                fs::write(dir.join(format!("dcsched.{}", self.host(*head).name())), log).ok();
            }
            for (index, dcd) in self.dcds.iter().enumerate() {
                dcd.as_ref().map(|dcd| fs::write(dir.join(format!("dcd.n{}", index + 1)), dcd.stderr_text()));
            }
            for (head, log) in self.etcd.logs() {
                fs::write(dir.join(format!("etcd.n{}", head + 1)), log).ok();
            }
            eprintln!("the daemons' logs are in {}", dir.display());
        }
    }
}
