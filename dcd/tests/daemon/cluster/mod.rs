//! A scripted scheduler for tests, and real dcds with real starters and processes. Each test ends what it
//! started, by process id. Every wait has a deadline and says what it waited for.
#![allow(dead_code, clippy::unwrap_used, clippy::expect_used)]

use dc_model::cluster::node::{FROM_NODE_KINDS, FromNode, HeldAttempt, NodeRegisterMessage, ToNode};
use dc_model::job::JobRecord;
use dc_model::wire::{
    AttemptLaunch, EndReport, FrameBuffer, FromStarter, OutputSink, StarterHello, StreamPlan, ToStarter,
};
use dc_model::{Attempt, JobUuid, Outcome};
use dc_net::{
    ClusterId, ConnectionLimiter, ConnectionLimits, FrameSender, KeyAdmission, KeyPair, LinkConn, LinkEvent,
    LinkSession, LinkSettings, LocalListener, LocalSocketPolicy, PeerName, PeerRole, PeersFile, StreamSocket,
    TlsAcceptor, TlsEndpoint, TrustedPeer, UnixSeconds,
};
use dc_test_support::process::with_env_variable;
use dc_test_support::sample::{self, unique_job_uuid};
use dc_test_support::wait::{holds_within, within};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::VecDeque;
use std::io::{BufRead, BufReader};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Longer than anything takes on a loaded machine.
pub const DEADLINE: Duration = Duration::from_secs(30);

/// The scheduler's end of one connection.
pub struct FakeSchedulerSession {
    /// The starter and sequence number of each job's last report that the test has taken.
    last_reports: std::collections::HashMap<JobUuid, (u64, u64)>,
    pub conn: LinkConn,
    pub epoch: u32,
    pub lease_ms: u64,
    pub heartbeat_ms: u64,
    pub grants_leases: bool,
    pub heartbeats: u64,
    received: VecDeque<FromNode>,
    close_reason: Option<String>,
}

enum FakeSchedulerListener {
    Local(LocalListener),
    Tls { acceptor: TlsAcceptor, endpoint: TlsEndpoint, peers: PeersFile },
}

pub struct FakeNodeScheduler {
    listener: FakeSchedulerListener,
    pub dir: TempDir,
    started_at: Instant,
}

fn settings() -> LinkSettings {
    dc_test_support::link::settings(&[FrameSender::Node, FrameSender::Local], &[FROM_NODE_KINDS])
}

pub fn name(text: &str) -> PeerName {
    PeerName::parse(text).unwrap()
}

fn peer(role: PeerRole, text: &str, pair: &KeyPair) -> TrustedPeer {
    TrustedPeer { fingerprint: pair.fingerprint(), role, name: name(text), not_after: None, owner: None }
}

