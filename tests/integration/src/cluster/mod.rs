//! A cluster of virtual hosts on one machine: dcsched on the first and a dcd on each, configured through dc.toml and
//! the commands. Faults are injected through the hosts and their network.

mod enrolment;
mod etcd;
mod failover;
mod ledger_job;
mod query;
mod spec;

pub use etcd::EtcdCluster;
pub use failover::{FailoverCluster, HEADS};
pub use ledger_job::LedgerJob;
pub use query::{field, rows};
pub use spec::ClusterSpec;

use crate::hosts::{HostCommand, HostProcess, VirtualHost, VirtualNetwork};
use crate::ledger::Ledger;
use crate::process;
use crate::wait::{until, within};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A cluster of virtual hosts: dcsched on host 0, a dcd on each host.
pub struct TestCluster {
    /// The cluster's hosts and their network.
    pub net: VirtualNetwork,
    /// The log that the kernel `ledger` writes about its attempts.
    pub ledger: Ledger,
    spec: ClusterSpec,
    dcsched: Option<HostProcess>,
    dcds: Vec<Option<HostProcess>>,
}

impl TestCluster {
    /// Starts a cluster, and waits until all nodes are up. If that is impossible, reports `what` as skipped, with the
    /// reason.
    #[must_use]
    pub fn start(what: &str, spec: ClusterSpec) -> Option<Self> {
        let cluster = Self::start_daemons(what, spec)?;
        cluster.wait_until_up(&(cluster.spec.first_node..cluster.len()).collect::<Vec<_>>());
        Some(cluster)
    }

    /// Like [`TestCluster::start`], but runs no user commands: readiness is read from the journal.
    #[must_use]
    pub fn start_daemons(what: &str, spec: ClusterSpec) -> Option<Self> {
        let mut cluster = Self::create(what, spec)?;
        cluster.start_dcsched();
        cluster.start_nodes();
        Some(cluster)
    }

    /// Enrols all hosts, starts the dcds, and waits until the journal records them as up.
    pub fn start_nodes(&mut self) {
        enrolment::join(self);
        let nodes = self.spec.first_node..self.len();
        for index in nodes.clone() {
            self.start_dcd(index);
        }
        for index in nodes {
            self.wait_for_node_record(index, "node-up");
        }
    }

    /// The journal's records from the newest snapshot on, as `dcsched dump` prints them.
    #[must_use]
    pub fn journal(&self) -> Vec<Value> {
        self.journal_on(*self.spec.heads.iter().find(|head| self.host(**head).is_on()).expect("a head"))
    }

    /// Like [`TestCluster::journal`], for the state directory on the given host.
    #[must_use]
    pub fn journal_on(&self, index: usize) -> Vec<Value> {
        let ended = self
            .command(index, "dcsched")
            .args("dump --json")
            .arg(self.spec.scheduler_state_dir(&self.net))
            .run();
        rows(&ended.stdout, "").into_iter().filter(|row| row["name"].is_string()).collect()
    }

    /// The names of the journal's records about a node's presence, in order.
    #[must_use]
    pub fn node_record_names(&self, index: usize) -> Vec<String> {
        let journal = self.journal();
        let name = self.host(index).name();
        let seen = journal.iter().find(|row| row["name"] == "node-seen" && row["fields"]["name"] == name);
        let Some(number) = seen.map(|row| &row["fields"]["node"]) else { return Vec::new() };
        let ours = journal.iter().filter(|row| row["fields"]["node"] == *number);
        let of_nodes =
            ours.filter(|row| field(row, "name").starts_with("node-") && row["name"] != "node-sized");
        of_nodes.map(|row| field(row, "name")).collect()
    }

    /// Waits until the last record about a node in the journal has this name.
    #[track_caller]
    pub fn wait_for_node_record(&self, index: usize, name: &str) {
        let is_last =
            || (self.node_record_names(index).last().map(String::as_str) == Some(name)).then_some(());
        if within(crate::DEADLINE, is_last).is_none() {
            let host = self.host(index).name();
            panic!("no {name} of {host}: {:?}\n{}", self.node_record_names(index), self.daemon_logs());
        }
    }

    #[must_use]
    pub fn dcd(&self, index: usize) -> &HostProcess {
        self.dcds[index].as_ref().expect("a dcd")
    }