impl FakeNodeScheduler {
    pub fn local() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let listener = LocalListener::bind(&dir.path().join("sched.sock"), LocalSocketPolicy::Own).unwrap();
        Self { listener: FakeSchedulerListener::Local(listener), dir, started_at: Instant::now() }
    }

    /// On loopback with TLS; the directory has keys for `node` and `client`.
    pub fn tls() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let [sched, node, client] = std::array::from_fn(|_| KeyPair::generate().unwrap());
        let mut peers = PeersFile::create(&dir.path().join("peers"), ClusterId::random().unwrap()).unwrap();
        peers.try_add(peer(PeerRole::Scheduler, "sched", &sched)).unwrap();
        peers.try_add(peer(PeerRole::Node, "a", &node)).unwrap();
        peers.try_add(peer(PeerRole::Client, "ann", &client)).unwrap();
        node.write_new(&dir.path().join("node.key")).unwrap();
        client.write_new(&dir.path().join("client.key")).unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let acceptor =
            TlsAcceptor::new(listener, ConnectionLimiter::new(ConnectionLimits::default())).unwrap();
        let listener =
            FakeSchedulerListener::Tls { acceptor, endpoint: TlsEndpoint::new(&sched).unwrap(), peers };
        Self { listener, dir, started_at: Instant::now() }
    }

    /// The scheduler's address as a node's dc.toml has it.
    pub fn address(&self) -> String {
        match &self.listener {
            FakeSchedulerListener::Local(listener) => listener.path().to_str().unwrap().to_owned(),
            FakeSchedulerListener::Tls { acceptor, .. } => acceptor.local_addr().unwrap().to_string(),
        }
    }

    /// The fingerprint of the node's key, as commands expect it.
    pub fn node_key(&self) -> dc_net::KeyFingerprint {
        KeyPair::read(&self.dir.path().join("node.key")).unwrap().fingerprint()
    }

    fn now_ns(&self) -> u64 {
        self.started_at.elapsed().as_nanos() as u64
    }

    /// Accepts the next node that connects, and reads its registration.
    pub fn accept(&mut self) -> (FakeSchedulerSession, NodeRegisterMessage) {
        let end = Instant::now() + DEADLINE;
        loop {
            let left = end.saturating_duration_since(Instant::now());
            assert!(!left.is_zero(), "waited for a node to dial in vain");
            let fd = match &self.listener {
                FakeSchedulerListener::Local(listener) => listener.as_fd(),
                FakeSchedulerListener::Tls { acceptor, .. } => acceptor.as_fd(),
            };
            let mut fds = [PollFd::new(fd, PollFlags::POLLIN)];
            poll(&mut fds, PollTimeout::try_from(left).unwrap()).unwrap();
            let now = self.now_ns();
            let conn = match &mut self.listener {
                FakeSchedulerListener::Local(listener) => listener.accept().unwrap().map(|(stream, who)| {
                    LinkConn::new(StreamSocket::Unix(stream), LinkSession::local(who, settings(), now))
                }),
                FakeSchedulerListener::Tls { acceptor, endpoint, peers } => {
                    let admission = KeyAdmission::from_peers(peers.peers(), &[PeerRole::Node]);
                    acceptor
                        .accept(endpoint, &admission, &settings(), now, UnixSeconds::now())
                        .unwrap()
                        .map(|c| c.0)
                }
            };
            let Some(conn) = conn else { continue };
            let mut session = FakeSchedulerSession {
                conn,
                epoch: 1,
                lease_ms: 20_000,
                heartbeat_ms: 200,
                grants_leases: true,
                heartbeats: 0,
                last_reports: Default::default(),
                received: VecDeque::new(),
                close_reason: None,
            };
            match session.next() {
                FromNode::Register(register) => return (session, *register),
                other => panic!("a registration was to come first, not {other:?}"),
            }
        }
    }

    /// Accepts and welcomes a node; returns its messages up to `Settled`. Reports are left for later.
    pub fn accept_and_settle(
        &mut self,
        epoch: u32,
    ) -> (FakeSchedulerSession, NodeRegisterMessage, Vec<FromNode>) {
        self.accept_and_settle_with(epoch, 20_000)
    }

    pub fn accept_and_settle_with(
        &mut self,
        epoch: u32,
        lease_ms: u64,
    ) -> (FakeSchedulerSession, NodeRegisterMessage, Vec<FromNode>) {
        let (mut session, register) = self.accept();
        session.lease_ms = lease_ms;
        session.epoch = epoch;
        session.welcome();
        let (mut reported, mut reports) = (Vec::new(), VecDeque::new());
        loop {
            match session.next() {
                FromNode::InventoryComplete => {
                    reports.append(&mut session.received);
                    session.received = reports;
                    return (session, register, reported);
                }
                report @ FromNode::Report { .. } => reports.push_back(report),
                other => reported.push(other),
            }
        }
    }
}

impl FakeSchedulerSession {
    pub fn welcome(&mut self) {
        let (epoch, lease_ms, heartbeat_ms) = (self.epoch, self.lease_ms, self.heartbeat_ms);
        self.send(&ToNode::Welcome { epoch, node: 1, lease_ms, heartbeat_ms });
    }

    pub fn send(&mut self, message: &ToNode) {
        self.send_raw(message.kind(), &message.body());
    }

    pub fn send_raw(&mut self, kind: u8, body: &[u8]) {
        self.conn.send(kind, body).unwrap();
        while self.conn.want_write() {
            if self.conn.on_writable(1).is_err() {
                return;
            }
            let mut fds = [PollFd::new(self.conn.as_fd(), PollFlags::POLLOUT)];
            if self.conn.want_write() {
                poll(&mut fds, PollTimeout::try_from(DEADLINE).unwrap()).unwrap();
            }
        }
    }

    /// The next message other than a heartbeat; heartbeats are answered.
    pub fn next(&mut self) -> FromNode {
        match self.maybe_next(DEADLINE) {
            Some(message) => message,
            None => panic!("a message was to come: {:?}", self.close_reason),
        }
    }

    /// Like [`FakeSchedulerSession::next`], but returns `None` on timeout or when the connection is closed.
    pub fn maybe_next(&mut self, within: Duration) -> Option<FromNode> {
        let end = Instant::now() + within;
        loop {
            while let Some(message) = self.received.pop_front() {
                match message {
                    FromNode::Heartbeat { number, .. } => {
                        self.heartbeats += 1;
                        if self.grants_leases && self.close_reason.is_none() {
                            self.send(&ToNode::Lease { number });
                        }
                    }
                    FromNode::Report { job, starter, seq: seq @ 1.., .. } => {
                        self.last_reports.insert(job, (starter, seq));
                        return Some(message);
                    }
                    FromNode::ChecksPassed { .. } => {}
                    other => return Some(other),
                }
            }
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() || self.close_reason.is_some() {
                return None;
            }
            self.read(left);
        }
    }

    fn read(&mut self, within: Duration) {
        let mut flags = PollFlags::POLLIN;
        flags.set(PollFlags::POLLOUT, self.conn.want_write());
        let mut fds = [PollFd::new(self.conn.as_fd(), flags)];
        poll(&mut fds, PollTimeout::try_from(within).unwrap()).unwrap();
        if self.conn.want_write()
            && let Err(error) = self.conn.on_writable(1)
        {
            self.close_reason = Some(error.to_string());
        }
        if let Err(error) = self.conn.on_readable(1) {
            self.close_reason = Some(error.to_string());
        }
        loop {
            match self.conn.next_event() {
                Ok(Some(LinkEvent::Frame { kind, body })) => {
                    self.received.push_back(FromNode::decode(kind, body).unwrap())
                }
                Ok(Some(LinkEvent::Ended { text })) => self.close_reason = Some(format!("ended: {text}")),
                Ok(Some(_)) => {}
                Ok(None) => return,
                Err(error) => return self.close_reason = Some(error.to_string()),
            }
        }
    }

    /// Waits until the node closes the connection; returns its reason.
    pub fn wait_for_close(&mut self) -> String {
        let end = Instant::now() + DEADLINE;
        while self.close_reason.is_none() {
            assert!(Instant::now() < end, "the connection was to end");
            let _ = self.maybe_next(DEADLINE);
        }
        self.close_reason.clone().unwrap()
    }

    /// Answers heartbeats for a while.
    pub fn idle(&mut self, time: Duration) -> Vec<FromNode> {
        let end = Instant::now() + time;
        let mut received = Vec::new();
        while let Some(message) = self.maybe_next(end.saturating_duration_since(Instant::now())) {
            received.push(message);
        }
        received
    }

    pub fn open(&mut self, job: &NodeTestJob) {
        self.send(&job.open());
    }

    pub fn order(&mut self, job: JobUuid, orders: &[ToStarter]) {
        let mut frames = Vec::new();
        orders.iter().for_each(|order| order.encode(&mut frames));
        self.send(&ToNode::StarterFrames { job, frames });
    }

    /// The next report of this job: starter, sequence number, report.
    pub fn report(&mut self, of: JobUuid) -> (u64, u64, FromStarter) {
        match self.next() {
            FromNode::Report { job, starter, seq, frame } if job == of => (starter, seq, read(&frame)),
            FromNode::Progress { .. } => self.report(of),
            other => panic!("a report of {of} was to come, not {other:?}"),
        }
    }

    /// Reads reports up to the end of this attempt; returns its starter, sequence number and outcome.
    pub fn wait_for_end(&mut self, of: JobUuid, subtask: u32, attempt: u32) -> (u64, u64, Outcome) {
        loop {
            let (starter, seq, report) = self.report(of);
            if let FromStarter::Ended(EndReport { subtask: s, attempt: a, outcome, .. }) = report
                && (s.0, a.0) == (subtask, attempt)
            {
                return (starter, seq, outcome);
            }
        }
    }