    /// Creates the hosts, dc.toml and the scheduler's state directory, and starts no daemon.
    #[must_use]
    pub fn create(what: &str, spec: ClusterSpec) -> Option<Self> {
        let net = VirtualNetwork::with_hosts(what, &spec.hosts)?;
        let ledger = Ledger::new(net.shared_dir().join("ledger"));
        let dcds = spec.hosts.iter().map(|_| None).collect();
        let cluster = Self { net, ledger, spec, dcsched: None, dcds };
        fs::write(cluster.config_path(), cluster.spec.to_toml(&cluster.net)).unwrap();
        let state = cluster.spec.scheduler_state_dir(&cluster.net);
        let _ =
            cluster.command(cluster.spec.heads[0], "dcsched").arg("init").arg(&state).run().assert_status(0);
        Some(cluster)
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.dcds.len()
    }

    /// Always false.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.dcds.is_empty()
    }

    /// The path of dc.toml, which all hosts share.
    #[must_use]
    pub fn config_path(&self) -> PathBuf {
        self.net.shared_dir().join("dc.toml")
    }

    #[must_use]
    pub fn host(&self, index: usize) -> &VirtualHost {
        self.net.host(index)
    }

    /// Builds a dc command on a host. It uses the cluster's dc.toml and runs in the shared directory.
    pub fn command(&self, index: usize, program: impl AsRef<Path>) -> HostCommand<'_> {
        let order = self.host(index).command(program).dir(self.net.shared_dir());
        order.env("DC_CONFIG", self.config_path()).env("LEDGER", self.ledger.dir())
    }

    /// Returns the fake clock that dcsched uses on this host.
    #[must_use]
    pub fn clock(&self, index: usize) -> crate::FakeWallClock {
        assert!(self.spec.has_wrong_clocks, "the plan needs has_wrong_clocks");
        crate::FakeWallClock::new(self.net.shared_dir().join(format!("clock-{index}")))
    }

    fn dcsched_command(&self, index: usize) -> HostCommand<'_> {
        let env = self.spec.has_wrong_clocks.then(|| self.clock(index).env()).into_iter().flatten();
        let order = self.command(index, "dcsched").args(self.spec.dcsched_args);
        env.fold(order, |order, (name, value)| order.env(name, value))
    }

    /// Starts dcsched on host 0, and waits until it accepts connections.
    pub fn start_dcsched(&mut self) {
        let dcsched = self.dcsched_command(0).start();
        let port = self.spec.port;
        let listens = within(crate::DEADLINE, || {
            assert_eq!(dcsched.status(), None, "dcsched has ended\n{}", dcsched.diagnostics());
            self.host(0).is_listening(port).then_some(())
        });
        assert!(listens.is_some(), "dcsched does not listen\n{}", dcsched.diagnostics());
        self.dcsched = Some(dcsched);
    }

    pub fn start_dcd(&mut self, index: usize) {
        self.dcds[index] = Some(self.command(index, "dcd").args(self.spec.dcd_args).start());
    }

    /// Stops dcsched with SIGTERM, and starts it again.
    pub fn restart_dcsched(&mut self) {
        stop_daemon(&self.dcsched.take().expect("a dcsched"));
        self.start_dcsched();
    }

    /// Stops a host's dcd with SIGTERM, and starts it again.
    pub fn restart_dcd(&mut self, index: usize) {
        stop_daemon(self.dcd(index));
        self.start_dcd(index);
    }

    /// Restarts a host's dcd with the fake clock of [`Self::clock`].
    pub fn restart_dcd_with_fake_clock(&mut self, index: usize) {
        stop_daemon(self.dcd(index));
        let mut dcd = self.command(index, "dcd").args(self.spec.dcd_args);
        for (name, value) in self.clock(index).env() {
            dcd = dcd.env(name, value);
        }
        self.dcds[index] = Some(dcd.start());
    }

    /// Kills dcsched alone with SIGKILL.
    pub fn kill_dcsched(&mut self) {
        self.dcsched.take().expect("a dcsched").kill();
    }

    /// Kills a host's dcd alone with SIGKILL.
    pub fn kill_dcd(&mut self, index: usize) {
        self.dcds[index].take().expect("a dcd").kill();
    }

    /// Kills a host's starters with SIGKILL; returns how many there were.
    pub fn kill_starters(&self, index: usize) -> usize {
        self.host(index).kill_named("dc-starter")
    }

    /// Powers a host on again, and starts its dcd.
    pub fn power_on(&mut self, index: usize) {
        self.net.power_on(index);
        self.dcds[index] = None;
        self.start_dcd(index);
    }

    /// dcsched's process id outside the host's namespace.
    #[must_use]
    pub fn dcsched_pid(&self) -> i32 {
        self.dcsched.as_ref().and_then(HostProcess::pid).expect("a dcsched that runs")
    }

    /// All nodes, as dcinfo lists them; `None` if dcsched does not answer.
    #[must_use]
    pub fn nodes(&self) -> Option<Vec<Value>> {
        self.query_rows("dcinfo", "--json", "nodes")
    }

    /// All jobs, as dcqueue lists them, including ended ones.
    #[must_use]
    pub fn jobs(&self) -> Option<Vec<Value>> {
        self.query_rows("dcqueue", "--all --json", "jobs")
    }

    /// Returns dcacct's rows for all jobs, steps and tasks.
    #[must_use]
    pub fn accounting_rows(&self) -> Option<Vec<Value>> {
        self.query_rows("dcacct", "-a -S now-7days --json", "jobs")
    }

    fn query_rows(&self, program: &str, words: &str, what: &str) -> Option<Vec<Value>> {
        let ended = self.command(0, program).args(words).run();
        (ended.code == 0).then(|| rows(&ended.stdout, what))
    }

    /// Waits until these nodes are up.
    #[track_caller]
    pub fn wait_until_up(&self, indices: &[usize]) {
        self.wait_for_node_state(indices, "up");
    }

    /// Waits until these nodes are in this state.
    #[track_caller]
    pub fn wait_for_node_state(&self, indices: &[usize], state: &str) {
        let wanted: Vec<String> = indices.iter().map(|index| self.host(*index).name().to_owned()).collect();
        let are_so = || {
            let nodes = self.nodes()?;
            let is_so =
                |name: &String| nodes.iter().any(|n| field(n, "name") == *name && field(n, "state") == state);
            wanted.iter().all(is_so).then_some(())
        };
        if within(crate::DEADLINE, are_so).is_none() {
            panic!("not all of {wanted:?} get {state}: {:?}\n{}", self.nodes(), self.daemon_logs());
        }
    }

    /// The daemons' logs, for failure messages.
    #[must_use]
    pub fn daemon_logs(&self) -> String {
        let daemons = self.dcsched.iter().chain(self.dcds.iter().flatten());
        daemons.map(|daemon| format!("{}\n", daemon.diagnostics())).collect()
    }

    /// Asserts that no job process is left on any host, and that all daemons stop with status 0.
    #[track_caller]
    pub fn assert_clean_shutdown(mut self) {
        self.assert_no_job_processes();
        for daemon in self.dcds.iter().flatten().chain(&self.dcsched) {
            stop_daemon(daemon);
        }
        self.dcds.clear();
        self.dcsched = None;
    }

    /// Waits until no job process runs on any host that is powered on.
    #[track_caller]
    pub fn assert_no_job_processes(&self) {
        for host in self.net.hosts() {
            let left = host.leftover_processes(&["dcsched", "dcd", "etcd"]);
            let spools = left.iter().filter_map(|one| process::variable(one.pid, "DC_SPOOL"));
            let of: Vec<_> = spools.map(|spool| spool.display().to_string()).collect();
            let jobs = self.jobs().unwrap_or_default().into_iter();
            let jobs: String = jobs
                .filter(|job| of.iter().any(|spool| spool.ends_with(&field(job, "uuid"))))
                .map(|job| self.job_diagnostics(&field(&job, "name")))
                .collect();
            assert!(left.is_empty(), "still running in {}: {left:?} of {of:?}\n{jobs}", host.name());
        }
    }

    /// Waits until a rank of the kernel `ledger` is running on each of these hosts.
    pub fn wait_for_ranks_on(&self, indices: &[usize]) {
        for index in indices {
            let name = self.host(*index).name();
            until(&format!("a rank on {name}"), || {
                self.ledger.entries().iter().any(|e| e.host == name && !e.has_ended).then_some(())
            });
        }
    }

    /// Waits until no rank of the kernel `ledger` runs on a host, as seen from outside. Returns the time that took.
    pub fn wait_for_no_rank_on(&self, index: usize) -> Duration {
        let start = std::time::Instant::now();
        let host = self.host(index);
        until(&format!("the end of the ranks on {}", host.name()), || {
            host.processes_named("ledger").is_empty().then_some(())
        });
        start.elapsed()
    }
}

#[track_caller]
fn stop_daemon(daemon: &HostProcess) {
    daemon.signal(Signal::SIGTERM);
    let code = daemon.wait_timeout(crate::DEADLINE);
    assert!(code == Some(0), "a daemon ended with {code:?}\n{}", daemon.diagnostics());
}