    /// Reads reports up to this attempt's start; returns its process id.
    pub fn wait_for_start(&mut self, of: JobUuid, subtask: u32, attempt: u32) -> i32 {
        loop {
            match self.report(of).2 {
                FromStarter::Started { subtask: s, attempt: a, pid, .. }
                    if (s.0, a.0) == (subtask, attempt) =>
                {
                    return pid as i32;
                }
                FromStarter::Ended(EndReport { outcome, .. }) => panic!("not started: {outcome:?}"),
                _ => {}
            }
        }
    }

    /// Closes a job, acknowledging the reports that still arrive.
    pub fn close(&mut self, job: JobUuid, remove: bool) {
        // A job is closed only when its reports are acknowledged.
        if let Some((starter, seq)) = self.last_reports.remove(&job) {
            self.send(&ToNode::Acknowledge { job, starter, seq });
        }
        self.send(&ToNode::Close { job, remove, is_removed_later: false });
        self.wait_for_job_closed(job);
    }

    /// Acknowledges reports until the node confirms that the job is closed.
    pub fn wait_for_job_closed(&mut self, job: JobUuid) {
        loop {
            match self.next() {
                FromNode::Closed { job: closed, asked, .. } if closed == job => return assert!(asked),
                FromNode::Report { job, starter, seq, .. } => {
                    self.send(&ToNode::Acknowledge { job, starter, seq })
                }
                other => panic!("{other:?}"),
            }
        }
    }
}

/// Decodes the single message of a frame.
pub fn read(frame: &[u8]) -> FromStarter {
    let mut buffer = FrameBuffer::default();
    buffer.push(frame);
    let (kind, body) = buffer.next_frame().unwrap().unwrap();
    FromStarter::decode(kind, body).unwrap()
}

/// A job with the shell as its kernel.
pub struct NodeTestJob {
    pub uuid: JobUuid,
    pub cwd: PathBuf,
    pub uid: u32,
    pub streams: StreamPlan,
}

impl NodeTestJob {
    pub fn new(cwd: &Path) -> Self {
        let uid = nix::unistd::geteuid().as_raw();
        Self { uuid: unique_job_uuid(), cwd: cwd.to_owned(), uid, streams: StreamPlan::default() }
    }

    /// Without output that a command would have to fetch before the job can close.
    pub fn quiet(cwd: &Path) -> Self {
        let streams =
            StreamPlan { stdout: OutputSink::Null, stderr: OutputSink::Null, ..StreamPlan::default() };
        Self { streams, ..Self::new(cwd) }
    }

    pub fn record(&self) -> JobRecord {
        JobRecord { cwd: self.cwd.clone(), ..sample::record(self.uuid, 100) }
    }

    pub fn hello(&self) -> StarterHello {
        StarterHello {
            spool: Vec::new(),
            streams: self.streams.clone(),
            ..sample::shell_hello(self.uuid, &self.cwd)
        }
    }

    pub fn open(&self) -> ToNode {
        let mut hello = Vec::new();
        ToStarter::Hello(Box::new(self.hello())).encode(&mut hello);
        let record = dc_spool::job::encode(&self.record());
        ToNode::Open { job: self.uuid, id: 7, uid: self.uid, record, hello }
    }
}

/// An order to run a shell script as an attempt of a subtask, unbound, on the rank of the same number.
pub fn shell(subtask: u32, attempt: u32, script: &str) -> ToStarter {
    ToStarter::Launch(Box::new(AttemptLaunch {
        attempt: Attempt(attempt),
        cells: 1,
        ..sample::shell_launch(subtask, script)
    }))
}

pub struct DcdProcess {
    pub child: Child,
    pub state: PathBuf,
    config: PathBuf,
    name: String,
    pub log_lines: Arc<Mutex<Vec<String>>>,
}

impl DcdProcess {
    /// Starts node `a` of this scheduler, with its files below `dir`.
    pub fn start(sched: &FakeNodeScheduler, dir: &Path) -> Self {
        Self::start_with(sched, dir, "a", "")
    }

    /// Starts a node; `more` holds further lines of `[node]`.
    pub fn start_with(sched: &FakeNodeScheduler, dir: &Path, name: &str, more: &str) -> Self {
        let state = dir.join(format!("node-{name}"));
        let config = dir.join(format!("{name}.toml"));
        let mut text = format!("[node]\nscheduler = {:?}\nstate = {state:?}\n{more}\n", sched.address());
        if matches!(sched.listener, FakeSchedulerListener::Tls { .. }) {
            let at = |file: &str| sched.dir.path().join(file);
            text +=
                &format!("listen = \"127.0.0.1:0\"\nkey = {:?}\npeers = {:?}\n", at("node.key"), at("peers"));
        }
        std::fs::write(&config, text).unwrap();
        let (child, log_lines) = Self::run(&config, name);
        Self { child, state, config, name: name.to_owned(), log_lines }
    }

    fn run(config: &Path, name: &str) -> (Child, Arc<Mutex<Vec<String>>>) {
        let mut child = Command::new(env!("CARGO_BIN_EXE_dcd"))
            .args(["run", "--name", name, "--config"])
            .arg(config)
            .env("DC_STARTER", env!("CARGO_BIN_EXE_dc-starter"))
            .env("DC_LOG", "debug")
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let log_lines = Arc::new(Mutex::new(Vec::new()));
        let (lines, keeps) = (BufReader::new(child.stderr.take().unwrap()), Arc::clone(&log_lines));
        std::thread::spawn(move || {
            for line in lines.lines().map_while(Result::ok) {
                eprintln!("dcd: {line}");
                keeps.lock().unwrap().push(line);
            }
        });
        (child, log_lines)
    }

    /// Starts dcd again after it has ended.
    pub fn restart(&mut self) {
        (self.child, self.log_lines) = Self::run(&self.config, &self.name);
    }

    pub fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id() as i32)
    }

    pub fn signal(&self, signal: Signal) {
        kill(self.pid(), signal).unwrap();
    }

    pub fn wait(&mut self) -> ExitStatus {
        within(DEADLINE, || self.child.try_wait().unwrap()).expect("dcd ends")
    }

    /// Kills dcd with SIGKILL, and waits for its end.
    pub fn kill(&mut self) {
        self.signal(Signal::SIGKILL);
        self.wait();
    }

    pub fn job_dir(&self, job: JobUuid) -> PathBuf {
        self.state.join("jobs").join(job.to_string())
    }

    /// Waits until dcd has logged a line that contains `what`.
    pub fn wait_for_log(&self, what: &str) {
        until(&format!("dcd to say {what:?}"), || {
            self.log_lines.lock().unwrap().iter().any(|line| line.contains(what))
        });
    }
}

impl Drop for DcdProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        // Starters are meant to outlive dcd, so they are ended here.
        let jobs = std::fs::read_dir(self.state.join("jobs")).into_iter().flatten().flatten();
        for entry in jobs {
            if let Some(job) = entry.file_name().to_str().and_then(JobUuid::parse) {
                let _ = dc_host::sweep::kill_job_processes_in(job, &entry.path());
                let _ = dc_starter::client::clean_up_dead_starter(job, &entry.path());
            }
        }
    }
}

/// Polls until the condition holds.
pub fn until(what: &str, condition: impl FnMut() -> bool) {
    holds_within(DEADLINE, what, condition);
}

/// The process id of the starter in a job's directory.
pub fn starter_of(dir: &Path) -> i32 {
    let dir = std::fs::canonicalize(dir).unwrap();
    let serves = |pid: &i32| {
        let words = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        words.split(|b| *b == 0).nth(1) == Some(b"serve")
    };
    let find = || with_env_variable("DC_SPOOL", &dir).iter().map(|process| process.pid).find(serves);
    within(DEADLINE, find).expect("a starter")
}

pub fn reported_attempts(reported: &[FromNode], of: JobUuid) -> Option<(u64, Vec<HeldAttempt>)> {
    reported.iter().find_map(|message| match message {
        FromNode::Running { job, starter, attempts } if *job == of => Some((*starter, attempts.clone())),
        _ => None,
    })
}
